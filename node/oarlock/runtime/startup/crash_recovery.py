"""Recovers a member's log, snapshot and state from its data directory at startup.

`open_log` opens the log, and `choose_start` selects the state, which is normally the last checkpoint. Everything that
is recovered is durable. All functions block, so they run in a thread while the event loop responds to probes.

The recorded state file is deleted only if a verified snapshot and the log can rebuild it.

See safety rules 2 (torn tail or corruption), 3 (no silent truncation), 4 (rewrite after recovery), 18 (snapshot
installation), 21 (state file reuse) and 46 (checkpoints).

Details of safety rules 5 (disk failures and full disks), 21 (state file reuse) and 46 (checkpoints):

* If the log lacks space at startup and the ballast is gone, the member deletes its state file only if a verified
  snapshot can rebuild it. Otherwise, it cuts off the part that was added since the checkpoint.
* An I/O error or a missing permission says nothing about a file, so the process exits.
* A log that ends before the checkpoint has lost durable entries, so the member is `Corrupt`.
* The clean-stop marker of releases up to 0.3.0 is valid for one start, if the log or a snapshot confirms the file's
  index and term. The current code never writes it, so those releases never overwrite the pages of a checkpoint.
* At startup, the member rewrites the record, restores both meta pages and pins the file before the first write. The log
  must continue from the checkpoint, and the state must have the recorded hash.
"""

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import DAMAGE_ERRORS, CannotApply, StateDamaged, StateOutOfSpace
from oarlock.machine.file import meta_page
from oarlock.machine.file.map_size import map_bytes
from oarlock.machine.interface import StateMachine
from oarlock.raft.log import base_of
from oarlock.raft.types import NOBODY, Entry, HardState, LogBase, SnapshotMeta
from oarlock.runtime.custom import old_calls
from oarlock.runtime.startup.lost_log_end import check_log_end
from oarlock.runtime.startup.opened_log import Base, OpenedLog, continues_from, discard_states, newest_in_log, open_log
from oarlock.runtime.startup.start_choice import Evidence, Start, choose_start
from oarlock.runtime.state import result_check
from oarlock.runtime.state.disk_space import ballast_fits, should_link
from oarlock.runtime.state.durable_state import (
    DurableState,
    check_file,
    is_live_copy,
    open_checkpoint,
)
from oarlock.runtime.state.files import (
    copy_snapshot,
    drop_states,
    newest_state,
    next_state,
    require_space_for_copy,
    state_after,
)
from oarlock.runtime.state.scrubber import check_at_startup
from oarlock.runtime.state.space_reserve import reserve_space
from oarlock.storage import integrity_record
from oarlock.storage.checkpoint_record import Checkpoint, read_checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.frame import Frame
from oarlock.storage.integrity_record import IntegrityRecord
from oarlock.storage.recovery import MEMORY_BYTES
from oarlock.storage.segment import RAISED_FORMAT_VERSION
from oarlock.storage.snapshots import SnapshotStore
from oarlock.storage.wal import Wal, random_nonce

TRIAL_STATE = "trial.mdb"  # the temporary state file for the trial replay of calls from before cluster version 3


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
    is_page_check_due: bool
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


class _OpenedState(NamedTuple):
    opened: OpenedLog
    environment: Environment
    is_reused: bool
    damage: str = ""
    is_repaired: bool = False
    is_linked: bool = False  # The state file is a hard link to the snapshot, so it must not be written yet.


def recover(
    directory: DataDirectory,
    machine: StateMachine,
    segment_bytes: int,
    new_nonce: Callable[[], bytes] = random_nonce,
    ballast_bytes: int = 0,
    memory_bytes: int = MEMORY_BYTES,
    low_space_bytes: int = 0,
) -> StartupState:
    """Opens the log, the snapshots and the state, and reserves the ballast before the member accepts any write.

    Raises Corrupt if the log is damaged or missing, or if it continues from neither a checkpoint nor an intact
    snapshot. Raises OutOfSpace, StateOutOfSpace or OSError for failures that do not indicate damaged data.

    Before cluster version 3, the log of a custom state machine stored command calls, which every member executed.
    To rebuild the state, this function may have to execute such calls again. It raises CannotApply if the rebuilt state
    differs from the state that the member had before it stopped.
    """
    opened = open_log(directory, segment_bytes, new_nonce, memory_bytes)

    def prefers_link(meta: SnapshotMeta) -> bool:
        # A running member also has a current and a prepared log segment, and its ballast.
        pending_bytes = 2 * segment_bytes + ballast_bytes - directory.ballast.reserved_bytes()
        return should_link(meta, directory.free_bytes() - pending_bytes, low_space_bytes)

    with contextlib.ExitStack() as cleanup:
        cleanup.callback(opened.wal.close)
        check_log_end(directory, opened)
        durable_state = DurableState(directory)
        cleanup.callback(durable_state.close)
        state = _open_state(directory, machine, opened, durable_state, prefers_link)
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
        if is_linked:
            wal.raise_format()
        if durable_state.record is None:
            durable_state.checkpoint()
        if is_linked:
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
        integrity, is_page_check_due = check_at_startup(environment, integrity, is_reused=reused)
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
        is_page_check_due=is_page_check_due,
        is_repaired=is_repaired,
    )


def _replays_calls(machine: StateMachine, base: Base | None, entries: Sequence[Entry]) -> bool:
    """Returns whether a replay executes commands again. `old_calls` makes the comparison in that case."""
    return bool(machine.executes_since) and old_calls.has_legacy_calls(machine, base, entries)


def _open_state(
    directory: DataDirectory,
    machine: StateMachine,
    opened: OpenedLog,
    durable_state: DurableState,
    prefers_link: Callable[[SnapshotMeta], bool],
) -> _OpenedState:
    """Carries out the steps that `choose_start` selects, until one of them yields a state."""
    record = opened.base if isinstance(opened.base, Checkpoint) else None
    clean_file = _find_clean_file(directory, opened) if record is None else None
    evidence = Evidence(has_checkpoint=record is not None, has_clean_file=clean_file is not None)
    if record is not None:
        evidence = _examine_checkpoint(directory, machine, record, opened.entries)
    rebuildable: OpenedLog | None = opened
    while True:
        match choose_start(evidence):
            case Start.CHECKPOINT if record is not None:
                try:
                    return _open_at_checkpoint(directory, machine, opened, record, durable_state)
                except meta_page.UnknownLayout as error:
                    evidence = evidence._replace(unsupported=str(error))
                except StateDamaged as error:
                    evidence = evidence._replace(damage=error.reason)
            case Start.CLEAN_FILE if clean_file is not None:
                with contextlib.suppress(*DAMAGE_ERRORS):
                    return _open_clean_file(directory, machine, opened, clean_file, durable_state)
                evidence = evidence._replace(has_clean_file=False)
            case Start.EXAMINE_SNAPSHOTS:
                rebuildable = opened.without_checkpoint()
                evidence = evidence._replace(can_rebuild=rebuildable is not None)
            case Start.REBUILD if rebuildable is not None:
                if why := evidence.objection:
                    log.warning(
                        "checkpoint_not_used", why=why, effect="the state is rebuilt from a snapshot and the log"
                    )
                state = _rebuild(directory, machine, rebuildable, durable_state, prefers_link)
                return state._replace(is_repaired=bool(evidence.damage))
            case Start.PLACEHOLDER if record is not None:
                return _open_placeholder(directory, machine, opened, record, durable_state, evidence.damage)
            case Start.REFUSE:
                raise CannotApply(
                    f"{evidence.unsupported}, and this member has no snapshot to start from. Its data is intact; start"
                    " it with the version of the Python package lmdb that Oarlock requires"
                )
            case start:
                raise AssertionError(f"{start} does not fit {evidence}")


def _examine_checkpoint(
    directory: DataDirectory, machine: StateMachine, record: Checkpoint, entries: Sequence[Entry]
) -> Evidence:
    """Collects what can be known without opening or changing the recorded file."""
    try:
        meta_page.check_engine()
        check_file(directory, record)
        return Evidence(has_checkpoint=True, doubt=_why_rebuild(directory, machine, record, entries))
    except meta_page.UnknownLayout as error:
        return Evidence(has_checkpoint=True, unsupported=str(error))
    except StateDamaged as error:
        return Evidence(has_checkpoint=True, damage=error.reason)


def _why_rebuild(directory: DataDirectory, machine: StateMachine, record: Checkpoint, entries: Sequence[Entry]) -> str:
    """Returns why a rebuilt state would be better than the checkpoint, or "" if the checkpoint should be used."""
    if machine.executes_since and not record.is_final and old_calls.has_legacy_calls(machine, record, entries):
        # Rolling the file back would destroy the results that the replay must be compared with.
        return f"the replay of calls from before cluster version {machine.executes_since} must be checked"
    if is_live_copy(directory, record):
        return "the state file may have been copied while its member was running"
    if _is_oversized(directory.state / record.file):
        return "the state file takes more than half of the available address space"
    return ""


def _find_clean_file(directory: DataDirectory, opened: OpenedLog) -> Path | None:
    """Returns the state file of an earlier release, if that release stopped cleanly and the log confirms the file."""
    if not directory.stopped_cleanly or read_checkpoint(directory.state, directory.files) is not None:
        return None
    path = newest_state(directory)
    if path is None or _is_oversized(path) or not _is_confirmed_by_log(path, opened.snapshot, opened.entries):
        return None
    return path


def _open_at_checkpoint(
    directory: DataDirectory, machine: StateMachine, opened: OpenedLog, record: Checkpoint, durable_state: DurableState
) -> _OpenedState:
    path = directory.state / record.file
    durable_state.resume(record)
    drop_states(directory, keep=path)
    opened.store.delete_links_to(path)
    with contextlib.ExitStack() as cleanup:
        environment = open_checkpoint(directory, record, machine)
        cleanup.callback(environment.close)
        durable_state.follow(environment)
        durable_state.check_layout()
        cleanup.pop_all()
    return _OpenedState(opened._replace(snapshot=newest_in_log(opened.store, opened.log)), environment, True)


def _open_clean_file(
    directory: DataDirectory, machine: StateMachine, opened: OpenedLog, path: Path, durable_state: DurableState
) -> _OpenedState:
    drop_states(directory, keep=path)
    environment = _open_unrecorded(path, machine, durable_state)
    directory.forget_clean_stop()
    return _OpenedState(opened, environment, True)


def _open_placeholder(
    directory: DataDirectory,
    machine: StateMachine,
    opened: OpenedLog,
    record: Checkpoint,
    durable_state: DurableState,
    damage: str,
) -> _OpenedState:
    path = directory.state / record.file
    durable_state.resume(record)
    drop_states(directory, keep=path)
    placeholder = _open_unrecorded(state_after(path), machine, durable_state)
    return _OpenedState(opened._replace(snapshot=None), placeholder, False, damage)


def _rebuild(
    directory: DataDirectory,
    machine: StateMachine,
    opened: OpenedLog,
    durable_state: DurableState,
    prefers_link: Callable[[SnapshotMeta], bool],
) -> _OpenedState:
    """Builds a new state file from the snapshot of `opened`, or an empty one."""
    store, snapshot, entries = opened.store, opened.snapshot, opened.entries
    record = read_checkpoint(directory.state, directory.files)
    current = newest_state(directory) if record is None else directory.state / record.file
    if replays_calls := _replays_calls(machine, snapshot, entries):
        is_reproduced = current is not None and _is_reproduced(directory, machine, store, snapshot, entries, current)
        if not is_reproduced:
            _reject_retired_calls(machine, store, entries)
    directory.forget_clean_stop()
    new_path = next_state(directory)
    is_comparable = record is not None and record.index >= opened.base_index and not replays_calls
    discard_states(directory, durable_state, record if is_comparable else None)  # The copy may need the space.
    if snapshot is not None:
        if _is_installation(directory, opened, snapshot) and prefers_link(snapshot):
            if (linked := _open_link(store.path(snapshot), new_path, machine, durable_state)) is not None:
                return _OpenedState(opened, linked, False, is_linked=True)
            drop_states(directory)
        try:
            copy_snapshot(store, snapshot, new_path)
        except StateOutOfSpace:  # The space is not checked in advance, because a reflink needs none.
            require_space_for_copy(snapshot, directory.free_bytes())
            raise
    return _OpenedState(opened, _open_unrecorded(new_path, machine, durable_state), False)


def _is_installation(directory: DataDirectory, opened: OpenedLog, snapshot: SnapshotMeta) -> bool:
    """Returns whether the snapshot came from a peer, and no entry will be applied to it before its checkpoint."""
    restarts_log = snapshot == opened.log.marker or not continues_from(snapshot, opened.log)
    is_restored = result_check.is_sole_voter(directory.identity.node_id, snapshot.placed.configuration)
    is_compared = any(mark.index > snapshot.index for mark in directory.repair.marks)
    return restarts_log and not is_restored and not is_compared


def _open_link(snapshot: Path, path: Path, machine: StateMachine, durable_state: DurableState) -> Environment | None:
    """Opens `path` as a hard link to the snapshot's file. Returns None if the member needs a copy instead."""
    try:
        path.hardlink_to(snapshot)
    except OSError:  # The snapshot is compressed, or the file system has no hard links.
        return None
    environment = _open_unrecorded(path, machine, durable_state)
    if durable_state.environment is None:  # Without checkpoints, the member must keep the snapshot.
        environment.close()
        return None
    return environment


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
        if (before := old_calls.verified_state(previous, machine, entries)) is not None:
            if snapshot is not None:
                copy_snapshot(store, snapshot, trial)
            with contextlib.closing(Environment.open(trial, machine)) as replay:
                if old_calls.check_replay(replay, entries, before, previous):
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
    end = old_calls.activation_index(machine, entries)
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
