"""Runs the commands of the manual as a reader would, and compares the output with what the pages show.

The `sh` blocks of a page run in order in one bash process with `set -e`. The `text` blocks after an `sh` block are its
expected output, in which a line `...` stands for omitted lines. The tests differ from a reader in these ways only:

* The addresses of the page are replaced with loopback addresses and free ports.
* `PID` is replaced with the leader's process ID.
* curl fails if a response has an error status.
* Nothing is installed. `.venv/bin` contains scripts that run the code under test, and is on the PATH.
* `oarlock dev` occupies the reader's first terminal, so it runs in a separate process next to the shell.
"""

import contextlib
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import IO

import pytest
from tests.integration.support.systemd_hosts import REMOTE_COMMANDS, Host
from tests.support import manual
from tests.support.process_cluster import OARLOCK, free_ports
from tests.support.waiting import wait_until

TIMEOUT_SECONDS = 120.0
DEV = "oarlock dev"

# The pages use the default ports of `oarlock dev`: three consecutive ports for each member, and members are 10 apart.
FIRST_PORT = 2379
CONSOLE_OFFSET = 9
PORT_OFFSETS = [CONSOLE_OFFSET, *(member + port for member in (0, 10, 20) for port in range(3))]
PAGE_PORT = re.compile(rf"\b(?:{'|'.join(str(FIRST_PORT + offset) for offset in PORT_OFFSETS)})\b")

TIME = r"\d\d:\d\d:\d\d"
# The parts of the output that differ between runs. They are masked in both the expected and the actual output.
VARIABLE_PARTS = [
    r"\b[0-9a-f]{13,}\b",  # IDs, hashes, and the revision after a restore
    rf"^{TIME}",
    r"(?<=pid )\d+",
    r"(?:(?<=term )|(?<=\"term\": )|(?<=log index )|(?<=with token ))\d+",
    r"\d+(?= bytes)",
    r"\S*demo-data/[\w.]+",
    # Any member can be the leader.
    r"\bm\d(?= \(pid| was killed| restarted)|(?<=\"leader\": \")m\d",
]


def masked_lines(output: str) -> list[str]:
    """Returns the lines that are not blank, with variable parts masked and each run of spaces reduced to one space."""
    output = re.sub("|".join(VARIABLE_PARTS), "*", output, flags=re.MULTILINE)
    output = re.sub(r"(?<=voter) +yes\b", "", output)  # The LEADER column of `oarlock member list`.
    return [" ".join(line.split()) for line in output.splitlines() if line.strip()]


def shows(output: str, expected: str) -> bool:
    """Returns True if the output has the expected lines in order. A slow host can add notes and elections between."""
    remaining = iter(masked_lines(output))
    return all(line in remaining for line in masked_lines(expected) if line != "...")


def free_first_port() -> int:
    """Returns a port to use instead of FIRST_PORT, for which all ports of the three members are free."""
    for _ in range(50):
        (first,) = free_ports(1)
        with contextlib.suppress(OSError):
            for offset in PORT_OFFSETS:
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", first + offset))
            return first
    pytest.fail("found no range of free ports")


def wait_while_running(condition: Callable[[], bool], process: subprocess.Popen[bytes], log: Path, what: str) -> None:
    """Waits for the condition. Fails with the log if the process exits first, or if the timeout expires."""

    def check() -> bool:
        result = condition()
        assert result or process.poll() is None, f"exit code {process.returncode} before:\n{what}\n{log.read_text()}"
        return result

    wait_until(check, lambda: f"{what}\n{log.read_text()}", seconds=TIMEOUT_SECONDS)


class Reader:
    """A reader's clone of the repository, with a shell and an optional `oarlock dev` in one process group."""

    def __init__(self, root: Path, edition: manual.Edition) -> None:
        self.clone = root / "clone"
        self._edition = edition
        self._root = root
        self._first_port = free_first_port()
        self._dev: subprocess.Popen[bytes] | None = None
        self._dev_log = root / "dev.log"

        programs = self.clone / ".venv/bin"
        programs.mkdir(parents=True)
        for name, command in {"oarlock": OARLOCK, "python": [sys.executable]}.items():
            (programs / name).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
            (programs / name).chmod(0o755)
        # curl shows a progress meter only if its output is not a terminal.
        (root / ".curlrc").write_text("silent\nshow-error\nfail-with-body\n")
        self._environment = {
            "PATH": f"{programs}:/usr/bin:/bin",
            "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
            "HOME": str(root),
            "TMPDIR": str(root),
            # The default URLs get free ports too, so that no command can reach a cluster that the test did not start.
            "OARLOCK_ENDPOINTS": f"http://127.0.0.1:{self._first_port}",
            "OARLOCK_PEERS": f"http://127.0.0.1:{self._first_port + 1}",
        }
        self._shell = subprocess.Popen(
            ["bash", "-e"], stdin=subprocess.PIPE, bufsize=0, cwd=self.clone, env=self._environment, process_group=0
        )

    def follow(self, page: str) -> None:
        """Runs every `sh` block of the page, and checks the `text` blocks between it and the next `sh` block."""
        text = self._localize(self._edition.page(page))
        steps = re.split(r"^(?= *```sh$)", text, flags=re.MULTILINE)[1:]
        assert steps, f"{page} has no commands"
        differences = []
        for step in steps:
            (commands,) = manual.code_blocks(step, "sh")
            output = self.run(commands)
            for expected in manual.code_blocks(step, "text"):
                if re.match(TIME, expected):  # Only the first terminal prints lines that start with the time.
                    self._wait_for_dev(expected)
                elif not shows(output, expected):
                    differences.append(f"{commands}The page shows:\n{expected}The output was:\n{output}")
        assert not differences, "\n".join(differences)

    def blocks(self, page: str, heading: str, language: str = "sh") -> list[str]:
        """Returns the blocks below a heading of any level."""
        return manual.code_blocks(self._section(page, heading), language)

    def do(self, page: str, heading: str, node_id: str = "ID") -> str:
        """Runs the `sh` blocks below a heading, checks the `text` blocks after each, and returns all output."""
        outputs = []
        for step in re.split(r"^(?=```sh$)", self._section(page, heading), flags=re.MULTILINE)[1:]:
            (commands,) = manual.code_blocks(step, "sh")
            outputs.append(self.run(re.sub(r"\bID\b", node_id, commands)))
            for expected in manual.code_blocks(step, "text"):
                assert shows(outputs[-1], expected), f"The page shows:\n{expected}"
        assert outputs, f"{heading} has no commands"
        return "".join(outputs)

    def run(self, commands: str) -> str:
        output = self._run(commands)
        print(commands, output, sep="")  # pytest shows this transcript if the test fails.
        return output

    def run_until(self, command: str, text: str, cause: str = "") -> None:
        """Runs an endless command until it prints `text`, and then stops it.

        The commands in `cause` are repeated meanwhile, because a watch does not report when it has started.
        """
        log = self._root / "endless.log"
        with log.open("wb") as output:
            process = self._start(["bash", "-c", f"exec {command}"], output)

        def has_printed() -> bool:
            self._run(cause)
            return text in log.read_text()

        try:
            wait_while_running(has_printed, process, log, command)
        finally:
            process.terminate()
        assert process.wait(TIMEOUT_SECONDS) in (0, -signal.SIGTERM), log.read_text()

    def close(self) -> None:
        """Stops everything. The members of `oarlock dev` are outside the process group, but they exit with it."""
        try:
            self._stop_dev()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._shell.pid, signal.SIGKILL)
            self._shell.communicate()

    def _section(self, page: str, heading: str) -> str:
        return self._localize(manual.sections(self._edition.page(page).replace("\n### ", "\n## "))[heading])

    def _localize(self, text: str) -> str:
        text = PAGE_PORT.sub(lambda port: str(int(port[0]) - FIRST_PORT + self._first_port), text)
        text = re.sub(r"10\.0\.0\.(\d):(\d+)", lambda found: self._address(int(found[1]), int(found[2])), text)
        return text.replace("10.0.0.", "127.0.0.")

    def _address(self, host: int, port: int) -> str:
        """Returns the replacement for a port of the host 10.0.0.N, which is the Nth member of `oarlock dev`."""
        return f"127.0.0.1:{port + 10 * (host - 1)}"

    def _run(self, commands: str) -> str:
        """Runs one block in the terminal that it belongs in, and returns its stdout and stderr."""
        if commands.startswith(DEV):
            return self._start_dev(commands)
        script, log, done = (self._root / name for name in ("block.sh", "block.log", "block.done"))
        script.write_text(re.sub(r"\bPID\b", lambda _: self._leader_pid(), commands))
        log.write_text("")
        done.unlink(missing_ok=True)
        self._type(f"source {shlex.quote(str(script))} < /dev/null >> {shlex.quote(str(log))} 2>&1")
        self._type(f": > {shlex.quote(str(done))}")
        wait_while_running(done.exists, self._shell, log, commands)
        return log.read_text()

    def _type(self, line: str) -> None:
        assert self._shell.stdin is not None
        self._shell.stdin.write(f"{line}\n".encode())

    def _start(self, command: list[str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        """Starts a command in another terminal."""
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=self.clone,
            env=self._environment,
            process_group=self._shell.pid,
        )

    def _start_dev(self, command: str) -> str:
        """Replaces the running `oarlock dev`, if any, and returns the output as soon as the cluster has a leader."""
        self._stop_dev()
        with self._dev_log.open("wb") as log:
            self._dev = self._start([*shlex.split(command), "--port", str(self._first_port)], log)
        wait_while_running(lambda: " leads the cluster" in self._dev_log.read_text(), self._dev, self._dev_log, command)
        return self._dev_log.read_text()

    def _stop_dev(self) -> None:
        """Sends the signal of Ctrl-C."""
        if self._dev is not None and self._dev.poll() is None:
            self._dev.send_signal(signal.SIGINT)
            assert self._dev.wait(TIMEOUT_SECONDS) == 0, self._dev_log.read_text()

    def _wait_for_dev(self, expected: str) -> None:
        """Waits until the first terminal has shown these events since the first election, in any order."""

        def shown() -> bool:
            events = self._dev_log.read_text().partition(" leads the cluster")[2]
            return all(shows(events, line) for line in expected.splitlines())

        assert self._dev is not None
        wait_while_running(shown, self._dev, self._dev_log, expected)

    def _leader_pid(self) -> str:
        return str(re.findall(r"\(pid (\d+)\) leads the cluster", self._dev_log.read_text())[-1])


class Administrator(Reader):
    """A reader at the workstation of docs/run/hosts.md, whose hosts 10.0.0.N are simulated at 127.0.0.N."""

    def __init__(self, root: Path, edition: manual.Edition) -> None:
        super().__init__(root, edition)
        self.hosts = {number: Host(root, number, self._environment) for number in range(1, 6)}
        shutil.copytree(edition.root / "node/packaging", self.clone / "node/packaging")
        self._run(REMOTE_COMMANDS)

    def voters(self) -> dict[str, str]:
        """Returns the voters' node IDs by their names."""
        found = re.findall(r"^((m\d)-\w+) +voter", self.run("oarlock member list\n"), re.MULTILINE)
        return {name: node_id for node_id, name in found}

    def close(self) -> None:
        for host in self.hosts.values():
            host.destroy_member()
        super().close()

    def _address(self, host: int, port: int) -> str:
        return f"127.0.0.{host}:{port}"
