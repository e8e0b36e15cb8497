"""Decides when a member receives a large request (safety rule 53, fair sharing).

A request announces its size before its content. Until it is its turn, the protocol withholds flow control credit, so
most of the request stays with the client.

Invariants:
* A request gets the memory for its whole content at once, so partly received requests never wait for each other.
* The large requests in progress use only a part of the budget. The rest remains for the work that they cause.
* A request waits only while another large request is in progress. Otherwise, it gets its memory or is rejected.
* Uploads and grants wait in different lines, because a request that has its turn may still need a grant.
"""

from __future__ import annotations

import asyncio
from typing import Final

from oarlock.runtime.sharing.memory import LIGHT_BYTES, NEEDED, REQUEST_COPIES, SCARCE, Account

# The requests of the member, those of the caller and those of the connection may add up to this part of the budget.
# One connection thus gets a third of that part, and one caller half of it.
BUDGET_DIVISOR: Final = 16
TURN_SECONDS: Final = 5.0  # A slow sender or a long call, such as a campaign, keeps others waiting for this long.


class Upload:
    """The turn and the memory of one request. Call `release_memory` and `end_turn`, even if it is still waiting."""

    __slots__ = (
        "_account",
        "_caller",
        "_reserved_bytes",
        "_size_bytes",
        "_timer",
        "_turn_bytes",
        "is_granted",
        "ready",
    )

    def __init__(self, account: Account, size_bytes: int) -> None:
        self._account, self._size_bytes = account, size_bytes
        self._caller = account.caller
        self._timer: asyncio.TimerHandle | None = None  # It is set during the request's turn.
        self._reserved_bytes = self._turn_bytes = 0
        self.is_granted = False  # If this is still False when `ready` completes, the request must be refused.
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        line = (Upload, account)
        if line in account.budget.waiting or not self.take():
            account.budget.enqueue(line, self)

    def take(self) -> bool:
        account, budget, caller = self._account, self._account.budget, self._account.caller
        shared_bytes, needed_bytes = budget.limit_bytes // BUDGET_DIVISOR, REQUEST_COPIES * self._size_bytes
        is_light = caller.upload_bytes + self._size_bytes <= LIGHT_BYTES
        if budget.upload_bytes + caller.upload_bytes + account.upload_bytes > shared_bytes and not is_light:
            return False
        if account.reserve(needed_bytes, SCARCE if budget.upload_bytes else NEEDED):
            self.is_granted, self._reserved_bytes, self._caller = True, needed_bytes, caller
            self._timer = self.ready.get_loop().call_later(TURN_SECONDS, self.end_turn)
            self._count_turn(min(self._size_bytes, shared_bytes // 4))  # One request must not block the others.
        elif budget.upload_bytes:
            return False
        self.ready.set_result(None)
        return True

    def release_memory(self) -> None:
        """Call this method when the request has been passed on, or has been discarded."""
        self.ready.cancel()
        self._account.add(-self._reserved_bytes)
        self._reserved_bytes = 0

    def end_turn(self) -> None:
        """Lets further requests in. Call this method when the request has ended."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._count_turn(-self._turn_bytes)

    def _count_turn(self, size_bytes: int) -> None:
        self._turn_bytes += size_bytes
        self._caller.upload_bytes += size_bytes
        self._account.upload_bytes += size_bytes
        self._account.budget.upload_bytes += size_bytes
