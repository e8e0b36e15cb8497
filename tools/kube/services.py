"""Starts, signals and stops programs on node 0, which runs the control plane.

A program that is started here belongs to the node's PID namespace, so it ends with the node. Its output goes to
STATE/node-0/log/NAME.log.
"""

import contextlib
import pathlib
import signal
import subprocess

STOP_SECONDS = 90  # kube-apiserver can wait 60 seconds for open watches before it exits.

_START = 'log=$1 pid=$2; shift 2; "$@" >>"$log" 2>&1 </dev/null & echo $! >"$pid"'
_AWAIT_EXIT = 'while [ -d "/proc/$1" ]; do sleep 0.05; done'


class Services:
    def __init__(self, state: pathlib.Path) -> None:
        self._node = state / "node-0"

    def run(self, *command: object, seconds: float = 180) -> str:
        """Runs a command on the node, and returns its output. Raises RuntimeError if the command fails."""
        enter = ["nsenter", "-t", (self._node / "pid").read_text().strip(), "-m", "-p", "-n", "-u"]
        words = [str(word) for word in command]
        done = subprocess.run([*enter, *words], capture_output=True, text=True, timeout=seconds)
        if done.returncode:
            raise RuntimeError(f"`{' '.join(words)}` failed on node 0: {done.stderr.strip()}")
        return done.stdout

    def start(self, name: str, *command: object) -> None:
        """Starts a program in the background. Unlike the programs of node-init.sh, its exit does not stop the node."""
        self.log(name).parent.mkdir(exist_ok=True)
        self.run("bash", "-c", _START, "-", self.log(name), self._pid_file(name), *command)

    def send_signal(self, name: str, number: int) -> None:
        self.run("kill", f"-{number}", self._pid(name))

    def stop(self, name: str, number: int = signal.SIGTERM) -> None:
        """Sends the signal, and waits until the program has exited. This also works for programs of node-init.sh."""
        with contextlib.suppress(FileNotFoundError):  # The node stops if a process with a PID file in log/ has exited.
            self.log(name).with_suffix(".pid").rename(self._pid_file(name))
        self.send_signal(name, number)
        self.run("bash", "-c", _AWAIT_EXIT, "-", self._pid(name), seconds=STOP_SECONDS)

    def log(self, name: str) -> pathlib.Path:
        return self._node / f"log/{name}.log"

    def _pid_file(self, name: str) -> pathlib.Path:
        return self._node / f"{name}.pid"

    def _pid(self, name: str) -> int:
        return int(self._pid_file(name).read_text())
