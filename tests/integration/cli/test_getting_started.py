"""Runs docs/quick-start.md and docs/run/hosts.md as a reader would, and compares the output with what the pages show.

The `sh` blocks of a page run in order in one bash process with `set -e`. The `text` blocks after an `sh` block are its
expected output, in which a line `...` stands for omitted lines. The tests differ from a reader in these ways only:

* The ports of the page are replaced with free ports, and `PID` is replaced with the leader's process ID.
* Nothing is installed. `.venv/bin` contains scripts that run the code under test, and is on the PATH.
  For `make demo`, the test checks that the recipe in the Makefile is `oarlock dev`.
* `oarlock dev` occupies the reader's first terminal, so it runs in a separate process next to the shell.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.integration.support.systemd_hosts import REMOTE_COMMANDS, Host
from tests.support import manual
from tests.support.process_cluster import OARLOCK, free_ports
from tests.support.waiting import wait_until

TIMEOUT_SECONDS = 120.0
MAKEFILE = manual.DOCS.parent / "Makefile"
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

    def __init__(self, root: Path) -> None:
        self.clone = root / "clone"
        self._root = root
        self._first_port = free_first_port()
        self._dev: subprocess.Popen[bytes] | None = None
        self._dev_log = root / "dev.log"

        programs = self.clone / ".venv/bin"
        programs.mkdir(parents=True)
        for name, command in {"oarlock": OARLOCK, "python": [sys.executable]}.items():
            (programs / name).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
            (programs / name).chmod(0o755)
        (root / ".curlrc").write_text("silent\n")  # curl shows a progress meter only if its output is not a terminal.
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
        text = PAGE_PORT.sub(lambda port: str(int(port[0]) - FIRST_PORT + self._first_port), manual.page(page))
        steps = re.split(r"^(?= *```sh$)", text, flags=re.MULTILINE)[1:]
        assert steps, f"{page} has no commands"
        differences = []
        for step in steps:
            (commands,) = manual.code_blocks(step, "sh")
            output = self._run(commands)
            print(commands, output, sep="")  # pytest shows this transcript if the test fails.
            for expected in manual.code_blocks(step, "text"):
                if re.match(TIME, expected):  # Only the first terminal prints lines that start with the time.
                    self._wait_for_dev(expected)
                elif not shows(output, expected):
                    differences.append(f"{commands}The page shows:\n{expected}The output was:\n{output}")
        assert not differences, "\n".join(differences)

    def close(self) -> None:
        """Stops everything. The members of `oarlock dev` are outside the process group, but they exit with it."""
        try:
            self._stop_dev()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._shell.pid, signal.SIGKILL)
            self._shell.communicate()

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

    def _start_dev(self, command: str) -> str:
        """Replaces the running `oarlock dev`, if any, and returns the output as soon as the cluster has a leader."""
        self._stop_dev()
        with self._dev_log.open("wb") as log:
            self._dev = subprocess.Popen(
                [*shlex.split(command), "--port", str(self._first_port)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.clone,
                env=self._environment,
                process_group=self._shell.pid,
            )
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


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    with contextlib.closing(Reader(tmp_path)) as reader:
        yield reader


@pytest.mark.long
def test_local_cluster_tutorial_works_as_shown(reader: Reader) -> None:
    makefile = MAKEFILE.read_text()
    assert "\nBIN := .venv/bin\n" in makefile
    assert re.findall(r"^demo: \.venv/member .*\n((?:\t.*\n)+)", makefile, re.MULTILINE) == ["\t@$(BIN)/oarlock dev\n"]
    reader.follow("quick-start.md")


class Administrator(Reader):
    """A reader at the workstation of docs/run/hosts.md, whose hosts 10.0.0.N are simulated at 127.0.0.N."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.hosts = {number: Host(root, number, self._environment) for number in range(1, 6)}
        shutil.copytree(manual.DOCS.parent / "node/packaging", self.clone / "node/packaging")
        self._run(REMOTE_COMMANDS)

    def blocks(self, page: str, heading: str) -> list[str]:
        """Returns the `sh` blocks below a heading of any level."""
        return manual.code_blocks(self._section(page, heading), "sh")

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

    def voters(self) -> dict[str, str]:
        """Returns the voters' node IDs by their names."""
        found = re.findall(r"^((m\d)-\w+) +voter", self.run("oarlock member list\n"), re.MULTILINE)
        return {name: node_id for node_id, name in found}

    def close(self) -> None:
        for host in self.hosts.values():
            host.destroy_member()
        super().close()

    def _section(self, page: str, heading: str) -> str:
        text = manual.sections(manual.page(page).replace("\n### ", "\n## "))[heading].replace("10.0.0.", "127.0.0.")
        return PAGE_PORT.sub(lambda port: str(int(port[0]) - FIRST_PORT + self._first_port), text)


@pytest.mark.long
def test_secure_cluster_on_hosts_is_set_up_restored_and_managed_as_shown(tmp_path: Path) -> None:
    page, certificates = "run/hosts.md", "1. Create the certificates and the cluster token"
    with contextlib.closing(Administrator(tmp_path)) as admin:
        checkout = set(admin.clone.rglob("*"))
        founders = [admin.hosts[number] for number in (1, 2, 3)]
        admin.do(page, certificates)
        (start,) = admin.blocks(page, "2. Start the members")
        for host in founders:
            host.set_up(start)
        admin.do(page, "3. Bootstrap the cluster")
        admin.do(page, "4. Enable authentication")

        assert "and verified the backup" in admin.do("run/backup.md", "Save a backup on hosts")
        for host in founders:
            host.destroy_member()
        for host in founders:
            host.start_empty()
        restored = admin.do("run/recover.md", "Restore a backup on hosts")
        assert shows(restored, "revision 1\nkeys 1")
        assert re.search(r"restored 1 key at revision \d{13,}; the content hash matches the backup", restored)
        assert "(unauthenticated)" in admin.run("oarlock get app/greeting || true\n")
        admin.do("run/security.md", "Enable authentication")
        assert admin.run("oarlock get app/greeting\n").strip() == "hello"
        admin.do("run/security.md", "Create and revoke tokens")

        admin.do(page, "Check and restart a member")
        admin.do(page, "Transfer leadership", admin.voters()["m2"])
        admin.run(admin.blocks(page, certificates)[-1].replace("1 2 3", "4 5"))
        admin.hosts[4].set_up(start)
        admin.do(page, "Add a member")
        admin.do(page, "Remove a member", admin.voters()["m4"])
        admin.hosts[5].set_up(start)
        lost = admin.voters()["m3"]
        admin.hosts[3].destroy_member()
        admin.do(page, "Replace a member", lost)
        assert set(admin.voters()) == {"m1", "m2", "m5"}
        assert set(admin.clone.rglob("*")) == checkout, "the secrets must stay outside the checkout"
