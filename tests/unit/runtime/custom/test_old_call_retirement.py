"""Tests that housekeeping removes every way to replay a call from before cluster version 3."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.support.member_parts import SnapshotParts
from tests.support.node_control import snapshot_tasks
from tests.support.old_entries import legacy_activation
from tests.support.state_machine_driver import Driver
from tests.unit.runtime.support import bank

from oarlock.raft.types import EntryKind
from oarlock.runtime.snapshots.schedule import LogBytes


class Member(SnapshotParts):
    def __init__(self, path: Path) -> None:
        self.driver = Driver(path / "state.mdb", bank())
        super().__init__(path, self.driver.environment)

    async def settled(self) -> list[int]:
        """Runs three rounds of housekeeping, and returns the indices of the snapshots."""
        for _ in range(3):
            self.snapshots.run_schedule(LogBytes(lambda _: 0, 0, 0), 1 << 40, accepts_puts=True)
            await asyncio.gather(*snapshot_tasks(self.snapshots))
        return [meta.index for meta in self.store.metas()]


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[Member]:
    made = Member(tmp_path)
    yield made
    await made.close()


async def test_snapshots_transfers_and_log_before_the_activation_are_dropped(member: Member) -> None:
    driver = member.driver
    driver.version(2)
    driver.apply([driver.entry(EntryKind.MACHINE, legacy_activation(driver.machine, 1))])
    member.snapshots.record_transfer("peer", (await member.snapshots.take()).digest)
    driver.noop()
    assert await member.settled() == [2]
    driver.version(3)
    assert await member.settled() == [4]
    assert not member.snapshots.is_serving("peer")
    for _ in range(2):  # The first new entry allows a fallback snapshot, and later entries cause no further snapshots.
        driver.noop()
        assert await member.settled() == [4, 5]


async def test_cluster_without_old_calls_takes_no_extra_snapshot(member: Member) -> None:
    member.driver.version(3)
    member.driver.noop()
    assert await member.settled() == []
