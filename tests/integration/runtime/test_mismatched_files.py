"""Tests a real Node whose log does not belong to its state (rule 3, no silent truncation)."""

import asyncio
import shutil
from pathlib import Path

from tests.integration.runtime.support import bootstrapped, never, settings, until
from tests.support.node_control import crash, stop_housekeeping
from tests.support.waiting import async_wait_until

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.kv import KvMachine, encode_put
from oarlock.runtime.node import Node


async def start(path: Path) -> Node:
    return await Node.start(settings(path), KvMachine(), never)


async def reason_for_refusal(path: Path) -> str:
    node = await start(path)
    try:
        await until(node, "Corrupt")
        return node.status().reason
    finally:
        await node.stop()


async def test_only_voter_notices_that_its_log_has_lost_its_end(tmp_path: Path) -> None:
    node = await start(tmp_path / "m")
    await bootstrapped(node)
    await async_wait_until(lambda: node.environment.cluster_version >= PAGED_RECORDS_SINCE, node.status)  # checksums
    stop_housekeeping(node)
    await node.driver.state.checkpoints.take()
    # The log's own thread makes the copy, so that it cannot rename a prepared segment in the meantime.
    await node.driver.data.log_tail.writer.call(lambda _: shutil.copytree(node.directory.wal, tmp_path / "earlier"))
    await node.propose(encode_put(b"key", b"acknowledged"))
    node.environment.flush()
    await crash(node)
    shutil.rmtree(node.directory.wal)
    (tmp_path / "earlier").rename(node.directory.wal)
    for _ in range(2):  # The first start must not destroy the evidence.
        assert "this member has applied entry" in await reason_for_refusal(tmp_path / "m")


async def test_state_of_another_cluster_is_rejected(tmp_path: Path) -> None:
    states = []
    for name, pause, writes in ("own", 0, 5), ("other", 1, 1):
        node = await start(tmp_path / name)
        await bootstrapped(node)
        await asyncio.sleep(pause)  # Only the cluster time distinguishes their entries.
        for _ in range(writes):
            await node.propose(encode_put(b"key", name.encode()))
        await node.stop()
        states.append(node.directory.state)
    shutil.rmtree(states[0])
    states[1].rename(states[0])
    assert "from different clusters" in await reason_for_refusal(tmp_path / "own")
