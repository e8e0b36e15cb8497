"""Which entries LogTail keeps for peers, and which it withholds (rule 48, log tail)."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.support.disk.fake_filesystem import SimulatedFiles
from tests.support.models.wal_model import frame, meta, open_wal
from tests.support.raft.cluster import CoreCluster, node_id

from oarlock.runtime.host.wal_thread import WalThread
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.metrics import Counters
from oarlock.runtime.settings import NodeSettings, Tuning
from oarlock.storage.errors import LogUnavailable

A, C = node_id("a"), node_id("c")


class Owner:
    """Stands in for the driver of a member with 22 entries. The leader is a, and c stopped after entry 2."""

    halted = disk_full = False

    def __init__(self, name: str = "a") -> None:
        cluster = self.cluster = CoreCluster("abc")
        cluster.elect("a")
        cluster.crash(C)
        for _ in range(20):
            cluster.propose("a", bytes(1000))
        cluster.run(0.2)
        self.wal, _ = open_wal(SimulatedFiles(random.Random(0)), 4096)
        for entry in cluster.nodes[A].disk.entries:
            self.wal.append([frame(entry.term, [entry])])
        self.core, self.now, self.loop = cluster[name], lambda: cluster.now, asyncio.get_running_loop()
        self.settings = NodeSettings(name, Path(), "", "", "", tuning=Tuning(trailing_bytes=0))
        self.metrics = Counters()
        self.pages = SimpleNamespace(copy=0)
        self.environment = SimpleNamespace(cluster_version=3, legacy_calls_end=0, page_usage=lambda: self.pages)
        self.machine = SimpleNamespace(executes_since=3)
        self.replica = SimpleNamespace(reports=SimpleNamespace(low_on_space=False))
        self.snapshots = SimpleNamespace(keep_from=lambda: None, retains=False)
        self.checkpoints = SimpleNamespace(durable=SimpleNamespace(index=22))
        self.thread = WalThread(self.wal, self.loop, pytest.fail, pytest.fail, pytest.fail)
        self.tail = LogTail(self, self.wal, self.thread, pytest.fail)

    async def maintain(self) -> None:
        await self.tail.maintain(1 << 40)
        self.thread.step([lambda: None])


@pytest.mark.parametrize(("version", "calls_end", "gets_snapshot"), [(3, 0, False), (3, 10, True), (2, 0, True)])
async def test_peer_that_needs_old_calls_gets_a_snapshot(version: int, calls_end: int, gets_snapshot: bool) -> None:
    """Rule 40 (execution on the leader)."""
    owner = Owner()
    owner.environment.cluster_version, owner.environment.legacy_calls_end = version, calls_end
    owner.cluster.take_snapshot(A)
    await owner.maintain()
    owner.cluster.restart(C)
    owner.cluster.run(0.3)
    assert (owner.cluster.nodes[C].fetching is not None) == gets_snapshot


@pytest.mark.parametrize("until", ["the peer is silent", "a copy is cheaper"])
async def test_log_beyond_the_limit_is_kept_for_a_peer_that_is_catching_up(until: str) -> None:
    owner = Owner()
    owner.settings, owner.pages.copy = replace(owner.settings, log_tail_bytes=1), 1 << 20
    await owner.maintain()
    assert owner.tail.first_index == 1
    if until == "the peer is silent":
        owner.cluster.run(90.0, step=0.5)
    else:
        owner.pages.copy = 0
    await owner.maintain()
    assert owner.tail.first_index > 15


async def test_entries_on_disk_are_not_read_once_a_snapshot_replaces_them() -> None:
    owner = Owner("b")
    await owner.maintain()
    assert [entry.index for entry in await owner.tail.read(20, 1 << 20)] == [20, 21, 22]
    assert await owner.tail.read(23, 1) == []
    assert owner.core.install(meta(30, owner.core.term), owner.now())
    with pytest.raises(LogUnavailable, match="an installed snapshot"):
        await owner.tail.read(20, 1)
