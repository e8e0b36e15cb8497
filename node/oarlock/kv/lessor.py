"""Tracks lease deadlines on the leader, handles keepalives, and proposes the revocation of expired leases.

`Lessor` implements `machine.interface.LeaderState`. The replicated state determines which leases exist. This module
keeps only their deadlines, in seconds of the leader's monotonic clock.

Invariants (safety rule 29, lease timing):
* A lease never expires early. Any uncertainty, such as a leader change, a pause of this process or a command in flight,
  extends the lease.
* While the leader has a command in flight for a lease, it delays any request about that lease. If the leader responded
  earlier, the command might change the lease and make the response wrong.
* A keepalive does not wait for unrelated commands to be applied (see pending_lease_changes.py). A lease does not expire
  while a keepalive for it is waiting for the leader's response.

For leases longer than a minute, the remaining TTL is checkpointed in the log every minute, and a new leader resumes
from the checkpoint. Otherwise each new leader would restart the full TTL, and a lease could live forever if its TTL is
longer than the time between leader changes. The leader clears a lease's checkpoint before it acknowledges a keepalive
for that lease.
"""

from __future__ import annotations

import heapq
from typing import Final, NamedTuple, TypeAlias

import msgspec
from msgspec import Struct

from oarlock.kv.commands import CheckpointLeases, RevokeLease, decode_operation, encode, pack_numbers, queue_key
from oarlock.kv.leases import begun_after, belongs_to, get_lease, queue_of, read_lease_metadata
from oarlock.kv.pending_lease_changes import LeaseBacklog
from oarlock.machine import Result, Status, Trees
from oarlock.machine.permissions import Permissions

MAX_LEARNED: Final = 5_000  # the maximum number of new leases that one call to `due_commands` loads
MAX_REVOKED: Final = 2_000
AGAIN_SECONDS: Final = 1.0  # the delay before checking whether a proposed revocation has taken effect
LONG_MS: Final = 60_000  # Only leases with a longer TTL than this are checkpointed.
ROUND_SECONDS: Final = 60.0  # the interval between checkpoints
# If two calls to the lessor are further apart than this, the process was paused and could not read keepalives.
LATE_SECONDS: Final = 0.5


class Renew(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A keepalive request. Returns OK with the lease's full TTL in milliseconds, or LEASE_NOT_FOUND.

    If `name` is set, the request renews the lease that holds the lock `name`. The holder must have the fencing token
    `token`. The result is then OK with the TTL and the lease ID, or STALE_FENCE. A leader of an older release ignores
    the fields `name` and `token`. It responds with LEASE_NOT_FOUND, because `lease` is 0 in such a request.
    """

    lease: int
    name: bytes = b""
    token: int = 0


class TimeLeft(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A request for the remaining time of a lease. Returns OK with the full and the remaining TTL in milliseconds."""

    lease: int


LeaseRequest: TypeAlias = Renew | TimeLeft

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[LeaseRequest] = msgspec.msgpack.Decoder(LeaseRequest)


def encode_lease_request(question: LeaseRequest) -> bytes:
    return _encoder.encode(question)


class Expiry(NamedTuple):
    at: float
    order: int
    ttl_ms: int


class Lessor:
    def __init__(self) -> None:
        self.start_term(0, 0.0)

    def start_term(self, term: int, now: float) -> None:
        self._term = term
        self._looked_at = self._round_at = now
        self._stood_still = 0.0  # total seconds of process pauses, which do not count against any lease
        self._seen = 0  # the `order` (see leases.py) of the last lease that has been loaded
        self._ends: dict[int, Expiry] = {}
        # A heap of (deadline, lease ID). A deadline in the heap may be too early, so `_ends` is authoritative.
        self._due: list[tuple[float, int]] = []
        self._busy: dict[int, bytes] = {}  # the command in flight for each lease
        self._backlog = LeaseBacklog()
        self._shortened: dict[int, int] = {}  # the order of each renewed lease whose checkpoint must be cleared
        self._round: list[int] = []  # the leases that the current checkpoint round has not visited yet

    def due_commands(self, trees: Trees, now: float) -> list[bytes]:
        time = self._time(now)
        self._learn(trees, time)
        if not self._ends:
            return []
        commands = self._expire(trees, time)
        remaining = [(lease, order, 0) for lease, order in self._shortened.items() if lease not in self._busy]
        self._shortened.clear()
        remaining += self._visit(trees, time, now)
        if remaining:
            commands.append(
                self._propose(CheckpointLeases(self._term, tuple(remaining)), [lease for lease, *_ in remaining])
            )
        return commands

    def handle_request(
        self, payload: bytes, trees: Trees, now: float, rights: Permissions | None = None, *, behind: bool = False
    ) -> Result | None:
        question = _decoder.decode(payload)
        lease, name = question.lease, b""
        if isinstance(question, Renew) and question.name:
            name = question.name
            holder = next(iter(queue_of(trees, name)), None)
            if holder is None or holder.token != question.token:
                return None if behind else Result(Status.STALE_FENCE, 0)
            lease = holder.lease
        found = get_lease(trees, lease)
        if found is None:
            return None if behind else Result(Status.LEASE_NOT_FOUND, 0)
        time = self._time(now)
        if isinstance(question, Renew):
            if not belongs_to(trees, lease, rights):
                return None if behind else Result(Status.FORBIDDEN, 0)
            # The deadline is extended even if the response has to wait.
            self._set(lease, Expiry(time + found.ttl_ms / 1000, found.order, found.ttl_ms))
        if lease in self._busy:
            return None
        if behind and self._backlog.may_end(trees, lease, found):
            return None
        if behind and name and self._backlog.may_remove(trees, lease, queue_key(name, lease)):
            return None
        remaining_ms = self._backlog.remaining_ms(lease, found)
        if isinstance(question, TimeLeft):
            end = self._ends.get(lease)
            whole_ms = remaining_ms or found.ttl_ms
            left_ms = int((end.at - time) * 1000) if end is not None and end.order == found.order else whole_ms
            return Result(Status.OK, 0, pack_numbers((found.ttl_ms, max(0, left_ms))))
        if remaining_ms:
            self._shortened[lease] = found.order
            return None
        return Result(Status.OK, 0, pack_numbers((found.ttl_ms, lease) if name else (found.ttl_ms,)))

    def on_committed(self, payload: bytes, index: int, term: int) -> None:
        try:
            command = decode_operation(payload)
            self._backlog.add(command, index, term, own_term=term == self._term)
        except (msgspec.DecodeError, RecursionError):  # An undecodable command changes nothing when it is applied.
            return
        if isinstance(command, CheckpointLeases) and command.term == term:
            # From here on, `_backlog` tracks the checkpoint. A request about these leases therefore does not have to
            # wait until the checkpoint is applied.
            for lease, *_ in command.remaining:
                if self._busy.get(lease) == payload:
                    del self._busy[lease]

    def on_applied(self, index: int) -> None:
        self._backlog.applied(index)

    def on_settled(self, payload: bytes) -> None:
        command = decode_operation(payload)
        assert isinstance(command, (RevokeLease, CheckpointLeases))
        leases = [command.lease] if isinstance(command, RevokeLease) else [lease for lease, *_ in command.remaining]
        for lease in leases:
            # Compare by identity, because a later command for the lease can have the same bytes.
            if self._busy.get(lease) is payload:
                del self._busy[lease]

    def _time(self, now: float) -> float:
        """Returns the time on the lease clock, which does not advance while this process is paused."""
        self._stood_still += max(0.0, now - self._looked_at - LATE_SECONDS)
        self._looked_at = now
        return now - self._stood_still

    def _propose(self, command: RevokeLease | CheckpointLeases, leases: list[int]) -> bytes:
        payload = encode(command)
        self._busy.update(dict.fromkeys(leases, payload))
        return payload

    def _set(self, lease: int, end: Expiry) -> None:
        """Sets a lease's deadline.

        Renewing a lease does not update the heap of deadlines. When the old deadline is reached, the lease is put back
        into the heap with its new deadline.

        A lease that was granted again needs a new heap entry, because its new TTL may be shorter.
        """
        known = self._ends.get(lease)
        if known is None or known.order != end.order:
            heapq.heappush(self._due, (end.at, lease))
        self._ends[lease] = end

    def _learn(self, trees: Trees, time: float) -> None:
        """Loads the leases that were granted since the last call, and sets their deadlines.

        A deadline is `time` plus the remaining TTL from the lease's checkpoint. Without a checkpoint, the full TTL is
        used.
        """
        head = read_lease_metadata(trees)
        if head is None or head.order == self._seen:
            return
        begun = begun_after(trees, self._seen, MAX_LEARNED)
        for order, lease in begun:
            found = get_lease(trees, lease)
            assert found is not None, "the lease order index refers to a missing lease"
            at, known = time + (found.remaining_ms or found.ttl_ms) / 1000, self._ends.get(lease)
            if known is not None and known.order == order:
                at = max(at, known.at)
            self._set(lease, Expiry(at, order, found.ttl_ms))
        self._seen = begun[-1][0] if len(begun) == MAX_LEARNED else head.order

    def _expire(self, trees: Trees, time: float) -> list[bytes]:
        commands: list[bytes] = []
        while self._due and self._due[0][0] <= time and len(commands) < MAX_REVOKED:
            _, lease = heapq.heappop(self._due)
            end = self._ends.get(lease)
            if end is None:
                continue
            if end.at > time:
                heapq.heappush(self._due, (end.at, lease))
                continue
            if get_lease(trees, lease) is None:
                del self._ends[lease]
                continue
            heapq.heappush(self._due, (time + AGAIN_SECONDS, lease))
            if lease not in self._busy:
                commands.append(self._propose(RevokeLease(lease, self._term, end.order), [lease]))
        return commands

    def _visit(self, trees: Trees, time: float, now: float) -> list[tuple[int, int, int]]:
        """Examines the next few leases. Repeated calls examine every lease about once a minute.

        The method forgets the deadline of each revoked lease. It returns the leases whose TTL is above LONG_MS, so that
        the caller can write their remaining TTL to the log. Each item has the lease ID, the sequence number of the
        lease's grant, and the remaining TTL in milliseconds.
        """
        if not self._round:
            if now - self._round_at < ROUND_SECONDS:
                return []
            self._round_at, self._round = now, list(self._ends)
            if len(self._due) > 2 * len(self._ends) + MAX_LEARNED:
                self._due = [(end.at, lease) for lease, end in self._ends.items()]
                heapq.heapify(self._due)
        remaining = []
        for _ in range(len(self._ends) // 100 + 1):
            if not self._round:
                break
            lease = self._round.pop()
            end = self._ends.get(lease)
            if end is None or lease in self._busy:
                continue
            if get_lease(trees, lease) is None:
                del self._ends[lease]
            elif end.ttl_ms > LONG_MS and end.at > time:
                remaining.append((lease, end.order, max(1, int((end.at - time) * 1000))))
        return remaining
