"""Members keep little of their log in memory, and read the rest from disk (rule 48, log tail)."""

import errno
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import Mock

import pytest
from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import ScriptedCluster, running_cluster

from oarlock.runtime.driver import Driver
from oarlock.runtime.log_tail import SILENT_PEER_SECONDS
from oarlock.storage.checkpoint_record import RecordFiles
from oarlock.storage.errors import LogUnavailable

KIB = 1024
SETTINGS = {
    "trailing_bytes": 2 * KIB,
    "backlog_bytes": 16 * KIB,
    "segment_bytes": 16 * KIB,
    "log_tail_bytes": 512 * KIB,
    "snapshot_entries": 100_000,
    "snapshot_wal_bytes": 1 << 30,
    "checkpoint_seconds": 1.0,
}


def cluster_of(size: int, **settings: Any) -> AbstractContextManager[ScriptedCluster]:
    return running_cluster(1, size, **SETTINGS | settings)


def driver(member: Process) -> Driver:
    assert member.node is not None
    assert member.node.driver is not None
    return member.node.driver


def write(cluster: ScriptedCluster, count: int = 40) -> None:
    """Writes 2 KiB per entry. Each value starts with its number in angle brackets."""
    for number in range(count):
        value = (b"<%d>" % number).ljust(2 * KIB)
        assert cluster.call(cluster.leader, "PUT", f"/v1/kv/{number % 4}", value).status in (200, 201)


def cover_log(cluster: ScriptedCluster) -> None:
    """Takes two snapshots and a checkpoint, so that the leader itself no longer needs its log."""
    for _ in range(2):
        write(cluster, 1)
        cluster.on(cluster.leader, lambda node: node.driver.data.snapshots.take())
    cluster.sleep(2.5)


def wait_for_index(cluster: ScriptedCluster, member: Process, index: int) -> None:
    cluster.until(lambda: member.state is not None and member.state.applied.index >= index)


def damage(member: Process, number: int) -> None:
    directory = member.disk.root / "wal"
    paths = [directory / name for name in member.disk.listdir(directory)]
    (path,) = [path for path in paths if b"<%d> " % number in member.disk.contents(path)]
    member.disk.flip(path, member.disk.contents(path).index(b"<%d> " % number), 0)


def delete_state(member: Process) -> None:
    for path in (member.disk.root / "state").glob("state-*.mdb"):
        member.disk.unlink(path)


@pytest.mark.parametrize("log", ["intact", "skipped at startup", "damaged", "too large", "too old"])
def test_returning_member_gets_a_snapshot_only_if_the_log_cannot_be_read(log: str) -> None:
    limits = {"too large": {"log_tail_bytes": 64 * KIB}, "too old": {"log_tail_seconds": 1.0}}
    with cluster_of(3, **limits.get(log, {})) as cluster:
        leader, (away, other) = cluster.leader, cluster.followers
        away.kill()
        write(cluster)
        assert driver(leader).core.memory_bytes < 6 * KIB
        cover_log(cluster)
        index = driver(leader).core.commit_index
        if log.startswith("too"):
            cluster.sleep(SILENT_PEER_SECONDS)
        if log == "damaged":
            damage(leader, 20)
        if log == "skipped at startup":
            other.kill()
            leader.kill(power=True)
            leader.start()
        away.start()
        wait_for_index(cluster, away, index)
        assert driver(away).context.metrics.snapshots_installed == (log not in ("intact", "skipped at startup"))
        assert driver(leader).context.metrics.wal_read_failures == (log == "damaged")
        assert driver(leader).core.snapshot is not None


@pytest.mark.parametrize("base", ["checkpoint", "snapshot"])
def test_member_starts_despite_damage_before_its_base_and_sends_a_snapshot(base: str) -> None:
    with cluster_of(3, segment_bytes=512 * KIB) as cluster:
        leader, (away, other) = cluster.leader, cluster.followers
        away.kill()
        write(cluster)
        cover_log(cluster)
        index = driver(leader).core.commit_index
        other.kill()
        leader.kill(power=True)
        damage(leader, 20)
        if base == "snapshot":  # A busy member suspends its checkpoints.
            RecordFiles(leader.disk.root / "state", leader.disk).store(None)
        leader.start()
        away.start()
        wait_for_index(cluster, away, index)
        assert (driver(away).context.metrics.snapshots_installed, driver(leader).context.metrics.wal_read_failures) == (
            1,
            1,
        )


def test_hold_keeps_the_log_on_disk_until_it_ends() -> None:
    with cluster_of(1, log_tail_bytes=0) as cluster:
        tail = driver(cluster.leader).data.log_tail
        with tail.hold(4):
            write(cluster)
            cover_log(cluster)
            assert tail.first_index <= 5
            assert cluster.on(cluster.leader, lambda _: tail.read(5, 1))[0].index == 5
        cluster.until(lambda: tail.first_index > 30)


def test_long_log_is_deleted_in_steps_between_writes(monkeypatch) -> None:
    monkeypatch.setattr("oarlock.runtime.log_tail.RELEASE_STEP_BYTES", SETTINGS["segment_bytes"])
    with cluster_of(1, log_tail_bytes=0) as cluster:
        tail = driver(cluster.leader).data.log_tail
        with tail.hold(0):
            write(cluster, 100)
            cover_log(cluster)
        cluster.until(lambda: tail.first_index > 1)
        write(cluster, 1)
        assert tail.first_index < 50
        cluster.sleep(1)
        assert tail.first_index > 90


def test_log_is_kept_for_a_checkpoint_that_is_older_than_the_snapshots() -> None:
    with cluster_of(1, log_tail_bytes=0) as cluster:
        leader = driver(cluster.leader)
        cluster.on(cluster.leader, lambda _: leader.state.checkpoints.take())
        leader.state.checkpoints._start_if_due = lambda **_: None
        write(cluster)
        cover_log(cluster)
        assert leader.data.log_tail.first_index <= leader.state.checkpoints.durable.index + 1 < 10


def test_tail_is_deleted_when_space_is_low() -> None:
    with cluster_of(1) as cluster:
        member = cluster.leader
        write(cluster)
        cover_log(cluster)
        assert driver(member).data.log_tail.first_index == 1
        member.disk.capacity_bytes = member.disk.used_bytes() + 128 * KIB
        cluster.until(lambda: driver(member).data.log_tail.first_index > 30)


@pytest.mark.parametrize("then", ["resumes", "restarts", "finds damage"])
def test_member_that_cannot_apply_keeps_its_backlog_on_disk(then: str) -> None:
    with cluster_of(3) as cluster:
        member = cluster.followers[0]
        cluster.lagging.add(member)
        write(cluster)
        core, index = driver(member).core, driver(cluster.leader).core.commit_index
        cluster.until(lambda: min(core.commit_index, core.durable_index) >= index)
        assert core.memory_bytes < 20 * KIB
        assert core.delivered_index <= core.applied_index + 2
        if then == "restarts":
            member.kill(power=True)
            member.start()
            wait_for_index(cluster, member, 0)
            assert driver(member).core.memory_bytes < 20 * KIB
        cluster.lagging.clear()
        if then == "finds damage":
            damage(member, 20)
            cluster.until(lambda: member.node.status().state == "Corrupt")
        else:
            wait_for_index(cluster, member, index)
            assert driver(member).context.metrics.wal_entries_read > 25
            assert member.state.state_hash == cluster.leader.state.state_hash


@pytest.mark.parametrize("damaged", ["before the snapshot", "after the snapshot"])
def test_damaged_log_before_the_checkpoint_leaves_a_usable_snapshot(damaged: str) -> None:
    with cluster_of(1) as cluster:
        member = cluster.leader
        write(cluster, 40 if damaged == "before the snapshot" else 1)
        cover_log(cluster)
        write(cluster, 20 if damaged == "before the snapshot" else 40)
        cluster.sleep(2.5)
        index = driver(member).core.commit_index
        member.kill(power=True)
        damage(member, 20)
        member.start()
        wait_for_index(cluster, member, index)
        if damaged == "after the snapshot":
            cluster.until(lambda: driver(member).core.snapshot.index >= index)
            assert cluster.world.reached["log: log_damaged"] == 1
        member.kill(power=True)
        delete_state(member)
        member.start()
        wait_for_index(cluster, member, index)
        assert cluster.world.reached["log: checkpoint_not_used"] == 1


def test_failed_volume_does_not_shorten_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster_of(1) as cluster:
        write(cluster)
        cover_log(cluster)
        tail = driver(cluster.leader).data.log_tail

        async def read(_: object) -> None:
            with monkeypatch.context() as patch:
                patch.setattr(cluster.leader.disk, "read", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
                with pytest.raises(LogUnavailable, match="cannot be read"):
                    await tail.read(1, KIB)

        cluster.on(cluster.leader, read)
        cluster.sleep(5)
        assert tail.stored_from == 1
