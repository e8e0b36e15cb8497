"""From a data directory to a member's state: what a start trusts, and what it rebuilds (rules 2-4, 18, 21).

Two rules: only the snapshot and the log are the truth, the working state is a cache; everything returned is durable.
All of it blocks, and runs in a thread while the loop answers probes.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, NamedTuple

from oarlock import system
from oarlock.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateOutOfSpace, out_of_space
from oarlock.machine.interface import StateMachine
from oarlock.machine.map_size import map_bytes
from oarlock.raft.types import NOBODY, Entry, HardState, SnapshotMeta
from oarlock.runtime.startup import restore_staging
from oarlock.storage import errors as storage_errors
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.frame import Frame
from oarlock.storage.recovery import RecoveredLog as LogRecovered
from oarlock.storage.snapshots import SnapshotStore
from oarlock.storage.wal import Wal, random_nonce

PLAIN_CHUNK_BYTES = 1 << 20


@dataclass(slots=True)
class StartupState:
    wal: Wal
    store: SnapshotStore
    snapshot: SnapshotMeta | None
    hard_state: HardState
    entries: tuple[Entry, ...]
    environment: Environment
    cut_bytes: int
    reused_state: bool

    def close(self) -> None:
        """For a start that was broken off."""
        self.environment.close()
        self.wal.close()


class OpenedLog(NamedTuple):
    """Log and snapshots, as far as they are the truth: the sound snapshot that the log continues, and what follows."""

    wal: Wal
    log: LogRecovered
    store: SnapshotStore
    snapshot: SnapshotMeta | None
    entries: tuple[Entry, ...]
    begins_restored: bool = False  # nothing in the log says yet that it goes on after the snapshot

    @property
    def base_index(self) -> int:
        return self.snapshot.index if self.snapshot is not None else 0

    @property
    def last_index(self) -> int:
        return self.entries[-1].index if self.entries else self.base_index


def open_log(directory: DataDirectory, segment_bytes: int, new_nonce: Callable[[], bytes] = random_nonce) -> OpenedLog:
    """Raises as `recover` does."""
    files = directory.files
    store = SnapshotStore(directory.snapshots, files)
    store.discard_partial()
    begins_restored = restore_staging.settle(directory, store)
    try:
        wal, log = Wal.open(directory.wal, files, segment_bytes=segment_bytes, new_nonce=new_nonce)
    except storage_errors.OutOfSpace:
        if not directory.stopped_cleanly:
            drop_states(directory)  # it would not be believed, and nobody else may make room for the log
        raise
    try:
        if directory.identity.cluster_id is not None and not wal.begun:
            raise Corrupt("this member belongs to a cluster, and its log is gone")  # its votes, too
        snapshot = _base(store, log.marker, log.entries)
        if begins_restored and snapshot is None:
            raise Corrupt("the backup that this member's cluster begins with is damaged: restore it again")
    except BaseException:
        wal.close()
        raise
    begins_restored = begins_restored and log.marker is None and not log.entries
    return OpenedLog(wal, log, store, snapshot, entries_after(snapshot, log.entries), begins_restored)


def recover(
    directory: DataDirectory, machine: StateMachine, segment_bytes: int, new_nonce: Callable[[], bytes] = random_nonce
) -> StartupState:
    """Opens log, snapshots and state. Raises storage.errors.Corrupt where the log or every snapshot is damaged,
    or the log gone; StateOutOfSpace (of the storage, or the machine) and OSError where nothing is wrong with them."""
    opened = open_log(directory, segment_bytes, new_nonce)
    wal, log, store, snapshot, entries, _ = opened
    base_index, last_index = opened.base_index, opened.last_index
    with contextlib.ExitStack() as unless_whole:
        unless_whole.callback(wal.close)
        environment, reused = _open_state(directory, machine, store, snapshot, entries)
        unless_whole.callback(environment.close)
        commit = min(max(log.hard_state.commit, base_index, environment.applied.index), last_index)
        term, vote = log.hard_state.term, log.hard_state.vote
        if snapshot is not None and snapshot.term > term:  # it came before its leader's term was written
            term, vote = snapshot.term, NOBODY
        hard_state = HardState(term, vote, commit)
        if snapshot is not None and (opened.begins_restored or not _connected(snapshot, log)):
            # Published, and the process ended before the marker was durable. Without it what is appended next would
            # leave a gap in the log, or stand behind entries that the snapshot contradicts.
            wal.append([Frame(hard_state, (), snapshot)])
        unless_whole.pop_all()
    return StartupState(wal, store, snapshot, hard_state, entries, environment, log.cut_bytes, reused)


def _base(store: SnapshotStore, marker: SnapshotMeta | None, entries: tuple[Entry, ...]) -> SnapshotMeta | None:
    """The newest sound snapshot that the log continues; an older one if the newest is damaged (two are kept)."""
    for meta in reversed(store.metas()):
        if not store.verify(meta):
            log.error("snapshot_damaged", index=meta.index, term=meta.term, effect="it is set aside")
            store.set_aside(meta)
            continue
        if marker is not None and meta.index < marker.index:
            break  # the log restarts after a later one: this cannot be continued
        if entries and entries[0].index > meta.index + 1:
            break
        return meta
    if marker is not None or (entries and entries[0].index > 1):
        needed = marker.index if marker is not None else entries[0].index - 1
        what = ", ".join(store.damaged()) or "none fits"
        raise Corrupt(f"the log begins after index {needed} and no sound snapshot reaches it ({what})")
    return None


def entries_after(snapshot: SnapshotMeta | None, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """The log after the snapshot; nothing of it if the log disagrees with what the snapshot says of its index."""
    if snapshot is None:
        return entries
    for entry in entries:
        if entry.index == snapshot.index and entry.term != snapshot.term:
            return ()
    return tuple(e for e in entries if e.index > snapshot.index)


def _connected(snapshot: SnapshotMeta, log: LogRecovered) -> bool:
    """Does the log on the disk go on from the snapshot as it is?"""
    if log.marker is not None and log.marker.index == snapshot.index:
        return True
    if not log.entries:
        return log.marker is None
    offset = snapshot.index - log.entries[0].index
    if offset < 0:
        return True  # it begins right after it
    return offset < len(log.entries) and log.entries[offset].term == snapshot.term


def _open_state(
    directory: DataDirectory,
    machine: StateMachine,
    store: SnapshotStore,
    snapshot: SnapshotMeta | None,
    entries: tuple[Entry, ...],
) -> tuple[Environment, bool]:
    current = newest_state(directory)
    if current is not None and _fit_for_reuse(directory, current) and _vouched_for(current, snapshot, entries):
        drop_states(directory, but=current)
        return Environment.open(current, machine), True
    fresh = next_state(directory)
    drop_states(directory)  # first: the copy may need their space
    if snapshot is not None:
        copy_snapshot(store, snapshot, fresh)
    return Environment.open(fresh, machine), False


def _fit_for_reuse(directory: DataDirectory, state: Path) -> bool:
    """Is it whole (rule 21)? And it never shrinks: one that fills half of its map gives room back as a copy."""
    return directory.stopped_cleanly and state.stat().st_size <= map_bytes() // 2


def _vouched_for(path: Path, snapshot: SnapshotMeta | None, entries: tuple[Entry, ...]) -> bool:
    """Rule 21: is the state at a place that the recovered log or the snapshot has, too?"""
    applied = Environment.peek(path)
    if applied is None:
        return False
    if snapshot is None and applied.index == 0:
        return True
    if snapshot is not None and (applied.index, applied.term) == (snapshot.index, snapshot.term):
        return True
    if not entries or not entries[0].index <= applied.index <= entries[-1].index:
        return False
    return entries[applied.index - entries[0].index].term == applied.term


def sync_state(directory: DataDirectory) -> None:
    """Before a clean stop: makes the newest state durable, which the next start may reuse, and that it is the newest: a
    power loss could bring one back that it has replaced. Raises OSError; it must not be tried again."""
    path, files = newest_state(directory), directory.files
    assert path is not None, "a state is in use"
    handle = files.open(path)
    try:
        files.sync(handle)
    finally:
        files.close(handle)
    files.sync_directory(path.parent)


def newest_state(directory: DataDirectory) -> Path | None:
    return max(_states(directory), key=_number, default=None)


def next_state(directory: DataDirectory) -> Path:
    """The path after the newest: a new state never replaces the file that readers may hold (rule 18)."""
    directory.state.mkdir(mode=0o700, exist_ok=True)
    return directory.state / f"state-{max(map(_number, _states(directory)), default=0) + 1}.mdb"


def drop_states(directory: DataDirectory, but: Path | None = None) -> None:
    """Deletes all states, or all `but` one, and what copies left behind."""
    if not directory.state.is_dir():
        return
    for path in directory.state.iterdir():
        if but is None or not path.name.startswith(but.name):
            path.unlink() if path.is_file() else shutil.rmtree(path)


def _states(directory: DataDirectory) -> list[Path]:
    if not directory.state.is_dir():
        return []
    return [p for p in directory.state.glob("state-*.mdb") if p.stem.removeprefix("state-").isdigit()]


def _number(path: Path) -> int:
    return int(path.stem.removeprefix("state-"))


def copy_snapshot(store: SnapshotStore, meta: SnapshotMeta, destination: Path) -> None:
    """Makes a state's file of a snapshot that was verified. Raises as `copy_state`."""
    if store.is_compressed(meta):
        with _copy_of(store.path(meta), destination) as file:
            file.writelines(store.decompress(meta))
    else:
        copy_state(store.path(meta), destination)


def copy_state(source: Path, destination: Path) -> None:
    """Copies in the kernel: a reflink where the file system has it. Where it cannot, plainly; the GIL is free
    meanwhile either way. Not synced.

    Raises StateOutOfSpace (nothing is left of the copy), OSError.
    """
    with _copy_of(source, destination) as dst, source.open("rb") as src:
        size = os.fstat(src.fileno()).st_size
        if not system.copy_in_kernel(src.fileno(), dst.fileno(), size):
            src.seek(0)
            dst.seek(0)
            shutil.copyfileobj(src, dst, PLAIN_CHUNK_BYTES)
            if dst.tell() != size:
                raise OSError(f"{source} has {size} bytes, and {dst.tell()} were copied")


@contextlib.contextmanager
def _copy_of(source: Path, destination: Path) -> Iterator[BinaryIO]:
    """A file that gets its name when it is whole."""
    partial = destination.with_suffix(".partial")
    try:
        with partial.open("wb") as file:
            yield file
        partial.rename(destination)
    except OSError as error:
        partial.unlink(missing_ok=True)
        if out_of_space(error):
            raise StateOutOfSpace(f"no room for a copy of {source}: {error}") from error
        raise
