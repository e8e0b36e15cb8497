"""Decides when a disk counts as low on space, and which snapshots to take or delete in order to free space.

The functions are pure. They implement safety rules 5 (disk failures and full disks), 19 (snapshot retention) and 20
(snapshot scheduling).

Invariants:
* If the free space exceeds the threshold `low_space_bytes`, the disk is never reported as low on space.
* A member keeps an older snapshot, and the part of the log before the newest snapshot. These files are a reserve that
  can be deleted when the disk is full. They are deleted only if the disk will then have enough space for the next
  snapshot, or if the deletion leads to a smaller snapshot (see snapshots/schedule.py). This applies only while the
  member retains snapshots (rule 47, snapshot policy).

Details of safety rules 5 (disk failures and full disks) and 24 (non-blocking apply):

* If fewer than a majority of the voters have enough space, the leader rejects puts with 507 (`out_of_space`). Deletes,
  compaction and reads continue.
* Even deleting needs some space, so the member releases a ballast file when it has too little. Another program can fill
  the disk at any time, so the member creates the ballast at startup, if a segment and a snapshot still fit.
* Free pages in the state file count as free space while the log and the snapshots have enough. The file shrinks only by
  a defragmentation, so a store that had once filled its disk could otherwise reject puts forever.
* Pages that a checkpoint pins are not free. The checkpoint interval is at most 1/64 of the free space, and on a full
  disk each transaction waits for the previous one's checkpoint, so deleting needs no larger ballast.
* If the state exceeds the size budget that any member has reported, the cluster keeps only five minutes of history.
  That budget is low, because history enlarges every snapshot and the state file.
"""

from enum import Enum, auto
from typing import NamedTuple

from oarlock.cluster.versions import OPTIONAL_SNAPSHOTS_SINCE
from oarlock.raft.types import SnapshotMeta

SLACK_BYTES = 1 << 20  # added to a snapshot's size for directory entries, its meta file and concurrent writes
STATE_SHARE = 8  # See `state_budget`.
STATE_SHARE_WITHOUT_SNAPSHOTS = 4


def is_low(free_bytes: int, spare_bytes: int, needed_bytes: int, low_space_bytes: int, *, was_low: bool) -> bool:
    """Returns whether the disk is low on space.

    The result turns True when the free space falls below `low_space_bytes`. To avoid flapping, it turns False again
    only when the free space exceeds 1.5 times that value. `needed_bytes` is the space that the log and the snapshots
    will need. `spare_bytes` is the unused space inside the state file. That unused space counts as free only if
    `free_bytes` is at least `needed_bytes`.
    """

    def is_enough(available: int, minimum: int) -> bool:
        return available > minimum * 3 // 2 if was_low else available >= minimum

    if is_enough(free_bytes, low_space_bytes):
        return False
    return not (is_enough(free_bytes + spare_bytes, low_space_bytes) and is_enough(free_bytes, needed_bytes))


def ballast_fits(free_bytes: int, ballast_bytes: int, segment_bytes: int, copy_bytes: int) -> bool:
    """Returns whether a new ballast would leave enough space for a log segment and for a snapshot of `copy_bytes`.

    A member that is low on space needs its ballast most, but it also needs those two files to free any space.
    `copy_bytes` is 0 for a member that retains no snapshots.
    """
    return free_bytes >= ballast_bytes + segment_bytes + copy_bytes + SLACK_BYTES


def space_for_optional_copy(size_bytes: int, low_space_bytes: int) -> int:
    """Returns the free space below which a member does without a second copy of its state, if it can.

    The result includes a margin for the log, which grows during the copy. It is 0 for an insignificant copy.
    """
    return size_bytes * 5 // 4 + low_space_bytes if size_bytes > low_space_bytes // 4 else 0


def should_link(meta: SnapshotMeta, free_bytes: int, low_space_bytes: int) -> bool:
    """Returns whether a received snapshot should itself become the state file (rule 18, snapshot installation).

    A running member and a start use this same rule. The member must also be able to take checkpoints.
    """
    is_short = max(free_bytes, 0) < space_for_optional_copy(meta.size_bytes, low_space_bytes)
    return is_short and meta.cluster_version >= OPTIONAL_SNAPSHOTS_SINCE


def state_budget(free_bytes: int, own_bytes: int, low_space_bytes: int, *, retains: bool = True) -> int:
    """Returns this member's state budget: the largest state size that still leaves disk space for a long history.

    If the state grows beyond this budget, the leader compacts all history older than five minutes. Without that
    compaction, the history could make the state file or the snapshots outgrow the volume.

    The sizing guide recommends a volume of five times the data if the member `retains` snapshots, and three times
    otherwise, plus a fixed amount. This function solves those formulas for the state size, but with larger factors,
    which leave space for the writes that arrive before the history has been deleted.

    The function treats `free_bytes + own_bytes` as the size of the volume. `own_bytes` is the size of the state file,
    the log and any temporary snapshots. It does not include retained snapshots.
    """
    share = STATE_SHARE if retains else STATE_SHARE_WITHOUT_SNAPSHOTS
    return max(0, free_bytes + own_bytes - 3 * low_space_bytes) // share


class SpaceFigures(NamedTuple):
    """Disk usage figures, in bytes."""

    free: int
    copy: int  # the size of a snapshot taken now
    newest: int  # the newest snapshot and the log after it, which the next snapshot replaces
    older: int  # the snapshots before the newest, and the log that only they need


class SpaceAction(Enum):
    NOTHING = auto()
    TAKE = auto()  # Take a snapshot.
    PRUNE = auto()  # Delete the older snapshots, and the log before the newest snapshot.
    PRUNE_AND_TAKE = auto()  # Do both in one step, because puts would otherwise fill the freed space.


def next_step(
    space: SpaceFigures, *, due: bool, accepts_puts: bool, min_gain_bytes: int, low_space_bytes: int
) -> SpaceAction:
    """Decides whether to take a snapshot, delete the older snapshots, do both, or do nothing.

    `due` means that the log is long enough to require a snapshot.

    If the disk is short of space, a snapshot may be taken even though it is not due. The new snapshot makes the
    previous snapshot and the log between the two unnecessary, so they can be deleted. The gain is the size of those
    files minus the size of the new snapshot. It must be at least `min_gain_bytes`, and at least a quarter of the new
    snapshot's size. These minimums keep the member from repeatedly taking snapshots that free almost nothing.
    """
    ample_bytes = low_space_bytes * 3 // 2
    is_short = space.free <= ample_bytes or not accepts_puts
    needed_bytes = space.copy + SLACK_BYTES
    if due or (is_short and space.newest - space.copy >= max(min_gain_bytes, space.copy // 4)):
        # an allowance for puts that arrive before the snapshot is taken
        growth_bytes = low_space_bytes if accepts_puts else 0
        if space.free < needed_bytes and space.free + space.older >= needed_bytes + growth_bytes:
            return SpaceAction.PRUNE_AND_TAKE
        return SpaceAction.TAKE if due or needed_bytes <= space.free else SpaceAction.NOTHING
    if is_short and space.older >= min_gain_bytes and space.free + space.older >= needed_bytes + ample_bytes:
        return SpaceAction.PRUNE
    return SpaceAction.NOTHING
