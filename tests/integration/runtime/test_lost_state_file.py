"""Tests a real Node whose files are deleted while it runs (rule 51, damage never spreads)."""

import asyncio
import os
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.integration.runtime.support import bootstrapped, never, settings, until
from tests.support.node_control import crash, settled, stop_housekeeping
from tests.support.settings import override
from tests.support.waiting import async_wait_until

from oarlock.base.event_logging import log
from oarlock.kv import KvMachine, encode_put, get
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import DirectoryInUse
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.wal import Wal

KEYS = [b"key%d" % number for number in range(12)]
VALUE = b"value" * 2000


def replace_file(path: Path) -> None:
    path.unlink()
    path.write_bytes(b"another file")


LOSSES = {"file": Path.unlink, "directory": lambda path: shutil.rmtree(path.parent), "replaced": replace_file}


async def start(path: Path) -> Node:
    """A segment holds three values with a margin, so the last key never needs a new one in a wiped directory."""
    return await Node.start(override(settings(path), segment_bytes=36 << 10, auto_defragment=False), KvMachine(), never)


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


async def test_rescue_after_a_restart_does_not_reuse_the_name_of_the_open_file(tmp_path: Path) -> None:
    await (await start_and_lose(tmp_path, lambda _: None)).stop()
    node = await start(tmp_path)
    await until(node, "Participating")
    stop_housekeeping(node)
    node.environment.path.unlink()
    await node.housekeeping.run()
    await async_wait_until(lambda: node.metrics.defragmentations or node.metrics.defragmentation_failures)
    await crash(node)
    assert not node.metrics.defragmentation_failures
    await assert_restarts_with_all_keys(tmp_path)


@pytest.mark.parametrize("step", ["housekeeping", "checkpoint", "defragmentation", "stop"])
async def test_wiped_member_writes_its_identity_before_any_data(tmp_path: Path, monkeypatch, step: str) -> None:
    node, had_identity, mkdir = await start_and_lose(tmp_path, wipe), [], os.mkdir

    def observed_mkdir(*arguments: object) -> None:
        had_identity.append((node.directory.path / "identity").exists())
        mkdir(*arguments)

    monkeypatch.setattr(os, "mkdir", observed_mkdir)
    steps = {"housekeeping": node.housekeeping.run, "checkpoint": node.driver.state.checkpoints.take}
    if run := (steps | {"defragmentation": node.defragment}).get(step):
        await run()
    await node.stop()
    assert set(had_identity) == {True}


@pytest.fixture
def errors(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    events: list[str] = []
    monkeypatch.setattr(type(log), "error", lambda _, event, **values: events.append(event))
    return events


async def keep_house(node: Node) -> None:
    await node.housekeeping.run()
    await settled(node, 15)
    await node.driver.data.log_tail.writer.call(Wal.bytes)
    assert not node.housekeeping.reported.failures


async def start_with_all_keys(path: Path) -> Node:
    node = await start(path)
    await bootstrapped(node)
    stop_housekeeping(node)
    for key in KEYS:
        await node.propose(encode_put(key, VALUE))
    await node.driver.data.log_tail.writer.call(Wal.prepare)
    return node


SEGMENTS = {"oldest": slice(1), "middle": slice(1, 2), "open": slice(-2, -1), "all": slice(None)}


@pytest.mark.parametrize("deleted", SEGMENTS)
async def test_deleted_segments_are_reported_until_a_restart_needs_none_of_them(tmp_path, errors, deleted) -> None:
    node = await start_with_all_keys(tmp_path)
    for segment in sorted(node.directory.wal.iterdir())[SEGMENTS[deleted]]:
        segment.unlink()
    await keep_house(node)
    assert "a file of the log was deleted" in node.status().storage.failure
    if deleted != "open":
        await node.driver.state.checkpoints.take()
        await keep_house(node)
    await keep_house(node)
    assert node.status().storage.healthy
    assert set(errors) == {"data_file_lost"}
    await crash(node)
    await assert_restarts_with_all_keys(tmp_path)


async def test_stopping_member_restores_its_open_segment(tmp_path: Path) -> None:
    node = await start_with_all_keys(tmp_path)
    replace_file(sorted(node.directory.wal.iterdir())[-2])
    await node.stop()
    await assert_restarts_with_all_keys(tmp_path)


@pytest.mark.parametrize("pattern", ["snapshots", "snapshots/*", "snapshots/*/meta", "snapshots/*/state.mdb"])
async def test_idle_member_replaces_a_deleted_snapshot(tmp_path: Path, errors: list[str], pattern: str) -> None:
    node = await start_with_all_keys(tmp_path)
    try:
        await node.take_snapshot()
        (path,) = node.directory.path.glob(pattern)
        shutil.rmtree(path) if path.is_dir() else path.unlink()
        if path.name != "meta":
            with pytest.raises(RequestError, match="try again"):
                await node.newest_snapshot().__aenter__()
        await keep_house(node)
        await keep_house(node)
        assert (errors, node.metrics.snapshots_taken) == (["data_file_lost"], 2)
        async with node.newest_snapshot() as (meta, file):
            assert len(file.read()) == meta.size_bytes
    finally:
        await node.stop()


async def test_idle_member_restores_its_lock_and_its_records(tmp_path: Path, errors: list[str]) -> None:
    node = await start_and_lose(tmp_path, lambda _: None)
    node.directory.update_repair(lambda record: replace(record, alarm="results have changed"))
    await node.driver.state.checkpoints.take()
    await keep_house(node)
    names = ("LOCK", "repair", "state/checkpoint-a", "state/checkpoint-b", "state/integrity")
    paths = [node.directory.path / name for name in names]
    for path in paths:
        path.unlink()
    await keep_house(node)
    await async_wait_until(lambda: all(map(Path.exists, paths)))
    assert errors == ["data_file_lost"] * 3
    with pytest.raises(DirectoryInUse):
        DataDirectory.open(node.directory.path, "m")
    await crash(node)
    await assert_restarts_with_all_keys(tmp_path)


async def test_member_exits_if_another_process_has_taken_its_deleted_lock(tmp_path: Path) -> None:
    failures: list[str] = []
    node = await Node.start(settings(tmp_path), KvMachine(), failures.append)
    await bootstrapped(node)
    stop_housekeeping(node)
    (node.directory.path / "LOCK").unlink()
    with closing(DataDirectory.open(node.directory.path, "m")):
        await node.housekeeping.run()
        await async_wait_until(lambda: failures)
        await node.stop()
    assert "in use by another process" in failures[0]


async def test_member_without_its_whole_directory_is_unhealthy(tmp_path: Path) -> None:
    node = await start_with_all_keys(tmp_path)
    shutil.rmtree(node.directory.path)
    await node.housekeeping.run()
    assert not node.status().storage.healthy
    await node.stop()


async def test_own_deletions_are_not_reported_as_losses(tmp_path: Path, errors: list[str]) -> None:
    node = await start_with_all_keys(tmp_path)
    for key in KEYS[:3]:
        await node.propose(encode_put(key, VALUE))
        taking = asyncio.create_task(node.take_snapshot())
        while not taking.done():
            node.driver.data.snapshots.replace_lost()
            await node.housekeeping.run()
    await node.defragment()
    await keep_house(node)
    assert (errors, node.status().storage.healthy, node.metrics.snapshots_taken) == ([], True, 3)
    await node.stop()
