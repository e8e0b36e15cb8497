"""Stops and awaits the private background tasks of a Node that runs in the process of the test."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import AsyncMock, patch

from tests.support.waiting import async_wait_until

from oarlock.runtime.lifecycle.participation import Stage, appearance_of
from oarlock.runtime.node import Node
from oarlock.runtime.snapshots.snapshotter import Snapshotter


def stop_housekeeping(node: Node) -> asyncio.Task[None]:
    """Cancels and returns the node's background task, so that only the test starts rounds of housekeeping."""
    assert node.lifecycle._task is not None
    node.lifecycle._task.cancel()
    return node.lifecycle._task


@contextmanager
def seeming_to_stop(node: Node) -> Iterator[None]:
    """Shows the stage STOPPING during the block, for a node that later tests still need."""
    stopping = replace(node.participation, stage=Stage.STOPPING)
    with patch.multiple(node.lifecycle, participation=stopping, appearance=appearance_of(stopping)):
        yield


async def crash(node: Node) -> None:
    """Imitates `kill -9`: the node does not transfer its leadership or take a last checkpoint."""
    assert node.driver is not None
    await asyncio.gather(stop_housekeeping(node), return_exceptions=True)
    node.driver.halt()
    with patch.object(node.driver.state.checkpoints, "_take_final", AsyncMock()):
        await node.driver.close()
    await node.transport.close()
    node.directory.close()


def snapshot_tasks(snapshots: Snapshotter) -> list[asyncio.Task[object]]:
    """Returns the tasks that are taking or verifying a snapshot."""
    return [task for task in (snapshots._taking, snapshots._checking) if task is not None]


async def settled(node: Node, seconds: float) -> None:
    """Waits until the node has applied its log, and the last round of housekeeping has no work in progress."""
    driver = node.driver
    assert driver is not None

    def is_settled() -> bool:
        applied = driver.environment.applied.index >= driver.core.last_index and not driver.state.checkpoints.is_running
        is_proposing = node.housekeeping.command_result is not None and not node.housekeeping.command_result.done()
        return applied and not is_proposing and not snapshot_tasks(driver.data.snapshots)

    await async_wait_until(is_settled, node.status, seconds=seconds, interval=0.001)
