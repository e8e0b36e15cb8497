"""Decides on the leader which waiting command to wake after a change.

A waiter is a command that has raised `NotYet` and waits for a change. The leader records each read that the waiter
made. Waiters that made the same read form a group. When the result of a read changes, only the oldest waiter in the
group is woken. After that waiter has been executed, the leader repeats the read. If the result is back to what the
other waiters saw, they keep waiting. For example, if the first waiter takes the only job from a queue, the queue is
empty again, so no other waiter is woken.
"""

from bisect import bisect_left, insort
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import islice
from typing import Final, NamedTuple

from oarlock.machine.execution import ALL_TICKETS, NEVER_MS, Ticket
from oarlock.typed.rows.reads import Read, ReadKind, size_of_spans, summarized
from oarlock.typed.rows.source import RowSource
from oarlock.typed.rows.span_index import SpanIndex

MAX_WAITERS: Final = 100_000  # See safety rule 33 (bounded resources).
RETURN_MS: Final = 250  # If a woken command is not submitted again within this time, the next waiter is woken.
CLOCK_MS: Final = 250  # the interval at which commands that have read the time are woken
CLOCK_MS_PER_WAITER: Final = 5  # This lengthens the interval, so that many such commands do not saturate the leader.
SWEEP_MS: Final = 5000
MAX_EXAMINED: Final = 512  # the reads that one call to `wakes` repeats, and the waiters that it wakes unconditionally


class Waiter(NamedTuple):
    """A command that has raised `NotYet` and waits for a change.

    `key` is its idempotency key. `timed` is True if the command has read the clock, so that its result can change even
    if no row changes. If `retry_after_ms` is not 0, the command is woken after that time instead of periodically.
    """

    order: int
    ticket: Ticket
    until_ms: int
    key: str
    reads: list[Read]
    timed: bool
    retry_after_ms: int = 0


@dataclass(eq=False, slots=True)
class _Group:
    """The waiters that made the same read, oldest first.

    `busy` is True while one of these waiters has been woken but not yet executed.
    """

    read: Read
    queue: list[tuple[int, Ticket]] = field(default_factory=list)
    busy: bool = False


def _alarm(time_ms: int) -> Read:
    """Returns the placeholder read that groups the waiters which have asked to be woken at this time."""
    return Read(ReadKind.RANGE, b"", b"", time_ms)


def _size_of_reads(waiter: Waiter) -> int:
    return size_of_spans(read.span for read in waiter.reads)


class WaitList:
    def __init__(self) -> None:
        self._waiters: dict[Ticket, Waiter] = {}
        self._by_key: dict[str, Ticket] = {}
        self._groups: dict[Read, _Group] = {}
        self._spans: SpanIndex[_Group] = SpanIndex()
        self._suspect: dict[_Group, None] = {}  # the groups whose read may have a different result now
        # Maps each woken command, oldest first, to its resubmission deadline and to the groups that it keeps busy.
        self._woken: dict[Ticket, tuple[int, list[_Group]]] = {}
        self._due: list[Ticket] = []  # waiters to wake regardless of their reads
        # This holds the time at which to wake the waiters that have read the time, and the placeholder read under which
        # they are registered.
        self._clock: tuple[int, Read] | None = None
        self._alarms: list[int] = []  # a heap of the times that waiters have asked for
        self._swept_ms = 0
        self._read_bytes = 0

    def __len__(self) -> int:
        return len(self._waiters)

    def add(self, waiter: Waiter, time_ms: int, max_read_bytes: int) -> None:
        """Adds a waiting command to the list. Does nothing if the list already holds MAX_WAITERS commands.

        A command that is not in the list is not woken by changes. It is tried again only when its wait time expires.
        If the reads of all waiters would exceed `max_read_bytes`, the command is woken by more changes than necessary.
        """
        self.remove(waiter.ticket)
        if len(self._waiters) >= MAX_WAITERS:
            return
        if self._read_bytes + _size_of_reads(waiter) > max_read_bytes:
            waiter = waiter._replace(reads=summarized(waiter.reads))
        if waiter.retry_after_ms:
            waiter.reads.append(self._set_alarm(time_ms + waiter.retry_after_ms))
        elif waiter.timed:
            if self._clock is None:
                delay_ms = max(CLOCK_MS, CLOCK_MS_PER_WAITER * len(self._waiters))
                self._clock = (time_ms + delay_ms, Read(ReadKind.RANGE, b"", b"", object()))
            waiter.reads.append(self._clock[1])
        self._waiters[waiter.ticket] = waiter
        self._read_bytes += _size_of_reads(waiter)
        if waiter.key:
            self._by_key[waiter.key] = waiter.ticket
        for read in waiter.reads:
            group = self._groups.get(read)
            if group is None:
                group = self._groups[read] = _Group(read)
                self._spans.add(read.span, group)
            insort(group.queue, (waiter.order, waiter.ticket))

    def _set_alarm(self, time_ms: int) -> Read:
        if len(self._alarms) > 2 * len(self._waiters):  # Most of the times belong to waiters that have left.
            self._alarms = sorted({alarm_ms for alarm_ms in self._alarms if _alarm(alarm_ms) in self._groups})
        heappush(self._alarms, time_ms)
        return _alarm(time_ms)

    def remove(self, ticket: Ticket) -> None:
        """Removes a waiting command from the list, because it has been submitted again or has stopped waiting."""
        if ticket.number == ALL_TICKETS:
            for other in [other for other in (*self._waiters, *self._woken) if other.member == ticket.member]:
                self.remove(other)
            return
        for group in self._woken.pop(ticket, (0, ()))[1]:
            group.busy = False
            self._suspect[group] = None
        waiter = self._waiters.pop(ticket, None)
        if waiter is None:
            return
        self._read_bytes -= _size_of_reads(waiter)
        if self._by_key.get(waiter.key) == ticket:
            del self._by_key[waiter.key]
        for read in waiter.reads:
            group = self._groups[read]
            del group.queue[bisect_left(group.queue, (waiter.order, ticket))]
            if not group.queue:
                del self._groups[read]
                self._spans.remove(read.span, group)

    def changed(self, rows: Iterable[bytes], idempotency_keys: Collection[str]) -> None:
        """Notes which waiting commands may have to be woken after a change.

        `rows` are the keys of the changed rows. `idempotency_keys` are the idempotency keys that now have a stored
        result.
        """
        if self._waiters:
            self._suspect.update(self._spans.matching(rows))
            self._due += [self._by_key[key] for key in idempotency_keys if key in self._by_key]

    def wake_all(self) -> None:
        """Wakes every waiter, because any row, or the class version, may have changed."""
        self._due = [ticket for _, ticket in sorted((waiter.order, waiter.ticket) for waiter in self._waiters.values())]

    def wake_ms(self) -> int:
        if self._suspect or self._due:
            return 0
        if not self._waiters:
            return NEVER_MS
        overdue_ms = next(iter(self._woken.values()))[0] if self._woken else NEVER_MS
        clock_ms = self._clock[0] if self._clock is not None else NEVER_MS
        return min(overdue_ms, clock_ms, self._swept_ms + SWEEP_MS, *self._alarms[:1])

    def wakes(self, source: RowSource, time_ms: int) -> list[Ticket]:
        """Returns the waiting commands that should run again, and removes them from the list.

        `source` must include the changes of every command that has been executed so far. If more commands may have
        to be woken, `wake_ms` returns 0 afterward.
        """
        self._expire(time_ms)
        woken = [ticket for ticket in self._due[:MAX_EXAMINED] if ticket in self._waiters]
        del self._due[:MAX_EXAMINED]
        for ticket in woken:
            self.remove(ticket)
        examined = list(islice(self._suspect, MAX_EXAMINED))
        changed = [group for group in examined if group.queue and not group.busy and not group.read.holds(source)]
        for group in examined:
            del self._suspect[group]
        is_changed = set(changed)
        for group in sorted(changed, key=lambda group: group.queue[0]):
            if group.busy or not group.queue:
                continue
            waiter = self._waiters[group.queue[0][1]]
            busy = [
                candidate
                for read in waiter.reads
                if (candidate := self._groups[read]) in is_changed and not candidate.busy
            ]
            for candidate in busy:
                candidate.busy = True
            self.remove(waiter.ticket)
            self._woken[waiter.ticket] = (time_ms + RETURN_MS, busy)
            woken.append(waiter.ticket)
        return woken

    def _expire(self, time_ms: int) -> None:
        while self._woken and (oldest := next(iter(self._woken.items())))[1][0] <= time_ms:
            self.remove(oldest[0])
        if self._clock is not None and self._clock[0] <= time_ms:
            if (group := self._groups.get(self._clock[1])) is not None:
                self._suspect[group] = None
            self._clock = None
        while self._alarms and self._alarms[0] <= time_ms:
            if (group := self._groups.get(_alarm(heappop(self._alarms)))) is not None:
                self._suspect[group] = None
        if self._swept_ms + SWEEP_MS <= time_ms:
            self._swept_ms = time_ms
            for waiter in [candidate for candidate in self._waiters.values() if candidate.until_ms < time_ms]:
                self.remove(waiter.ticket)
