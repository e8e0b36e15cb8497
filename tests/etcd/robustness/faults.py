"""Defines the faults of a robustness run. Each fault ends when the other members have made progress without the
victim."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from tests.chaos.namespaces import DROP, RESET, Network, between, mute
from tests.chaos.scenario import ChaosCluster
from tests.etcd.robustness.isolated_cluster import NAMES, PATIENCE_SECONDS
from tests.etcd.robustness.persisted import CommittedLog
from tests.support.process_cluster import pause, resume

from oarlock.storage.checkpoint_record import read_checkpoint
from oarlock.storage.filesystem import RealFiles

PROGRESS_REVISIONS = 50


@dataclass(frozen=True)
class Faults:
    cluster: ChaosCluster
    network: Network
    log: CommittedLog

    async def wait_for_progress(self, *, without: str = "") -> None:
        """Waits until every member except `without` has advanced PROGRESS_REVISIONS beyond the highest revision."""
        names = [name for name in NAMES if name != without]
        goal = None
        async with asyncio.timeout(PATIENCE_SECONDS):
            while True:
                revisions = [status["revision"] for status in (await self.cluster.statuses(*names)).values()]
                if len(revisions) == len(names):
                    goal = goal or max(revisions) + PROGRESS_REVISIONS
                    if min(revisions) >= goal:
                        break
                await asyncio.sleep(0.2)
        for name in names:  # Later snapshots let the members delete these entries.
            self.log.collect(self.cluster.members[name].directory / "wal")

    async def kill(self, victim: str) -> None:
        self.cluster.members[victim].kill()
        await self.wait_for_progress(without=victim)
        self.cluster.members[victim].start()

    async def kill_all(self, _: str) -> None:
        for member in self.cluster.members.values():
            member.kill()
        for member in self.cluster.members.values():
            member.start()

    async def pause(self, victim: str) -> None:
        pause(self.cluster.members[victim])
        await self.wait_for_progress(without=victim)
        resume(self.cluster.members[victim])

    async def partition(self, victim: str, *, verdict: str = DROP, one_way: bool = False) -> None:
        self.network.cut(mute(victim, NAMES) if one_way else between([victim], NAMES), verdict=verdict)
        await self.wait_for_progress(without=victim)
        assert any(self.network.lost_packets().values()), "the partition affected no packet"
        self.network.heal()

    async def _wait_for_checkpoint(self, name: str) -> None:
        """Waits for a checkpoint of the entries applied so far, unless the member has suspended its checkpoints.

        Such a member has no checkpoint record, and restarts from its newest snapshot.
        """
        goal = (await self.cluster.status(name))["applied_index"]
        state = self.cluster.members[name].directory / "state"
        async with asyncio.timeout(PATIENCE_SECONDS):
            while (record := read_checkpoint(state, RealFiles())) and record.index < goal:  # noqa: ASYNC110
                await asyncio.sleep(0.2)

    async def force_snapshot(self, victim: str) -> None:
        """Isolates a member until the others have discarded the entries that it lacks, so it installs a snapshot."""
        members = self.cluster.members
        installed = len(members[victim].log_lines_with("snapshot_installed"))
        others = [members[name] for name in NAMES if name != victim]
        self.network.cut(between([victim], NAMES), verdict=RESET)
        await self.wait_for_progress(without=victim)
        for member in others:
            response = await self.cluster.http.post(f"{member.peer_url}/admin/snapshot", timeout=PATIENCE_SECONDS)
            response.raise_for_status()
        await asyncio.gather(*(self._wait_for_checkpoint(name) for name in NAMES if name != victim))
        for member in others:  # After a restart, only the entries after the checkpoint or snapshot are in memory.
            member.kill()
            member.start()
        await self.wait_for_progress(without=victim)
        self.network.heal()
        await self.wait_for_progress()
        assert len(members[victim].log_lines_with("snapshot_installed")) > installed


type Fault = Callable[[Faults, str], Awaitable[None]]

QUICK: tuple[Fault, ...] = (Faults.kill, Faults.pause, Faults.partition)
ALL: tuple[Fault, ...] = (
    *QUICK,
    partial(Faults.partition, verdict=RESET),
    partial(Faults.partition, one_way=True),
    Faults.kill_all,
    Faults.force_snapshot,
)
