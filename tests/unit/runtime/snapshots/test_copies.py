"""Copies and downloads on a complete member. See safety rules 47 (snapshot policy) and 51 (damage never spreads)."""

import asyncio
import errno
import hashlib
import os
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.support.backup_files import damaged_backup
from tests.support.in_process_member import PATIENCE_SECONDS, RunningMember, running_member, until
from tests.support.settings import override

from oarlock.kv import encode_put
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import RequestError
from oarlock.runtime.snapshots import paced_sync
from oarlock.runtime.snapshots.fetcher import Pace
from oarlock.runtime.snapshots.paced_sync import PACED_STEP_BYTES
from oarlock.storage.filesystem import RealFiles


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path) as running:
        yield running


@pytest.fixture
async def driver(member: RunningMember) -> Driver:
    """The driver of a member whose state counts as large, and takes three steps to copy."""
    driver = member.node.active_driver()
    driver.context.settings = override(driver.context.settings, paced_copy_bytes=0)
    for key in range(5):
        await member.node.propose(encode_put(b"%d" % key, bytes(1_000_000)))
    return driver


def names(driver: Driver) -> list[str]:
    return sorted(os.listdir(driver.context.directory.snapshots))


async def fetch(driver: Driver, index: int, content: bytes, *, is_complete: bool) -> None:
    async def transfer(path: Path, pace: Pace) -> None:
        await asyncio.to_thread(path.write_bytes, content)
        await pace(len(content))
        if not is_complete:
            raise ConnectionError("interrupted")

    digest = hashlib.sha256(content).hexdigest()
    driver.data.snapshots.fetcher.start(
        "peer", SnapshotMeta(index, 1, 0, driver.core.placed, 5, len(content), digest), transfer, lambda *_: None
    )
    await driver.data.snapshots.fetcher.task


@pytest.mark.slow
async def test_large_copy_is_synced_in_steps(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = []
    monkeypatch.setattr(paced_sync, "timed_sync", lambda path, _: sizes.append(path.stat().st_size) or 0)
    meta = await driver.data.snapshots.take()
    assert sizes == [PACED_STEP_BYTES, 2 * PACED_STEP_BYTES, meta.size_bytes]
    assert await driver.data.snapshots.inventory.has_intact(meta)
    await driver.data.snapshots.inventory.copy_to(meta, path := driver.context.directory.state / "copy")
    assert (sizes[3:], hashlib.sha256(path.read_bytes()).hexdigest()) == (sizes[:3], meta.digest)


async def test_copy_is_abandoned_before_the_disk_is_full(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    def fill_disk(*_: object) -> float:
        monkeypatch.setattr(RealFiles, "free_bytes", lambda *_: PACED_STEP_BYTES)
        return 0

    monkeypatch.setattr(paced_sync, "timed_sync", fill_disk)
    with pytest.raises(RequestError, match="concurrent writes used up the space"):
        await driver.data.snapshots.take()
    assert (names(driver), driver.state.integrity.damaged) == ([], "")


async def test_copy_pauses_the_sweep_but_not_writes_and_can_be_cancelled(
    member: RunningMember, driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, resume, sweeps = threading.Event(), threading.Event(), []

    def hang(*_: object) -> float:
        started.set()
        assert resume.wait(PATIENCE_SECONDS)
        return 0

    monkeypatch.setattr(paced_sync, "timed_sync", hang)
    copy = asyncio.create_task(driver.data.snapshots.copier.copy(path := driver.context.directory.state / "copy"))
    try:
        await until(member.node, started.is_set)
        monkeypatch.setattr(driver.state.checkpoints, "sweep", sweeps.append)
        await member.node.propose(encode_put(b"a", b"1"))
        member.node.housekeeping.maintain()
        assert not sweeps
    finally:
        copy.cancel()
        resume.set()
    with pytest.raises(asyncio.CancelledError):
        await copy
    member.node.housekeeping.maintain()
    assert sweeps
    assert not path.exists()


async def test_damaged_copy_is_reported_and_displaces_no_snapshot(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver, reported = member.node.active_driver(), []
    intact = await driver.data.snapshots.take()
    await member.node.propose(encode_put(b"a", b"balance=1000"))
    driver.environment.flush()
    monkeypatch.setattr(driver.state.integrity, "report", reported.append)  # A repair would replace the state.
    with driver.environment.path.open("r+b") as file:
        content = file.read().replace(b"balance=1000", b"balance=9000")
        file.seek(0)
        file.write(content)
    with pytest.raises(RequestError, match="state is damaged"):
        await driver.data.snapshots.take()
    assert reported
    assert names(driver) == [f"{intact.term}-{intact.index}"]


async def test_received_snapshot_with_a_damaged_record_is_deleted(member: RunningMember) -> None:
    driver = member.node.active_driver()
    await fetch(driver, 99, damaged_backup(), is_complete=True)
    assert (names(driver), driver.state.integrity.damaged) == ([], "")
    assert "the snapshot is damaged" in driver.data.snapshots.failure


@pytest.mark.slow
async def test_only_the_last_partial_download_is_kept_and_it_expires(member: RunningMember) -> None:
    driver = member.node.active_driver()
    for index in (98, 99):
        await fetch(driver, index, b"part", is_complete=False)
    assert [name[:12] for name in names(driver)] == ["partial-1-99"]
    driver.context.settings = override(driver.context.settings, temporary_snapshot_seconds=0)
    await until(member.node, lambda: not names(driver))


async def test_download_is_not_resumed_after_a_failed_sync(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> float:
        raise OSError(errno.EIO, "I/O error")

    monkeypatch.setattr("oarlock.runtime.snapshots.fetcher.timed_sync", fail)
    await fetch(driver, 99, bytes(PACED_STEP_BYTES), is_complete=False)
    assert names(driver) == []
