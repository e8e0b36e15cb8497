"""Tests how checkpoints work together with the rest of a member (rule 46, checkpoints)."""

import asyncio

import pytest
from tests.simulation.scripted import running_cluster
from tests.support.settings import override

from oarlock.kv import encode_put
from oarlock.runtime.node import Node
from oarlock.runtime.settings import RetainSnapshots
from oarlock.storage.checkpoint_record import read_checkpoint

BUSY = {"busy_bytes": 128 << 10, "checkpoint_seconds": 1.0, "snapshot_entries": 10_000, "snapshot_wal_bytes": 1 << 30}


async def has_record_under_load(node: Node) -> bool:
    for _ in range(30):
        await node.propose(encode_put(b"key", b"value"))
        await asyncio.sleep(0.11)
    directory = node.active_driver().context.directory
    return read_checkpoint(directory.state, directory.files) is not None


def test_small_store_suspends_checkpoints_only_while_it_is_busy() -> None:
    with running_cluster(1, 1, **BUSY) as cluster:
        member = cluster.leader
        checkpoints = member.node.driver.state.checkpoints
        cluster.until(lambda: checkpoints.durable, 5)
        assert not cluster.on(member, has_record_under_load)
        _, size = member.state.write_position
        assert not cluster.on(member, has_record_under_load)
        assert member.state.write_position[1] < size + 100_000, "no pin may prevent the reuse of pages"
        cluster.until(lambda: checkpoints.durable, 5)
        assert checkpoints.durable.index == member.state.applied.index


@pytest.mark.parametrize("change", [{"retain_snapshots": RetainSnapshots.NEVER}, {"retain_below_bytes": 1}], ids=str)
def test_checkpoints_resume_under_load_without_small_retained_snapshots(change: dict) -> None:
    with running_cluster(1, 1, **BUSY) as cluster:
        driver = cluster.leader.node.driver
        assert not cluster.on(cluster.leader, has_record_under_load)
        driver.context.settings = override(driver.context.settings, **change)
        assert cluster.on(cluster.leader, has_record_under_load)


def test_checkpoint_is_not_given_up_for_a_snapshot_of_an_earlier_process() -> None:
    with running_cluster(1, 1, **BUSY) as cluster:
        member = cluster.leader
        cluster.on(member, lambda node: node.take_snapshot())
        assert not cluster.on(member, has_record_under_load)
        revision = member.state.revision
        member.kill(power=True)
        member.start()
        cluster.until(lambda: member.state and member.node.ready and member.state.revision == revision)
        assert cluster.on(member, has_record_under_load)
        cluster.on(member, lambda node: node.take_snapshot())
        assert not cluster.on(member, has_record_under_load)


def test_applying_waits_for_a_checkpoint_that_is_behind_and_then_continues() -> None:
    async def write(node: Node) -> None:
        assert node.driver is not None
        for _ in range(20):
            previous = node.environment.applied.index
            await node.propose(encode_put(b"key", b"value"))
            assert node.driver.state.checkpoints.durable is not None
            assert node.driver.state.checkpoints.durable.index >= previous

    with running_cluster(1, 1, checkpoint_bytes=0) as cluster:
        cluster.on(cluster.leader, write)


def test_replaced_state_does_not_come_back_after_a_power_loss() -> None:
    """A repair keeps the log, so the log would also continue from the checkpoint of the wrong state."""

    async def replace_state(node: Node) -> None:
        assert node.driver is not None
        await node.driver.state.checkpoints.take()
        node.driver.state.applier.add_swap(await node.take_snapshot(), has_marker=False)
        node.driver.state.applier.run()

    with running_cluster(1, 1) as cluster:
        member = cluster.leader
        wrong = member.state
        member.loop.create_task(replace_state(member.node))
        cluster.until(lambda: member.state is not wrong)
        repaired = member.state.path
        member.kill(power=True)
        member.start()
        cluster.until(lambda: member.state)
        assert member.state.path == repaired
