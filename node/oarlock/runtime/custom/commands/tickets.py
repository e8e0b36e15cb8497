"""Tracks this member's waiting commands, which have raised `NotYet` and wait for the leader's signal to retry.

A waiting command stays on the member that received it, and is not in the log. The member identifies the command by a
number, called a ticket. The leader does not keep the command, but records the ticket and the rows that the command
read. The command therefore runs again only when the member resubmits it. Until then, the member knows that the command
has not taken effect, even after a leader change or a broken connection. After either event, the member submits all its
waiting commands again.
"""

import asyncio
from collections.abc import Callable, Iterable
from itertools import islice

from oarlock.runtime.errors import overloaded

MAX_WAITING = 10_000  # See safety rule 33 (bounded resources).
MAX_WOKEN = 64  # in one event loop iteration, because each woken command is then submitted again


class Tickets:
    """Gives each of this member's waiting commands an identifying number, called a ticket.

    If a ticket is closed while the leader may still be tracking it, `on_canceled` is called with the ticket's number.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, first_number: int, on_canceled: Callable[[int], None]) -> None:
        self._loop, self._next, self._on_canceled = loop, first_number, on_canceled
        self._woken: dict[int, asyncio.Future[None]] = {}
        self._due: dict[asyncio.Future[None], None] = {}  # the futures to complete in later iterations, in order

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
        future = self._woken[number] = self._loop.create_future()
        return future

    def close(self, number: int, *, known_to_leader: bool) -> None:
        del self._woken[number]
        if known_to_leader:
            self._on_canceled(number)

    def wake(self, numbers: Iterable[int]) -> None:
        is_scheduled = bool(self._due)
        self._due.update({self._woken[number]: None for number in numbers if number in self._woken})
        if not is_scheduled:
            self._wake_due()

    def _wake_due(self) -> None:
        for future in list(islice(self._due, MAX_WOKEN)):
            del self._due[future]
            if not future.done():
                future.set_result(None)
        if self._due:
            self._loop.call_soon(self._wake_due)

    def wake_all(self) -> None:
        self.wake(self._woken)
