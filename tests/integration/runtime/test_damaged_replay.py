"""Damage that is found when a lost shared transaction is applied again (rules 49 and 51)."""

import asyncio
from pathlib import Path

import pytest
from tests.integration.runtime.support import PATIENCE, bootstrapped, settings
from tests.support.waiting import async_wait_until

from oarlock.kv import KvMachine, encode_put, get
from oarlock.machine import shared_transaction
from oarlock.machine.command import Result
from oarlock.runtime.errors import DamagedState, RequestError
from oarlock.runtime.node import Node
from oarlock.runtime.state import applier


async def lose_transaction(node: Node) -> None:
    """Aborts the transaction of an acknowledged write, and damages the record that the write has replaced."""
    environment = node.environment
    await node.propose(encode_put(b"account", b"old"))
    environment.flush()
    await node.propose(encode_put(b"account", b"new"))
    assert environment.pending.entries
    environment.pending.take().abort()
    damaged = environment.path.read_bytes().replace(b"account", b"accounT")
    with environment.path.open("r+b") as file:
        file.write(damaged)


@pytest.mark.parametrize(
    "finder", ["commit", "checkpoint", "write", "local read", "linearizable read", "keepalive", "tick"]
)
async def test_member_repairs_itself_and_keeps_the_write(
    finder: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applier, "FLUSH_SECONDS", PATIENCE)
    monkeypatch.setattr(shared_transaction, "MAX_WORK_SECONDS", PATIENCE)
    failures: list[str] = []
    node = await Node.start(settings(tmp_path), KvMachine(), failures.append)
    try:
        await bootstrapped(node)
        driver = node.driver
        assert driver is not None
        await async_wait_until(lambda: node.environment.cluster_version == KvMachine.version, node.status)
        await lose_transaction(node)
        async with asyncio.timeout(PATIENCE):
            match finder:
                case "commit":
                    driver.state.applier._flush()
                case "checkpoint":
                    with pytest.raises(RequestError):
                        await driver.state.checkpoints.take()
                case "write":
                    await node.propose(encode_put(b"other", b"value"))
                case "local read":
                    with pytest.raises(DamagedState), node.environment.reader():
                        pass
                case "linearizable read":
                    await node.read()
                case "keepalive":
                    result: asyncio.Future[Result] = node.loop.create_future()
                    driver.submit_leader_request(b"", result)
                    with pytest.raises(DamagedState):
                        await result
        await async_wait_until(lambda: failures or driver.context.metrics.state_repairs, node.status, seconds=PATIENCE)
        assert failures == []
        await node.propose(encode_put(b"afterward", b"value"))
        with node.environment.reader() as trees:
            item = get(trees, b"account")
        assert item is not None
        assert (item.value, item.version) == (b"new", 2)
    finally:
        await node.stop()
