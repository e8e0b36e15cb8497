"""Reads the entries that are left in a damaged log."""

import errno
import os
import random
from pathlib import Path

import pytest
from tests.support.disk.fake_filesystem import SimulatedFiles
from tests.support.models.wal_model import DIRECTORY, entries, frame, meta

from oarlock.storage import log_dump
from oarlock.storage.frame import HEADER_BYTES, Frame
from oarlock.storage.salvage import DamagedFiles, ReadableLog
from oarlock.storage.segment import segment_path
from oarlock.storage.wal import Wal


def log_of(*frames: Frame, damaged: int | None = None, at: int = HEADER_BYTES) -> ReadableLog:
    """`at` is the position of a flipped bit, relative to the frame with the number `damaged`."""
    disk = SimulatedFiles(random.Random(0))
    wal, _ = Wal.open(DIRECTORY, disk, segment_bytes=4096)
    for one in frames:
        wal.append([one])
    wal.write_watermark()
    if damaged is not None:
        segment, offset, _ = list(log_dump.scan(DIRECTORY, disk))[damaged]
        disk.flip(segment_path(DIRECTORY, segment), offset + at, 0)
    return ReadableLog(DIRECTORY, disk)


OLD, NEW = frame(1, entries(1, 5, 1), commit=2), frame(2, entries(4, 6, 2), commit=3)
LATER = frame(2, entries(7, 8, 2), commit=8)


def test_replaced_entries_are_not_returned() -> None:
    log = log_of(OLD, NEW, LATER)
    assert list(log.entries(1)) == [*OLD.entries[:3], *NEW.entries, *LATER.entries]
    assert (log.committed, log.has_lost_end) == (8, False)
    assert [len(list(log.entries_after(4, *last))) for last in ((1, 40), (2, 40), (2, 41))] == [0, 4, 0]


@pytest.mark.parametrize("at", [40, HEADER_BYTES])
def test_entries_that_a_lost_frame_may_have_replaced_are_not_committed(at: int) -> None:
    log = log_of(OLD, NEW, LATER, damaged=1, at=at)
    assert (log.stretches(), log.committed, log.has_lost_end) == ([range(1, 6), range(7, 9)], 2, False)
    assert list(log.entries(1)) == list(OLD.entries)


def test_snapshot_marker_discards_the_uncommitted_entries() -> None:
    log = log_of(OLD, frame(2, commit=6, marker=meta(6, 2)), LATER)
    assert (log.stretches(), log.last_index) == ([range(1, 3), range(7, 9)], 8)


@pytest.mark.parametrize(("damaged", "at", "is_lost"), [(1, 40, True), (1, 96, True), (2, 40, True), (2, 96, False)])
def test_end_is_lost_unless_the_damaged_frame_has_no_entries(damaged: int, at: int, is_lost: bool) -> None:
    assert log_of(OLD, NEW, damaged=damaged, at=at).has_lost_end == is_lost


def test_damaged_segment_header_loses_no_entry() -> None:
    assert list(log_of(OLD, damaged=0, at=-50).entries(1)) == list(OLD.entries)


def test_unreadable_block_is_read_as_zeros(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (path := tmp_path / "file").write_bytes(b"x" * 10_000)
    pread = os.pread

    def fail_in_second_block(handle: int, length: int, offset: int) -> bytes:
        if offset < 8192 and offset + length > 4096:
            raise OSError(errno.EIO, "bad sector")
        return pread(handle, length, offset)

    monkeypatch.setattr(os, "pread", fail_in_second_block)
    files = DamagedFiles()
    handle = files.open(path)
    try:
        assert files.read(handle, 20_000, 96) == b"x" * 4000 + bytes(4096) + b"x" * 1808
    finally:
        files.close(handle)
