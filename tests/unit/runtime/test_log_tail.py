"""Which entries LogTail keeps for peers, and which it withholds (rule 48, log tail)."""

import random
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from tests.support.disk.fake_filesystem import SimulatedFiles
from tests.support.member_parts import create_context, create_log_tail, create_state
from tests.support.models.wal_model import frame, meta, open_wal
from tests.support.old_entries import legacy_activation
from tests.support.raft.cluster import CoreCluster, node_id
from tests.support.state_machine_driver import Driver
from tests.unit.runtime.support import bank

from oarlock.machine.environment import Environment, PageUsage
from oarlock.raft.types import EntryKind
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.settings import Tuning
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import LogUnavailable

A, C = node_id("a"), node_id("c")


class Member:
    """A member with 22 entries, which needs none of them itself. The leader is a, and c stopped after entry 2."""

    def __init__(self, root: Path, name: str) -> None:
        cluster = self.cluster = CoreCluster("abc")
        cluster.elect("a")
        cluster.crash(C)
        for _ in range(20):
            cluster.propose("a", bytes(1000))
        cluster.run(0.2)
        wal, _ = open_wal(SimulatedFiles(random.Random(0)), 4096)
        for entry in cluster.nodes[A].disk.entries:
            wal.append([frame(entry.term, [entry])])
        self.core, self.driver = cluster[name], Driver(root / "state.mdb", bank())
        host, replica = Host(monotonic=lambda: cluster.now), Replica(self.core, cluster.now)
        directory = DataDirectory.open(root / "data", name)
        self.context = create_context(directory, self.driver.machine, host, tuning=Tuning(trailing_bytes=0))
        state = create_state(self.context, replica, self.driver.environment)
        self.tail = create_log_tail(self.context, replica, state, wal, keep_from=22)

    async def maintain(self) -> None:
        await self.tail.maintain(1 << 40, retains_snapshots=False)
        self.tail.writer.step([lambda: None])
        assert not self.context.halted


@pytest.fixture
async def member(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Member]:
    made = Member(tmp_path, getattr(request, "param", "a"))
    yield made
    made.driver.close()
    made.context.directory.close()


@pytest.mark.parametrize(
    ("version", "had_calls", "gets_snapshot"), [(3, False, False), (3, True, True), (2, True, True)]
)
async def test_peer_that_needs_old_calls_gets_a_snapshot(
    member: Member, version: int, had_calls: bool, gets_snapshot: bool
) -> None:
    """Rule 40 (execution on the leader)."""
    driver = member.driver
    driver.version(2)
    if had_calls:
        driver.apply([driver.entry(EntryKind.MACHINE, legacy_activation(driver.machine, 1))])
    for _ in range(5):
        driver.noop()
    driver.version(version)
    member.cluster.take_snapshot(A)
    await member.maintain()
    member.cluster.restart(C)
    member.cluster.run(0.3)
    assert (member.cluster.nodes[C].fetching is not None) == gets_snapshot


@pytest.mark.parametrize("until", ["the peer is silent", "a copy is cheaper"])
async def test_log_beyond_the_limit_is_kept_for_a_peer_that_is_catching_up(
    member: Member, monkeypatch: pytest.MonkeyPatch, until: str
) -> None:
    member.driver.version(3)
    member.context.settings = replace(member.context.settings, log_tail_bytes=1)
    monkeypatch.setattr(Environment, "page_usage", lambda _: PageUsage(0, 1 << 20, sweeping=False))
    await member.maintain()
    assert member.tail.first_index == 1
    if until == "the peer is silent":
        member.cluster.run(90.0, step=0.5)
    else:
        monkeypatch.setattr(Environment, "page_usage", lambda _: PageUsage(0, 0, sweeping=False))
    await member.maintain()
    assert member.tail.first_index > 15


@pytest.mark.parametrize("member", ["b"], indirect=True)
async def test_entries_on_disk_are_not_read_once_a_snapshot_replaces_them(member: Member) -> None:
    await member.maintain()
    assert [entry.index for entry in await member.tail.read(20, 1 << 20)] == [20, 21, 22]
    assert await member.tail.read(23, 1) == []
    assert member.core.install(meta(30, member.core.term), member.cluster.now)
    with pytest.raises(LogUnavailable, match="an installed snapshot"):
        await member.tail.read(20, 1)
