"""What a disk that runs short still takes, and what goes first to make room (rules 5, 19 and 20). Pure.

Two rules: nothing is refused where the disk has more free than the bound, whatever else is short; the older snapshot
and the log before the newest are what cleaning up lives on, so they go only where that leads to a smaller snapshot, or
leaves room for the next.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

SLACK_BYTES = 1 << 20  # beside a snapshot's own size: names, its meta file, what is applied meanwhile


def is_low(free_bytes: int, spare_bytes: int, needed_bytes: int, bound_bytes: int, *, was_low: bool) -> bool:
    """Low below the bound, well again only above one and a half times it, so that it does not flap.

    `spare_bytes` are free inside the store's own file, and count as free space as long as the file system has the
    `needed_bytes` that log and snapshots will ask of it.
    """

    def enough(have: int, least: int) -> bool:
        return have > least * 3 // 2 if was_low else have >= least

    if enough(free_bytes, bound_bytes):
        return False
    return not (enough(free_bytes + spare_bytes, bound_bytes) and enough(free_bytes, needed_bytes))


class SpaceFigures(NamedTuple):
    """Bytes on the disk."""

    free: int
    copy: int  # a snapshot taken now
    newest: int  # the newest snapshot and the log after it: what the next one replaces
    older: int  # the snapshots before the newest, and the log that only they need


class SpaceAction(Enum):
    NOTHING = auto()
    TAKE = auto()  # a snapshot
    LET_GO = auto()  # of the older snapshots, and of the log before the newest
    LET_GO_AND_TAKE = auto()  # at once: or puts would fill the room that it needs


def next_step(room: SpaceFigures, *, due: bool, accepts_puts: bool, worth_bytes: int, bound_bytes: int) -> SpaceAction:
    """`due`: by the length of the log (rule 20). Where less is free than puts should have, a snapshot is due, too, as
    soon as it frees `worth_bytes` and a quarter of its own size: so none is taken again while nothing is gained."""
    well = bound_bytes * 3 // 2
    short = room.free <= well or not accepts_puts
    need = room.copy + SLACK_BYTES
    if due or (short and room.newest - room.copy >= max(worth_bytes, room.copy // 4)):
        grows = bound_bytes if accepts_puts else 0  # until it is taken
        if room.free < need and room.free + room.older >= need + grows:
            return SpaceAction.LET_GO_AND_TAKE
        return SpaceAction.TAKE if due or need <= room.free else SpaceAction.NOTHING
    if short and room.older >= worth_bytes and room.free + room.older >= need + well:
        return SpaceAction.LET_GO
    return SpaceAction.NOTHING
