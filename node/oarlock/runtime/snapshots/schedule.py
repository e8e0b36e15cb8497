"""Decides what a member does next with its snapshots. The functions are pure, and all sizes are in bytes.

See safety rules 19 (snapshot retention), 20 (snapshot scheduling) and 47 (snapshot policy).

Details of safety rules 19 (snapshot retention) and 20 (snapshot scheduling):

* A member that is low on space can delete the older snapshot and its log, after verifying the newest one. The next
  snapshot must fit afterward, and is taken immediately if it is due. Puts would otherwise fill the space, and the
  member could never truncate its log.
* From cluster version 5 on, a member with checkpoints raises the configured number of entries by the same number for
  each full 256 MiB of the snapshot. It also replaces snapshots that exceed twice its state by more than a segment.
* The time of a replay depends on its operations, which are commands or changed keys. While checkpoints are suspended,
  the log therefore also counts as too long after 75,000 commands, unless the user has set its threshold. After 100,000
  operations without a complete snapshot, checkpoints resume, which costs less for bulk writes.
* After a snapshot, a member rests for 19 times the elapsed time of copying, hashing, verifying and compressing, which
  limits that work and its disk load to 5%. Only compression and snapshots that are due by the log's size wait.
* The rest ends when the log exceeds four times its threshold, which bounds a replay and a catch-up. A member rests only
  while its free space is at least four times its state plus 192 MiB. It never rests below cluster version 5, without
  checkpoints, or if the user has set the threshold.
* A member that is low on space first finishes its sweep. It takes a snapshot early if that frees at least a segment and
  a quarter of the snapshot's size. It never starts a snapshot that would not fit, because the attempt would use up the
  space for the log.
* By default, a retained snapshot is due when the log since the last one exceeds both 64 MiB and a quarter of that
  snapshot. It is also due after a configured number of entries.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from oarlock.cluster.versions import COMPRESSED_SNAPSHOTS_SINCE, OPTIONAL_SNAPSHOTS_SINCE
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.state.disk_space import SLACK_BYTES, SpaceAction, SpaceFigures, next_step

# The sweep deletes compacted revisions. If it lacks space, the ballast (reserved disk space) is released first. If the
# sweep is still blocked after this many housekeeping rounds, snapshots are deleted too.
BALLAST_ROUNDS = 2
PIN_CAP_BYTES = 1 << 30  # A transfer may always hold back this much of the log.
ENTRIES_STEP_BYTES = (
    256 << 20
)  # Each multiple of this in the size of a snapshot adds `snapshot_entries` to the interval.
GRACE_SECONDS = 5.0  # how long a new temporary snapshot waits for its first download even if the disk is low on space
MAX_WORK_SHARE = 0.05  # of the elapsed time, for the snapshots and compressions that can wait
MAX_DELAY_FACTOR = 4  # A delayed snapshot is taken when the log exceeds this multiple of its threshold.


class LogBytes(NamedTuple):
    """The bytes that the log takes on disk, split into the parts that matter for scheduling snapshots."""

    since: Callable[[int], int]  # returns the size of the entries after a snapshot's index
    before: int  # the segments that can be deleted as soon as no older snapshot needs them
    after: int  # the additional segments that the next snapshot would cover


class Stored(NamedTuple):
    """Describes one published snapshot."""

    last_index: int
    size: int
    log_since: int = 0
    is_compressed: bool = False
    is_pinned: bool = False  # A peer has been downloading it.
    is_in_use: bool = False  # It is offered to a peer, or a client is downloading it.
    idle_seconds: float = 0.0  # since it was requested or sent to a peer


@dataclass(frozen=True, slots=True, kw_only=True)
class Situation:
    """Holds everything on which the schedule depends."""

    applied_index: int
    copy: int  # the size of a snapshot taken now
    free: int
    stored: tuple[Stored, ...] = ()  # oldest first
    newest: Stored | None = None  # A fetched snapshot is stored, but is the newest only once it is installed.
    log_since: int = 0  # the log after `newest`, or the whole log
    log_before: int = 0  # See LogBytes.
    log_after: int = 0
    cluster_version: int = 0
    legacy_calls_end: int = 0
    retains: bool = True
    has_checkpoint: bool = False
    supports_checkpoints: bool = False  # This is also True while they are suspended.
    is_replay_long: bool = False  # A busy member has applied `replay_operations` commands since its last snapshot.
    work_seconds: float = 0.0  # the duration of the last snapshot that this process took, and of compression since
    seconds_since_work: float = 0.0  # since that snapshot was started
    lacks_fallback: bool = False  # Snapshots were deleted, and the member needs another one to fall back on.
    has_damaged_snapshot: bool = False
    is_state_damaged: bool = False
    is_needed_by_peer: bool = False
    accepts_puts: bool = True
    is_sweeping: bool = False
    blocked_rounds: int = 0  # consecutive housekeeping rounds in which the sweep lacked space
    is_disk_full: bool = False  # The log or a committed entry is waiting for space.


class Step(Enum):
    NOTHING = auto()
    TAKE = auto()
    DELAY = auto()  # A snapshot is due but waits, so checkpoints must bound the replay.
    OFFER = auto()  # Offer the newest snapshot to the peers, because it is up to date.
    PRUNE = auto()  # Delete all snapshots but the newest.
    PRUNE_AND_TAKE = auto()
    PRUNE_OVERSIZED = auto()  # Prune because the state has shrunk, and take another snapshot after the next entry.
    RETIRE_LEGACY_CALLS = auto()  # Delete the snapshots from before cluster version 3.
    COMPRESS = auto()  # Compress the oldest snapshot.
    EXPIRE = auto()  # Delete the damaged snapshots, and the temporary snapshots for which `is_expired` holds.


def plan(situation: Situation, settings: NodeSettings) -> Step:
    """Returns the next step for a member that is not already taking, verifying or deleting a snapshot."""
    newest = situation.newest
    if situation.is_state_damaged:  # A copy would be damaged too, and any snapshot may be needed for the repair.
        return Step.NOTHING
    if (
        situation.is_needed_by_peer
        and newest
        and newest.last_index == situation.applied_index
        and not newest.is_compressed
    ):
        return Step.OFFER
    if situation.retains:
        return _plan_retained(situation, settings)
    if situation.has_damaged_snapshot or any(is_expired(stored, situation, settings) for stored in situation.stored):
        return Step.EXPIRE
    return Step.TAKE if situation.is_needed_by_peer else Step.NOTHING


def is_expired(stored: Stored, situation: Situation, settings: NodeSettings) -> bool:
    """Returns whether a member that retains no snapshots should delete this one."""
    if stored.last_index > situation.applied_index:
        return False
    is_blocked = situation.is_disk_full or situation.blocked_rounds > BALLAST_ROUNDS
    if is_blocked or holds_too_much_log(stored.log_since, stored.size):
        return True
    if stored.is_pinned or stored.is_in_use:
        return False
    if stored != situation.newest or stored.is_compressed:
        return True
    is_short = not situation.accepts_puts or situation.free < 2 * settings.tuning.low_space_bytes
    return stored.idle_seconds >= settings.tuning.temporary_snapshot_seconds or (
        is_short and stored.idle_seconds >= GRACE_SECONDS
    )


def holds_too_much_log(log_since: int, snapshot_size: int) -> bool:
    """Returns whether a peer is better served by a new snapshot than by an old one and the log after it."""
    return log_since > max(PIN_CAP_BYTES, snapshot_size)


def _plan_retained(situation: Situation, settings: NodeSettings) -> Step:
    stored, newest, end = situation.stored, situation.newest, situation.legacy_calls_end
    is_pinned = any(snapshot.is_pinned for snapshot in stored)
    if situation.is_sweeping and not situation.accepts_puts:
        # Wait for the sweep to shrink the state, because only one snapshot can be taken per index.
        is_stuck = situation.blocked_rounds > BALLAST_ROUNDS
        return Step.PRUNE if is_stuck and len(stored) > 1 and not is_pinned else Step.NOTHING
    if newest and any(snapshot.last_index < end <= newest.last_index for snapshot in stored):
        return Step.RETIRE_LEGACY_CALLS
    last = newest or Stored(0, 0)
    has_entries = situation.applied_index > last.last_index
    if (
        has_entries
        and last.is_compressed
        and situation.has_damaged_snapshot
        and situation.free < situation.copy + SLACK_BYTES
    ):
        return Step.PRUNE_AND_TAKE  # The damaged snapshot occupies the space.
    older = 0 if newest is None or is_pinned else situation.log_before + sum(snapshot.size for snapshot in stored[:-1])
    is_log_long = has_entries and situation.log_since > _log_threshold(last, settings)
    is_log_long |= has_entries and situation.is_replay_long and settings.snapshot_wal_bytes is None
    should_delay = _should_delay(last, situation, settings)
    action = next_step(
        SpaceFigures(situation.free, situation.copy, situation.log_after + last.size if has_entries else 0, older),
        due=(has_entries and _cannot_wait(last, situation, settings)) or (is_log_long and not should_delay),
        accepts_puts=situation.accepts_puts,
        min_gain_bytes=settings.tuning.segment_bytes,
        low_space_bytes=settings.tuning.low_space_bytes,
    )
    if action is not SpaceAction.NOTHING:
        return Step[action.name]
    if older and not _is_oversized(last, situation, settings) and _is_oversized(stored[0], situation, settings):
        return Step.PRUNE_OVERSIZED
    if should_delay:
        return Step.DELAY if is_log_long else Step.NOTHING
    if len(stored) < 2 or stored[0].is_compressed or situation.cluster_version < COMPRESSED_SNAPSHOTS_SINCE:
        return Step.NOTHING
    spare = situation.free - situation.copy - 2 * settings.tuning.low_space_bytes
    return Step.COMPRESS if settings.tuning.segment_bytes <= stored[0].size <= spare else Step.NOTHING


def _is_oversized(stored: Stored, situation: Situation, settings: NodeSettings) -> bool:
    """Returns whether most of the snapshot's data has been deleted from the state since it was taken."""
    if situation.is_sweeping or not situation.has_checkpoint or situation.cluster_version < OPTIONAL_SNAPSHOTS_SINCE:
        return False
    return stored.size > 2 * situation.copy + settings.tuning.segment_bytes


def _log_threshold(last: Stored, settings: NodeSettings) -> int:
    """Returns the size of the log after `last` above which the next snapshot is due."""
    return max(settings.snapshot_wal_bytes or settings.tuning.snapshot_log_bytes, last.size // 4)


def _should_delay(last: Stored, situation: Situation, settings: NodeSettings) -> bool:
    """Returns whether the work that can wait has used up its share of the time, and the member can afford a delay."""
    # A volume has the recommended size if it holds the state, four more copies, and a fixed amount.
    reserved_bytes = 4 * situation.copy + 3 * settings.tuning.low_space_bytes
    return (
        situation.work_seconds > MAX_WORK_SHARE * situation.seconds_since_work
        and situation.log_since <= MAX_DELAY_FACTOR * _log_threshold(last, settings)
        and situation.free >= reserved_bytes
        and situation.accepts_puts
        and situation.supports_checkpoints
        and situation.cluster_version >= OPTIONAL_SNAPSHOTS_SINCE
        and settings.snapshot_wal_bytes is None
    )


def _cannot_wait(last: Stored, situation: Situation, settings: NodeSettings) -> bool:
    """Returns whether a snapshot is due for a reason other than the size of the log."""
    max_entries = settings.snapshot_entries
    if situation.has_checkpoint and situation.cluster_version >= OPTIONAL_SNAPSHOTS_SINCE:
        # A restart no longer replays these entries, so a large state need not be copied as often as a small one.
        max_entries *= 1 + last.size // ENTRIES_STEP_BYTES
    return (
        situation.is_needed_by_peer
        or situation.lacks_fallback
        or last.is_compressed  # Peers and backups need an uncompressed snapshot.
        or _is_oversized(last, situation, settings)
        or last.last_index < situation.legacy_calls_end
        or situation.applied_index - last.last_index >= max_entries
    )
