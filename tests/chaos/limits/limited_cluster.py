"""Runs three members under an enforced memory limit, beside a quiet client. It requires root.

A test reaches a limit, checks the step beyond it, and calls `kill_leader` while it is still at the limit. It fails if:
* the kernel kills a member or one of its child processes, a member exits, or a member logs a traceback;
* a call of the quiet client fails, except with a shared error or during the election that the test has caused;
* there is any other election, or one iteration of an event loop takes a second of CPU time.
"""

import asyncio
import math
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from itertools import pairwise
from pathlib import Path

from tests.chaos.cgroups import MemoryLimit, memory_limit
from tests.chaos.limits import quiet_client
from tests.chaos.limits.clients import Http
from tests.support import raw_http2
from tests.support.metrics import metric
from tests.support.process_cluster import MemberProcess, ProcessCluster
from tests.support.waiting import async_wait_until

from oarlock.base import system
from oarlock.cluster.request_limits import MIN_MEMORY_LIMIT_BYTES
from oarlock.cluster.versions import LATEST_VERSION

MIB = 1 << 20
HEADROOM_BYTES = 32 * MIB  # A member needs this much beside its anonymous memory, for its code and its files.
NAMES = "abc"
ROOT = Path(__file__).parents[3]
BUILD = ROOT / "build"  # `tmp_path` may be in memory, where files would count toward the limit.
LOOP_TIMER = ROOT / "benchmarks/harness/loop_timer.py"
MAX_ITERATION_SECONDS = 1.0  # This is the election timeout. The target of 0.1 s depends on the host's speed.
USE_STORE = f"{quiet_client.__name__}:use_store"


class LimitedCluster(ProcessCluster):
    """New connections go to `member`, which is the leader unless the test assigns it. They end with the test."""

    member: MemberProcess

    def __init__(self, root: Path, options: Collection[str], limits: dict[str, MemoryLimit]) -> None:
        super().__init__(root, options)
        self.limits = limits
        self.connections = AsyncExitStack()
        self.expected_complaints: list[str] = []
        self.peak_bytes = Counter[str]()  # the anonymous memory of each member since the start of the current phase
        self.killed_at: dict[str, float] = {}  # by the member's client URL
        self.elections: list[tuple[float, float]] = []  # the periods in which the quiet client's calls may fail
        self.term = 0

    def add(self, name: str) -> MemberProcess:
        self.python = [*self.limits[name].wrapper, sys.executable, str(LOOP_TIMER), str(self.root / "iterations")]
        return super().add(name)

    @property
    def followers(self) -> list[MemberProcess]:
        """The running members other than `member`, without those that a test has added."""
        return [one for one in self._running if one is not self.member]

    @property
    def _running(self) -> list[MemberProcess]:
        return [self.members[name] for name in NAMES if self.members[name].client_url not in self.killed_at]

    async def connect(self, source: str = "", member: MemberProcess | None = None) -> Http:
        """Opens an HTTP/1.1 connection. Each loopback address `source` is a separate caller."""
        port, address = (member or self.member).ports[0], (source, 0) if source else None
        reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=address)
        self.connections.callback(writer.close)
        return Http(reader, writer)

    async def grpc(self, source: str = "", member: MemberProcess | None = None) -> raw_http2.Client:
        port = (member or self.member).ports[0]
        client = await self.connections.enter_async_context(raw_http2.connect(port, source=source))
        client.patience_seconds = 120
        return client

    async def metric(self, name: str, member: MemberProcess | None = None) -> float:
        return metric((await self.http.get(f"{(member or self.member).ops_url}/metrics")).text, name)

    async def until(self, name: str, lowest: float, highest: float | None = None, seconds: float = 30) -> None:
        """Waits until a metric is in the given range, or equals `lowest`."""
        values = []

        async def is_reached() -> bool:
            values.append(await self.metric(name))
            return lowest <= values[-1] <= (highest or lowest)

        await async_wait_until(is_reached, lambda: f"{name}: {values[-5:]}", seconds=seconds, interval=0.2)

    def authenticate_quiet_client(self, token: str) -> None:
        """Call this before authentication is enabled. The token must allow everything below the prefix `~quiet`."""
        (self.root / "next-token").write_text(token)
        (self.root / "next-token").rename(self.root / "quiet-token")

    def quiet_calls(self, since: float = 0.0) -> list[quiet_client.Call]:
        """Returns the quiet client's calls, without those to a killed member."""
        return [
            call
            for call in quiet_client.read_calls(self.root / "quiet-calls")
            if since <= call.started_at and call.started_at + call.seconds < self.killed_at.get(call.url, math.inf)
        ]

    def quiet_seconds(self, share: float, since: float) -> float:
        """Returns the latency that this share of the quiet client's calls did not exceed."""
        latencies = sorted(call.seconds for call in self.quiet_calls(since))
        return latencies[math.ceil(share * len(latencies)) - 1]

    async def quiet_round(self) -> None:
        """Waits until the quiet client has visited every running member from now on."""
        since, running = time.monotonic(), {one.client_url for one in self._running}

        def visits() -> list[str]:
            urls = [call.url for call in self.quiet_calls(since)]
            return [url for url, following in pairwise(urls) if url != following][1:]

        await async_wait_until(lambda: running <= set(visits()), "The quiet client is stuck.", seconds=60)

    async def kill_leader(self) -> None:
        """Kills the leader after a round of the quiet client, and makes its successor the `member`."""
        await self.quiet_round()
        leader = self.members[await self.leader()]
        await self.check_term()
        self.killed_at[leader.client_url] = started_at = time.monotonic()
        leader.kill()
        self.member = self.members[await self.leader(other_than=leader.name)]
        await self.ready(self.member.name, *(one.name for one in self.followers))
        self.elections.append((started_at, time.monotonic()))
        self.term = (await self.status(self.member.name))["term"]
        await self.quiet_round()

    @asynccontextmanager
    async def phase(self, name: str) -> AsyncIterator[None]:
        """Prints the figures of a part of a test."""
        started_at = time.monotonic()
        self.peak_bytes.clear()
        try:
            yield
            await self.quiet_round()
        finally:
            slowest = max((call.seconds for call in self.quiet_calls(started_at)), default=math.nan)
            peak_bytes = max(self.peak_bytes.values(), default=0)
            print(
                f"{name} ({time.monotonic() - started_at:.0f} s): {peak_bytes // MIB} MiB,"
                f" longest iteration {self.longest_iteration(started_at) * 1000:.0f} ms of CPU time,"
                f" slowest quiet call {slowest * 1000:.0f} ms",
                flush=True,
            )

    def longest_iteration(self, since: float) -> float:
        rows = (map(float, line.split()) for line in (self.root / "iterations").read_text().splitlines())
        return max((cpu for started_at, wall, cpu in rows if started_at + wall >= since), default=0.0)

    async def check_term(self) -> None:
        assert (await self.status(self.member.name))["term"] == self.term, "There was an election."

    def check_quiet_client(self, shared_errors: Collection[str]) -> None:
        failed = [
            call
            for call in self.quiet_calls()
            if call.error not in ("", *shared_errors)
            and not any(
                call.started_at < end and start < call.started_at + call.seconds for start, end in self.elections
            )
        ]
        assert not failed, f"{len(failed)} calls of the quiet client failed: {failed[:5]}"

    def check_survival(self) -> None:
        assert not [name for name, limit in self.limits.items() if limit.oom_kills], "The kernel killed a process."
        for member in self.members.values():
            if member.client_url not in self.killed_at:
                assert member.process is not None
                assert member.process.poll() is None, member.log.read_text()[-4000:]

    async def sample_memory(self) -> None:
        while True:
            self.peak_bytes |= Counter({name: limit.anonymous_bytes for name, limit in self.limits.items()})
            await asyncio.sleep(0.03)


@asynccontextmanager
async def limited_members(
    *options: str, memory_bytes: int = MIN_MEMORY_LIMIT_BYTES, larger: str = ""
) -> AsyncIterator[LimitedCluster]:
    """Starts the leader a and the followers b and c, without a quiet client. The members in `larger` have 1 GiB."""
    BUILD.mkdir(exist_ok=True)
    system.raise_open_file_limit(16_384)
    with tempfile.TemporaryDirectory(dir=BUILD) as root, ExitStack() as groups:
        limits = {name: 1 << 30 if name in larger else memory_bytes for name in NAMES}
        cluster = LimitedCluster(
            Path(root), options, {name: groups.enter_context(memory_limit(name, limits[name])) for name in NAMES}
        )
        sampling = asyncio.create_task(cluster.sample_memory())
        try:
            await cluster.begin(*NAMES)

            async def has_latest_version() -> bool:
                return {status["cluster_version"] for status in (await cluster.statuses()).values()} == {LATEST_VERSION}

            await async_wait_until(has_latest_version)
            cluster.member = cluster.members[await cluster.leader()]
            cluster.term = (await cluster.status(cluster.member.name))["term"]
            print()
            try:
                yield cluster
            finally:
                cluster.check_survival()  # A dead member explains any other failure.
            assert cluster.complaints() == cluster.expected_complaints
        finally:
            sampling.cancel()
            await cluster.close()
            await cluster.connections.aclose()


@asynccontextmanager
async def limited_cluster(
    *options: str,
    memory_bytes: int = MIN_MEMORY_LIMIT_BYTES,
    shared_errors: Collection[str] = (),
    quiet_round: str = USE_STORE,
) -> AsyncIterator[LimitedCluster]:
    """Adds the quiet client, which may get the error codes in `shared_errors`. The test must kill the leader."""
    async with limited_members(*options, memory_bytes=memory_bytes) as cluster:
        record, urls = cluster.root / "quiet-calls", [member.client_url for member in cluster.members.values()]
        record.touch()
        arguments = (quiet_client.__name__, quiet_round, record, cluster.root / "quiet-token", *urls)
        with subprocess.Popen([sys.executable, "-m", *arguments], cwd=ROOT) as client:  # noqa: ASYNC220
            try:
                await cluster.quiet_round()
                started_at = time.monotonic()
                yield cluster
            finally:
                client.kill()
        assert cluster.killed_at, "The test must call `kill_leader` while it is at the limit."
        await cluster.check_term()
        cluster.check_quiet_client(shared_errors)
        assert cluster.longest_iteration(started_at) < MAX_ITERATION_SECONDS
