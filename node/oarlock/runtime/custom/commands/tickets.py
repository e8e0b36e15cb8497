"""Tracks this member's waiting commands, which have raised `NotYet` and wait for the leader's signal to retry.

A waiting command stays on the member that received it, and is not in the log. The member identifies the command by a
number, called a ticket. The leader does not keep the command, but records the ticket and the rows that the command
read. The command therefore runs again only when the member resubmits it. Until then, the member knows that the command
has not taken effect, even after a leader change or a broken connection. After either event, the member submits all its
waiting commands again.

The request timeout applies to each attempt. If thousands of commands were submitted together, most of them would time
out in the leader's queue. Woken commands therefore take turns, and keep waiting until their turn comes.
"""

import asyncio
from collections.abc import Callable, Iterable
from itertools import islice

from oarlock.runtime.errors import overloaded

MAX_WAITING = 10_000  # See safety rule 33 (bounded resources).
MAX_WOKEN = 64  # in one event loop iteration, because each woken command is then submitted again
MAX_RESUBMITTED = 256  # the woken commands whose next attempt has not ended yet


class Tickets:
    """Gives each of this member's waiting commands an identifying number, called a ticket.

    If a ticket is closed while the leader may still be tracking it, `on_canceled` is called with the ticket's number.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, first_number: int, on_canceled: Callable[[int], None]) -> None:
        self._loop, self._next, self._on_canceled = loop, first_number, on_canceled
        self._woken: dict[int, asyncio.Future[None]] = {}
        self._due: dict[int, None] = {}  # the tickets that wait for their turn, in order
        self._resubmitted: set[int] = set()
        self._is_unlimited = False  # True while `wake_rest` overrides MAX_RESUBMITTED
        self._is_scheduled = False

    def __len__(self) -> int:
        return len(self._woken)

    def open(self) -> int:
        """Opens a ticket and returns its number. The caller must close the ticket.

        Raises RequestError if MAX_WAITING tickets are already open.
        """
        if len(self._woken) >= MAX_WAITING:
            raise overloaded(f"{MAX_WAITING:,} commands are already waiting on this member; use another member")
        self._next += 1
        self.renew(self._next)
        return self._next

    def renew(self, number: int) -> asyncio.Future[None]:
        """Returns a future that completes when the leader next wakes the command with this ticket number.

        Call this method before each attempt, because a wake-up can arrive before the result of the attempt.
        """
        self._due.pop(number, None)
        future = self._woken[number] = self._loop.create_future()
        return future

    def park(self, number: int) -> None:
        """Ends the turn of a command whose attempt has raised NotYet, unless the command has been woken meanwhile."""
        if not self._woken[number].done():
            self._end_turn(number)

    def close(self, number: int, *, known_to_leader: bool) -> None:
        del self._woken[number]
        self._due.pop(number, None)
        self._end_turn(number)
        if known_to_leader:
            self._on_canceled(number)

    def wake(self, numbers: Iterable[int]) -> None:
        self._due.update({number: None for number in numbers if number in self._woken})
        if not self._is_scheduled:
            self._wake_due()

    def wake_all(self) -> None:
        self.wake(self._woken)

    def wake_rest(self) -> None:
        """Wakes all commands that wait for their turn, so that the clients of a member without a leader move soon."""
        self._is_unlimited = True
        self._schedule()

    def _end_turn(self, number: int) -> None:
        self._resubmitted.discard(number)
        self._schedule()

    def _free_turns(self) -> int:
        return MAX_WOKEN if self._is_unlimited else max(0, min(MAX_WOKEN, MAX_RESUBMITTED - len(self._resubmitted)))

    def _schedule(self) -> None:
        if not self._due:
            self._is_unlimited = False
        elif not self._is_scheduled and self._free_turns():
            self._is_scheduled = True
            self._loop.call_soon(self._wake_due)

    def _wake_due(self) -> None:
        self._is_scheduled = False
        for number in list(islice(self._due, self._free_turns())):
            del self._due[number]
            self._resubmitted.add(number)
            if not (future := self._woken[number]).done():
                future.set_result(None)
        self._schedule()
