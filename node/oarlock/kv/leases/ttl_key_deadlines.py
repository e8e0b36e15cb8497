"""Moves the deadlines of TTL keys from the leader's memory into the state (safety rule 29, lease timing).

A cluster can have a million TTL keys. The leader could neither hold that many deadlines, nor checkpoint each of them
every minute. Beyond `MAX_IN_MEMORY`, it therefore stores the deadlines of the least recently written or renewed keys,
and forgets them. It finds the expired ones in an index, which a new leader does not have to load.

A stored deadline is a time on the lease clock. That clock runs only while a leader is neither paused nor replaced, and
a new leader continues from the last recorded time. One record of the clock thus checkpoints all stored deadlines.

Invariants:
* The recorded time is never ahead of the leader's clock, and a deadline is rounded up, so no key expires early.
* The leader forgets a deadline only if the applied state has that deadline or a later one, and no pending command can
  remove it. The key would otherwise expire early, or never.
* A deadline in memory takes precedence over a stored one.
"""

from collections.abc import Container, Iterator
from itertools import islice
from math import ceil, floor
from typing import Final, NamedTuple

from oarlock.kv.commands import StoreDeadlines
from oarlock.kv.leases.leases import get_lease, read_lease_metadata, stored_deadlines
from oarlock.kv.leases.pending_lease_changes import LeaseBacklog
from oarlock.machine import Trees
from oarlock.machine.errors import StateDamaged
from oarlock.machine.interface import OnDamage

MAX_IN_MEMORY: Final = 10_000
MAX_STORED: Final = 1_000  # the deadlines in one command, for which every later write has to wait
MAX_EXCESS: Final = 5_000  # With this many deadlines beyond MAX_IN_MEMORY, new TTL keys wait to be loaded.
CLOCK_SECONDS: Final = 60.0  # the interval at which the clock is recorded while any deadline is stored


class Expiry(NamedTuple):
    deadline: float
    order: int
    ttl_ms: int


class TtlKeyDeadlines:
    """Belongs to the `Lessor` of one term, from whose `expiries` it removes deadlines. Times are the lessor's."""

    def __init__(
        self, term: int, expiries: dict[int, Expiry], in_flight: Container[int], backlog: LeaseBacklog
    ) -> None:
        self._term, self._expiries, self._in_flight, self._backlog = term, expiries, in_flight, backlog
        self._leases: dict[int, None] = {}  # the TTL keys' leases in `expiries`, the least recently used first
        self._offset_seconds: float | None = None  # the lease clock minus the lessor's time
        self._recorded_at = 0.0
        self._is_storing = False
        self._has_stored = False  # whether the last call to `expired` found any stored deadline

    def __len__(self) -> int:
        return len(self._leases)

    @property
    def is_full(self) -> bool:
        return len(self._leases) >= MAX_IN_MEMORY + MAX_EXCESS

    def add(self, lease: int) -> None:
        self._leases.pop(lease, None)
        self._leases[lease] = None

    def start_clock(self, recorded_ms: int, time: float) -> None:
        """Only the first call has an effect. All entries of earlier terms must have been applied before it."""
        if self._offset_seconds is None:
            self._offset_seconds, self._recorded_at = recorded_ms / 1000 - time, time

    def clock_ms(self, trees: Trees, time: float) -> int:
        """Returns the lease clock at `time`, which may be minus infinity."""
        if self._offset_seconds is None:
            metadata = read_lease_metadata(trees)
            return metadata.clock_ms if metadata else 0
        return floor(max(0.0, time + self._offset_seconds) * 1000)

    def expired(self, trees: Trees, time: float) -> Iterator[tuple[int, int]]:
        """Yields the ID and the sequence number of each lease whose stored deadline had passed at `time`."""
        clock_ms = self.clock_ms(trees, time)
        self._has_stored = False
        for deadline_ms, order, lease in stored_deadlines(trees):
            self._has_stored = True
            if deadline_ms > clock_ms:
                return
            yield lease, order

    def due_command(self, trees: Trees, time: float, on_damage: OnDamage) -> StoreDeadlines | None:
        """Forgets the excess deadlines that are no longer needed, and returns a command that stores the others."""
        if self._is_storing or self._offset_seconds is None:
            return None
        clock_ms, remaining = self.clock_ms(trees, time), list[tuple[int, int, int]]()
        excess = max(0, len(self._leases) - MAX_IN_MEMORY)
        for lease in list(islice(self._leases, min(excess, 2 * MAX_STORED))):  # The first half has just been stored.
            try:
                if unstored := self._examine(trees, lease, self._offset_seconds):
                    order, deadline_ms = unstored
                    remaining.append((lease, order, max(1, deadline_ms - clock_ms)))
            except StateDamaged as error:
                on_damage(error)
                self.add(lease)
            if len(remaining) == MAX_STORED:
                break
        if not remaining and not (self._has_stored and time - self._recorded_at >= CLOCK_SECONDS):
            return None
        self._is_storing, self._recorded_at = True, time
        return StoreDeadlines(self._term, clock_ms, tuple(remaining))

    def on_settled(self) -> None:
        self._is_storing = False

    def _examine(self, trees: Trees, lease: int, offset_seconds: float) -> tuple[int, int] | None:
        """Returns the sequence number and the deadline of a lease that must be stored before it can be forgotten."""
        expiry = self._expiries.get(lease)
        if expiry is None:
            del self._leases[lease]
            return None
        if lease in self._in_flight or self._backlog.changes_checkpoint(lease, expiry.order):
            self.add(lease)
            return None
        record, deadline_ms = get_lease(trees, lease), ceil((expiry.deadline + offset_seconds) * 1000)
        if record is not None and record.order == expiry.order and (record.deadline_ms or 0) < deadline_ms:
            return expiry.order, deadline_ms
        del self._leases[lease], self._expiries[lease]
        return None
