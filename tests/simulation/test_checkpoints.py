"""Tests how checkpoints work together with the rest of a member (rule 46, checkpoints)."""

from __future__ import annotations

from tests.simulation.scripted import running_cluster

from oarlock.kv import encode_put
from oarlock.runtime.node import Node


def test_applying_waits_for_a_checkpoint_that_is_behind_and_then_continues() -> None:
    async def write(node: Node) -> None:
        assert node.driver is not None
        for _ in range(20):
            previous = node.environment.applied.index
            await node.propose(encode_put(b"key", b"value"))
            assert node.driver.checkpoints.durable is not None
            assert node.driver.checkpoints.durable.index >= previous

    with running_cluster(1, 1, checkpoint_bytes=0) as cluster:
        cluster.on(cluster.leader, write)


def test_replaced_state_does_not_come_back_after_a_power_loss() -> None:
    """A repair keeps the log, so the log would also continue from the checkpoint of the wrong state."""

    async def replace(node: Node) -> None:
        assert node.driver is not None
        await node.driver.checkpoints.take()
        node.driver.replace_state(await node.take_snapshot())

    with running_cluster(1, 1) as cluster:
        member = cluster.leader
        wrong = member.state
        member.loop.create_task(replace(member.node))
        cluster.until(lambda: member.state is not wrong)
        repaired = member.state.path
        member.kill(power=True)
        member.start()
        cluster.until(lambda: member.state)
        assert member.state.path == repaired
