"""Opens a member's log at startup, and finds the checkpoint or the snapshot from which the log continues.

A marker is a log record that means "the log restarts at this snapshot". All functions that take a directory block.
See safety rules 2 (torn tail or corruption), 3 (no silent truncation) and 18 (snapshot installation).
"""

import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.machine.errors import StateDamaged, out_of_space
from oarlock.raft.types import Entry, SnapshotMeta
from oarlock.runtime.startup import restore_staging
from oarlock.runtime.state import result_check
from oarlock.runtime.state.durable_state import (
    DurableState,
    truncate_to_checkpoint,
)
from oarlock.runtime.state.files import drop_states
from oarlock.storage import errors as storage_errors
from oarlock.storage.checkpoint_record import Checkpoint, read_checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.recovery import MEMORY_BYTES, scan
from oarlock.storage.recovery import RecoveredLog as LogRecovered
from oarlock.storage.snapshots import SnapshotStore
from oarlock.storage.wal import Wal, random_nonce

Base = Checkpoint | SnapshotMeta
"""A state from which the log continues."""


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
    open_wal = partial(
        Wal.open, directory.wal, files, segment_bytes=segment_bytes, new_nonce=new_nonce, memory_bytes=memory_bytes
    )
    try:
        try:
            wal, log = open_wal(needed_from=record.index if record is not None else 0)
        except Corrupt:  # Without a checkpoint, the newest intact snapshot determines which entries are needed.
            metas = reversed(store.metas()) if record is None else ()
            if (newest := next((meta for meta in metas if _is_intact(store, meta)), None)) is None:
                raise
            wal, log = open_wal(needed_from=newest.index)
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
        _check_same_history(base, log)
        snapshot = newest_in_log(store, log) if isinstance(base, Checkpoint) else base
    except BaseException:
        wal.close()
        raise
    is_restoring = is_restoring and log.marker is None and not log.entries
    return OpenedLog(wal, log, store, base, snapshot, entries_after(base, log.entries), is_restoring)


def _check_same_history(base: Base | None, log: LogRecovered) -> None:
    """Within one cluster, an index and a term identify an entry. Its cluster time reveals the files of another one."""
    if base is not None and log.entries and 0 <= (offset := base.index - log.entries[0].index) < len(log.entries):
        entry = log.entries[offset]
        if entry.term == base.term and entry.time_ms != base.time_ms:
            raise Corrupt(
                f"the state and the log disagree about entry {base.index}, so they are from different clusters"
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
        discard_states(directory, DurableState(directory), record)


def discard_states(directory: DataDirectory, durable_state: DurableState, compared: Checkpoint | None) -> None:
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


def newest_in_log(store: SnapshotStore, log: LogRecovered) -> SnapshotMeta | None:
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
