"""Support for the tests of `oarlock lock` and `oarlock elect`: a real member, real shells and real terminals.

Every process starts in a session of its own, and the processes that remain in those sessions are killed after the test.
"""

import asyncio
import contextlib
import fcntl
import os
import pty
import re
import select
import shlex
import signal
import subprocess
import sys
import termios
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.support.process_cluster import OARLOCK, cluster
from tests.support.waiting import wait_until

PATIENCE_SECONDS = 40.0
PROBE = Path(__file__).with_name("lock_probe.py")


until = partial(wait_until, seconds=PATIENCE_SECONDS, interval=0.02)


def all_processes() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def stat_of(pid: int) -> list[str]:
    """Returns state, parent, process group, session, terminal and foreground group. A reaped process has state X."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[:6]
    except OSError:
        return ["X", *"00000"]


def is_running(pid: int) -> bool:
    return stat_of(pid)[0] not in "XZ"


def is_stopped(pid: int) -> bool:
    return stat_of(pid)[0] == "T"


def is_in_foreground(pid: int) -> bool:
    stat = stat_of(pid)
    return stat[2] == stat[5] != "0"


def default_signals() -> None:
    """Undoes what the test runner may have inherited, for example from nohup."""
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        signal.signal(number, signal.SIG_DFL)


class Bench:
    """A working directory, with `oarlock` and `probe` on the PATH. `lock` is a lock name that no other test uses."""

    def __init__(self, directory: Path, url: str) -> None:
        self.directory, self.url, self.lock = directory, url, directory.name
        self.environment = {"PATH": f"{directory}:/usr/bin:/bin", "OARLOCK_ENDPOINTS": url, "LOCK": self.lock}
        self.environment["PYTHONPATH"] = os.environ.get("PYTHONPATH", "")  # mutated sources are found there
        self.http = httpx.Client(base_url=url, trust_env=False, timeout=PATIENCE_SECONDS)
        self.started: list[subprocess.Popen[bytes]] = []
        self.terminals: list[Terminal] = []
        self.script("oarlock", f"#!{sys.executable}\nfrom oarlock.cli import main\nmain()\n")
        self.script("probe", f'#!/bin/sh\nexec {shlex.join([sys.executable, "-IS", str(PROBE)])} "$@"\n')

    def script(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)
        (self.directory / name).chmod(0o755)

    def wrapped(self, *command: str | bytes, ttl: int = 60) -> list[str | bytes]:
        return [*OARLOCK, "lock", self.lock, "--ttl", str(ttl), "--", *command]

    def start(self, command: list[Any], prepare: Callable[[], object] = str, **options: Any) -> subprocess.Popen[bytes]:
        def prepare_child() -> None:
            default_signals()
            prepare()

        defaults = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        options = {**defaults, "env": self.environment, "cwd": self.directory, **options}
        self.started.append(subprocess.Popen(command, start_new_session=True, preexec_fn=prepare_child, **options))
        return self.started[-1]

    def run(self, command: list[Any], **options: Any) -> tuple[int, bytes, bytes]:
        return finish(self.start(command, **options))

    def terminal(self, *command: Any) -> Terminal:
        self.terminals.append(Terminal(self, list(command)))
        return self.terminals[-1]

    def shell(self) -> Terminal:
        """Starts an interactive bash."""
        self.environment |= {"PS1": "ready> ", "TERM": "dumb", "HISTFILE": ""}
        shell = self.terminal("bash", "--norc", "--noediting", "-i")
        shell.expect("ready> ")
        return shell

    def pid(self, name: str) -> int:
        """Waits until the probe with this name has started."""
        file = self.directory / f"{name}.pid"
        until(file.exists, lambda: [terminal.unread() for terminal in self.terminals])
        return int(file.read_text())

    def signals(self, name: str) -> list[str]:
        return (self.directory / f"{name}.log").read_text().split()

    def let_exit(self, name: str) -> None:
        (self.directory / f"{name}.exit").touch()

    def holder(self) -> Any:
        return self.http.get(f"/v1/locks/{self.lock}").json()["holder"]

    def queue(self) -> Any:
        return self.http.get(f"/v1/locks/{self.lock}").json()["queue"]

    def revoke(self) -> None:
        """Takes the lock away from its holder."""
        token = self.holder()["token"]
        self.http.delete(f"/v1/locks/{self.lock}", headers={"If-Match": f'"{token}"'}).raise_for_status()

    def close(self) -> None:
        sessions = {str(process.pid) for process in self.started}
        for pid in all_processes():
            if stat_of(pid)[3] in sessions:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        for process in self.started:
            process.__exit__(None, None, None)
        for terminal in self.terminals:
            terminal.hang_up()
        self.http.close()


def finish(process: subprocess.Popen[bytes]) -> tuple[int, bytes, bytes]:
    stdout, stderr = process.communicate(timeout=PATIENCE_SECONDS)
    return process.returncode, stdout, stderr


class Terminal:
    """A pseudo-terminal whose session leader is `process`. It does not echo, so all output is that of programs."""

    def __init__(self, bench: Bench, command: list[Any]) -> None:
        self.descriptor, theirs = pty.openpty()
        modes = termios.tcgetattr(theirs)
        modes[3] &= ~termios.ECHO
        termios.tcsetattr(theirs, termios.TCSANOW, modes)
        streams = {"stdin": theirs, "stdout": theirs, "stderr": theirs}
        self.process = bench.start(command, lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0), **streams)
        os.close(theirs)
        self._unread = ""

    def type(self, text: str) -> None:
        os.write(self.descriptor, text.encode())

    def unread(self) -> str:
        with contextlib.suppress(OSError):
            while select.select([self.descriptor], [], [], 0)[0] and (data := os.read(self.descriptor, 4096)):
                self._unread += data.decode(errors="replace")
        return self._unread

    def expect(self, pattern: str) -> str:
        """Waits for the pattern, and returns the output up to its end."""
        until(lambda: re.search(pattern, self.unread()), self.unread)
        found = re.search(pattern, self._unread)
        assert found is not None
        read, self._unread = self._unread[: found.end()], self._unread[found.end() :]
        return read

    def status(self) -> int:
        """Waits for the shell's prompt, and returns the exit status of the last command."""
        self.expect("ready> ")
        self.type("echo status=$?.\n")
        return int(self.expect(r"status=\d+\.\s+ready> ").rpartition("status=")[2].partition(".")[0])

    def hang_up(self) -> None:
        if self.descriptor >= 0:
            os.close(self.descriptor)
            self.descriptor = -1


@contextlib.contextmanager
def one_member(directory: Path) -> Iterator[Any]:
    with asyncio.Runner() as runner:
        stack = contextlib.AsyncExitStack()
        try:
            yield runner.run(stack.enter_async_context(cluster(directory, "m1"))).members["m1"]
        finally:
            runner.run(stack.aclose())


@pytest.fixture(scope="module", name="member_url")
def member_url_fixture(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with one_member(tmp_path_factory.mktemp("member")) as member:
        yield member.client_url


@pytest.fixture(name="bench")
def bench_fixture(tmp_path: Path, member_url: str) -> Iterator[Bench]:
    with contextlib.closing(Bench(tmp_path, member_url)) as bench:
        yield bench
