"""Loads members that run in cgroups with the smallest supported memory limit. The tests require root."""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

import pytest
from tests.chaos.cgroups import MemoryLimit, memory_limit
from tests.chaos.limits.clients import TXN, Http, codes, disconnect, put_txn, start_calls
from tests.chaos.limits.support import MIB
from tests.support import raw_http2
from tests.support.metrics import metric
from tests.support.process_cluster import MemberProcess, ProcessCluster, pause, resume
from tests.support.waiting import async_wait_until

from oarlock.cluster.request_limits import MIN_MEMORY_LIMIT_BYTES

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

BUILD = Path(__file__).parents[3] / "build"  # `tmp_path` may be in memory, where files would count toward the limit.
VALUE = os.urandom(500_000)
FLOOD = 80  # This many writers on one member exceed its budget for requests.
PATIENCE_SECONDS = 300
PATIENT = ("--election-timeout-ms=5000", "--request-timeout-ms=60000")


class LimitedCluster(ProcessCluster):
    limits: dict[str, MemoryLimit]

    def add(self, name: str) -> MemberProcess:
        self.python = [*self.limits[name].wrapper, sys.executable]
        return super().add(name)

    async def survive(self, phase: str, *loads: Awaitable[object]) -> None:
        """Runs the loads together, and fails as soon as the kernel kills a member or one of its child processes."""
        peaks, work = Counter[str](), asyncio.gather(*loads)
        try:
            while not work.done():
                await asyncio.wait([work], timeout=0.03)
                peaks |= Counter({name: limit.anonymous_bytes // MIB for name, limit in self.limits.items()})
                assert not [name for name, limit in self.limits.items() if limit.oom_kills], phase
            work.result()
        finally:
            work.cancel()
            print(f"{phase}: MiB of anonymous memory {dict(peaks)}", flush=True)

    async def connect(self, name: str) -> Http:
        return Http(*await asyncio.open_connection("127.0.0.1", self.members[name].ports[0]))

    async def write(self, names: str, writers: int, count: int) -> None:
        """Puts `count` keys, with `writers` connections to each named member. Failed puts are retried."""
        keys = iter(range(count))
        await asyncio.gather(*(self._put_all(name, keys) for name in names * writers))

    async def flood(self, names: str, writers: int, seconds: float) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self.write(names, writers, 1000), seconds)

    async def _put_all(self, name: str, keys: Iterator[int]) -> None:
        key = next(keys, None)
        while key is not None:
            with suppress(ConnectionError, EOFError), closing((connection := await self.connect(name)).writer):
                while (await connection.request(f"PUT /v1/kv/k{key}", VALUE)).status in (200, 201):
                    if (key := next(keys, None)) is None:
                        return
            await asyncio.sleep(1)

    async def burst(self, name: str) -> None:
        async with raw_http2.connect(self.members[name].ports[0]) as client:
            client.patience_seconds = PATIENCE_SECONDS
            await codes(client, await start_calls(client, TXN, [put_txn(b"k", 3 * VALUE)] * 30))

    async def caught_up(self, name: str) -> None:
        index = max(status["commit_index"] for status in (await self.statuses()).values())

        async def has_applied() -> bool:
            return (await self.answering(name, PATIENCE_SECONDS))["applied_index"] >= index

        await async_wait_until(has_applied, seconds=PATIENCE_SECONDS, interval=0.3)


@asynccontextmanager
async def limited(*options: str, larger: str = "") -> AsyncIterator[LimitedCluster]:
    """Starts the leader a and the followers b and c. The members in `larger` have 1 GiB."""
    BUILD.mkdir(exist_ok=True)
    with ExitStack() as stack:
        cluster = LimitedCluster(Path(stack.enter_context(tempfile.TemporaryDirectory(dir=BUILD))), options)
        cluster.http.timeout = PATIENCE_SECONDS
        cluster.limits = {
            name: stack.enter_context(memory_limit(name, 1 << 30 if name in larger else MIN_MEMORY_LIMIT_BYTES))
            for name in "abc"
        }
        try:
            await cluster.begin(*"abc")
            yield cluster
            assert not cluster.complaints()
        finally:
            await cluster.close()


@pytest.mark.parametrize(("writers", "larger"), [(16, ""), (FLOOD, "bc")], ids=["few writers", "larger followers"])
async def test_retried_writes_while_commits_are_delayed(writers: int, larger: str) -> None:
    """A write that has timed out no longer counts toward the budget, but stays in the member's memory."""
    async with limited("--election-timeout-ms=60000", "--request-timeout-ms=2000", larger=larger) as cluster:

        async def delay_commits() -> None:
            for name in "bc":
                pause(cluster.members[name])
            await cluster.flood("abc", writers, 30)
            for name in "bc":
                resume(cluster.members[name])
            await cluster.flood("abc", writers, 10)

        await cluster.survive("writes", cluster.write("a", 2, 40))
        await cluster.survive("delayed commits", delay_commits())
        await cluster.survive("recovery", cluster.write("abc", 1, 3))


@pytest.mark.parametrize("larger", ["", "a"], ids=["equal limits", "larger leader"])
async def test_watchers_and_catch_up_with_a_full_budget(larger: str) -> None:
    async with limited(*PATIENT, larger=larger) as cluster:
        follower = cluster.members["c"]
        watchers = [await cluster.connect(name) for name in "abc" * 20]
        for watcher in watchers:
            watcher.send("GET /v1/watch?prefix=k")
            assert (await watcher.receive()).status == 200
        await cluster.survive("slow watchers", cluster.write("abc", FLOOD, 240), *map(cluster.burst, "abc"))
        disconnect(watchers)

        pause(follower)
        await cluster.survive("paused follower", cluster.write("ab", 8, 300))
        resume(follower)
        await cluster.survive("catch-up", cluster.write("abc", FLOOD, 240), cluster.caught_up("c"))


async def test_snapshot_transfer_and_restart_with_a_full_budget() -> None:
    async with limited(*PATIENT) as cluster:
        await cluster.survive("writes", cluster.write("a", 16, 160))
        (await cluster.http.post(f"{cluster.members['a'].peer_url}/admin/snapshot")).raise_for_status()
        follower = cluster.members["c"]
        follower.kill()
        follower.wipe()
        follower.start()
        joining = cluster.reconfigure(*"abc", seconds=PATIENCE_SECONDS)
        await cluster.survive("snapshot transfer", joining, cluster.flood("ab", FLOOD, 20))
        metrics = (await cluster.http.get(f"{follower.ops_url}/metrics")).text
        assert metric(metrics, "oarlock_snapshot_installed_total") >= 1

        for member in cluster.members.values():
            member.kill()
            member.start()
        await cluster.survive(
            "restart", cluster.ready(*"abc", seconds=PATIENCE_SECONDS), cluster.write("abc", FLOOD, 240)
        )
