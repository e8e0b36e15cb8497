"""Recovers a member's log, snapshot and state from its data directory at startup.

Only the snapshot and the log are authoritative. The state file is a cache, which is reused after a clean stop and
rebuilt otherwise. The recovered log and snapshot are durable. All functions block, so they run in a thread while the
event loop responds to probes. A marker is a log record that means "the log restarts at this snapshot".

See safety rules 2 (torn tail or corruption), 3 (no silent truncation), 4 (rewrite after recovery), 18 (snapshot
installation) and 21 (state file reuse).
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
from oarlock.runtime.disk_space import ballast_fits
from oarlock.runtime.legacy import replay_check
from oarlock.runtime.space_reserve import reserve_space
from oarlock.runtime.startup import restore_staging
from oarlock.storage import errors as storage_errors
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.frame import Frame
from oarlock.storage.recovery import RecoveredLog as LogRecovered
from oarlock.storage.snapshots import SnapshotStore
from oarlock.storage.wal import Wal, random_nonce

COPY_CHUNK_BYTES = 1 << 20
TRIAL_STATE = "trial.mdb"  # the temporary state file for the trial replay of calls from before cluster version 3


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
        """Closes the state and the log after an aborted startup."""
        self.environment.close()
        self.wal.close()


class OpenedLog(NamedTuple):
    """A member's log and snapshot, from which its state can always be rebuilt.

    `snapshot` is the intact snapshot that the log continues from, and `entries` are the entries after it.
    """

    wal: Wal
    log: LogRecovered
    store: SnapshotStore
    snapshot: SnapshotMeta | None
    entries: tuple[Entry, ...]
    is_restoring: bool = False  # The snapshot is a restored backup, and the log has no marker for it yet.

    @property
    def base_index(self) -> int:
        return self.snapshot.index if self.snapshot is not None else 0

    @property
    def last_index(self) -> int:
        return self.entries[-1].index if self.entries else self.base_index


def open_log(directory: DataDirectory, segment_bytes: int, new_nonce: Callable[[], bytes] = random_nonce) -> OpenedLog:
    """Opens the log and the snapshots. Raises the same errors as `recover`."""
    files = directory.files
    store = SnapshotStore(directory.snapshots, files)
    store.discard_partial()
    is_restoring = restore_staging.finish_or_discard(directory, store)
    try:
        wal, log = Wal.open(directory.wal, files, segment_bytes=segment_bytes, new_nonce=new_nonce)
    except storage_errors.OutOfSpace:
        if not directory.stopped_cleanly:
            drop_states(directory)  # The state would be rebuilt anyway, and nothing else can free space for the log.
        raise
    try:
        if directory.identity.cluster_id is not None and not wal.is_initialized:
            raise Corrupt("this member belongs to a cluster, but its log is missing")  # Its votes are lost too.
        snapshot = _find_base_snapshot(store, log.marker, log.entries)
        if is_restoring and snapshot is None:
            raise Corrupt("the snapshot that the restore created is damaged or missing; repeat the restore")
    except BaseException:
        wal.close()
        raise
    is_restoring = is_restoring and log.marker is None and not log.entries
    return OpenedLog(wal, log, store, snapshot, entries_after(snapshot, log.entries), is_restoring)


def recover(
    directory: DataDirectory,
    machine: StateMachine,
    segment_bytes: int,
    new_nonce: Callable[[], bytes] = random_nonce,
    ballast_bytes: int = 0,
) -> StartupState:
    """Opens the log, the snapshots and the state, and reserves the ballast before the member accepts any write.

    Raises Corrupt if the log is damaged or missing, or if every snapshot is damaged. Raises OutOfSpace, StateOutOfSpace
    or OSError for failures that do not indicate damaged data.

    Before cluster version 3, the log of a custom state machine stored command calls, which every member executed.
    To rebuild the state, this function may have to execute such calls again. It raises CannotApply if the rebuilt state
    differs from the state that the member had before it stopped.
    """
    opened = open_log(directory, segment_bytes, new_nonce)
    wal, log, store, snapshot, entries, _ = opened
    base_index, last_index = opened.base_index, opened.last_index
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(wal.close)
        environment, reused = _open_state(directory, machine, store, snapshot, entries)
        cleanup.callback(environment.close)
        commit = min(max(log.hard_state.commit, base_index, environment.applied.index), last_index)
        term, vote = log.hard_state.term, log.hard_state.vote
        if snapshot is not None and snapshot.term > term:  # The snapshot was stored before its term was written.
            term, vote = snapshot.term, NOBODY
        hard_state = HardState(term, vote, commit)
        if snapshot is not None and (opened.is_restoring or not _log_continues_from(snapshot, log)):
            # The snapshot was published, but the process exited before its marker was durable. Without the marker, the
            # next append would leave a gap in the log, or follow entries that conflict with the snapshot.
            wal.append([Frame(hard_state, (), snapshot)])
        with contextlib.suppress(OSError):  # Housekeeping tries again, and reports the failure.
            if ballast_bytes and ballast_fits(
                directory.free_bytes(), ballast_bytes, segment_bytes, environment.page_usage().copy
            ):
                reserve_space(directory.ballast, environment.path, ballast_bytes)
        cleanup.pop_all()
    return StartupState(wal, store, snapshot, hard_state, entries, environment, log.cut_bytes, reused)


def _find_base_snapshot(
    store: SnapshotStore, marker: SnapshotMeta | None, entries: tuple[Entry, ...]
) -> SnapshotMeta | None:
    """Returns the newest intact snapshot from which the state can be rebuilt without a gap in the log.

    A damaged snapshot is marked as damaged and skipped.
    """
    for meta in reversed(store.metas()):
        if not store.verify(meta):
            log.error("snapshot_damaged", index=meta.index, term=meta.term, effect="the snapshot will not be used")
            store.mark_damaged(meta)
            continue
        if marker is not None and meta.index < marker.index:
            break  # The log restarts after a later snapshot, so it cannot continue from this snapshot.
        if entries and entries[0].index > meta.index + 1:
            break
        return meta
    if marker is not None or (entries and entries[0].index > 1):
        needed = marker.index if marker is not None else entries[0].index - 1
        cause = ", ".join(store.damaged()) or "no snapshot is recent enough"
        raise Corrupt(f"the log starts after index {needed}, but no intact snapshot covers that index ({cause})")
    return None


def entries_after(snapshot: SnapshotMeta | None, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Returns the entries after the snapshot. The result is empty if the log conflicts with the snapshot."""
    if snapshot is None:
        return entries
    for entry in entries:
        if entry.index == snapshot.index and entry.term != snapshot.term:
            return ()
    return tuple(e for e in entries if e.index > snapshot.index)


def _log_continues_from(snapshot: SnapshotMeta, log: LogRecovered) -> bool:
    """Returns whether the log on disk already continues from the snapshot, so that no snapshot marker is needed."""
    if log.marker is not None and log.marker.index == snapshot.index:
        return True
    if not log.entries:
        return log.marker is None
    offset = snapshot.index - log.entries[0].index
    if offset < 0:
        return True  # The log starts directly after the snapshot.
    return offset < len(log.entries) and log.entries[offset].term == snapshot.term


def _open_state(
    directory: DataDirectory,
    machine: StateMachine,
    store: SnapshotStore,
    snapshot: SnapshotMeta | None,
    entries: tuple[Entry, ...],
) -> tuple[Environment, bool]:
    current = newest_state(directory)
    if current is not None and _is_reusable(directory, current) and _is_confirmed_by_log(current, snapshot, entries):
        drop_states(directory, keep=current)
        return Environment.open(current, machine), True
    if machine.executes_since and replay_check.has_legacy_calls(machine, snapshot, entries):
        is_reproduced = current is not None and _is_reproduced(directory, machine, store, snapshot, entries, current)
        if not is_reproduced:
            _reject_retired_calls(machine, store, entries)
    new_path = next_state(directory)
    drop_states(directory)  # This comes first, because the copy may need the space.
    if snapshot is not None:
        copy_snapshot(store, snapshot, new_path)
    return Environment.open(new_path, machine), False


def _is_reproduced(
    directory: DataDirectory,
    machine: StateMachine,
    store: SnapshotStore,
    snapshot: SnapshotMeta | None,
    entries: tuple[Entry, ...],
    previous: Path,
) -> bool:
    """Replays the log into a temporary state file, and returns True if the result equals the state in `previous`.

    Returns False if the states cannot be compared. Raises the errors of `check_replay`, except StateOutOfSpace.
    """
    trial = directory.state / TRIAL_STATE
    why = "the previous state file is damaged, or its last applied entry is not among the entries to replay"
    try:
        drop_states(directory, keep=previous)
        if (before := replay_check.verified_state(previous, machine, entries)) is not None:
            if snapshot is not None:
                copy_snapshot(store, snapshot, trial)
            with contextlib.closing(Environment.open(trial, machine)) as replay:
                if replay_check.check_replay(replay, entries, before, previous):
                    return True
    except StateOutOfSpace as error:
        why = str(error)
    finally:
        drop_states(directory, keep=previous)
    log.warning(
        "replay_not_checked",
        why=why,
        effect="if the code of a command has changed, the replay may silently produce a different state",
    )
    return False


def _reject_retired_calls(machine: StateMachine, store: SnapshotStore, entries: tuple[Entry, ...]) -> None:
    """Raises Corrupt if a damaged snapshot would force this member to execute old commands again.

    The log holds the commands from before cluster version 3 as calls, which each member executes itself. Without the
    damaged snapshot, the member would have to execute these calls again to rebuild its state. The state machine class
    may have changed since the snapshot was taken, so the calls could now have different effects. See safety rule 40
    (execution on the leader).
    """
    end = replay_check.activation_index(machine, entries)
    for name in store.damaged():
        index = name.rpartition("-")[2]
        if end is not None and index.isdigit() and int(index) >= end:
            raise Corrupt(
                f"the snapshot {name} is damaged. Without it, this member would have to replay calls from before"
                f" cluster version {machine.executes_since}, and only the class that wrote them can replay them"
                " reliably. To replay them with the current class anyway, move the damaged snapshot out of the data"
                " directory"
            )


def _is_reusable(directory: DataDirectory, state: Path) -> bool:
    """Returns whether the state file was closed cleanly and is small enough to keep. See rule 21 (state file reuse).

    A state file never shrinks. If it fills more than half of LMDB's memory map, the member rebuilds the file to reclaim
    space.
    """
    return directory.stopped_cleanly and state.stat().st_size <= map_bytes() // 2


def _is_confirmed_by_log(path: Path, snapshot: SnapshotMeta | None, entries: tuple[Entry, ...]) -> bool:
    """Returns True if the log or the snapshot confirms the last entry that was applied to the state file `path`.

    That entry must be in the log, or be the last entry that the snapshot covers. Both its index and its term must
    match. See safety rule 21 (state file reuse).
    """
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
    """Syncs the newest state file before a clean stop, so that the next start can reuse it.

    The directory is synced too, because a power loss could otherwise bring back a state file that was replaced. Raises
    OSError if a sync fails. The caller must not retry after that error.
    """
    path, files = newest_state(directory), directory.files
    assert path is not None, "a running member always has a state file"
    handle = files.open(path)
    try:
        files.sync(handle)
    finally:
        files.close(handle)
    files.sync_directory(path.parent)


def newest_state(directory: DataDirectory) -> Path | None:
    return max(_states(directory), key=_number, default=None)


def next_state(directory: DataDirectory) -> Path:
    """Returns the path for the next state file.

    Each state file gets a new name, because readers may still have the previous file open. See safety rule 18 (snapshot
    installation).
    """
    directory.state.mkdir(mode=0o700, exist_ok=True)
    return directory.state / f"state-{max(map(_number, _states(directory)), default=0) + 1}.mdb"


def drop_states(directory: DataDirectory, keep: Path | None = None) -> None:
    """Deletes the state files and any leftovers of interrupted copies. If `keep` is given, that file is kept."""
    if not directory.state.is_dir():
        return
    for path in directory.state.iterdir():
        if keep is None or not path.name.startswith(keep.name):
            path.unlink() if path.is_file() else shutil.rmtree(path)


def _states(directory: DataDirectory) -> list[Path]:
    if not directory.state.is_dir():
        return []
    return [p for p in directory.state.glob("state-*.mdb") if p.stem.removeprefix("state-").isdigit()]


def _number(path: Path) -> int:
    return int(path.stem.removeprefix("state-"))


def copy_snapshot(store: SnapshotStore, meta: SnapshotMeta, destination: Path) -> None:
    """Creates a state file from a verified snapshot. Raises the same errors as `copy_state`."""
    if store.is_compressed(meta):
        with _open_copy(store.path(meta), destination) as file:
            file.writelines(store.decompress(meta))
    else:
        copy_state(store.path(meta), destination)


def copy_state(source: Path, destination: Path) -> None:
    """Copies a file without syncing it.

    The kernel does the copy, as a reflink if the file system supports it. The fallback is an ordinary read and write
    loop. Both methods release the GIL. Raises StateOutOfSpace or OSError, and leaves no partial copy behind.
    """
    with _open_copy(source, destination) as dst, source.open("rb") as src:
        size = os.fstat(src.fileno()).st_size
        if not system.copy_in_kernel(src.fileno(), dst.fileno(), size):
            src.seek(0)
            dst.seek(0)
            shutil.copyfileobj(src, dst, COPY_CHUNK_BYTES)
            if dst.tell() != size:
                raise OSError(f"{source} has {size} bytes, but {dst.tell()} bytes were copied")


@contextlib.contextmanager
def _open_copy(source: Path, destination: Path) -> Iterator[BinaryIO]:
    """Opens a temporary file, and renames it to `destination` once it is complete."""
    partial = destination.with_suffix(".partial")
    try:
        with partial.open("wb") as file:
            yield file
        partial.rename(destination)
    except OSError as error:
        partial.unlink(missing_ok=True)
        if out_of_space(error):
            raise StateOutOfSpace(f"not enough space to copy {source}: {error}") from error
        raise
