"""Members that rely on their checkpoints, and take snapshots only on demand. See safety rule 47 (snapshot policy)."""

import re
from contextlib import AbstractContextManager
from itertools import product
from typing import Any
from unittest.mock import Mock

import pytest
from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import ScriptedCluster, running_cluster
from tests.support.settings import override

from oarlock.kv import get
from oarlock.machine.errors import StateOutOfSpace
from oarlock.runtime.driver import Driver
from oarlock.runtime.settings import RetainSnapshots
from oarlock.runtime.status import state_of

LIFETIME = 3.0
VALUE = b"v" * 3000


def started(size: int = 3, **settings: Any) -> AbstractContextManager[ScriptedCluster]:
    defaults = {"retain_snapshots": RetainSnapshots.NEVER, "temporary_snapshot_seconds": LIFETIME}
    return running_cluster(1, size, **defaults | settings)


def driver(member: Process) -> Driver:
    assert member.node is not None
    return member.node.active_driver()


def files(member: Process) -> list[str]:
    return member.disk.listdir(member.disk.root / "snapshots")


def write(cluster: ScriptedCluster, prefix: str, count: int = 40) -> None:
    for number in range(count):
        assert cluster.call(cluster.leader, "PUT", f"/v1/kv/{prefix}{number}", VALUE).status == 201


def has(member: Process, key: str) -> bool:
    if member.state is None:
        return False
    with member.state.reader() as trees:
        return get(trees, key.encode()) is not None


def wait_until_released(cluster: ScriptedCluster) -> None:
    for member in cluster.members:
        snapshots = driver(member).data.snapshots
        cluster.until(lambda: snapshots.keep_from() is None and not snapshots.retains, 90)  # noqa: B023
        assert files(member) == []


def restart(cluster: ScriptedCluster, member: Process, **settings: Any) -> None:
    member.kill(power=True)
    member.settings.update(settings)
    member.start()
    cluster.until(lambda: member.node is not None and member.node.ready)


def test_log_is_truncated_without_snapshots_even_after_a_restart() -> None:
    with started(1) as cluster:
        member = cluster.leader
        write(cluster, "a")
        wait_until_released(cluster)
        assert driver(member).data.log_tail.writer.inspect(lambda wal: wal.format_version) == 2
        restart(cluster, member)
        before = driver(member).core.last_index
        write(cluster, "b", 70)
        cluster.until(lambda: driver(member).data.log_tail.stored_from > before)
        assert driver(member).context.metrics.snapshots_taken == 0
        restart(cluster, member)
        assert has(member, "a0")
        assert has(member, "b69")


@pytest.mark.parametrize("paced_copy_bytes", [1 << 30, 0], ids=["small", "large"])
def test_lagging_member_gets_one_temporary_snapshot(paced_copy_bytes: int) -> None:
    with started(paced_copy_bytes=paced_copy_bytes) as cluster:
        write(cluster, "a")
        wait_until_released(cluster)
        leader, lost = cluster.leader, cluster.followers[0]
        taken = driver(leader).context.metrics.snapshots_taken
        lost.kill(power=True)
        write(cluster, "b")
        cluster.sleep(7)
        assert driver(leader).context.metrics.snapshots_taken == taken, "an absent member needs no snapshot"
        lost.start()
        cluster.until(lambda: has(lost, "b39"))
        assert driver(lost).context.metrics.snapshots_installed == 1
        wait_until_released(cluster)
        assert driver(leader).context.metrics.snapshots_taken == taken + 1
        restart(cluster, lost)
        assert has(lost, "a0")
        assert has(lost, "b39")


def test_snapshot_stays_until_a_checkpoint_covers_it_and_is_still_reported_afterward() -> None:
    with started(1) as cluster:
        member = cluster.leader
        write(cluster, "a")
        wait_until_released(cluster)
        driver(member).context.settings = override(driver(member).context.settings, checkpoint_seconds=1000)
        cluster.on(member, lambda _: driver(member).state.checkpoints.take())
        cluster.call(member, "PUT", "/v1/kv/b", b"")
        meta = cluster.on(member, lambda node: node.take_snapshot())
        cluster.sleep(2 * LIFETIME)
        assert driver(member).data.snapshots.keep_from() == meta.index
        cluster.on(member, lambda _: driver(member).state.checkpoints.take())
        wait_until_released(cluster)
        status = member.node.status()
        assert (status.snapshot, status.snapshot_failure, status.retains_snapshots) == (meta, None, False)
        assert driver(member).core.snapshot is None


def test_repeated_requests_for_the_last_snapshot_do_not_keep_it_forever() -> None:
    with started(1) as cluster:
        write(cluster, "a")
        wait_until_released(cluster)
        indices = set()
        for second in range(10):
            write(cluster, f"b{second}", 1)
            indices.add(cluster.on(cluster.leader, lambda node: node.finished_snapshot()).index)
            cluster.sleep(1)
        assert 1 < len(indices) < 5


def test_member_that_retains_again_takes_a_snapshot_without_a_write() -> None:
    with started(1) as cluster:
        member = cluster.leader
        write(cluster, "a")
        wait_until_released(cluster)
        restart(
            cluster, member, retain_snapshots=RetainSnapshots.AUTO, snapshot_entries=9999, snapshot_wal_bytes=1 << 30
        )
        cluster.until(lambda: driver(member).data.snapshots.newest, 3)
        cluster.sleep(3 * LIFETIME)
        assert len(files(member)) == 1
        restart(cluster, member, retain_snapshots=RetainSnapshots.NEVER)
        wait_until_released(cluster)


def test_automatic_policy_follows_the_size_of_the_state() -> None:
    with started(retain_snapshots=RetainSnapshots.AUTO, retain_below_bytes=120_000) as cluster:
        assert driver(cluster.leader).data.snapshots.retains
        write(cluster, "a", 50)
        wait_until_released(cluster)
        for number in range(50):
            cluster.call(cluster.leader, "DELETE", f"/v1/kv/a{number}")
        cluster.until(
            lambda: all(
                driver(one).data.snapshots.retains and driver(one).data.snapshots.newest for one in cluster.members
            )
        )


def test_log_format_is_not_raised_before_the_state_is_verified(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.runtime.state.state_file.StateFile.is_verified", False)
    with started(1) as cluster:
        write(cluster, "a")
        cluster.sleep(4 * LIFETIME)
        assert files(cluster.leader)
        assert driver(cluster.leader).data.log_tail.writer.inspect(lambda wal: wal.format_version) == 1


def test_temporary_snapshot_makes_way_for_the_next_on_a_small_volume(monkeypatch: pytest.MonkeyPatch) -> None:
    with started(1) as cluster:
        member = cluster.leader
        write(cluster, "a")
        wait_until_released(cluster)
        first = cluster.on(member, lambda node: node.take_snapshot())
        write(cluster, "b", 1)
        monkeypatch.setattr(member.disk, "free_bytes", lambda _: 0 if member.disk.snapshot_files() else 1 << 30)
        assert cluster.on(member, lambda node: node.take_snapshot()).index > first.index


def test_snapshot_that_was_damaged_while_the_member_was_stopped_is_replaced() -> None:
    """Rule 19: a start from the checkpoint does not read the snapshot."""
    with started(1, retain_snapshots=RetainSnapshots.ALWAYS) as cluster:
        member = cluster.leader
        damaged = cluster.on(member, lambda node: node.take_snapshot())
        cluster.on(member, lambda _: driver(member).state.checkpoints.take())
        member.disk.rot(member.disk.snapshot_files()[-1])
        restart(cluster, member)
        cluster.until(lambda: driver(member).data.snapshots.newest not in (None, damaged), 35)


@pytest.mark.parametrize(
    ("killed", "power"), [("never", False), *product(("after the link", "after the checkpoint"), (False, True))]
)
def test_snapshot_is_installed_without_space_for_a_second_copy(
    killed: str, power: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rule 18: the snapshot stays intact for as long as it is published."""
    with started(paced_copy_bytes=0) as cluster:
        write(cluster, "a")
        wait_until_released(cluster)
        member = cluster.followers[0]
        member.kill()
        write(cluster, "b")
        cluster.sleep(7)

        def links() -> list[str]:
            snapshots = member.disk.snapshot_files()
            return [path.name for path in member.disk.root.glob("state/*.mdb") if any(map(path.samefile, snapshots))]

        monkeypatch.setattr(member.disk, "free_bytes", lambda _: 100_000 if member.disk.snapshot_files() else 1 << 30)
        member.start()
        cluster.until(links)
        if killed == "after the checkpoint":
            cluster.until(lambda: driver(member).state.checkpoints.durable.file in links())
        if killed != "never":
            inventory = driver(member).data.snapshots.inventory
            assert inventory.store.verify(inventory.metas[-1])
            member.kill(power=power)
            member.start()
        cluster.until(lambda: has(member, "b39"))
        assert links() == []
        monkeypatch.undo()
        write(cluster, "c", 1)
        restart(cluster, member)
        cluster.until(lambda: has(member, "a0") and has(member, "c0"))


def falls_behind(cluster: ScriptedCluster, *, is_new: bool, **settings: Any) -> tuple[Process, int]:
    """Returns a stopped member that needs a snapshot, and the approximate size of that snapshot."""
    member = cluster.followers[0]
    cluster.on(member, lambda node: node.take_snapshot())
    member.kill()
    if is_new:
        member.swap_disk(None)
    member.settings.update(settings)
    for prefix in "ab":
        write(cluster, prefix, 30)
        for one in cluster.members:
            if one is not member:
                size = cluster.on(one, lambda node: node.take_snapshot()).size_bytes
    return member, size


def start_on_volume(
    cluster: ScriptedCluster, member: Process, volume_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Starts the member, and waits until it has the snapshot. Only the states and snapshots use the volume's space."""

    def free_bytes(_: object) -> int:
        paths = [*member.disk.root.glob("state/*.mdb"), *member.disk.root.glob("snapshots/*/state.mdb")]
        return max(0, volume_bytes - sum({path.stat().st_ino: path.stat().st_size for path in paths}.values()))

    known = member.disk.snapshot_files()
    monkeypatch.setattr(member.disk, "free_bytes", free_bytes)
    member.start()
    cluster.assemble(until=lambda: set(member.disk.snapshot_files()) - set(known))
    cluster.until(lambda: driver(member).data.snapshots.fetcher.task is None)


@pytest.mark.parametrize("cuts", [0, 2])
@pytest.mark.parametrize("policy", [RetainSnapshots.AUTO, RetainSnapshots.NEVER])
@pytest.mark.parametrize("is_new", [True, False], ids=["new", "returning"])
def test_installation_leaves_space_for_the_log(
    is_new: bool, policy: RetainSnapshots, cuts: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rule 18: a copy of the snapshot would just fit, and would fill the volume."""
    with started(retain_snapshots=RetainSnapshots.AUTO, paced_copy_bytes=0) as cluster:
        member, size = falls_behind(cluster, is_new=is_new, retain_snapshots=policy)
        start_on_volume(cluster, member, 2 * size + 12_000, monkeypatch)
        for _ in range(cuts):
            member.kill(power=True)
            member.start()
            cluster.until(lambda: member.node is not None and member.node.driver is not None)
        cluster.until(lambda: has(member, "b29"))
        cluster.sleep(3)
        assert files(member) == []
        assert not driver(member).replica.reports.low_on_space
        assert driver(member).data.log_tail.writer.inspect(lambda wal: wal.format_version) == 2
        if policy is RetainSnapshots.NEVER:
            assert member.node.status().snapshot_failure is None
        else:
            assert "expand the volume" in member.node.status().snapshot_failure
            monkeypatch.undo()
            cluster.until(lambda: files(member) and member.node.status().snapshot_failure is None)
        member.kill(power=True)
        member.start()
        cluster.until(lambda: has(member, "a0"))


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_member_that_can_neither_copy_nor_link_reports_the_missing_space(
    is_interrupted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with started(paced_copy_bytes=0) as cluster:
        member, size = falls_behind(cluster, is_new=False)
        monkeypatch.setattr("oarlock.runtime.state.disk_space.OPTIONAL_SNAPSHOTS_SINCE", 99)
        start_on_volume(cluster, member, size * 3 // 2, monkeypatch)
        cluster.sleep(2)
        if is_interrupted:  # The simulated volume does not limit the kernel's copy.
            monkeypatch.setattr("oarlock.runtime.state.files.copy_state", Mock(side_effect=StateOutOfSpace("full")))
            member.kill(power=True)
            member.start()
            cluster.sleep(2)
        assert re.search(
            r"needs \d+ bytes, but only \d+ bytes are free; expand the volume", state_of(member.node.lifecycle)[1]
        )
        monkeypatch.undo()
        cluster.until(lambda: has(member, "b29"))
