"""Summarizes the log of a member that does not run Raft, because it is frozen or its data is a copy.

`read_log_summary` runs crash recovery first, so the summarized data is durable and does not change afterward.
`peek_log_summary` writes nothing. See safety rules 37 (quorum recovery) and 38 (copy isolation).
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import msgspec

from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.machine.errors import StateDamaged
from oarlock.raft.configurations import NOTHING_PLACED, Configurations, placed_in
from oarlock.raft.types import Entry, EntryKind, HardState, PlacedConfiguration
from oarlock.runtime.errors import disabled_by
from oarlock.runtime.startup import restore_staging
from oarlock.runtime.startup.opened_log import Base, entries_after, open_log
from oarlock.runtime.state.durable_state import check_file
from oarlock.storage import log_dump
from oarlock.storage.checkpoint_record import Checkpoint, read_checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt, NewerFormat
from oarlock.storage.recovery import scan
from oarlock.storage.snapshots import readable_metas
from oarlock.storage.stored_entries import configurations_in


@dataclass(frozen=True, slots=True)
class LogSummary:
    term: int = 0
    last_term: int = 0
    last_index: int = 0
    commit_index: int = 0  # as far as this member knows
    configurations: tuple[PlacedConfiguration, ...] = ()
    """The last configuration that is known to be committed, followed by all later configurations. The log does not show
    which of them the cluster is using."""
    committed_index: int = 0  # the index of the first of `configurations`, or 0 if it is not known to be committed
    failure: str | None = None  # why the log cannot be read
    outdated: bool = False  # whether a newer version is needed to read the log
    cluster_version: int = 0  # Only `peek_log_summary` sets it, and to at most OLDEST_SERVED_VERSION.


def read_log_summary(directory: DataDirectory, segment_bytes: int, new_nonce: Callable[[], bytes]) -> LogSummary:
    """Recovers the log and summarizes it. Raises the same errors as `crash_recovery.recover`."""
    opened = open_log(directory, segment_bytes, new_nonce)
    opened.wal.close()
    if isinstance(opened.base, Checkpoint):
        try:
            check_file(directory, opened.base)
        except StateDamaged as error:
            if opened.without_checkpoint() is None:
                raise Corrupt(f"the state cannot be rebuilt ({error.reason})") from error
    return summarize_log(opened.base, opened.log.hard_state, opened.entries)


def peek_log_summary(directory: DataDirectory) -> LogSummary:
    """Reads the log without modifying any file, and without verifying the snapshot's digest.

    If the log cannot be read, the result contains the error and the latest readable configuration. Raises OSError.
    """
    files = directory.files
    snapshot: Base | None = restore_staging.pending_meta(directory) or max(
        readable_metas(directory.snapshots, files), key=lambda meta: meta.index, default=None
    )
    try:
        record = read_checkpoint(directory.state, files)
        if record is not None and (snapshot is None or snapshot.index < record.index):
            snapshot = record
        needed_from = record.index if record is not None else 0
        log_scan = scan(directory.wal, files, needed_from) if files.exists(directory.wal) else None
        if log_scan is None or not log_scan.segments:
            raise Corrupt("this member belongs to a cluster, but its log is missing")
    except (Corrupt, NewerFormat) as e:
        disabled = disabled_by(e)
        salvaged = _salvage_configurations(directory, snapshot)
        return LogSummary(configurations=salvaged, failure=disabled.why, outdated=disabled.state == "Outdated")
    log = log_scan.recovered
    if log.marker is not None and (snapshot is None or snapshot.index < log.marker.index):
        snapshot = log.marker
    entries = entries_after(snapshot, log.entries)
    return replace(summarize_log(snapshot, log.hard_state, entries), cluster_version=_stored_version(snapshot, entries))


def _stored_version(snapshot: Base | None, entries: Sequence[Entry]) -> int:
    """Stops at OLDEST_SERVED_VERSION, because a long log is read from disk."""
    version = snapshot.cluster_version if snapshot is not None else 0
    raised = (msgspec.msgpack.decode(entry.data, type=int) for entry in entries if entry.kind == EntryKind.VERSION)
    while version < OLDEST_SERVED_VERSION and (higher := next(raised, None)) is not None:
        version = higher
    return min(version, OLDEST_SERVED_VERSION)


def _salvage_configurations(directory: DataDirectory, snapshot: Base | None) -> tuple[PlacedConfiguration, ...]:
    configurations = [snapshot.placed] if snapshot is not None else []
    with suppress(Corrupt, NewerFormat, FileNotFoundError):
        for _, _, frame in log_dump.scan(directory.wal, directory.files):
            configurations += placed_in(frame.entries)
    return (max(configurations, key=lambda placed: (placed.term, placed.index)),) if configurations else ()


def summarize_log(snapshot: Base | None, hard_state: HardState, entries: Sequence[Entry]) -> LogSummary:
    """Builds the summary from a snapshot or a checkpoint, and the `entries` that follow it."""
    base_index = snapshot.index if snapshot is not None else 0
    last_index = entries[-1].index if entries else base_index
    commit = min(max(hard_state.commit, base_index), last_index)
    last_term = entries[-1].term if entries else snapshot.term if snapshot is not None else 0
    base = snapshot.placed if snapshot is not None else NOTHING_PLACED
    later = configurations_in(entries)
    committed = Configurations(base, later).at(commit)
    active = [placed for placed in (base, *later) if placed.index >= committed.index]
    return LogSummary(
        term=max(hard_state.term, last_term),
        last_term=last_term,
        last_index=last_index,
        commit_index=commit,
        configurations=tuple(placed for placed in active if placed.configuration.voters),
        committed_index=committed.index,
    )
