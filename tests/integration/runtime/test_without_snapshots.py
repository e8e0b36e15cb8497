"""Tests a real Node whose checkpoint is the only copy of its state (rules 37, 38 and 46)."""

import shutil
from pathlib import Path

import pytest
from tests.integration.runtime.support import bootstrapped, never, settings, until
from tests.support.node_control import crash
from tests.support.settings import override

from oarlock.kv import KvMachine, encode_put, get
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.runtime.startup.log_summary import peek_log_summary
from oarlock.storage.directory import DataDirectory

KEYS = [b"key%d" % number for number in range(12)]
VALUE = b"value" * 2000


async def start(path: Path) -> Node:
    return await Node.start(override(settings(path), segment_bytes=1 << 15), KvMachine(), never)


@pytest.fixture
async def crashed(tmp_path: Path) -> Path:
    """The start of the log is deleted, the last key is only in the log, and the meta pages are destroyed."""
    node = await start(tmp_path / "original")
    await bootstrapped(node)
    assert node.driver is not None
    for key in KEYS[:-1]:
        await node.propose(encode_put(key, VALUE))
    index, state = node.environment.applied.index, node.environment.path
    await node.driver.state.checkpoints.take()
    assert await node.driver.data.log_tail.writer.call(lambda wal: wal.release(index))
    await node.propose(encode_put(KEYS[-1], VALUE))
    await crash(node)
    shutil.rmtree(node.directory.snapshots)
    with state.open("r+b") as file:
        file.write(b"\xff" * 8192)
    return tmp_path / "original"


async def check_keys(node: Node) -> None:
    await until(node, "Participating")
    await node.read()
    with node.environment.reader() as trees:
        assert [item and item.value for item in (get(trees, key) for key in KEYS)] == [VALUE] * len(KEYS)


async def freeze_as_survivor(node: Node, request_id: str) -> None:
    for _ in range(2):
        summary = (await node.freeze(request_id, node.cluster_id or "", node.node_id)).log_summary
    assert [member.id for member in summary.configurations[-1].configuration.voters] == [node.node_id]


@pytest.mark.parametrize("is_copied", [False, True])
async def test_member_restarts_unfreezes_and_recovers_its_quorum(crashed: Path, is_copied: bool) -> None:
    node = await start(shutil.copytree(crashed, crashed.with_name("copy")) if is_copied else crashed)
    try:
        await check_keys(node)
        await freeze_as_survivor(node, "first")
        await node.unfreeze("first")
        await check_keys(node)
        await freeze_as_survivor(node, "second")
        shutil.rmtree(node.directory.snapshots)
        await node.recover_cluster("second", "new", 1)
        await check_keys(node)
    finally:
        await node.stop()


async def test_quorum_recovery_rejects_a_damaged_state_and_keeps_it(crashed: Path) -> None:
    node = await start(crashed)
    try:
        await check_keys(node)
        state = node.environment.path
        await freeze_as_survivor(node, "request")
        shutil.rmtree(node.directory.snapshots)
        state.write_bytes(state.read_bytes().replace(b"valuevalue", b"valuevalve"))
        with pytest.raises(RequestError, match="damaged"):
            await node.recover_cluster("request", "new", 1)
        assert state.exists()
    finally:
        await node.stop()


def test_summary_of_a_copied_volume_takes_its_configuration_from_the_record(crashed: Path) -> None:
    directory = DataDirectory.open(crashed / "m", "m")
    summary = peek_log_summary(directory)
    directory.close()
    assert [member.id for member in summary.configurations[-1].configuration.voters] == [directory.identity.node_id]
    assert summary.last_index > len(KEYS)
