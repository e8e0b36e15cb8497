"""Three voters hold a store that is larger than their memory, through a crash, a replacement, a backup and a restore.

    make test-long PART=large-store
    OARLOCK_TEST_STORE_GB=0.5 OARLOCK_TEST_MEMORY_MIB=400 .venv/bin/pytest -s tests/chaos/large_store.py

The name of this file keeps it out of CI. Filling the store takes minutes, so the test continues after a client error or
an election, and fails at the end. The members' logs and the figures of each phase are in build/test-logs/large-store.
"""

import asyncio
import contextlib
import json
import os
import pathlib
import shutil
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from typing import Any

import pytest
from benchmarks.etcd_api.clients import output_of, started
from benchmarks.harness.probes import disk_usage
from benchmarks.large_store.objects import Objects, keys_for
from benchmarks.large_store.usage import longest_iteration, sync_files
from tests.chaos.cgroups import MemoryLimit, memory_limit
from tests.support.process_cluster import OARLOCK, OPEN_BOOTSTRAP, MemberProcess, ProcessCluster
from tests.support.waiting import async_wait_until
from tools.ci import tiers

GIGABYTES = float(os.environ.get("OARLOCK_TEST_STORE_GB", "5"))
MEMORY_BYTES = int(os.environ.get("OARLOCK_TEST_MEMORY_MIB", "1024")) << 20
DISK_PER_BYTE = 8  # for three states, a temporary snapshot, the backup, and the logs
PHASE_SECONDS = 120 + 300 * GIGABYTES
TRAFFIC_SECONDS = min(20, 2 + 4 * GIGABYTES)
CLIENTS = 6
LOGS = tiers.LOGS / "large-store"
LOOP_TIMER = tiers.ROOT / "benchmarks/harness/loop_timer.py"


class LimitedCluster(ProcessCluster):
    """Each member has its own memory limit, and records its long event loop iterations."""

    def __init__(self, root: pathlib.Path, limits: dict[str, MemoryLimit]) -> None:
        super().__init__(root)
        self.limits = limits
        self.killed: set[str] = set()
        self.violations: list[str] = []

    def add(self, name: str) -> MemberProcess:
        self.python = [*self.limits[name].wrapper, sys.executable, str(LOOP_TIMER), str(LOGS / f"{name}.iterations")]
        return super().add(name)

    @property
    def running(self) -> list[str]:
        return [name for name in self.members if name not in self.killed]

    def objects(self, *names: str) -> Objects:
        return Objects(",".join(self.members[name].client_url for name in names), keys_for(GIGABYTES))

    def kill(self, name: str) -> None:
        self.killed.add(name)
        self.members[name].kill()

    def delete(self, name: str) -> None:
        self.kill(name)
        self.members[name].wipe()

    async def catch_up(self) -> None:
        """Waits until every running member has applied the entries that are committed now."""
        index = (await self.status(await self.leader()))["commit_index"]
        await self.participating(*self.running, seconds=PHASE_SECONDS)

        async def has_applied() -> bool:
            return all([(await self.status(name))["applied_index"] >= index for name in self.running])

        await async_wait_until(has_applied, seconds=PHASE_SECONDS, interval=0.2)

    @contextlib.asynccontextmanager
    async def phase(self, title: str, *, elections: int = 0) -> AsyncIterator[dict[str, Any]]:
        """Records the figures of the block, in which at most `elections` leaders may be elected."""
        started_at, terms, already_running = time.monotonic(), self._terms_with_leader(), self.running
        faults = sum(limit.major_faults for limit in self.limits.values())
        figures: dict[str, Any] = {"phase": title, "anonymous_mb": 0, "disk_mb": 0}
        async with asyncio.timeout(PHASE_SECONDS), asyncio.TaskGroup() as tasks:
            monitor = tasks.create_task(self._monitor(figures))
            yield figures
            await self.catch_up()
            monitor.cancel()
        figures["seconds"] = round(time.monotonic() - started_at, 1)
        figures["elections"] = len(self._terms_with_leader() - terms)
        figures["major_faults"] = sum(limit.major_faults for limit in self.limits.values()) - faults
        figures |= {name: longest_iteration(LOGS / f"{name}.iterations", started_at) for name in already_running}
        print(json.dumps(figures), flush=True)
        with (LOGS / "phases.jsonl").open("a") as file:
            print(json.dumps(figures), file=file)
        if figures["elections"] > elections:
            self.violations.append(f"{title}: {figures['elections']} elections")

    @contextlib.asynccontextmanager
    async def traffic(self, figures: dict[str, Any], *names: str, errors: int = 0) -> AsyncIterator[None]:
        """Sends random puts, gets and lists to these members, of which at most `errors` may fail."""
        arguments = f"object-traffic --clients={CLIENTS} --conns={len(names)} --page-size=500"
        async with started(*self.objects(*names).command(arguments)) as load:
            assert load.stdin is not None
            assert load.stdout is not None
            assert await load.stdout.readline() == b"ready\n"
            reading = asyncio.create_task(load.stdout.read())
            await asyncio.sleep(1)  # The disruption must meet requests in flight.
            yield
            load.stdin.close()
            output = (await reading).decode()
            assert await load.wait() == 0, output[-4000:]
        figures |= json.loads(output.splitlines()[-1])
        if sum(figures["errors"].values()) > errors or figures["requests"] <= 2 * CLIENTS:
            self.violations.append(f"{figures['phase']}: {figures['requests']} requests, errors {figures['errors']}")

    def _terms_with_leader(self) -> set[int]:
        lines = (line for member in self.members.values() for line in member.log_lines())
        return {line["term"] for line in lines if line.get("event") == "leader_elected"}

    async def _monitor(self, figures: dict[str, Any]) -> None:
        """Records the peaks of any one member, and raises as soon as a member exits."""
        while True:
            for name in self.running:
                member, limit = self.members[name], self.limits[name]
                assert not limit.oom_kills, f"member {name} exceeded its memory limit"
                assert member.process is not None
                assert member.process.poll() is None, member.log.read_text()[-4000:]
                figures["anonymous_mb"] = max(figures["anonymous_mb"], limit.anonymous_bytes // 10**6)
                figures["disk_mb"] = max(figures["disk_mb"], disk_usage(member.directory) // 10**6)
            await asyncio.sleep(0.2)


@pytest.fixture
async def cluster() -> AsyncIterator[LimitedCluster]:
    shutil.rmtree(LOGS, ignore_errors=True)
    LOGS.mkdir(parents=True)
    needed = DISK_PER_BYTE * GIGABYTES
    assert shutil.disk_usage(LOGS).free > needed * 1e9, f"the test needs {needed:g} GB; reduce OARLOCK_TEST_STORE_GB"
    with contextlib.ExitStack() as stack:  # pytest would keep the data in `tmp_path`, which may also be in memory.
        root = pathlib.Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="large-store-", dir=tiers.ROOT / "build"))
        )
        limited = LimitedCluster(
            root, {name: stack.enter_context(memory_limit(name, MEMORY_BYTES)) for name in "abcde"}
        )
        try:
            yield limited
        finally:
            await limited.close()
            for member in limited.members.values():
                shutil.copy(member.log, LOGS)


@pytest.mark.timeout(6 * PHASE_SECONDS)
async def test_store_larger_than_memory_survives_crash_replacement_and_restore(cluster: LimitedCluster) -> None:
    await cluster.begin("a", "b", "c")
    async with cluster.phase("fill"):
        await cluster.objects(await cluster.leader()).run("fill-objects --clients=2")
    async with cluster.phase("cold reads") as figures, cluster.traffic(figures, *cluster.running):
        await cluster.objects(await cluster.leader()).run("count-objects")
        await asyncio.sleep(TRAFFIC_SECONDS)
    assert figures["major_faults"] or GIGABYTES * 1e9 < MEMORY_BYTES, "no read was cold"
    await kill_leader(cluster)
    await replace_follower(cluster)
    await back_up_and_restore(cluster)
    assert not cluster.violations + cluster.complaints()


async def kill_leader(cluster: LimitedCluster) -> None:
    """Each client may lose the request that it had in flight."""
    leader = await cluster.leader()
    others = [name for name in cluster.running if name != leader]
    async with (
        cluster.phase("kill the leader", elections=1) as figures,
        cluster.traffic(figures, *others, errors=CLIENTS),
    ):
        cluster.kill(leader)
        await cluster.leader(other_than=leader)
        await asyncio.to_thread(sync_files, cluster.members[leader].directory, evict=True)
        started_at = time.monotonic()
        cluster.members[leader].start()
        cluster.killed.remove(leader)
        await cluster.catch_up()
        figures["restart_seconds"] = round(time.monotonic() - started_at, 1)
        await cluster.objects(leader).run("read-objects --total=10")
    assert figures["elections"], "the election was not counted"


async def replace_follower(cluster: LimitedCluster) -> None:
    leader = await cluster.leader()
    lost, kept = (name for name in cluster.running if name != leader)
    async with cluster.phase("replace a follower") as figures, cluster.traffic(figures, leader, kept):
        await asyncio.to_thread(cluster.delete, lost)
        cluster.add("d")
        await cluster.reconfigure(leader, kept, "d", seconds=PHASE_SECONDS)
        await cluster.catch_up()
        await cluster.objects("d").run("read-objects --total=10")


async def back_up_and_restore(cluster: LimitedCluster) -> None:
    """The backup comes from the new member, so that the restore also checks the state that this member received."""
    backup, source = cluster.root / "backup.snapshot", cluster.members["d"].client_url
    async with cluster.phase("take a backup") as figures, cluster.traffic(figures, *cluster.running):
        await output_of(*OARLOCK, "put", "marker", "before the backup", "--endpoint", source)
        await output_of(*OARLOCK, "snapshot", "save", backup, "--endpoint", source)
    for name in cluster.running:
        cluster.kill(name)
    for member in cluster.members.values():
        shutil.rmtree(member.directory, ignore_errors=True)
    restored = cluster.add("e")
    await cluster.answering("e")
    async with cluster.phase("restore", elections=1):
        target = ("--peer", restored.peer_url, "--token-file", cluster.token_file)
        await output_of(*OARLOCK, *OPEN_BOOTSTRAP, "--from", backup, *target)
        await cluster.ready("e", seconds=PHASE_SECONDS)
        await cluster.objects("e").run("count-objects")
        await cluster.objects("e").run("read-objects --total=200 --page-size=100")
        assert "before the backup" in await output_of(*OARLOCK, "get", "marker", "--endpoint", restored.client_url)
