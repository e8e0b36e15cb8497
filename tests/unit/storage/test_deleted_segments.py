"""Tests a log whose files somebody deletes while it is open (rule 51, damage never spreads)."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.raft.types import Entry, EntryKind, HardState
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.frame import Frame
from oarlock.storage.recovery import scan
from oarlock.storage.wal import LogLoss, Wal

VOTE = HardState(1, "candidate", 0)


def append(wal: Wal, index: int) -> None:
    """Each entry needs its own segment."""
    entry = Entry(term=1, index=index, kind=EntryKind.COMMANDS, time_ms=index, data=bytes(5000))
    wal.append([Frame(VOTE, (entry,))])


@pytest.fixture
def wal(tmp_path: Path) -> Iterator[Wal]:
    with closing(Wal.open(tmp_path, RealFiles(), segment_bytes=8192)[0]) as opened:
        for index in (1, 2, 3):
            append(opened, index)
        yield opened


@pytest.mark.parametrize("prepared_bytes", [1024, None], ids=["unfinished", "finished"])
def test_deleted_next_segment_is_prepared_again(wal: Wal, tmp_path: Path, prepared_bytes: int | None) -> None:
    wal.prepare(prepared_bytes)
    max(tmp_path.iterdir()).unlink()
    append(wal, 4)
    assert len(scan(tmp_path, RealFiles()).recovered.entries) == 4


def test_open_segment_is_restored_with_its_vote_once_there_is_space(wal: Wal, tmp_path: Path, monkeypatch) -> None:
    max(tmp_path.iterdir()).unlink()
    with monkeypatch.context() as patch:
        patch.setattr(RealFiles, "free_bytes", lambda *_: 0)
        wal.restore_open_segment()
    assert wal.find_loss().includes_open_segment
    wal.restore_open_segment()
    wal.append([Frame(vote := HardState(2, "other", 0))])
    recovered = scan(tmp_path, RealFiles()).recovered
    assert (wal.find_loss(), recovered.hard_state, len(recovered.entries)) == (LogLoss(), vote, 3)


def test_segment_without_entries_is_not_restored_alone_because_the_log_would_seem_complete(wal, tmp_path) -> None:
    wal.raise_format()
    for path in tmp_path.iterdir():
        path.unlink()
    wal.restore_open_segment()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("call", ["listdir", "has_name"])
def test_new_segment_and_release_during_the_check_are_no_loss(wal: Wal, monkeypatch, call: str) -> None:
    def interrupted(files: RealFiles, *arguments: object) -> object:
        monkeypatch.undo()
        append(wal, 4)
        assert wal.release(3)
        return getattr(files, call)(*arguments)

    monkeypatch.setattr(RealFiles, call, interrupted)
    assert wal.find_loss() == LogLoss()
