"""Runs members with the memory budget of a 1 GiB container, and checks their health in each phase of a test."""

from __future__ import annotations

import asyncio
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from tests.chaos.limits.clients import Http
from tests.support import raw_http2
from tests.support.metrics import metric
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster
from tests.support.waiting import async_wait_until

from oarlock.base import system
from oarlock.kv import KvMachine

MIB = 1 << 20
MAX_REQUEST_BYTES = 3 * MIB // 2
MAX_MEMORY_BYTES = 1 << 30
MAX_ITERATION_SECONDS = 1.0  # This is the election timeout. The target of 0.1 s depends on the host's speed.
OTHER_CALLER = "127.0.0.2"
LOOP_TIMER = Path(__file__).parents[3] / "benchmarks/harness/loop_timer.py"


class ObservedCluster:
    """New connections go to `member`, which is initially the leader. They are closed at the end of the test."""

    def __init__(self, processes: ProcessCluster, stack: AsyncExitStack) -> None:
        self.processes, self._stack = processes, stack
        self.member = processes.members["a"]
        self.violations: list[str] = []
        self.expected_complaints: list[str] = []
        self._other_request = "POST /v1/commands/count" if "--machine" in processes.options else "PUT /v1/kv/~other"
        self._other: dict[str, Http] = {}

    async def http(self, source: str = "") -> Http:
        address = (source, 0) if source else None
        reader, writer = await asyncio.open_connection("127.0.0.1", self.member.ports[0], local_addr=address)
        self._stack.callback(writer.close)
        return Http(reader, writer)

    async def grpc(self, source: str = "") -> raw_http2.Client:
        client = await self._stack.enter_async_context(raw_http2.connect(self.member.ports[0], source=source))
        client.patience_seconds = 120
        return client

    async def metric(self, name: str) -> float:
        return metric((await self.processes.http.get(f"{self.member.ops_url}/metrics")).text, name)

    async def until(self, name: str, lowest: int, highest: int | None = None, seconds: float = 30) -> None:
        """Waits until a metric is in the given range, or equals `lowest`."""
        values = []

        async def is_reached() -> bool:
            values.append(await self.metric(name))
            return lowest <= values[-1] <= (highest or lowest)

        await async_wait_until(is_reached, lambda: f"{name}: {values[-5:]}", seconds=seconds, interval=0.3)

    @asynccontextmanager
    async def phase(self, name: str, *, available: bool = True) -> AsyncIterator[None]:
        """Prints the figures of a phase. If the cluster should be `available`, another caller writes meanwhile."""
        if available and self.member.name not in self._other:
            self._other[self.member.name] = await self.http(OTHER_CALLER)
        term = (await self.processes.status(self.member.name))["term"]
        started_at, ended = time.monotonic(), asyncio.Event()
        sampling = asyncio.create_task(self._peak_memory(ended))
        writing = asyncio.create_task(self._write_as_other_caller(ended)) if available else None
        try:
            yield
            await asyncio.sleep(0.1)  # An iteration is recorded only after it has ended.
        finally:
            ended.set()
            wait = f", other caller's longest write {await writing * 1000:.0f} ms" if writing else ""
            memory, iteration = await sampling, self._longest_iteration(started_at)
            figures = (
                f"{name} ({time.monotonic() - started_at:.0f} s): longest iteration {iteration * 1000:.0f} ms of CPU"
                f" time, {memory // MIB} MiB{wait}"
            )
            print(figures, flush=True)
        if memory >= MAX_MEMORY_BYTES or iteration >= MAX_ITERATION_SECONDS:
            self.violations.append(figures)
        if available and (await self.processes.status(self.member.name))["term"] != term:
            self.violations.append(f"{name}: there was an election")

    async def _write_as_other_caller(self, ended: asyncio.Event) -> float:
        connection, longest, seen = self._other[self.member.name], 0.0, Counter[int]()
        while not (ended.is_set() and seen):
            sent_at = time.monotonic()
            seen[(await connection.request(self._other_request)).status] += 1
            longest = max(longest, time.monotonic() - sent_at)
            await asyncio.sleep(0.05)
        if not seen.keys() <= {200, 201}:
            self.violations.append(f"the other caller received the statuses {dict(seen)}")
        return longest

    async def _peak_memory(self, ended: asyncio.Event) -> int:
        peak = 0
        while not ended.is_set():
            peak = max(peak, *map(_anonymous_bytes, self.processes.members.values()))
            await asyncio.sleep(0.03)
        return peak

    def _longest_iteration(self, since: float) -> float:
        rows = (map(float, line.split()) for line in (self.processes.root / "iterations").read_text().splitlines())
        return max((cpu for started_at, wall, cpu in rows if started_at + wall >= since), default=0.0)


def _anonymous_bytes(member: MemberProcess) -> int:
    if member.process is None or member.process.poll() is not None:
        return 0
    return int(Path(f"/proc/{member.process.pid}/status").read_text().split("RssAnon:")[1].split()[0]) * 1024


@asynccontextmanager
async def observed(root: Path, *options: str, size: int = 1) -> AsyncIterator[ObservedCluster]:
    """Violations fail the test only at its end, so that every phase is measured."""
    system.raise_open_file_limit(16_384)
    python = (sys.executable, str(LOOP_TIMER), str(root / "iterations"))
    async with (
        cluster(root, *"abc"[:size], options=("--request-memory-mib", "341", *options), python=python) as processes,
        AsyncExitStack() as stack,
    ):

        async def has_current_version() -> bool:
            return (await processes.status("a"))["cluster_version"] == KvMachine.version

        await async_wait_until(has_current_version)
        members = ObservedCluster(processes, stack)
        print()
        yield members
        assert members.violations + processes.complaints() == members.expected_complaints
