"""Admits large requests, whichever protocol carries them (safety rule 53, fair sharing).

An upload announces its size, and is admitted when the member has reserved the memory for all of it. Until then, its
transport tries to leave the content with the client. Whatever arrives anyway counts toward the budget. The first
seconds after its admission are the upload's turn, during which it can make other callers wait.

Invariants:
* While memory is plentiful, every upload is admitted at once.
* An admitted upload needs no more memory to arrive, so partly received requests never wait for each other.
* An upload belongs to the caller of its own request, even if a proxy sends several callers' requests on one connection.
* An upload waits only while other uploads are in progress, and while the member can serve writes. Once it could start,
  it waits for free memory no longer than any other request.
* Uploads and grants wait in different lines, because an admitted request may still need a grant.

For example, the budget is 96 MiB, memory is scarce, and every upload needs 4 MiB. An upload may start while a sum is at
most half of the budget, or 48 MiB. That sum counts every upload in its turn once. It counts the uploads of the same
caller a second time, and those of the same connection a third time:

* One connection starts five uploads. Its sixth waits, because 3 * 20 MiB exceeds 48 MiB. That is a sixth of the budget.
* A caller with a new connection for each upload starts seven, because 2 * 28 MiB exceeds 48 MiB. That is a quarter.
* Beside those seven, a different caller's upload starts at once, because its sum is only 28 MiB.

Details of safety rule 53 (fair sharing):

* If goals conflict, this is their order: memory stays bounded; keepalives and other callers keep moving; nothing waits
  while memory is plentiful; a burst waits instead of failing.
"""

import asyncio
from math import inf
from typing import Final

from oarlock.runtime.errors import RequestError
from oarlock.runtime.sharing.memory import FIRST, LIGHT_BYTES, NEEDED, REQUEST_COPIES, SCARCE, Account

TURN_SECONDS: Final = 5.0  # After this time, a slow sender or a long call only limits the bursts of its own caller.
STALL_SECONDS: Final = 10.0  # An upload is rejected after waiting this long for stalled uploads of its own caller.
PROGRESS_BYTES: Final = 16 << 10  # The time limit for a request starts again whenever this much of it has arrived.


class Upload:
    """The admission of one request. Always call `close`, even if the upload is still waiting.

    `ready` completes when the wait ends. If `is_admitted` is still False then, the request must be rejected.
    """

    __slots__ = (
        *("_caller", "_created_at", "_loop", "_needed_bytes", "_reserved_bytes", "_share_bytes", "_turn"),
        *("_memory_deadline", "account", "is_admitted", "outage", "ready", "received_bytes"),
    )

    def __init__(self, connection: Account, token_name: str, size_bytes: int) -> None:
        self._loop = asyncio.get_running_loop()
        # The account of this connection and token. The upload's memory is charged to it.
        account = self.account = connection.for_uploads(token_name)
        # The owner of that account, who may have many connections.
        self._caller = account.caller
        # When the wait began. It starts the limit of STALL_SECONDS, unless the caller has made progress since.
        self._created_at = self._loop.time()
        # When the wait for free memory ends. That wait begins when the other uploads first allow this one to start.
        self._memory_deadline = inf

        # The memory for the whole request, in all the forms that it will have.
        self._needed_bytes = REQUEST_COPIES * size_bytes
        # The content that has arrived, including any that was discarded.
        self.received_bytes = 0
        # The memory that this object holds: the content that arrived during the wait, then `_needed_bytes` from the
        # admission on, and nothing once the request is complete.
        self._reserved_bytes = 0
        # This upload's weight in `_may_start`, from the admission until `close`. It is at most an eighth of the budget.
        self._share_bytes = 0

        # The timer that ends the turn. It is None before and after the turn.
        self._turn: asyncio.TimerHandle | None = None
        # This future completes when the upload is admitted, rejected or closed.
        self.ready: asyncio.Future[None] = self._loop.create_future()
        # True from the admission on, even after the turn.
        self.is_admitted = False
        # The reason for a rejection, unless that is a lack of memory.
        self.outage: RequestError | None = None

        if (Upload, account) in account.budget.waiting or not self.take():
            account.budget.enqueue((Upload, account), self)

    def take(self, outage: RequestError | None = None) -> bool:
        may_start, now = self._may_start(), self._loop.time()
        if may_start:
            self._memory_deadline = min(self._memory_deadline, now + self.account.budget.wait_seconds)
        can_wait = outage is None and self._can_wait() and not (may_start and now >= self._memory_deadline)
        missing_bytes = self._needed_bytes - self._reserved_bytes
        if may_start and self.account.reserve(missing_bytes, SCARCE if can_wait else NEEDED):
            self._begin_turn()
        elif can_wait:
            return False
        self.outage = outage
        self.ready.set_result(None)
        return True

    def _may_start(self) -> bool:
        """All callers together get half of the budget, one caller a quarter, and one connection a sixth."""
        account, budget, caller = self.account, self.account.budget, self._caller
        # The work that the admitted uploads cause can take much more memory than they do.
        caller_bytes = max(caller.upload_bytes, caller.used_bytes - budget.waiting_upload_bytes)
        # Uploads that have outlasted their turn do not stop a caller that sends one request at a time.
        own_bytes = caller_bytes + account.upload_bytes if caller.turn_bytes else 0
        return (
            budget.turn_bytes + own_bytes <= budget.limit_bytes // 2
            or caller.turn_bytes + self._needed_bytes <= REQUEST_COPIES * LIGHT_BYTES
            or budget.has_plenty(self._needed_bytes)
        )

    def _can_wait(self) -> bool:
        if self._caller.upload_bytes:
            return self._loop.time() - max(self._created_at, self._caller.upload_progress_at) < STALL_SECONDS
        return self.account.budget.turn_bytes > 0

    def _begin_turn(self) -> None:
        budget, caller = self.account.budget, self._caller
        if not caller.upload_bytes:
            caller.upload_progress_at = self._loop.time()
        budget.waiting_upload_bytes -= self._reserved_bytes
        self.is_admitted, self._reserved_bytes = True, self._needed_bytes
        self._share_bytes = min(self._needed_bytes, budget.limit_bytes // 8)  # One upload must not block the others.
        budget.turn_bytes += self._share_bytes
        caller.turn_bytes += self._share_bytes
        caller.upload_bytes += self._share_bytes
        self.account.upload_bytes += self._share_bytes
        self._turn = self._loop.call_later(TURN_SECONDS, self._end_turn)

    def is_progress(self, size_bytes: int) -> bool:
        """Returns True if this much further content restarts the request's time limit."""
        return self.received_bytes % PROGRESS_BYTES + size_bytes >= PROGRESS_BYTES

    def receive(self, size_bytes: int) -> bool:
        """Counts content that has arrived. Returns False if it must be discarded, because the request will fail."""
        # Content that arrives during the turn proves nothing, because it may only have been buffered on the way.
        if self.is_admitted and self._turn is None and self.is_progress(size_bytes):
            self._caller.upload_progress_at = self._loop.time()
        self.received_bytes += size_bytes
        if self.received_bytes > self._needed_bytes:  # The content that was kept already exceeds the size limit.
            return False
        if self.ready.done():
            return self.is_admitted
        budget = self.account.budget
        is_crowded = 4 * budget.waiting_upload_bytes > budget.limit_bytes  # Memory must remain for admissions.
        if not self.account.reserve(size_bytes, FIRST if is_crowded else NEEDED):
            self.close()
            return False
        self._reserved_bytes += size_bytes
        budget.waiting_upload_bytes += size_bytes
        return True

    def release_memory(self) -> None:
        """Call this method when the request is complete. Its handler counts the memory from then on."""
        self.account.add(-self._reserved_bytes)
        self._reserved_bytes = 0

    def close(self) -> None:
        """Lets further uploads in. Call this method when the request has ended."""
        account = self.account
        if not self.is_admitted:
            account.budget.waiting_upload_bytes -= self._reserved_bytes
            account.budget.withdraw((Upload, account), self)
        elif self._share_bytes and not self._reserved_bytes:  # The request was complete.
            self._caller.upload_progress_at = self._loop.time()
        if not self.ready.done():
            self.ready.set_result(None)
        self.release_memory()
        self._end_turn()
        for owner in (self._caller, account):
            owner.upload_bytes -= self._share_bytes
        self._share_bytes = 0

    def _end_turn(self) -> None:
        if self._turn is not None:
            self._turn.cancel()
            self._turn = None
            self.account.budget.turn_bytes -= self._share_bytes
            self._caller.turn_bytes -= self._share_bytes
