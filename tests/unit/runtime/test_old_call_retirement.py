"""Tests that housekeeping removes every way to replay a call from before cluster version 3."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from tests.support.node_control import snapshot_tasks
from tests.support.state_machine_driver import Driver
from tests.unit.runtime.support import bank

from oarlock.raft.types import Entry, EntryKind, SnapshotMeta
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.injected_dependencies import Host
from oarlock.runtime.metrics import Counters
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.snapshots.snapshotter import LogBytes, Snapshotter
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.snapshots import SnapshotStore


class Owner:
    """Stands in for the driver and for the in-memory log of its Raft core."""

    halted = maintenance_blocked = False
    durable_index = 1000

    def __init__(self, path: Path) -> None:
        self.driver = Driver(path / "state.mdb", bank())
        self.environment, self.core, self.first_index = self.driver.environment, self, 1
        self.host, self.metrics = Host(), Counters()
        self.history = EventHistory(self.host.monotonic, 0)
        self.settings = NodeSettings("a", path, "http://127.0.0.1:2380", "http://127.0.0.1:2379", "token")
        self.store = SnapshotStore(path / "snapshots", RealFiles())
        self.snapshots = Snapshotter(self, self.store, None)  # type: ignore[arg-type]

    @property
    def applied_index(self) -> int:
        return self.environment.applied.index

    def entries(self, first: int, last: int) -> list[Entry]:
        return self.driver.entries[first - 1 : last]

    def compact(self, index: int) -> None:
        self.first_index = max(self.first_index, index + 1)

    def in_log_thread(self, _: object) -> asyncio.Future[Any]:
        return asyncio.get_running_loop().create_future()

    def snapshot_published(self, _: SnapshotMeta) -> None:
        self.snapshots.release_log()

    async def settled(self) -> list[int]:
        """Runs three rounds of housekeeping, and returns the indices of the snapshots."""
        for _ in range(3):
            self.snapshots.run_schedule(LogBytes(0, 0, 0), 1 << 40, accepts_puts=True)
            await asyncio.gather(*snapshot_tasks(self.snapshots))
        return [meta.index for meta in self.store.metas()]


@pytest.fixture
async def owner(tmp_path: Path) -> AsyncIterator[Owner]:
    made = Owner(tmp_path)
    yield made
    await made.snapshots.close()
    made.driver.close()


async def test_snapshots_transfers_and_log_before_the_activation_are_dropped(owner: Owner) -> None:
    driver = owner.driver
    driver.version(2)
    driver.apply([driver.entry(EntryKind.MACHINE, driver.machine.declaration(1))])
    owner.snapshots.record_transfer("peer", (await owner.snapshots.take()).digest)
    driver.noop()
    assert (await owner.settled(), owner.first_index) == ([2], 1)
    driver.version(3)
    assert (await owner.settled(), owner.first_index) == ([4], 5)
    assert not owner.snapshots.is_serving("peer")
    for _ in range(2):  # The first new entry allows a fallback snapshot, and later entries cause no further snapshots.
        driver.noop()
        assert (await owner.settled(), owner.first_index) == ([4, 5], 5)


async def test_cluster_without_old_calls_takes_no_extra_snapshot(owner: Owner) -> None:
    owner.driver.version(3)
    owner.driver.noop()
    assert await owner.settled() == []
