"""Tracks linearizable reads. See safety rule 9 (linearizable reads).

A read is queued, then waits for the Raft core to confirm a read index, and then waits until that index is applied. To
confirm a read index, the leader exchanges messages with a quorum. That exchange is called a read round.

Invariants:
* All reads of one iteration share one read index request.
* If a read index request gets no response, the member sends a new request. A response to either serves the reads.
* After the leader rejects a request, no further request goes to that leader until the next tick. This prevents a busy
  loop.
"""

import heapq
from collections import deque
from collections.abc import Callable
from typing import Any

from oarlock.peers.messages import Forward
from oarlock.raft.core import Core
from oarlock.raft.errors import LocalError
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, NodeId
from oarlock.runtime.errors import RequestError, overloaded
from oarlock.runtime.replica.forwarding import PendingWrite

Group = list[tuple[Any, float]]  # (waiter, arrival time)
NO_REJECTION = "\0"  # No member has this ID.
# Leader-only requests get this many extra slots beyond the limit on waiting reads, so reads cannot block keepalives.
RESERVED_LEADER_REQUESTS = 8192


class PendingLeaderRequest:
    """A leader-only request, such as a keepalive. Like a read, it waits for a quorum to confirm the leadership.

    The driver serves all such requests of an iteration together. A read must also wait until the log is applied up to
    the read index, but a leader-only request skips that step. It goes directly to `leader_state_requests.py`, which
    decides whether the request must wait for the unapplied entries. See safety rule 29 (lease timing).
    """

    __slots__ = ("_reject", "arrived_at", "request")

    def __init__(
        self,
        request: PendingWrite | Forward,
        reject: Callable[[PendingWrite | Forward, RequestError], None],
        now: float,
    ) -> None:
        """`request` is one request from a local client, or all the requests that a peer forwarded in one message."""
        self.request, self._reject = request, reject
        self.arrived_at = request.at if isinstance(request, PendingWrite) else now

    def done(self) -> bool:
        return False

    def set_exception(self, error: RequestError) -> None:
        self._reject(self.request, error)


class Reads:
    def __init__(self, core: Core, limit: int, first_context: int = 0) -> None:
        """Read index requests are numbered from `first_context`.

        The numbers must differ from all numbers that this member used before it restarted. Otherwise a late response
        with an old index could be matched to a new read.
        """
        self._core = core
        self._limit = limit
        self.queued: deque[tuple[Any, float]] = deque()
        # by context: (reads, the leader that was asked)
        self._in_flight: dict[int, tuple[Group, NodeId]] = {}
        self._requested_at = 0.0
        self._rejected_by: NodeId = NO_REJECTION
        self._waiting: list[tuple[int, int, Group]] = []  # a heap, ordered by the index that must be applied
        self._next_context = first_context
        self._count = 0

    def __len__(self) -> int:
        return self._count

    @property
    def can_request_index(self) -> bool:
        """Whether `request_index` would send a request now."""
        return bool(self.queued) and self._core.leader not in (NOBODY, self._rejected_by)

    def list_leader_requests(self) -> list[PendingLeaderRequest]:
        groups = (self.queued, *[group for group, _ in self._in_flight.values()])
        return [waiter for group in groups for waiter, _ in group if waiter.__class__ is PendingLeaderRequest]

    def add(self, waiter: Any, now: float) -> None:
        """Queues a read. Raises RequestError (`overloaded`) if too many are waiting (rule 33, bounded resources)."""
        if self._count >= self._limit + (RESERVED_LEADER_REQUESTS if waiter.__class__ is PendingLeaderRequest else 0):
            raise overloaded(
                f"too many reads are waiting for confirmation at this member, whose limit is {self._limit:,};"
                " retry at a lower rate"
            )
        self._count += 1
        self.queued.append((waiter, now))

    def request_index(self, now: float) -> None:
        """Requests one read index for all queued reads. They stay queued if no leader is known."""
        if not self.can_request_index:
            return
        if self.start_round(now) is None:
            self._rejected_by = self._core.leader
            return
        self._in_flight[self._next_context] = (list(self.queued), self._core.leader)
        self.queued.clear()

    def start_round(self, now: float) -> int | None:
        """Requests a read index, and returns the request's context. Returns None if the Raft core rejects it."""
        self._next_context += 1
        self._requested_at = now
        try:
            self._core.read(self._next_context, now)
        except LocalError:
            return None
        return self._next_context

    def confirmed(self, context: int, index: int, applied_index: int) -> list[Any]:
        """Handles a read index from the Raft core, and returns the waiters that may read now.

        If `index` is not applied yet, the reads wait until it is, and only the leader-only requests are returned. An
        `index` of -1 means that the read index request was rejected, so all of its waiters are requeued.
        """
        group, leader = self._in_flight.pop(context, ([], NO_REJECTION))
        if index < 0:
            if leader == self._core.leader:
                self._rejected_by = leader
            self.queued.extendleft(reversed(group))
            return []
        if index > applied_index:
            if reads := [read for read in group if read[0].__class__ is not PendingLeaderRequest]:
                heapq.heappush(self._waiting, (index, context, reads))
            return self._release([read for read in group if read[0].__class__ is PendingLeaderRequest])
        return self._release(group)

    def applied(self, applied_index: int) -> list[Any]:
        """Returns the waiters whose reads can be served, because the log is applied up to `applied_index`."""
        readable: list[Any] = []
        while self._waiting and self._waiting[0][0] <= applied_index:
            readable.extend(self._release(heapq.heappop(self._waiting)[2]))
        return readable

    def repeat_overdue(self, now: float, interval_seconds: float, timeout_seconds: float) -> None:
        """Adds a request if reads are in flight, and none was sent for `interval_seconds`. Called at each tick.

        Reads that arrived more than `timeout_seconds` ago return to the queue, where they expire. This call also ends
        the pause that follows a leader's rejection.
        """
        self._rejected_by = NO_REJECTION
        for context, (group, _) in reversed(list(self._in_flight.items())):
            if now - group[0][1] > timeout_seconds:
                del self._in_flight[context]
                self.queued.extendleft(reversed(group))
        # The leader's own requests cannot be lost.
        if self._in_flight and now - self._requested_at > interval_seconds and self._core.role is not Role.LEADER:
            self.start_round(now)

    def pop_expired(self, now: float, timeout_seconds: float) -> list[Any]:
        """Removes the reads that have been queued for longer than `timeout_seconds`, and returns their waiters."""
        expired: Group = []
        while self.queued and now - self.queued[0][1] > timeout_seconds:
            expired.append(self.queued.popleft())
        return self._release(expired)

    def drain(self) -> list[Any]:
        """Removes all pending reads, and returns their waiters."""
        pending: Group = list(self.queued)
        for group, _ in self._in_flight.values():
            pending.extend(group)
        for _, _, group in self._waiting:
            pending.extend(group)
        self.queued.clear()
        self._in_flight.clear()
        self._waiting.clear()
        return self._release(pending)

    def _release(self, group: Group) -> list[Any]:
        self._count -= len(group)
        return [waiter for waiter, _ in group]
