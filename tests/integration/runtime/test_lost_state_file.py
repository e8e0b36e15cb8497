"""Tests a real Node whose only copy of the state is deleted while it runs (rule 51, damage never spreads)."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.integration.runtime.support import bootstrapped, never, settings, until
from tests.support.node_control import crash, stop_housekeeping
from tests.support.settings import override
from tests.support.waiting import async_wait_until

from oarlock.kv import KvMachine, encode_put, get
from oarlock.runtime.node import Node
from oarlock.storage.filesystem import RealFiles

KEYS = [b"key%d" % number for number in range(12)]
VALUE = b"value" * 2000


def replace_file(path: Path) -> None:
    path.unlink()
    path.write_bytes(b"another file")


LOSSES = {"file": Path.unlink, "directory": lambda path: shutil.rmtree(path.parent), "replaced": replace_file}


async def start(path: Path) -> Node:
    return await Node.start(override(settings(path), segment_bytes=1 << 15, auto_defragment=False), KvMachine(), never)


async def start_and_lose(path: Path, lose: Callable[[Path], None]) -> Node:
    node = await start(path)
    await bootstrapped(node)
    stop_housekeeping(node)
    for key in KEYS[:-1]:
        await node.propose(encode_put(key, VALUE))
    index = node.environment.applied.index
    await node.driver.state.checkpoints.take()
    assert await node.driver.data.log_tail.writer.call(lambda wal: wal.release(index))
    lose(node.environment.path)
    await node.propose(encode_put(KEYS[-1], VALUE))
    return node


async def assert_restarts_with_all_keys(path: Path) -> None:
    shutil.rmtree(settings(path).data_dir / "snapshots")
    node = await start(path)
    try:
        await until(node, "Participating")
        await node.read()
        with node.environment.reader() as trees:
            assert [item and item.value for item in (get(trees, key) for key in KEYS)] == [VALUE] * len(KEYS)
    finally:
        await node.stop()


@pytest.mark.parametrize("loss", LOSSES)
async def test_running_member_reports_the_loss_and_writes_a_new_file(tmp_path: Path, loss: str) -> None:
    node = await start_and_lose(tmp_path, LOSSES[loss])
    await node.driver.state.checkpoints.take()
    await node.housekeeping.run()
    assert "state file was deleted" in node.status().storage.failure
    await async_wait_until(lambda: node.metrics.defragmentations, node.status)
    assert node.status().storage.healthy
    await crash(node)
    await assert_restarts_with_all_keys(tmp_path)


def wipe(state_file: Path) -> None:
    for entry in state_file.parents[1].iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()


@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "stopped"])
async def test_wiped_member_restarts_as_corrupt_so_that_it_can_be_replaced(tmp_path: Path, is_killed: bool) -> None:
    node = await start_and_lose(tmp_path, wipe)
    if is_killed:
        await node.housekeeping.run()
        await async_wait_until(lambda: node.metrics.defragmentations, node.status)
        await node.housekeeping.run()
        assert "the log was deleted" in node.status().storage.failure
        await crash(node)
    else:
        await node.stop()
    restarted = await start(tmp_path)
    try:
        await until(restarted, "Corrupt")
        assert restarted.node_id == node.node_id
        assert "its log is missing" in restarted.status().reason
    finally:
        await restarted.stop()


async def test_deleted_identity_file_is_written_again(tmp_path: Path) -> None:
    node = await start_and_lose(tmp_path, lambda state_file: (state_file.parents[1] / "identity").unlink())
    await node.housekeeping.run()
    assert node.status().storage.healthy
    await crash(node)
    await assert_restarts_with_all_keys(tmp_path)


async def test_page_check_does_not_mistake_a_replacement_for_damage(tmp_path: Path) -> None:
    """The check reads the file by its name. A damaged state would not be saved."""
    node = await start_and_lose(tmp_path, replace_file)
    try:
        node.environment.path.write_bytes(bytes(1 << 17))
        await node.driver.data.scrubber._run_page_check(node.environment)
        assert node.status().storage.integrity == "intact"
    finally:
        await node.stop()


@pytest.mark.parametrize("loss", LOSSES)
async def test_stopping_member_saves_a_loss_that_it_has_not_noticed(tmp_path: Path, loss: str) -> None:
    await (await start_and_lose(tmp_path, LOSSES[loss])).stop()
    await assert_restarts_with_all_keys(tmp_path)


async def test_member_without_space_for_a_copy_keeps_serving_and_reporting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await start_and_lose(tmp_path, Path.unlink)
    with monkeypatch.context() as patch:
        patch.setattr(RealFiles, "free_bytes", lambda *_: 4096)
        await node.housekeeping.run()
        await async_wait_until(lambda: node.metrics.defragmentation_failures, node.status)
        await node.read()
        assert not node.status().storage.healthy
    await node.stop()
    await assert_restarts_with_all_keys(tmp_path)
