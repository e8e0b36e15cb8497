"""Runs one Go test in its own process, and judges the result.

Each process gets its own loopback address, so tests with fixed ports can run in parallel. Its environment has neither
proxies nor a PATH on which it could find a different etcd.
"""

import asyncio
import contextlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from tests.etcd import real_etcd
from tests.etcd.suites import programs
from tests.etcd.suites.catalog import GoTest, Use
from tests.etcd.suites.supervisor import supervising

TIMEOUT_SECONDS = 600
MEMORY = Path("/dev/shm")
MIN_FREE_MEMORY_BYTES = 2 << 30

_RESULT = re.compile(r"^\s*--- (PASS|FAIL|SKIP): (\S+) \(", re.MULTILINE)
_MEMBER_FAULT = re.compile(r'.*(?:Traceback|InvariantViolated|"level": "critical"|member_disabled).*')


@dataclass(frozen=True)
class Outcome:
    exit_status: int
    output: str
    starts: int = 0  # of Oarlock members
    calls: int = 0
    faults: tuple[str, ...] = ()  # of the members or the supervisor

    def tests(self, result: str) -> set[str]:
        """Returns the tests and subtests for which Go reported PASS, FAIL or SKIP."""
        return {name for reported, name in _RESULT.findall(self.output) if reported == result}


def loopback_address() -> str:
    """Returns an address that no other process on this host derives from its ID. It is never in 127.0.0.0/16."""
    high, middle, low = os.getpid().to_bytes(3)
    return f"127.{high + 1}.{middle}.{low}"


def listed_by_program(package: str) -> list[str]:
    command = [programs.program_of(package), "-test.list", "^(Test|Example)"]
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    return sorted(re.findall(r"^(?:Test|Example)\w*$", output, re.MULTILINE))


async def run(test: GoTest, root: Path, *, against_etcd: bool = False) -> Outcome:
    """Leaves the output of the test and the logs of the members in `root`."""
    with _data_directory() as temporary:
        return await _run(test, root, Path(temporary), against_etcd)


def _data_directory() -> tempfile.TemporaryDirectory[str]:
    """Prefers memory, because many tests have time limits that were chosen for a server that does not call fsync."""
    has_space = MEMORY.is_dir() and shutil.disk_usage(MEMORY).free >= MIN_FREE_MEMORY_BYTES
    return tempfile.TemporaryDirectory(prefix="oarlock-", dir=MEMORY if has_space else None)


async def _run(test: GoTest, root: Path, temporary: Path, against_etcd: bool) -> Outcome:
    command, environment = _prepare(test, root / "bin", temporary)
    async with supervising(root) as supervisor:
        if against_etcd:
            (root / "bin/etcd").symlink_to(real_etcd.command()[0])  # The program selects its component by its own name.
        else:
            supervisor.install_launcher(root / "bin/etcd")
        with (root / "output").open("wb") as output:
            process = await asyncio.create_subprocess_exec(
                *command,
                cwd=temporary,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        try:
            status = await process.wait()
        finally:
            with contextlib.suppress(ProcessLookupError):  # A test that panics leaves its servers behind.
                os.killpg(process.pid, signal.SIGKILL)
    faults = [fault for log in supervisor.logs() for fault in _MEMBER_FAULT.findall(log.read_text())]
    text = (root / "output").read_text(errors="replace")
    if test.package in programs.KUBERNETES_PACKAGES:
        del supervisor.calls["Status"]  # Every store asks for the server's version in the background.
    return Outcome(status, text, supervisor.starts, supervisor.calls.total(), (*supervisor.errors, *faults))


def problems(test: GoTest, outcome: Outcome, *, against_etcd: bool = False) -> list[str]:
    """Returns the reasons why the outcome does not count as a pass."""
    found = list(outcome.faults)
    if outcome.exit_status or test.name not in outcome.tests("PASS"):
        failed = ", ".join(sorted(outcome.tests("FAIL"))) or "none"
        found.append(f"the test did not pass (exit status {outcome.exit_status}; reported failures: {failed})")
    if difference := outcome.tests("SKIP") ^ test.expected_skips:
        found.append(f"the skipped tests differ from the list in {', '.join(sorted(difference))}")
    if not against_etcd:
        if (outcome.starts == 0) != (test.use is Use.WITHOUT_SERVER):
            found.append(f"the test is listed as {test.use.value}, but it started {outcome.starts} members")
        elif test.use is Use.SERVED and not outcome.calls:
            found.append("the test is listed as served, but no member counted a call from it")
    return found


def _prepare(test: GoTest, binaries: Path, temporary: Path) -> tuple[list[str], dict[str, str]]:
    """Creates the directory `binaries`, and returns the command and the environment of a run."""
    binaries.mkdir()
    command = [str(programs.program_of(test.package)), "-test.v", f"-test.run=^({test.runs_after}|{test.name})$"]
    command += [f"-test.timeout={TIMEOUT_SECONDS}s", f"-test.skip={test.skip_pattern}"]
    if test.package == "common":
        (binaries / "etcdctl").symlink_to(programs.etcdctl())
        command.append(f"-bin-dir={binaries}")
    environment = {"PATH": str(binaries), "TMPDIR": str(temporary), "HOME": str(temporary)}
    return command, {**environment, "SUITE_ETCD": str(binaries / "etcd"), "SUITE_HOST": loopback_address()}
