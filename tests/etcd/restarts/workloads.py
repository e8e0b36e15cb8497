"""Runs the Go and Python workloads, and checks that they noticed nothing.

A workload is a program whose only argument is its `Settings` as JSON. It runs until its standard input ends. Each line
of its output is a JSON object, which is either a violation (`time`, `kind` and `detail`) or a progress report (`counts`
of the successful operations, and `slowest_seconds`).
"""

import asyncio
import collections
import contextlib
import dataclasses
import datetime
import json
import sys
import time
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.etcd.restarts import programs
from tests.support.waiting import async_wait_until

GO, GO_REQUIRE_LEADER, PYTHON = CLIENTS = ("go", "go-require-leader", "python")
REPEATED_OPERATIONS = ("put", "get", "busy event", "transaction", "grant", "revoke", "fenced put", "lock", "unlock")
FINAL_OPERATIONS = ("idle event", "takeover")
PATIENCE_SECONDS = 60
SHOWN_VIOLATIONS = 40  # The limit applies to each workload.


@dataclass(frozen=True)
class Settings:
    endpoints: Sequence[str]
    prefix: str = "restarts/"  # Each workload appends its name. No key may have this prefix yet.
    token: str = ""
    ca_file: str = ""
    require_leader: bool = False
    pause_seconds: float = 0.02  # This is the pause between puts. The other activities wait for a multiple of it.
    sync_seconds: int = 0  # If set, the Go client replaces its endpoints with the result of MemberList this often.
    username: str = "admin"  # This is the name of the token.


@dataclass(frozen=True)
class Violation:
    time: float  # Seconds since the epoch
    kind: str
    detail: str


class Workload:
    """A running program. Its standard error, which has the client library's log, is captured by pytest."""

    def __init__(self, name: str, process: asyncio.subprocess.Process) -> None:
        self.name = name
        self.violations: list[Violation] = []
        self.counts: collections.Counter[str] = collections.Counter()
        self.slowest_seconds = 0.0
        self._process = process
        self._reader = asyncio.create_task(self._read())

    async def _read(self) -> None:
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            record = json.loads(line)
            if "counts" in record:
                self.counts, self.slowest_seconds = collections.Counter(record["counts"]), record["slowest_seconds"]
            else:
                self.violations.append(Violation(**record))

    async def until(self, description: str, condition: Callable[[], object]) -> None:

        def check() -> object:
            result = condition()
            assert result or not self._reader.done(), f"{self.name} exited"
            return result

        await async_wait_until(check, f"{self.name}: {description}", seconds=PATIENCE_SECONDS)

    async def progress(self) -> None:
        """Waits until every operation has succeeded again. After a violation, only puts are expected to continue."""
        before = self.counts

        def advanced() -> bool:
            operations = ("put",) if self.violations else REPEATED_OPERATIONS
            return "idle watch" in self.counts and all(self.counts[name] >= before[name] + 3 for name in operations)

        await self.until("progress", advanced)

    async def finish(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        await asyncio.wait_for(self._reader, PATIENCE_SECONDS)
        assert await self._process.wait() == 0, f"{self.name} failed"

    async def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()
        self._reader.cancel()


class Workloads:
    def __init__(self) -> None:
        self.each: list[Workload] = []
        self._steps: list[tuple[float, str]] = []

    def note(self, step: str) -> None:
        """Adds a step of the test to the timeline in the report."""
        self._steps.append((time.time(), step))

    async def progress(self) -> None:
        await asyncio.gather(*(workload.progress() for workload in self.each))

    async def finish(self) -> None:
        self.note("the workloads stop")
        await asyncio.gather(*(workload.finish() for workload in self.each))

    def check(self) -> None:
        """Raises AssertionError unless the workloads have finished without a violation."""
        kinds = collections.Counter(f"{w.name}: {violation.kind}" for w in self.each for violation in w.violations)
        assert not kinds, f"clients noticed a disruption: {dict(kinds)}"
        for workload in self.each:
            assert all(workload.counts[name] for name in FINAL_OPERATIONS), f"{workload.name}: {workload.counts}"

    def report(self) -> str:
        """Returns a timeline of the steps and violations in UTC, and the totals of each workload."""
        timeline, totals = list(self._steps), []
        for w in self.each:
            timeline += [(v.time, f"  {w.name}: {v.kind}: {v.detail}") for v in w.violations[:SHOWN_VIOLATIONS]]
            summary = f"{len(w.violations)} violations, slowest call {w.slowest_seconds:.2f} s"
            totals.append(f"{w.name}: {summary}, {dict(sorted(w.counts.items()))}")
        lines = [f"{datetime.datetime.fromtimestamp(at, datetime.UTC):%T.%f} {text}" for at, text in sorted(timeline)]
        return "\n".join(("", *lines, *totals))


def _command(client: str, settings: Settings) -> list[str | Path]:
    own = dataclasses.replace(
        settings, prefix=f"{settings.prefix}{client}/", require_leader=client == GO_REQUIRE_LEADER
    )
    argument = json.dumps(dataclasses.asdict(own))
    if client == PYTHON:
        return [sys.executable, Path(__file__).with_name("python_workload.py"), argument]
    return [programs.build(), argument]


@contextlib.asynccontextmanager
async def running(
    settings: Settings, clients: Sequence[str] = CLIENTS, wrapper: Sequence[str] = ()
) -> AsyncIterator[Workloads]:
    """Runs a workload for each client, and prints the report at the end. `wrapper` precedes each command."""
    workloads, pipe = Workloads(), asyncio.subprocess.PIPE
    try:
        for client in clients:
            command = await asyncio.to_thread(_command, client, settings)
            # Linux divides processor time by session. A client that is starved by the test would lose its leases.
            process = await asyncio.create_subprocess_exec(
                *wrapper, *command, stdin=pipe, stdout=pipe, start_new_session=True
            )
            workloads.each.append(Workload(client, process))
        await workloads.progress()
        yield workloads
    finally:
        for workload in workloads.each:
            await workload.kill()
        print(workloads.report(), flush=True)


@contextlib.asynccontextmanager
async def undisturbed(
    settings: Settings, clients: Sequence[str] = CLIENTS, wrapper: Sequence[str] = ()
) -> AsyncIterator[Workloads]:
    """Works like `running`, and fails if a client notices what happens in the block."""
    async with running(settings, clients, wrapper) as workloads:
        yield workloads
        await workloads.progress()
        await workloads.finish()
        workloads.check()
