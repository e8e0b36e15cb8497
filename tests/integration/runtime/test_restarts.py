"""Interrupts each admin operation that restarts a member, at every await, by a stop, a failure or a cancellation."""

import asyncio
import contextlib
import hashlib
from functools import partial

import pytest
from tests.integration.runtime.support import PATIENCE, bootstrapped, never, settings, until
from tests.support.awaits import every_await
from tests.support.backup_files import intact_backup
from tests.support.waiting import async_wait_until

from oarlock.kv import KvMachine
from oarlock.runtime.admin.restore import RestoreSource
from oarlock.runtime.errors import RequestError
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.lifecycle.participation import Stage
from oarlock.runtime.node import Node

HOST = Host(after_startup=lambda: None)

# Each operation has the state that a new process would report before it, and the state after it.
STATES = {
    "freeze": ("Participating", "Frozen"),
    "unfreeze": ("Frozen", "Participating"),
    "reset": ("Frozen", "Idle"),
    "recover": ("Frozen", "Participating"),
    "restore": ("Idle", "Participating"),
}


async def prepare(node, operation):
    """Returns a function that requests the operation."""
    if operation == "restore":
        backup = intact_backup()
        digest = hashlib.sha256(backup).hexdigest()

        async def chunks():
            yield backup

        await until(node, "Idle")
        await node.receive_backup(digest, len(backup), chunks())
        return partial(node.restore, "r", "main", 1, RestoreSource(digest))
    await bootstrapped(node)
    freeze = partial(node.freeze, "f", node.cluster_id, node.node_id)
    if operation == "freeze":
        return freeze
    await freeze()
    await freeze()  # The second request records the survivor.
    return {
        "unfreeze": partial(node.unfreeze, "f"),
        "reset": partial(node.reset, "r", node.node_id, "other+1"),
        "recover": partial(node.recover_cluster, "f", "main", 1),
    }[operation]


async def interrupt(node, operation, event, stop) -> bool:
    """Returns whether the operation must have taken effect."""
    request, lifecycle = await prepare(node, operation), node.lifecycle
    run_shielded = lifecycle.run_shielded
    lifecycle.run_shielded = lambda work: run_shielded(stop.watch(work))
    call = asyncio.create_task(request())
    await async_wait_until(lambda: call.done() or stop.where, seconds=PATIENCE, interval=0.001)
    assert not node.ready or not node.driver.halted, stop.where
    if event == "cancel":
        call.cancel()
        stop.resume()
        await until(node, STATES[operation][1])
        return True
    if event == "fail":
        lifecycle.fail("the disk is broken")
    stopping = asyncio.create_task(node.stop() if event == "stop" else asyncio.sleep(0))
    await asyncio.sleep(0)
    stop.resume()
    with contextlib.suppress(RequestError):
        await call
    await stopping
    await async_wait_until(lifecycle._task.done, f"the member works on after {stop.where}", seconds=PATIENCE)
    assert node.driver is None or node.driver.halted, stop.where
    assert node.participation.stage is (Stage.FAILED if event == "fail" else Stage.STOPPED)
    assert not node.status().ready
    return call.exception() is None


@pytest.mark.parametrize("event", ["stop", "fail", "cancel"])
@pytest.mark.parametrize("operation", STATES)
async def test_interrupted_restart_is_complete_or_has_no_effect(tmp_path, operation, event) -> None:
    before, after = STATES[operation]
    for number, stop in enumerate(every_await(at_least=2)):
        (path := tmp_path / str(number)).mkdir()
        node = await Node.start(settings(path), KvMachine(), (lambda _: None) if event == "fail" else never, HOST)
        try:
            async with asyncio.timeout(2 * PATIENCE):
                has_succeeded = await interrupt(node, operation, event, stop)
        finally:
            stop.resume()
            await node.stop()
        node = await Node.start(settings(path), KvMachine(), never, HOST)
        try:
            await until(node, *((after,) if has_succeeded else (before, after)))
        finally:
            await node.stop()
