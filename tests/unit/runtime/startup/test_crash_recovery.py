"""What a start trusts, on real directories (rules 4, 18, 21, 46)."""

import contextlib
import errno
import itertools
import mmap
import os
import pkgutil
import random
import shutil
from pathlib import Path
from unittest.mock import DEFAULT, Mock, patch

import lmdb
import msgspec
import pytest
from tests.support.clean_stops import mark_clean_stop
from tests.support.counter_machine import CounterMachine
from tests.support.disk.bad_sectors import BadSectors
from tests.support.disk.page_damage import pages_of
from tests.support.state_machine_driver import publish, replay
from tests.unit.runtime.support import apply, entries
from tests.unit.storage.support import compress

from oarlock.machine.environment import Environment
from oarlock.machine.errors import CannotApply, StateOutOfSpace
from oarlock.machine.file import meta_page
from oarlock.raft.types import Entry, HardState, SnapshotMeta
from oarlock.runtime.startup import crash_recovery
from oarlock.runtime.startup.crash_recovery import StartupState, recover
from oarlock.runtime.state import disk_space, result_check
from oarlock.runtime.state import files as state_files
from oarlock.runtime.state.files import copy_state, newest_state, next_state
from oarlock.storage.checkpoint_record import COPIES, RecordFiles, read_checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt, WalFailed
from oarlock.storage.errors import OutOfSpace as NoSpace
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.frame import Frame
from oarlock.storage.identity import BootstrapRecord, RestoreRecord
from oarlock.storage.repair_record import StateMark
from oarlock.storage.snapshots import SnapshotStore
from oarlock.storage.wal import Wal

SEGMENT = 1 << 20


class Home:
    """A data directory between processes."""

    def __init__(self, path: Path) -> None:
        self.path = path / "m"
        self.directory: DataDirectory | None = None
        self.open()

    def open(self) -> DataDirectory:
        self.close()
        self.directory = DataDirectory.open(self.path, "m")
        return self.directory

    def close(self) -> None:
        if self.directory is not None:
            self.directory.close()
            self.directory = None

    def log(self, *frames: Frame) -> None:
        wal, _ = Wal.open(self.path / "wal", RealFiles(), segment_bytes=SEGMENT)
        for frame in frames:
            wal.append([frame])
        wal.write_watermark()
        wal.close()

    def state(self, upto: tuple[Entry, ...]) -> Path:
        """A working state that has applied `upto`, as a killed process leaves it."""
        assert self.directory is not None
        path = newest_state(self.directory) or next_state(self.directory)
        apply(path, upto)
        return path

    def snapshot(self, upto: tuple[Entry, ...]) -> SnapshotMeta:
        assert self.directory is not None
        store = SnapshotStore(self.directory.snapshots, RealFiles())
        work = self.path / "work.mdb"
        apply(work, upto)
        environment = Environment.open(work, CounterMachine())
        meta = publish(environment, store, RealFiles())
        environment.close()
        work.unlink()
        return meta

    def restart(self, *, clean: bool = False) -> StartupState:
        """The next process."""
        if clean:
            assert self.directory is not None
            mark_clean_stop(self.directory)
        return recover(self.open(), CounterMachine(), SEGMENT)


def figures(recovered: StartupState) -> tuple[bool, int, int, int]:
    """(reused, applied index, first and last index of the log after it); the files are closed."""
    found = recovered.entries
    bounds = (found[0].index, found[-1].index) if found else (0, 0)
    result = (recovered.reused_state, recovered.environment.applied.index, *bounds)
    recovered.close()
    return result


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return Home(tmp_path)


def test_an_empty_directory_starts_empty(home: Home) -> None:
    recovered = home.restart()
    assert (recovered.snapshot, recovered.hard_state) == (None, HardState())
    assert figures(recovered) == (False, 0, 0, 0)


@pytest.mark.parametrize("clean", [True, False])
def test_state_without_a_checkpoint_is_reused_only_after_a_clean_stop(home: Home, clean: bool) -> None:
    """Rule 21: who was killed may have lost what it had not synced, with the machine or with its file system alone."""
    home.log(Frame(HardState(1, "", 7), entries(1, 9)))
    home.state(entries(1, 7))
    assert figures(home.restart(clean=clean)) == (clean, 7 if clean else 0, 1, 9)


def test_state_larger_than_half_its_map_is_rebuilt_from_the_snapshot(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file keeps its free pages, but the copy of the snapshot is compact (rule 5)."""
    home.log(Frame(HardState(1, "", 7), entries(1, 9)))
    home.snapshot(entries(1, 5))
    size = home.state(entries(1, 7)).stat().st_size
    monkeypatch.setattr(crash_recovery, "map_bytes", lambda: 2 * size - 1)
    assert figures(home.restart(clean=True)) == (False, 5, 6, 9)


def test_untrusted_state_is_deleted_before_the_snapshot_is_copied(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule 5: who is killed on a full disk comes back without more of it."""
    home.log(Frame(HardState(1, "", 7), entries(1, 9)))
    home.snapshot(entries(1, 5))
    old = home.state(entries(1, 7))
    there = []
    monkeypatch.setattr(state_files, "copy_state", lambda *paths: (there.append(old.exists()), copy_state(*paths)))
    assert figures(home.restart()) == (False, 5, 6, 9)
    assert there == [False]


@pytest.mark.parametrize("clean", [True, False])
def test_untrusted_state_is_deleted_if_the_wal_is_out_of_space(
    home: Home, monkeypatch: pytest.MonkeyPatch, clean: bool
) -> None:
    """Rule 5: nobody else may make room. A state that is trusted stays, for the next try."""
    home.log(Frame(HardState(1, "", 7), entries(1, 9)))
    state = home.state(entries(1, 7))

    def full(*_: object, **__: object) -> None:
        raise NoSpace("full")

    with monkeypatch.context() as patch:
        patch.setattr(Wal, "open", full)
        with pytest.raises(NoSpace):
            home.restart(clean=clean)
    assert state.exists() == clean
    assert home.directory is not None
    assert figures(recover(home.directory, CounterMachine(), SEGMENT)) == (clean, 7 if clean else 0, 1, 9)


def test_failed_start_closes_the_files_it_opened(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    """The marker of a published snapshot has no room, again and again (rule 18); whoever tries again needs what is
    deleted meanwhile to be gone."""
    home.log(Frame(HardState(1, "", 3), entries(1, 3)))
    meta = home.snapshot(entries(1, 8))

    def full(*_: object) -> None:
        raise NoSpace("full")

    kept = []  # so that nothing is closed because nobody holds it any more
    with monkeypatch.context() as patch:
        patch.setattr(Wal, "append", full)
        with pytest.raises(NoSpace) as raised:
            home.restart()
        kept.append(raised)
        assert [link for link in os.listdir("/dev/fd") if "state-" in _target(link)] == []
    assert home.directory is not None
    recovered = recover(home.directory, CounterMachine(), SEGMENT)
    assert recovered.snapshot == meta
    recovered.close()


def _target(descriptor: str) -> str:
    try:
        return os.readlink(f"/dev/fd/{descriptor}")
    except OSError:
        return ""


def test_clean_stop_marker_is_valid_for_one_start(home: Home) -> None:
    """Rule 21: the second start follows a crash."""
    home.log(Frame(HardState(1, "", 7), entries(1, 9)))
    home.state(entries(1, 7))
    assert figures(home.restart(clean=True))[0]
    for name in COPIES:
        (home.path / "state" / name).unlink()
    assert home.directory is not None
    assert not home.directory.stopped_cleanly, "a freeze or a reset recovers the data again in this process"
    assert not figures(home.restart())[0]


def test_state_ahead_of_the_log_is_not_reused(home: Home) -> None:
    """Rule 21: a leader applied on its followers' quorum, and stopped while its own disk was full. Another entry may
    take the place, so what the state holds there was perhaps never in this member's log."""
    home.log(Frame(HardState(1, "", 7), entries(1, 9)))
    home.state(entries(1, 10))
    assert figures(home.restart(clean=True)) == (False, 0, 1, 9)


def test_state_whose_term_differs_from_the_log_is_not_reused(home: Home) -> None:
    """Rule 21: index alone proves nothing."""
    home.log(Frame(HardState(2, "", 7), (*entries(1, 6), *entries(7, 9, term=2))))
    home.state(entries(1, 7, term=1))
    assert figures(home.restart(clean=True)) == (False, 0, 1, 9)


def test_state_at_the_snapshot_index_is_reused(home: Home) -> None:
    home.log(Frame(HardState(1, "", 7), entries(1, 9)))
    home.snapshot(entries(1, 5))
    home.state(entries(1, 5))
    assert figures(home.restart(clean=True)) == (True, 5, 6, 9)


def test_state_behind_the_snapshot_is_replaced(home: Home) -> None:
    """Rule 18: the crash came between the marker and the swap."""
    home.log(Frame(HardState(1, "", 3), entries(1, 3)))
    home.state(entries(1, 3))
    meta = home.snapshot(entries(1, 5))
    home.log(Frame(HardState(1, "", 5), (), meta))
    recovered = home.restart()
    assert recovered.snapshot == meta
    assert recovered.hard_state.commit == 5
    assert figures(recovered) == (False, 5, 0, 0)
    assert home.directory is not None
    assert [p.name for p in home.directory.state.glob("*.mdb")] == ["state-2.mdb"]


def test_corrupt_state_file_is_rebuilt(home: Home) -> None:
    """Rule 21: the snapshot and the log can replace the file."""
    home.log(Frame(HardState(1, "", 7), entries(1, 9)))
    home.snapshot(entries(1, 5))
    home.state(entries(1, 7)).write_bytes(b"garbage" * 1000)
    assert figures(home.restart(clean=True)) == (False, 5, 6, 9)


@pytest.mark.parametrize("compressed", [False, True])
def test_corrupt_snapshot_not_installed(home: Home, compressed: bool) -> None:
    """S12: the newest is damaged; the older one and the log since it (rule 19) make up for it."""
    home.log(Frame(HardState(1, "", 9), entries(1, 9)))
    older = home.snapshot(entries(1, 4))
    newest = home.snapshot(entries(1, 7))
    assert home.directory is not None
    store = SnapshotStore(home.directory.snapshots, RealFiles())
    if compressed:
        compress(store, older)
    with store.path(newest).open("r+b") as file:
        file.seek(newest.size_bytes // 2)
        file.write(b"\xff" * 64)
    recovered = home.restart()
    assert recovered.snapshot == older
    assert recovered.store.damaged()
    assert figures(recovered) == (False, 4, 5, 9)


def test_a_marker_without_its_snapshot_is_corruption(home: Home) -> None:
    """Rule 2: the log says that it restarts where no sound snapshot is; an older one cannot be continued."""
    home.log(Frame(HardState(1, "", 3), entries(1, 3)))
    home.snapshot(entries(1, 2))
    meta = home.snapshot(entries(1, 5))
    home.log(Frame(HardState(1, "", 5), (), meta), Frame(HardState(1, "", 5), entries(6, 8)))
    assert home.directory is not None
    SnapshotStore(home.directory.snapshots, RealFiles()).path(meta).unlink()
    with pytest.raises(Corrupt, match="starts after index 5"):
        home.restart()
    with pytest.raises(Corrupt):  # and the log is not left open
        home.restart()


def test_snapshot_ordering_before_wal_release(home: Home) -> None:
    """D9, rule 18: killed between publishing a fetched snapshot and its marker. The next start goes on from the
    snapshot, and what is appended after it can be read by the one after: the gap is marked."""
    home.log(Frame(HardState(1, "", 3), entries(1, 3)))
    meta = home.snapshot(entries(1, 8))
    recovered = home.restart()
    assert (recovered.snapshot, recovered.entries) == (meta, ())
    recovered.wal.append([Frame(HardState(1, "", 8), entries(9, 10))])
    recovered.close()
    assert figures(home.restart()) == (True, 8, 9, 10)


def test_wal_replay_does_not_resurrect_truncated_entries(home: Home) -> None:
    """D8, S2: the log's tail is of another term than the snapshot that was published at its place. What is
    acknowledged after the snapshot must not go with the tail at the start after next."""
    home.log(Frame(HardState(1, "", 3), entries(1, 12)))
    meta = home.snapshot((*entries(1, 3), *entries(4, 8, term=2)))
    recovered = home.restart()
    assert (recovered.snapshot, recovered.entries) == (meta, ())
    assert (recovered.hard_state.term, recovered.hard_state.vote) == (2, "")  # its term had not been written yet
    recovered.wal.append([Frame(HardState(2, "", 8), entries(9, 10, term=2))])
    recovered.close()
    recovered = home.restart()
    assert [(e.term, e.index) for e in recovered.entries] == [(2, 9), (2, 10)]
    recovered.close()


def test_restored_cluster_does_not_start_without_its_initial_snapshot(home: Home) -> None:
    """Rule 35: nor once the first start is over, before there is an entry that would miss it."""
    assert home.directory is not None
    plan = BootstrapRecord("r", "c", 1, restored=RestoreRecord(("0", "", False), 1, 1, "0"))
    home.directory.save(msgspec.structs.replace(home.directory.identity, cluster_id="c+1", bootstrap=plan))
    home.log(Frame(HardState(), (), None))
    meta = home.snapshot(entries(1, 5))
    assert figures(home.restart()) == (False, 5, 0, 0)
    assert home.directory is not None
    home.directory.save(msgspec.structs.replace(home.directory.identity, bootstrap=None))
    SnapshotStore(home.directory.snapshots, RealFiles()).path(meta).write_bytes(b"rotten")
    shutil.rmtree(home.directory.state)
    with pytest.raises(Corrupt, match="starts after index 5"):
        home.restart()


def test_a_local_snapshot_needs_no_marker(home: Home) -> None:
    """And gets none: a marker would drop the log that the older snapshot needs."""
    home.log(Frame(HardState(1, "", 9), entries(1, 9)))
    home.snapshot(entries(1, 4))
    home.snapshot(entries(1, 9))
    home.restart().close()
    _, log = (wal := Wal.open(home.path / "wal", RealFiles(), segment_bytes=SEGMENT))
    wal[0].close()
    assert log.marker is None
    assert len(log.entries) == 9


def crash_after_checkpoint(home: Home, *, has_snapshot: bool = True) -> Path:
    """The log has the entries 4 to 9, the checkpoint is at 6, and the returned file has applied entry 8."""
    meta = home.snapshot(entries(1, 3))
    home.log(Frame(HardState(1, "", 3), (), meta), Frame(HardState(1, "", 3), entries(4, 9)))
    recovered = home.restart()
    replay(recovered.environment, entries(4, 6))
    recovered.durable_state.checkpoint()
    for index in (7, 8):
        replay(recovered.environment, entries(index, index))
    path = recovered.environment.path
    recovered.close()
    if not has_snapshot:
        shutil.rmtree(home.path / "snapshots")
    return path


@pytest.mark.parametrize("snapshot_index", [0, 3, 8])
def test_start_from_a_checkpoint_reads_no_snapshot(
    home: Home, monkeypatch: pytest.MonkeyPatch, snapshot_index: int
) -> None:
    """Rule 46: the record selects the file, even if an interrupted replacement has left a newer one."""
    path = crash_after_checkpoint(home, has_snapshot=snapshot_index > 0)
    if snapshot_index == 8:
        home.snapshot(entries(1, 8))
    apply(path.with_name("state-10.mdb"), entries(1, 9))
    monkeypatch.setattr(SnapshotStore, "verify", lambda *_: pytest.fail("a snapshot was read"))
    recovered = home.restart()
    assert (recovered.snapshot.index if recovered.snapshot else 0) == snapshot_index
    assert recovered.hard_state.commit == max(6, snapshot_index)
    assert figures(recovered) == (True, 6, 7, 9)
    assert list(path.parent.glob("*.mdb")) == [path]


@pytest.mark.slow
@pytest.mark.parametrize("has_marker", [False, True])
def test_interrupted_installation_replaces_the_checkpoint(home: Home, has_marker: bool) -> None:
    """Rules 18 and 46: the crash came before the record of the new state."""
    crash_after_checkpoint(home)
    meta = home.snapshot(entries(1, 20))
    if has_marker:
        home.log(Frame(HardState(1, "", 20), (), meta))
    assert figures(home.restart()) == (False, 20, 0, 0)
    assert figures(home.restart()) == (True, 20, 0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("damage", ["missing", "truncated", "zeroed", "other hash"])
def test_damaged_checkpoint_is_deleted_only_if_it_can_be_rebuilt(home: Home, damage: str, has_snapshot: bool) -> None:
    path = crash_after_checkpoint(home, has_snapshot=has_snapshot)
    records = RecordFiles(path.parent, RealFiles())
    assert records.found is not None
    if damage == "missing":
        path.unlink()
    elif damage == "other hash":
        records.store(msgspec.structs.replace(records.found, state_hash="0" * 32))
    else:
        path.write_bytes(path.read_bytes()[:9000] if damage == "truncated" else bytes(path.stat().st_size))
    if has_snapshot:
        assert figures(home.restart()) == (False, 6, 4, 9)
        return
    for _ in range(2):
        recovered = home.restart()
        assert (bool(recovered.damage), recovered.log_base.index) == (True, 6)
        assert figures(recovered) == (False, 0, 7, 9)
        assert path.exists() == (damage != "missing")


@pytest.mark.slow
@pytest.mark.parametrize("call", ["os.stat", "os.lstat", "lmdb.open"])
def test_io_error_during_a_start_is_not_taken_for_damage(home: Home, call: str) -> None:
    """Rule 21: each call fails once, as it does on a file system that has shut down."""
    crash_after_checkpoint(home, has_snapshot=False)
    is_lmdb, real = call == "lmdb.open", pkgutil.resolve_name(call)
    error = lmdb.Error("Input/output error") if is_lmdb else OSError(errno.EIO, "Input/output error")
    error.code = errno.EIO
    for failing in itertools.count():
        calls = Mock(wraps=real, side_effect=itertools.chain([DEFAULT] * failing, [error], itertools.repeat(DEFAULT)))
        home.close()
        with patch(call, calls), contextlib.suppress(OSError, WalFailed):
            assert figures(home.restart()) == (True, 6, 7, 9)
        if calls.call_count <= failing:
            break
    assert failing > 0
    assert figures(home.restart()) == (True, 6, 7, 9)


@pytest.mark.slow
def test_checkpoint_opens_whatever_a_power_cut_leaves_in_the_unsynced_parts(home: Home) -> None:
    """Rule 46: neither the rollback, nor the lock file, nor the growth of the file is ever synced."""
    path = crash_after_checkpoint(home, has_snapshot=False)
    record, rng = read_checkpoint(path.parent, RealFiles()), random.Random(0)
    for length in (0, 100, 1 << 14):
        checkpointed = path.read_bytes()[2 * mmap.PAGESIZE : record.file_bytes]
        path.write_bytes(rng.randbytes(2 * mmap.PAGESIZE) + checkpointed + rng.randbytes(length))
        path.with_name(f"{path.name}-lock").write_bytes(rng.randbytes(length))
        recovered = home.restart()
        assert (recovered.reused_state, recovered.environment.state_hash) == (True, record.state_hash)
        for index in (7, 8, 9):
            replay(recovered.environment, entries(index, index))
        recovered.close()


def test_state_is_kept_if_both_copies_of_its_record_are_damaged(home: Home) -> None:
    path = crash_after_checkpoint(home, has_snapshot=False)
    for name in COPIES:
        path.with_name(name).write_bytes(b"damaged")
    with pytest.raises(Corrupt, match="starts after index 3"):
        home.restart()
    assert path.exists()


def test_log_that_ends_before_the_checkpoint_is_corrupt(home: Home) -> None:
    """Rule 3: the record proves that the missing entries were durable."""
    path = crash_after_checkpoint(home)
    shutil.rmtree(home.path / "wal")
    home.log(Frame(HardState(1, "", 3), entries(1, 5)))
    with pytest.raises(Corrupt, match="lacks entry 6"):
        home.restart()
    assert path.exists()


def test_file_copy_of_a_running_member_is_not_trusted(home: Home) -> None:
    path = crash_after_checkpoint(home)
    shutil.copy(path, path.with_name("copy")).replace(path)
    assert figures(home.restart()) == (False, 6, 4, 9)


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_full_log_gets_only_the_space_that_can_be_rebuilt(
    home: Home, monkeypatch: pytest.MonkeyPatch, has_snapshot: bool
) -> None:
    """Rules 5 and 46."""
    path = crash_after_checkpoint(home, has_snapshot=has_snapshot)
    before = path.stat().st_size

    def full(*_: object, **__: object) -> None:
        raise NoSpace("full")

    with monkeypatch.context() as patch:
        patch.setattr(Wal, "open", full)
        with pytest.raises(NoSpace):
            home.restart()
    assert path.exists() != has_snapshot
    assert has_snapshot or path.stat().st_size < before
    assert figures(home.restart()) == ((False, 6, 4, 9) if has_snapshot else (True, 6, 7, 9))


@pytest.mark.parametrize("change", [("ENGINE", (0, 1)), ("_DATA_VERSION", 0)], ids=["version", "layout"])
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_unknown_lmdb_falls_back_to_snapshots_and_never_loses_the_only_state(
    home: Home, monkeypatch: pytest.MonkeyPatch, has_snapshot: bool, change: tuple[str, object]
) -> None:
    path = crash_after_checkpoint(home, has_snapshot=has_snapshot)
    with monkeypatch.context() as patch:
        patch.setattr(meta_page, *change)
        if has_snapshot:
            assert figures(home.restart()) == (False, 6, 4, 9)
            assert read_checkpoint(path.parent, RealFiles()) is None
        else:
            with pytest.raises(CannotApply, match="Its data is intact"):
                home.restart()
    assert figures(home.restart()) == ((False, 3, 4, 9) if has_snapshot else (True, 6, 7, 9))


def test_full_disk_leaves_no_partial_state_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule 5: it can be tried again, and the try does not take the space it waits for."""
    source = tmp_path / "source"
    source.write_bytes(bytes(10_000))

    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, "full")

    with monkeypatch.context() as patch:
        patch.setattr(os, "copy_file_range", full, raising=False)
        with pytest.raises(StateOutOfSpace):
            copy_state(source, tmp_path / "state-2.mdb")
    assert [p.name for p in tmp_path.iterdir()] == ["source"]
    copy_state(source, tmp_path / "state-2.mdb")
    assert (tmp_path / "state-2.mdb").read_bytes() == bytes(10_000)


REFUSALS = [errno.EXDEV, errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL, errno.EPERM, errno.EACCES, None]


@pytest.mark.parametrize("code", REFUSALS, ids=lambda code: errno.errorcode.get(code, "copies nothing"))
@pytest.mark.parametrize("before", [0, 4_000])
def test_state_copy_falls_back_if_copy_file_range_is_unsupported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int | None, before: int
) -> None:
    """Sandboxes and some network file systems refuse, a few of them only after a first part; others copy nothing."""
    content = os.urandom(3_000_001)
    source = tmp_path / "source"
    source.write_bytes(content)
    calls = []

    def rejects(src: int, dst: int, count: int) -> int:
        calls.append(count)
        if before and len(calls) == 1:
            return os.write(dst, os.read(src, before))
        if code is None:
            return 0
        raise OSError(code, "not here")

    monkeypatch.setattr(os, "copy_file_range", rejects, raising=False)
    copy_state(source, tmp_path / "state-2.mdb")
    assert len(calls) == (2 if before else 1)
    assert (tmp_path / "state-2.mdb").read_bytes() == content
    assert sorted(p.name for p in tmp_path.iterdir()) == ["source", "state-2.mdb"]


def test_state_copy_does_not_fall_back_after_an_io_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule 5: a disk that fails is not one that cannot copy in the kernel."""
    source = tmp_path / "source"
    source.write_bytes(bytes(10_000))

    def broken(*_: object) -> int:
        raise OSError(errno.EIO, "broken")

    monkeypatch.setattr(os, "copy_file_range", broken, raising=False)
    with pytest.raises(OSError, match="broken"):
        copy_state(source, tmp_path / "state-2.mdb")
    assert [p.name for p in tmp_path.iterdir()] == ["source"]


def interrupt_installation(home: Home, monkeypatch: pytest.MonkeyPatch, *, has_marker: bool = True) -> SnapshotMeta:
    """Leaves a received snapshot and an older one. A copy would fit, but would leave no space for the log."""
    home.log(Frame(HardState(1, "", 3), entries(1, 3)))
    home.snapshot(entries(1, 2))
    home.restart().close()
    meta = home.snapshot(entries(1, 9))
    if has_marker:
        home.log(Frame(HardState(1, "", 9), (), meta))
    monkeypatch.setattr(disk_space, "OPTIONAL_SNAPSHOTS_SINCE", meta.cluster_version)
    monkeypatch.setattr(DataDirectory, "free_bytes", lambda _: meta.size_bytes + SEGMENT)
    return meta


@pytest.mark.slow
@pytest.mark.parametrize("has_marker", [False, True])
@pytest.mark.parametrize("interrupted", [None, "DurableState.checkpoint", "SnapshotStore.delete_links_to"])
def test_installation_is_completed_without_space_for_a_copy(
    home: Home, monkeypatch: pytest.MonkeyPatch, has_marker: bool, interrupted: str | None
) -> None:
    """Rule 18: the snapshot stays intact while it is published, and is deleted before the first write."""
    meta = interrupt_installation(home, monkeypatch, has_marker=has_marker)
    if interrupted is not None:
        with patch(f"{crash_recovery.__name__}.{interrupted}", side_effect=SystemExit), pytest.raises(SystemExit):
            home.restart()
        assert SnapshotStore(home.open().snapshots, RealFiles()).verify(meta)
    recovered = home.restart()
    assert (recovered.snapshot, recovered.store.metas(), recovered.log_base.index) == (None, [], 9)
    assert (recovered.environment.path.stat().st_nlink, recovered.wal.format_version) == (1, 2)
    recovered.close()
    assert figures(home.restart()) == (True, 9, 0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("why", ["old cluster version", "no checkpoints", "no hard links", "restored", "repair"])
def test_member_that_needs_its_snapshot_copies_it_or_waits_for_space(
    home: Home, monkeypatch: pytest.MonkeyPatch, why: str
) -> None:
    meta = interrupt_installation(home, monkeypatch)
    if why == "old cluster version":
        monkeypatch.setattr(disk_space, "OPTIONAL_SNAPSHOTS_SINCE", meta.cluster_version + 1)
    elif why == "no checkpoints":
        monkeypatch.setattr(meta_page, "capture", Mock(side_effect=meta_page.UnknownLayout("a different LMDB")))
    elif why == "no hard links":
        monkeypatch.setattr(Path, "hardlink_to", Mock(side_effect=PermissionError))
    elif why == "restored":
        monkeypatch.setattr(result_check, "is_sole_voter", lambda *_: True)
    else:  # The comparison applies entries before the first checkpoint.
        home.log(Frame(HardState(1, "", 10), entries(10, 10)))
        result_check.add_mark(home.open(), StateMark(10, 1, "0" * 32))
    with patch.object(state_files, "copy_state", side_effect=StateOutOfSpace), pytest.raises(StateOutOfSpace):
        home.restart()
    with contextlib.closing(home.restart()) as recovered:
        assert (recovered.snapshot, recovered.wal.format_version) == (meta, 1)
        assert recovered.store.verify(meta)


@pytest.mark.slow
def test_volume_that_fails_at_any_read_of_a_start_loses_nothing(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule 5: a failed volume is not damage."""
    path, sectors = crash_after_checkpoint(home), BadSectors(monkeypatch)
    saved = shutil.copytree(home.path / "wal", home.path.with_name("saved"))
    for working in range(100):
        shutil.rmtree(home.path / "wal")  # Each start adds a segment, and thus more reads.
        shutil.copytree(saved, home.path / "wal")
        reads = sectors.is_volume_down = Mock(side_effect=itertools.chain([False] * working, itertools.repeat(True)))
        with contextlib.suppress(OSError, WalFailed), contextlib.closing(home.restart()) as recovered:
            assert (recovered.damage, recovered.integrity.damage, recovered.environment.path) == ("", "", path)
            assert recovered.is_page_check_due == (reads.call_count > working)
        sectors.is_volume_down = lambda: False
        recovered = home.restart()
        assert (recovered.snapshot.index, *figures(recovered)) == (3, True, 6, 7, 9)
        path.with_name("integrity").unlink()  # These starts must not count as crashes.
        if reads.call_count <= working:
            break
    assert 10 < working < 99


@pytest.mark.parametrize("name", [*COPIES, "integrity"])
def test_unreadable_record_does_not_prevent_the_start(home: Home, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    path = crash_after_checkpoint(home, has_snapshot=False)
    BadSectors(monkeypatch).add(path.with_name(name), 0)
    assert figures(home.restart()) == (True, 6, 7, 9)


def test_unreadable_page_after_the_checkpoint_does_no_harm(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    path = crash_after_checkpoint(home, has_snapshot=False)
    main = next(page for page in pages_of(path.read_bytes()) if page.tree == "main")
    BadSectors(monkeypatch).add(path, main.number * mmap.PAGESIZE)
    assert figures(home.restart()) == (True, 6, 7, 9)
