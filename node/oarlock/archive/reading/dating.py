"""Decides where in the log a time lies, or that wrong clocks make this uncertain. This module is pure.

Three witnesses date a write: the leader's wall clock, the cluster time, which reveals the steps of that clock, and the
archiver, which notes when the write was still missing and when it had arrived.

Invariants (safety rule 54, archives):
* Only the leader's dates place a time in the log. The other witnesses can only cast doubt on that place.
* A place is certain only if no step or skew near it is large enough to move a write across the time.
* An error of the leader's clock no longer counts if the archiver saw both the error and its correction before the time.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from oarlock.archive.formats import Chunk, wall_time
from oarlock.archive.names import BaseName, ChunkName
from oarlock.base.times import format_time
from oarlock.raft.types import Entry, EntryKind

MAX_STEP_MS = 2000  # A smaller step of the leader's clock is ignored.
MAX_SKEW_MS = 10_000  # A smaller difference between the leader's and the archiver's clock is ignored.
NEAR_MS = 300_000  # Steps and skew count within this cluster time of a place.


class Write(NamedTuple):
    position: int  # the log index
    term: int
    cluster_ms: int
    wall_ms: int


class Testimony(NamedTuple):
    """What a chunk says about one time. Its size does not depend on the number of ordinary writes."""

    name: ChunkName
    received_ms: int
    is_caught_up: bool  # whether the archiver had all entries of a member with a quorum
    writes: list[Write]  # the first and the last one, and those on both sides of a step or of the time
    migrations: list[Entry]


class Crossing(NamedTuple):
    """Consecutive known writes, between which the leader's clock passed the time. None is an end of the log."""

    before: Write | None
    after: Write | None
    near: Sequence[Write]  # the writes within NEAR_MS, and one more on each side
    first: int  # The chunks from this index to `last` must be known to judge the crossing.
    last: float


class Place(NamedTuple):
    last: int  # the index of the last entry up to the time
    doubt: str = ""  # why the place may be wrong
    is_cut_off: bool = False  # whether unreadable entries follow, which may also precede the time


def testimony_of(name: ChunkName, chunk: Chunk, time_ms: int) -> Testimony:
    dated = ((entry, wall_time(entry)) for entry in chunk.entries)
    writes = [Write(entry.index, entry.term, entry.time_ms, wall_ms) for entry, wall_ms in dated if wall_ms is not None]
    kept = {*writes[:1], *writes[-1:]}
    for one, following in pairwise(writes):
        is_across = (one.wall_ms <= time_ms) != (following.wall_ms <= time_ms)
        if is_across or one.term != following.term or _step_ms(one, following):
            kept |= {one, following}
    migrations = [entry for entry in chunk.entries if entry.kind == EntryKind.MACHINE]
    # A member without a quorum can supply old writes after an outage. Their chunk is dated just before the last one.
    is_unconfirmed = bool(writes) and chunk.time_ms == writes[-1].wall_ms - 1
    return Testimony(name, chunk.received_ms, bool(chunk.state_hash) and not is_unconfirmed, sorted(kept), migrations)


def _step_ms(one: Write, following: Write) -> int:
    """Returns how far the wall clock jumped. Between terms, the cluster time can omit any period (rule 28)."""
    step_ms = following.wall_ms - one.wall_ms - (following.cluster_ms - one.cluster_ms)
    size_ms = abs(step_ms) if one.term == following.term else -step_ms
    return size_ms if size_ms > MAX_STEP_MS else 0


def shows_wrong_clock(testimonies: Sequence[Testimony]) -> bool:
    """Returns True if consecutive chunks show a step or a skew, which can make the times near them uncertain."""
    writes = sorted({write for one in testimonies for write in one.writes})
    return any(_skew_ms(writes, testimonies)) or any(_step_ms(*pair) for pair in pairwise(writes))


def _relevant_writes(testimonies: Sequence[Testimony], time_ms: int) -> list[Write]:
    """Returns the writes in log order, without those of a clock error that had ended before the time.

    A difference from the archiver's clock does not show which clock was wrong. It was the leader's if that clock then
    jumped, or the leader changed, and the next write has a date that the archiver confirms.
    """
    is_misdated: dict[Write, bool] = {}
    received_ms: dict[Write, int] = {}
    for number, one in enumerate(testimonies):
        for write in one.writes:
            is_misdated[write] = any(_skew_ms([write], testimonies[max(0, number - 1) : number + 1]))
            received_ms[write] = one.received_ms
    kept: list[Write] = []
    for write in sorted(is_misdated, reverse=True):
        if kept and is_misdated[write] and received_ms[write] <= time_ms:
            later = kept[-1]
            is_corrected = not is_misdated[later] and (write.term != later.term or _step_ms(write, later))
            if is_corrected and later.wall_ms <= time_ms:
                continue
        kept.append(write)
    return kept[::-1]


def find_crossings(testimonies: Sequence[Testimony], time_ms: int) -> Iterator[Crossing]:
    writes = _relevant_writes(testimonies, time_ms)
    times = [write.cluster_ms for write in writes]
    for before, after in pairwise([None, *writes, None]):
        if (before is None or before.wall_ms <= time_ms) and (after is None or after.wall_ms > time_ms):
            start = bisect_left(times, before.cluster_ms - NEAR_MS) - 1 if before else -1
            end = bisect_left(times, after.cluster_ms + NEAR_MS) if after else len(writes)
            first = writes[start].position - 1 if start >= 0 else 0
            last = writes[end].position if end < len(writes) else float("inf")
            yield Crossing(before, after, writes[max(0, start) : end + 1], first, last)


def judge(
    crossing: Crossing, testimonies: Sequence[Testimony], bases: Sequence[BaseName], end: int, time_ms: int
) -> Place | None:
    """Returns None if the time is not at this crossing. `testimonies` are in log order, and the log ends at `end`."""
    before, after = crossing.before, crossing.after
    if before and after and _is_skipped(before, after, time_ms):
        return None
    limit = after.position - 1 if after else end
    starts = [(base.last, base.time_ms) for base in bases if base.last <= limit and base.time_ms <= time_ms]
    starts += [(before.position, before.wall_ms)] if before else []
    if not starts:
        return None
    start, start_ms = max(starts, key=lambda one: (one[0], -one[1]))
    near = [one for one in testimonies if crossing.first <= one.name.last and one.name.after < crossing.last]
    readable = start
    for one in near:
        readable = max(readable, one.name.last) if one.name.after <= readable else readable
    following = [one for one in near if start <= one.name.last <= readable]
    last = min(limit, max([start, *(one.name.last for one in following if one.received_ms <= time_ms)]))

    if after and readable >= after.position:
        end_ms = after.wall_ms - 1
    elif any(one.name.time_ms >= time_ms for one in following):
        end_ms = _complete_until(testimonies, start, readable, time_ms)
    else:
        return Place(readable, is_cut_off=True) if readable < end else None
    if end_ms < time_ms:
        return Place(last, "the archiver's clock went backward, so the archive may end before that time")

    steps_ms = sum(_step_ms(*pair) for pair in pairwise(crossing.near))
    ahead_ms, behind_ms = _skew_ms(crossing.near, near)
    start_ms = max(start_ms, before.wall_ms) if before else start_ms
    if not start_ms + steps_ms + behind_ms <= time_ms <= end_ms - steps_ms - ahead_ms:
        if steps_ms:
            return Place(last, f"the leader's clock jumped by a total of {steps_ms // 1000} s around that time")
        seconds = max(ahead_ms, behind_ms) // 1000
        return Place(last, f"the clocks of the leader and the archiver differed by {seconds} s around that time")
    return Place(last, _doubt_about_migrations(crossing, near, last, time_ms))


def _is_skipped(before: Write, after: Write, time_ms: int) -> bool:
    """Returns True if the leader's clock jumped over the time, whenever between the two writes it jumped."""
    elapsed_ms = after.cluster_ms - before.cluster_ms + MAX_STEP_MS
    return before.term == after.term and before.wall_ms + elapsed_ms < time_ms < after.wall_ms - elapsed_ms


def _complete_until(testimonies: Sequence[Testimony], start: int, end: int, time_ms: int) -> int:
    """Returns the time up to which the chunks that end from `start` to `end` prove that no write is missing.

    A chunk that was received before its own time shows that the archiver's clock went backward. A chunk that repeats a
    time proves nothing, because release 0.4.0 repeats a wrong time until the clocks reach it.
    """
    earlier = {one.name.time_ms for one in testimonies if one.name.last < start}
    later = [one for one in testimonies if one.name.last >= start]
    if any(one.received_ms < time_ms <= one.name.time_ms for one in later):
        return 0
    names = (one.name for one in later if one.name.last <= end and one.name.time_ms <= one.received_ms)
    return max((name.time_ms for name in names if name.time_ms not in earlier), default=0)


def _skew_ms(writes: Sequence[Write], testimonies: Sequence[Testimony]) -> tuple[int, int]:
    """Returns how far the leader's clock was ahead of the archiver's or the polled member's, and how far behind."""
    positions, ahead_ms, behind_ms = [write.position for write in writes], 0, 0
    for one in testimonies:
        start, end = bisect_left(positions, one.name.after + 1), bisect_left(positions, one.name.last + 1)
        if dates := [write.wall_ms for write in writes[start:end]]:
            ahead_ms = max(ahead_ms, max(dates) - min(one.name.time_ms, one.received_ms))
            if one.is_caught_up:  # The polled member may share the leader's slow clock.
                behind_ms = max(behind_ms, one.received_ms - max(one.name.time_ms, *dates))
        if end < len(writes):
            behind_ms = max(behind_ms, min(one.name.time_ms, one.received_ms) - writes[end].wall_ms)
    return ahead_ms if ahead_ms > MAX_SKEW_MS else 0, behind_ms if behind_ms > MAX_SKEW_MS else 0


def _doubt_about_migrations(crossing: Crossing, testimonies: Sequence[Testimony], last: int, time_ms: int) -> str:
    """A migration has no date, so the archiver's clock decides about it. A write of the same term can contradict."""
    for entry in (entry for one in testimonies for entry in one.migrations):
        for write in (crossing.before, crossing.after):
            if write and write.term == entry.term:
                wall_ms = write.wall_ms + entry.time_ms - write.cluster_ms
                is_between = (not crossing.before or crossing.before.position < entry.index) and (
                    not crossing.after or entry.index < crossing.after.position
                )
                if is_between and (wall_ms - time_ms if entry.index <= last else time_ms - wall_ms) > MAX_SKEW_MS:
                    return f"the archiver's clock does not confirm that a migration ran at {format_time(wall_ms)}"
    return ""
