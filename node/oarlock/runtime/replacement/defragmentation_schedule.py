"""Decides when a member defragments automatically. The functions are pure, and all sizes are in bytes."""

from typing import NamedTuple

from oarlock.runtime.state.disk_space import SLACK_BYTES

MAX_DELAY_SECONDS = 24 * 3600.0
LEADER_FACTOR = 1.5  # The leader waits longer, so that its followers have asked for their turns first.


class Schedule(NamedTuple):
    """Tracks for how long the state file has been mostly free.

    Some workloads soon use their free pages again, because of periodic compactions or because checkpoints pin many
    pages. A defragmentation gains nothing then. The file must therefore stay mostly free for `delay_seconds`, and that
    delay doubles with each attempt. It returns to its initial value once the file has not been mostly free for a day.
    """

    delay_seconds: float
    is_fragmented: bool
    since: float


def is_fragmented(used: int, spare: int, min_gain: int) -> bool:
    return spare > used and spare >= min_gain


def needed_bytes(used: int) -> int:
    """Returns the free disk space for the copy, with an allowance for the writes that arrive in the meantime."""
    return used + used // 8 + SLACK_BYTES


def has_room(used: int, free: int, low_space_bytes: int) -> bool:
    """Returns whether the copy fits without making the disk low on space, unless the disk already is."""
    return free >= needed_bytes(used) + (low_space_bytes if free >= low_space_bytes else 0)


def observe(schedule: Schedule, now: float, first_delay_seconds: float, *, fragmented: bool) -> Schedule:
    if fragmented == schedule.is_fragmented:
        return schedule
    was_quiet = fragmented and now - schedule.since >= MAX_DELAY_SECONDS
    return Schedule(first_delay_seconds if was_quiet else schedule.delay_seconds, fragmented, now)


def is_due(schedule: Schedule, now: float, *, is_leader: bool) -> bool:
    delay = schedule.delay_seconds * (LEADER_FACTOR if is_leader else 1)
    return schedule.is_fragmented and now - schedule.since >= delay


def after_attempt(schedule: Schedule, now: float) -> Schedule:
    return Schedule(min(2 * schedule.delay_seconds, MAX_DELAY_SECONDS), is_fragmented=False, since=now)
