"""Recovers a member's log, snapshot and state from its data directory at startup.

The state starts from the last checkpoint. Without a usable checkpoint, it is rebuilt from a snapshot. Everything that
is recovered is durable. All functions block, so they run in a thread while the event loop responds to probes. A marker
is a log record that means "the log restarts at this snapshot".

The recorded state file is deleted only if a verified snapshot and the log can rebuild it.

See safety rules 2 (torn tail or corruption), 3 (no silent truncation), 4 (rewrite after recovery), 18 (snapshot
installation), 21 (state file reuse) and 46 (checkpoints).
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, NamedTuple

from oarlock.base import system
from oarlock.base.event_logging import log
from oarlock.cluster.versions import OPTIONAL_SNAPSHOTS_SINCE
from oarlock.machine.environment import Environment
from oarlock.machine.errors import DAMAGE_ERRORS, CannotApply, StateDamaged, StateOutOfSpace, out_of_space
from oarlock.machine.file import meta_page
from oarlock.machine.file.map_size import map_bytes
from oarlock.machine.interface import StateMachine
from oarlock.raft.log import base_of
from oarlock.raft.types import NOBODY, Entry, HardState, LogBase, SnapshotMeta
from oarlock.runtime.legacy import replay_check
from oarlock.runtime.startup import restore_staging
from oarlock.runtime.state import result_check
from oarlock.runtime.state.disk_space import ballast_fits
from oarlock.runtime.state.durable_state import (
    DurableState,
    check_file,
    is_live_copy,
    open_checkpoint,
    truncate_to_checkpoint,
)
from oarlock.runtime.state.space_reserve import reserve_space
from oarlock.storage import errors as storage_errors
from oarlock.storage import integrity_record
from oarlock.storage.checkpoint_record import COPIES, Checkpoint, read_checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.frame import Frame
from oarlock.storage.integrity_record import IntegrityRecord
from oarlock.storage.recovery import MEMORY_BYTES, scan
from oarlock.storage.recovery import RecoveredLog as LogRecovered
from oarlock.storage.segment import RAISED_FORMAT_VERSION
from oarlock.storage.snapshots import SnapshotStore
from oarlock.storage.wal import Wal, random_nonce

COPY_CHUNK_BYTES = 1 << 20
TRIAL_STATE = "trial.mdb"  # the temporary state file for the trial replay of calls from before cluster version 3


Base = Checkpoint | SnapshotMeta
"""A state from which the log continues."""


@dataclass(slots=True)
class StartupState:
    wal: Wal
    store: SnapshotStore
    base: Base | None
    snapshot: SnapshotMeta | None
    hard_state: HardState
    entries: Sequence[Entry]
    environment: Environment
    durable_state: DurableState
    cut_bytes: int
    reused_state: bool
    free_bytes: int
    integrity: IntegrityRecord
    is_repaired: bool  # The recorded state was damaged, and has been rebuilt from a snapshot.
    damage: str = ""  # If this is set, the state at `base` is lost, and `environment` is an empty placeholder.

    @property
    def log_base(self) -> LogBase:
        base = self.base
        return base_of(None) if base is None else LogBase(base.index, base.term, base.time_ms, base.placed)

    def close(self) -> None:
        """Closes the state and the log after an aborted startup."""
        self.durable_state.close()
        self.environment.close()
        self.wal.close()


class OpenedLog(NamedTuple):
    """A member's log, and the checkpoint or verified snapshot that it continues from (`base`).

    `entries` are the entries after `base`. `snapshot` is the newest snapshot that the log continues from. If it is not
    the base, it has not been verified, and it can be older or newer than the base.
    """

    wal: Wal
    log: LogRecovered
    store: SnapshotStore
    base: Base | None
    snapshot: SnapshotMeta | None
    entries: Sequence[Entry]
    is_restoring: bool = False  # The snapshot is a restored backup, and the log has no marker for it yet.

    @property
    def base_index(self) -> int:
        return self.base.index if self.base is not None else 0

    @property
    def last_index(self) -> int:
        return self.entries[-1].index if self.entries else self.base_index

    def without_checkpoint(self) -> OpenedLog | None:
        """Returns the same log with a verified snapshot as its base, or None if the state cannot be rebuilt."""
        if not isinstance(self.base, Checkpoint):
            return self
        try:
            snapshot, log = _find_base_snapshot(self.store, self.log)
        except Corrupt:
            return None
        return self._replace(log=log, base=snapshot, snapshot=snapshot, entries=entries_after(snapshot, log.entries))


class _OpenedState(NamedTuple):
    opened: OpenedLog
    environment: Environment
    is_reused: bool
    damage: str = ""
    is_repaired: bool = False
    is_linked: bool = False  # The state file is a hard link to the snapshot, so it must not be written yet.


def open_log(
    directory: DataDirectory,
    segment_bytes: int,
    new_nonce: Callable[[], bytes] = random_nonce,
    memory_bytes: int = MEMORY_BYTES,
) -> OpenedLog:
    """Opens the log and the snapshots, but not the state file. Raises the same errors as `recover`."""
    files = directory.files
    record = read_checkpoint(directory.state, files)
    store = SnapshotStore(directory.snapshots, files)
    store.discard_partial()
    is_restoring = restore_staging.finish_or_discard(directory, store)
    try:
        wal, log = Wal.open(
            directory.wal,
            files,
            segment_bytes=segment_bytes,
            new_nonce=new_nonce,
            needed_from=record.index if record is not None else 0,
            memory_bytes=memory_bytes,
        )
    except storage_errors.OutOfSpace:
        if not directory.stopped_cleanly and not directory.ballast.reserved_bytes():
            _free_space_for_log(directory, store, record)
        raise
    try:
        if directory.identity.cluster_id is not None and not wal.is_initialized:
            raise Corrupt("this member belongs to a cluster, but its log is missing")  # Its votes are lost too.
        base = _find_base(store, record, log)
        if is_restoring and base is None:
            raise Corrupt("the snapshot that the restore created is damaged or missing; repeat the restore")
        snapshot = _newest_in_log(store, log) if isinstance(base, Checkpoint) else base
    except BaseException:
        wal.close()
        raise
    is_restoring = is_restoring and log.marker is None and not log.entries
    return OpenedLog(wal, log, store, base, snapshot, entries_after(base, log.entries), is_restoring)


def recover(
    directory: DataDirectory,
    machine: StateMachine,
    segment_bytes: int,
    new_nonce: Callable[[], bytes] = random_nonce,
    ballast_bytes: int = 0,
    memory_bytes: int = MEMORY_BYTES,
) -> StartupState:
    """Opens the log, the snapshots and the state, and reserves the ballast before the member accepts any write.

    Raises Corrupt if the log is damaged or missing, or if it continues from neither a checkpoint nor an intact
    snapshot. Raises OutOfSpace, StateOutOfSpace or OSError for failures that do not indicate damaged data.

    Before cluster version 3, the log of a custom state machine stored command calls, which every member executed.
    To rebuild the state, this function may have to execute such calls again. It raises CannotApply if the rebuilt state
    differs from the state that the member had before it stopped.
    """
    opened = open_log(directory, segment_bytes, new_nonce, memory_bytes)
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(opened.wal.close)
        durable_state = DurableState(directory)
        cleanup.callback(durable_state.close)
        state = _open_state(directory, machine, opened, durable_state)
        opened, environment, reused, damage, is_repaired, is_linked = state
        cleanup.callback(environment.close)
        wal, log, store, base, snapshot, entries, _ = opened
        if directory.repair.marks and not damage and not _replays_calls(machine, base, entries):
            result_check.compare_at_startup(directory, environment, entries, is_rebuilt=not reused)
        known_index = max(opened.base_index, environment.applied.index, snapshot.index if snapshot is not None else 0)
        commit = min(max(log.hard_state.commit, known_index), opened.last_index)
        term, vote = log.hard_state.term, log.hard_state.vote
        if snapshot is not None and snapshot.term > term:  # The snapshot was stored before its term was written.
            term, vote = snapshot.term, NOBODY
        hard_state = HardState(term, vote, commit)
        if snapshot is not None and (opened.is_restoring or not continues_from(snapshot, log)):
            # The snapshot was published, but the process exited before its marker was durable. Without the marker, the
            # next append would leave a gap in the log, or follow entries that conflict with the snapshot.
            wal.append([Frame(hard_state, (), snapshot)])
        if durable_state.record is None:
            durable_state.checkpoint()
        if is_linked:
            if durable_state.record is None:  # Without checkpoints, the member must keep the snapshot.
                raise StateOutOfSpace("not enough space to copy the received snapshot; expand the volume")
            store.delete_links_to(environment.path)
            base, snapshot = durable_state.record, None
        with contextlib.suppress(OSError, *DAMAGE_ERRORS):  # Housekeeping tries again, and reports the failure.
            needs_snapshots = wal.format_version < RAISED_FORMAT_VERSION or snapshot is not None
            if ballast_bytes and ballast_fits(
                directory.free_bytes(),
                ballast_bytes,
                segment_bytes,
                environment.page_usage().copy if needs_snapshots else 0,
            ):
                reserve_space(directory.ballast, environment.path, ballast_bytes)
        free_bytes = directory.free_bytes()
        integrity, _ = integrity_record.read_record(environment.path)
        cleanup.pop_all()
    return StartupState(
        wal=wal,
        store=store,
        base=base,
        snapshot=snapshot,
        hard_state=hard_state,
        entries=entries,
        environment=environment,
        durable_state=durable_state,
        cut_bytes=log.cut_bytes,
        reused_state=reused,
        free_bytes=free_bytes,
        damage=damage,
        integrity=integrity,
        is_repaired=is_repaired,
    )


def _free_space_for_log(directory: DataDirectory, store: SnapshotStore, record: Checkpoint | None) -> None:
    """Deletes as much of the state as can be rebuilt, because nothing else can free space for the log."""
    if not directory.files.exists(directory.wal):
        return
    recovered = scan(directory.wal, directory.files, record.index if record is not None else 0).recovered
    try:
        _find_covering_snapshot(store, record, recovered)
    except Corrupt:
        if record is not None:
            durable_state = DurableState(directory)
            durable_state.resume(record)
            drop_states(directory, keep=directory.state / record.file)
            with contextlib.suppress(StateDamaged):
                truncate_to_checkpoint(directory, record)
    else:
        _discard_states(directory, DurableState(directory), record)


def _discard_states(directory: DataDirectory, durable_state: DurableState, compared: Checkpoint | None) -> None:
    """Deletes the checkpoint and the state files. The rebuilt state will be checked against `compared`."""
    try:
        if compared is not None:
            result_check.add_mark(directory, result_check.mark_of(compared))
    except OSError as error:
        if not out_of_space(error):
            raise
    durable_state.erase()
    drop_states(directory)
    if compared is not None:  # If the disk was full, it has space now.
        result_check.add_mark(directory, result_check.mark_of(compared))


def _replays_calls(machine: StateMachine, base: Base | None, entries: Sequence[Entry]) -> bool:
    """Returns whether a replay executes commands again. `replay_check` makes the comparison in that case."""
    return bool(machine.executes_since) and replay_check.has_legacy_calls(machine, base, entries)


def _find_base(store: SnapshotStore, record: Checkpoint | None, log: LogRecovered) -> Base | None:
    """Returns the checkpoint if the log continues from it, and a verified snapshot otherwise.

    A received snapshot whose marker is still missing takes precedence, so that its installation is completed.
    """
    if record is None or not continues_from(record, log):
        return _find_covering_snapshot(store, record, log)
    for meta in reversed(store.metas()):
        if meta.index > record.index and not continues_from(meta, log) and _is_intact(store, meta):
            return meta
    return record


def _find_covering_snapshot(store: SnapshotStore, record: Checkpoint | None, log: LogRecovered) -> SnapshotMeta | None:
    """Works like `_find_base_snapshot`, but also raises Corrupt if the result would lose entries that `record` has."""
    snapshot, _ = _find_base_snapshot(store, log)
    if record is not None and not continues_from(record, log) and (snapshot is None or snapshot.index < record.index):
        raise Corrupt(f"the log lacks entry {record.index}, which was durable when the last checkpoint was taken")
    return snapshot


def _newest_in_log(store: SnapshotStore, log: LogRecovered) -> SnapshotMeta | None:
    return next((meta for meta in reversed(store.metas()) if continues_from(meta, log)), None)


def _is_intact(store: SnapshotStore, meta: SnapshotMeta) -> bool:
    """Reads the whole snapshot, and marks it as damaged if its digest is wrong."""
    if not store.verify(meta):
        log.error("snapshot_damaged", index=meta.index, term=meta.term, effect="the snapshot will not be used")
        store.mark_damaged(meta)
        return False
    return True


def _find_base_snapshot(store: SnapshotStore, log: LogRecovered) -> tuple[SnapshotMeta | None, LogRecovered]:
    """Returns the newest intact snapshot from which the state can be rebuilt without a gap in the log.

    Also returns the log, checked back to that snapshot. A damaged snapshot is marked as damaged and skipped.
    """
    for meta in reversed(store.metas()):
        if not _is_intact(store, meta):
            continue
        log = log.back_to(meta.index)
        marker, entries = log.marker, log.entries
        if marker is not None and meta.index < marker.index:
            break  # The log restarts after a later snapshot, so it cannot continue from this snapshot.
        if entries and entries[0].index > meta.index + 1:
            break
        return meta, log
    log = log.back_to(0)
    marker, entries = log.marker, log.entries
    if marker is not None or (entries and entries[0].index > 1):
        needed = marker.index if marker is not None else entries[0].index - 1
        cause = ", ".join(store.damaged()) or "no snapshot is recent enough"
        raise Corrupt(f"the log starts after index {needed}, but no intact snapshot covers that index ({cause})")
    return None, log


def entries_after(snapshot: Base | None, entries: Sequence[Entry]) -> Sequence[Entry]:
    """Returns the entries after the snapshot. The result is empty if the log conflicts with the snapshot."""
    if snapshot is None or not entries or (offset := snapshot.index - entries[0].index) < 0:
        return entries
    if offset >= len(entries) or entries[offset].term != snapshot.term:
        return ()
    return entries[offset + 1 :]


def continues_from(base: Base, log: LogRecovered) -> bool:
    """Returns whether the log on disk contains the last entry of `base`, or starts directly after it."""
    if log.marker is not None and base.index <= log.marker.index:
        return (base.index, base.term) == (log.marker.index, log.marker.term)
    if not log.entries:
        return False
    offset = base.index - log.entries[0].index
    if offset < -1 and log.skipped_from is not None:  # The skipped entries are committed, so they cannot conflict.
        return base.index + 1 >= log.skipped_from
    return offset == -1 or (0 <= offset < len(log.entries) and log.entries[offset].term == base.term)


def _open_state(
    directory: DataDirectory, machine: StateMachine, opened: OpenedLog, durable_state: DurableState
) -> _OpenedState:
    """Opens the state at the checkpoint, or rebuilds it. See safety rule 21 (state file reuse)."""
    record = opened.base
    if not isinstance(record, Checkpoint):
        return _open_without_checkpoint(directory, machine, opened, durable_state)
    path, is_damaged = directory.state / record.file, False
    try:
        meta_page.check_engine()
        check_file(directory, record)
        why = _why_rebuild(directory, machine, record, opened.entries)
        if not why or (fallback := opened.without_checkpoint()) is None:
            durable_state.resume(record)
            drop_states(directory, keep=path)
            opened.store.delete_links_to(path)
            with contextlib.ExitStack() as cleanup:
                environment = open_checkpoint(directory, record, machine)
                cleanup.callback(environment.close)
                durable_state.follow(environment)
                durable_state.check_layout()
                cleanup.pop_all()
            return _OpenedState(opened._replace(snapshot=_newest_in_log(opened.store, opened.log)), environment, True)
    except meta_page.UnknownLayout as error:
        why = str(error)
        if (fallback := opened.without_checkpoint()) is None:
            raise CannotApply(
                f"{why}, and this member has no snapshot to start from. Its data is intact; start it with the version"
                " of the Python package lmdb that Oarlock requires"
            ) from error
    except StateDamaged as error:
        why, is_damaged = error.reason, True
        if (fallback := opened.without_checkpoint()) is None:
            durable_state.resume(record)
            drop_states(directory, keep=path)
            placeholder = _open_unrecorded(directory.state / f"state-{_number(path) + 1}.mdb", machine, durable_state)
            return _OpenedState(opened._replace(snapshot=None), placeholder, False, why)
    log.warning("checkpoint_not_used", why=why, effect="the state is rebuilt from a snapshot and the log")
    return _open_without_checkpoint(directory, machine, fallback, durable_state)._replace(is_repaired=is_damaged)


def _why_rebuild(directory: DataDirectory, machine: StateMachine, record: Checkpoint, entries: Sequence[Entry]) -> str:
    """Returns why a rebuilt state would be better than the checkpoint, or "" if the checkpoint should be used."""
    if machine.executes_since and not record.is_final and replay_check.has_legacy_calls(machine, record, entries):
        # Rolling the file back would destroy the results that the replay must be compared with.
        return f"the replay of calls from before cluster version {machine.executes_since} must be checked"
    if is_live_copy(directory, record):
        return "the state file may have been copied while its member was running"
    if _is_oversized(directory.state / record.file):
        return "the state file takes more than half of the available address space"
    return ""


def _open_without_checkpoint(
    directory: DataDirectory, machine: StateMachine, opened: OpenedLog, durable_state: DurableState
) -> _OpenedState:
    """Reuses the state file after the clean stop of an earlier release, and builds a new state file otherwise."""
    store, snapshot, entries = opened.store, opened.snapshot, opened.entries
    record = read_checkpoint(directory.state, directory.files)
    current = newest_state(directory) if record is None else directory.state / record.file
    is_clean = directory.stopped_cleanly and record is None
    if (
        current is not None
        and is_clean
        and not _is_oversized(current)
        and _is_confirmed_by_log(current, snapshot, entries)
    ):
        drop_states(directory, keep=current)
        with contextlib.suppress(*DAMAGE_ERRORS):  # A damaged file is rebuilt.
            environment = _open_unrecorded(current, machine, durable_state)
            directory.forget_clean_stop()
            return _OpenedState(opened, environment, True)
    if replays_calls := _replays_calls(machine, snapshot, entries):
        is_reproduced = current is not None and _is_reproduced(directory, machine, store, snapshot, entries, current)
        if not is_reproduced:
            _reject_retired_calls(machine, store, entries)
    directory.forget_clean_stop()
    new_path, is_linked = next_state(directory), False
    is_comparable = record is not None and record.index >= opened.base_index and not replays_calls
    _discard_states(directory, durable_state, record if is_comparable else None)  # The copy may need the space.
    if snapshot is not None:
        try:
            copy_snapshot(store, snapshot, new_path)
        except StateOutOfSpace:
            if not (is_linked := _link_received_snapshot(opened, snapshot, new_path)):
                raise
    return _OpenedState(opened, _open_unrecorded(new_path, machine, durable_state), False, is_linked=is_linked)


def _link_received_snapshot(opened: OpenedLog, snapshot: SnapshotMeta, path: Path) -> bool:
    """Completes an installation without space for a copy, like a running member (rule 18, snapshot installation).

    Returns whether `path` is now a hard link to the snapshot. That requires a member that may run without snapshots.
    """
    is_received = snapshot == opened.log.marker or not continues_from(snapshot, opened.log)
    is_format_raised = opened.wal.format_version >= RAISED_FORMAT_VERSION
    if not (is_received and is_format_raised and snapshot.cluster_version >= OPTIONAL_SNAPSHOTS_SINCE):
        return False
    try:
        path.hardlink_to(opened.store.path(snapshot))
    except OSError:  # The snapshot is compressed, or the file system has no hard links.
        return False
    return True


def _open_unrecorded(path: Path, machine: StateMachine, durable_state: DurableState) -> Environment:
    """Opens a state file that no record names yet, and prepares its checkpoints if the installed LMDB allows them."""
    durable_state.resume(None)
    environment = Environment.open(path, machine)
    try:
        durable_state.follow(environment)
        durable_state.check_layout()
    except meta_page.UnknownLayout as error:
        log.warning("checkpoints_unsupported", why=str(error), effect="every start rebuilds the state from a snapshot")
    except BaseException:
        environment.close()
        raise
    return environment


def _is_reproduced(
    directory: DataDirectory,
    machine: StateMachine,
    store: SnapshotStore,
    snapshot: SnapshotMeta | None,
    entries: Sequence[Entry],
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


def _reject_retired_calls(machine: StateMachine, store: SnapshotStore, entries: Sequence[Entry]) -> None:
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


def _is_oversized(state: Path) -> bool:
    """Returns whether the file fills more than half of LMDB's memory map. A rebuilt file has no free pages."""
    return state.stat().st_size > map_bytes() // 2


def _is_confirmed_by_log(path: Path, snapshot: SnapshotMeta | None, entries: Sequence[Entry]) -> bool:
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


def newest_state(directory: DataDirectory) -> Path | None:
    return max(_states(directory), key=_number, default=None)


def next_state(directory: DataDirectory) -> Path:
    """Returns the path for the next state file.

    Each state file gets a new name, because readers may still have the previous file open. See safety rule 18 (snapshot
    installation).
    """
    directory.state.mkdir(mode=0o700, exist_ok=True)
    # A defragmentation may have chosen a name without having created the file yet.
    directory.last_state_number = max([directory.last_state_number, *map(_number, _states(directory))]) + 1
    return directory.state / f"state-{directory.last_state_number}.mdb"


def drop_states(directory: DataDirectory, keep: Path | None = None) -> None:
    """Deletes the state files and any leftovers of interrupted copies. Only for use at startup.

    The checkpoint record is kept, and so is the file `keep`.
    """
    if not directory.state.is_dir():
        return
    for path in directory.state.iterdir():
        if path.name not in COPIES and (keep is None or not path.name.startswith((keep.name, integrity_record.NAME))):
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
