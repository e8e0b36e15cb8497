"""An unreadable block is damage, but a failed volume is not. See safety rule 5 (disk failures and full disks)."""

import itertools
from pathlib import Path

import pytest
from tests.support.disk.bad_sectors import BadSectors
from tests.unit.storage.support import compress, publish

from oarlock.base.unreadable_blocks import BLOCK_BYTES, CONFIRMATIONS
from oarlock.raft.types import Entry, EntryKind, HardState
from oarlock.storage.errors import Corrupt, LogDamaged, WalFailed
from oarlock.storage.filesystem import RealFiles, read_file
from oarlock.storage.frame import Frame
from oarlock.storage.snapshots import SnapshotStore
from oarlock.storage.wal import Wal

FILES, SEGMENT_BYTES = RealFiles(), 64 << 10


@pytest.fixture
def sectors(monkeypatch: pytest.MonkeyPatch) -> BadSectors:
    return BadSectors(monkeypatch)


def write_log(directory: Path, last: int) -> Path:
    """Returns the first segment. Each entry spans two blocks or more, and no watermark confirms the last entry."""
    wal, _ = Wal.open(directory, FILES, segment_bytes=SEGMENT_BYTES)
    for index in range(1, last + 1):
        entry = Entry(index, 1, EntryKind.COMMANDS, 0, (b"entry %d." % index).center(9000, b"x"))
        wal.append([Frame(HardState(1, "", index - 1), (entry,))])
    wal.close()
    return min(directory.iterdir())


def test_only_a_block_that_keeps_failing_on_a_working_volume_is_unreadable(tmp_path: Path, sectors: BadSectors) -> None:
    (path := tmp_path / "file").write_bytes(data := b"x" * 10_000)
    sectors.add(path, 5000)
    assert read_file(FILES, path) == data[:4096] + bytes(4096) + data[8192:]
    sectors.max_failures = CONFIRMATIONS - 1
    assert read_file(FILES, path) == data
    for failures in range(1, 12):  # The volume returns at every possible moment.
        sectors.is_volume_down = itertools.chain([True] * failures, itertools.repeat(False)).__next__
        try:
            assert read_file(FILES, path) == data
        except OSError:
            assert failures > 2
    assert list(tmp_path.iterdir()) == [path]


def test_unreadable_block_in_the_needed_log_is_never_a_torn_tail(tmp_path: Path, sectors: BadSectors) -> None:
    before = (path := write_log(tmp_path, 3)).read_bytes()
    for offset in range(0, 10 * BLOCK_BYTES, BLOCK_BYTES):
        sectors.clear()
        sectors.add(path, offset)
        with pytest.raises(Corrupt):
            Wal.open(tmp_path, FILES)
        assert path.read_bytes() == before


def test_last_frame_is_kept_if_its_block_recovers_during_the_start(tmp_path: Path, sectors: BadSectors) -> None:
    sectors.add_all_with(write_log(tmp_path, 3), b"entry 3.")
    sectors.max_failures = CONFIRMATIONS
    with pytest.raises(Corrupt, match="cannot read the block"):
        Wal.open(tmp_path, FILES)
    wal, log = Wal.open(tmp_path, FILES)
    wal.close()
    assert len(log.entries) == 3


@pytest.mark.parametrize("last", [6, 12], ids=["same segment", "older segment"])
def test_unreadable_block_before_the_checkpoint_is_skipped(tmp_path: Path, sectors: BadSectors, last: int) -> None:
    sectors.add_all_with(write_log(tmp_path, last), b"entry 2.")
    wal, log = Wal.open(tmp_path, FILES, needed_from=last - 2)
    assert [entry.index for entry in log.entries][-3:] == [last - 2, last - 1, last]
    with pytest.raises(LogDamaged):
        wal.index.read(2, 2, 1)
    wal.close()


def test_failed_truncation_is_ignored_only_at_an_unreadable_block(tmp_path: Path, sectors: BadSectors) -> None:
    path = write_log(tmp_path, 12)

    class Files(RealFiles):
        def truncate(self, handle: int, length: int) -> None:
            if self.has_name(handle, path):
                raise OSError("the last block cannot be rewritten")
            super().truncate(handle, length)

    with pytest.raises(WalFailed):
        Wal.open(tmp_path, Files(), needed_from=10)
    sectors.add(path, len(path.read_bytes().rstrip(b"\0")))
    wal, log = Wal.open(tmp_path, Files(), needed_from=10)
    wal.close()
    assert log.entries[-1].index == 12


@pytest.mark.parametrize("name", ["state.mdb", "state.mdb.zst", "meta"])
def test_snapshot_with_an_unreadable_block_is_damaged(tmp_path: Path, sectors: BadSectors, name: str) -> None:
    store = SnapshotStore(tmp_path, FILES)
    meta = publish(store, FILES, 5)
    if name.endswith("zst"):
        compress(store, meta)
    sectors.is_volume_down = lambda: True
    for read in (store.metas, lambda: store.verify(meta)):
        with pytest.raises(OSError, match="Input/output error"):
            read()
    sectors.is_volume_down = lambda: False
    assert list(filter(store.verify, store.metas())) == [meta]
    sectors.add(store.path(meta).with_name(name), 0)
    assert list(filter(store.verify, store.metas())) == []
