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

A million keys can have a TTL, so most of their deadlines are kept in the state instead (see ttl_key_deadlines.py).

Details of safety rule 29 (lease timing):

* A TTL starts when the leader applies the grant. Only a lease that is about to expire gets a timer of its own.
* An expiry command has no effect in an entry of a different term, because the next leader has restarted the TTL. It
  also has none if a command has restarted the TTL since, which changes the lease's sequence number.
* At most 0.5 s of a pause of the leader counts toward a TTL, because keepalives may be waiting in its sockets.
* An expiry waits for the heartbeat round of the requests that have arrived, and each later retry extends the lease. In
  a burst, this starts only when the keepalive's turn comes.
* The leader responds to a keepalive only after its no-op and a heartbeat round (rule 9, linearizable reads), so a
  deposed leader renews nothing.
* A keepalive waits for a revocation that is in flight.
* Some keepalives are accepted beyond the limits for reads and writes, so a backlog cannot crowd them out.
"""

import heapq
from itertools import islice
from math import inf
from typing import Final

import msgspec
from msgspec import Struct

from oarlock.kv.commands import (
    CheckpointLeases,
    RevokeLease,
    StoreDeadlines,
    decode_operation,
    encode,
    pack_numbers,
    queue_key,
)
from oarlock.kv.leases.leases import (
    LeaseMetadata,
    LeaseRecord,
    get_lease,
    leases_granted_after,
    may_use_lease,
    queue_of,
    read_lease_metadata,
)
from oarlock.kv.leases.pending_lease_changes import LeaseBacklog
from oarlock.kv.leases.ttl_key_deadlines import Expiry, TtlKeyDeadlines
from oarlock.machine import Result, Status, Trees
from oarlock.machine.errors import StateDamaged
from oarlock.machine.interface import OnDamage
from oarlock.machine.permissions import Permissions

MAX_LOADED: Final = 5_000  # the maximum number of new leases that one call to `due_commands` loads
MAX_EXAMINED: Final = 6_000  # the deadlines that one call examines, including those of renewed and revoked leases
MAX_CLEARED: Final = 2_000  # the checkpoints that one call clears
MAX_REVOKED: Final = 200  # the revocations in flight, for which every later write has to wait
MAX_STORED_REVOKED: Final = 100  # the same for stored deadlines; with more, the followers fall behind and delay reads
MAX_ENDED: Final = 20_000  # If more deadlines belong to ended leases, the next round of checkpoints starts early.
RECHECK_SECONDS: Final = 1.0  # the delay before checking whether a proposed revocation has taken effect
LOOKAHEAD_SECONDS: Final = 0.2  # the longest time between calls to `due_commands` while leases exist
BATCH_SECONDS: Final = 0.01  # After a revocation, the leases that expire within this time share a log entry.
CHECKPOINT_ABOVE_MS: Final = 60_000  # Only leases with a longer TTL than this are checkpointed.
CHECKPOINT_SECONDS: Final = 60.0  # the interval between checkpoints
# If two calls to the lessor are further apart than this, the process was paused and could not read keepalives.
PAUSE_SECONDS: Final = 0.5


class Renew(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A keepalive request. Returns OK with the lease's full TTL in milliseconds, or LEASE_NOT_FOUND.

    If `name` is set, the request renews the lease that holds the lock `name`. The holder must have the fencing token
    `token`. The result is then OK with the TTL and the lease ID, or STALE_FENCE.
    """

    lease: int
    name: bytes = b""
    token: int = 0


class TimeLeft(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A request for the remaining time of a lease. Returns OK with the full and the remaining TTL in milliseconds."""

    lease: int


LeaseRequest = Renew | TimeLeft

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[LeaseRequest] = msgspec.msgpack.Decoder(LeaseRequest)


def encode_lease_request(request: LeaseRequest) -> bytes:
    return _encoder.encode(request)


def _raise(error: StateDamaged) -> None:
    raise error


def _has_ended(trees: Trees, lease: int, on_damage: OnDamage) -> bool:
    """A damaged lease counts as alive, and must not keep the other leases from expiring."""
    try:
        return get_lease(trees, lease) is None
    except StateDamaged as error:
        on_damage(error)
        return False


def _next_leases(
    trees: Trees, metadata: LeaseMetadata, order: int, *, of_ttl_keys: bool
) -> tuple[list[tuple[int, int]], int]:
    """Returns the next leases after the sequence number `order`, and the number after which to continue."""
    if order == metadata.order:
        return [], order
    granted = leases_granted_after(trees, order, MAX_LOADED, of_ttl_keys=of_ttl_keys)
    return granted, granted[-1][0] if len(granted) == MAX_LOADED else metadata.order


class Lessor:
    def __init__(self) -> None:
        self.start_term(0, 0.0)

    def start_term(self, term: int, now: float) -> None:
        self._term = term
        self._last_call_at = self._checkpointed_at = now
        self._paused_seconds = 0.0  # total seconds of process pauses, which do not count against any lease
        self._loaded_order = 0  # the `order` (see leases.py) of the last lease that has been loaded
        self._loaded_ttl_key = 0  # the same for the leases of TTL keys
        self._metadata: LeaseMetadata | None = None  # as of the last call to `load`
        self._unloaded: list[tuple[int, int]] = []  # the order and ID of each lease whose record was damaged
        self._expiries: dict[int, Expiry] = {}
        # A heap of (deadline, lease ID). A deadline in the heap may be too early, so `_expiries` is authoritative.
        self._deadlines: list[tuple[float, int]] = []
        self._in_flight: dict[int, bytes] = {}  # the command in flight for each lease
        self._revoking: set[int] = set()  # the leases whose command in flight is a revocation
        self._backlog = LeaseBacklog()
        self._ttl_keys = TtlKeyDeadlines(term, self._expiries, self._in_flight, self._backlog)
        self._checkpoints_to_clear: dict[
            int, int
        ] = {}  # the order of each renewed lease whose checkpoint must be cleared
        self._unvisited: list[int] = []  # the leases that the current checkpoint round has not visited yet
        self.due_at = inf

    def load(self, trees: Trees, now: float, on_damage: OnDamage = _raise) -> None:
        try:
            self._load_new_leases(trees, self._lease_time(now), on_damage)
        except StateDamaged as error:
            on_damage(error)
        if self._expiries:
            self.due_at = min(self.due_at, now + LOOKAHEAD_SECONDS)

    def due_commands(
        self, trees: Trees, now: float, on_damage: OnDamage = _raise, wait_seconds: float = 0.0
    ) -> list[bytes]:
        self.due_at = inf
        self.load(trees, now, on_damage)
        has_ttl_keys = self._metadata is not None and self._metadata.ttl_keys > 0
        if not self._expiries and not has_ttl_keys:
            return []
        time = self._lease_time(now)
        commands = self._revoke_expired(trees, time, wait_seconds, on_damage)
        if has_ttl_keys:
            commands += self._revoke_stored(trees, time - wait_seconds, on_damage)
        if len(self._revoking) >= MAX_STORED_REVOKED:
            self.due_at = min(self.due_at, now + BATCH_SECONDS)
        renewed = (item for item in self._checkpoints_to_clear.items() if item[0] not in self._in_flight)
        remaining = [(lease, order, 0) for lease, order in islice(renewed, MAX_CLEARED)]
        self._checkpoints_to_clear.clear()  # The other leases are added again when their keepalives are retried.
        remaining += self._collect_checkpoints(trees, time, now, on_damage)
        if remaining:
            commands.append(
                self._propose(CheckpointLeases(self._term, tuple(remaining)), [lease for lease, *_ in remaining])
            )
        if has_ttl_keys and (store := self._ttl_keys.due_command(trees, time, on_damage)) is not None:
            commands.append(self._propose(store, [lease for lease, *_ in store.remaining]))
        if has_ttl_keys and self._ttl_keys.is_full:
            self.due_at = now + BATCH_SECONDS
        if len(self._deadlines) > 2 * len(self._expiries) + MAX_LOADED:
            self._deadlines = [(expiry.deadline, lease) for lease, expiry in self._expiries.items()]
            heapq.heapify(self._deadlines)
        return commands

    def handle_request(
        self, payload: bytes, trees: Trees, now: float, permissions: Permissions | None = None, *, behind: bool = False
    ) -> Result | None:
        request = _decoder.decode(payload)
        lease, name, token = request.lease, b"", 0
        if isinstance(request, Renew) and request.name:
            name, token = request.name, request.token
            holder = next(iter(queue_of(trees, name)), None)
            if holder is None or holder.token != request.token:
                return None if behind else Result(Status.STALE_FENCE, 0)
            lease = holder.lease
        record = get_lease(trees, lease)
        if record is None:
            return None if behind else Result(Status.LEASE_NOT_FOUND, 0)
        time = self._lease_time(now)
        if isinstance(request, Renew):
            if not may_use_lease(trees, lease, permissions):
                return None if behind else Result(Status.FORBIDDEN, 0)
            # The deadline is extended even if the response has to wait.
            self._set_expiry(lease, record, time + record.ttl_ms / 1000)
        if lease in self._in_flight:
            return None
        if behind and self._backlog.may_end(trees, lease, record):
            return None
        if behind and name and self._backlog.may_remove(lease, queue_key(name, lease), token):
            return None
        remaining_ms = self._backlog.remaining_ms(lease, record)
        if isinstance(request, TimeLeft):
            expiry, left_ms = self._expiries.get(lease), remaining_ms or record.ttl_ms
            if expiry is not None and expiry.order == record.order:
                left_ms = int((expiry.deadline - time) * 1000)
            elif record.deadline_ms:
                left_ms = record.deadline_ms - self._ttl_keys.clock_ms(trees, time)
            return Result(Status.OK, 0, pack_numbers((record.ttl_ms, max(0, min(left_ms, record.ttl_ms)))))
        if remaining_ms:
            self._checkpoints_to_clear[lease] = record.order
            return None
        return Result(Status.OK, 0, pack_numbers((record.ttl_ms, lease) if name else (record.ttl_ms,)))

    def on_committed(self, payload: bytes, index: int, term: int) -> None:
        try:
            command = decode_operation(payload)
            self._backlog.add(command, index, term, own_term=term == self._term)
        except msgspec.DecodeError, RecursionError:  # An undecodable command changes nothing when it is applied.
            return
        if isinstance(command, CheckpointLeases) and command.term == term:
            # From here on, `_backlog` tracks the checkpoint. A request about these leases therefore does not have to
            # wait until the checkpoint is applied.
            for lease, *_ in command.remaining:
                if self._in_flight.get(lease) == payload:
                    del self._in_flight[lease]

    def on_applied(self, index: int) -> None:
        self._backlog.discard_applied(index)

    def on_settled(self, payload: bytes) -> None:
        command = decode_operation(payload)
        assert isinstance(command, (RevokeLease, CheckpointLeases, StoreDeadlines))
        if isinstance(command, StoreDeadlines):
            self._ttl_keys.on_settled()
        leases = [command.lease] if isinstance(command, RevokeLease) else [lease for lease, *_ in command.remaining]
        for lease in leases:
            # Compare by identity, because a later command for the lease can have the same bytes.
            if self._in_flight.get(lease) is payload:
                del self._in_flight[lease]
                self._revoking.discard(lease)

    def _lease_time(self, now: float) -> float:
        """Returns the time on the lease clock, which does not advance while this process is paused."""
        self._paused_seconds += max(0.0, now - self._last_call_at - PAUSE_SECONDS)
        self._last_call_at = now
        return now - self._paused_seconds

    def _propose(self, command: RevokeLease | CheckpointLeases | StoreDeadlines, leases: list[int]) -> bytes:
        payload = encode(command)
        self._in_flight.update(dict.fromkeys(leases, payload))
        return payload

    def _set_expiry(self, lease: int, record: LeaseRecord, deadline: float) -> None:
        """Sets a lease's deadline.

        Renewing a lease does not update the heap of deadlines. When the old deadline is reached, the lease is put back
        into the heap with its new deadline.

        A lease that was granted again needs a new heap entry, because its new TTL may be shorter.
        """
        previous = self._expiries.get(lease)
        if previous is None or previous.order != record.order:
            heapq.heappush(self._deadlines, (deadline, lease))
        self._expiries[lease] = Expiry(deadline, record.order, record.ttl_ms)
        if record.deadline_ms is not None:
            self._ttl_keys.add(lease)

    def _load_new_leases(self, trees: Trees, time: float, on_damage: OnDamage) -> None:
        """Loads the leases that were granted since the last call, and sets their deadlines.

        A deadline is `time` plus the remaining TTL from the lease's checkpoint. Without a checkpoint, the full TTL is
        used.
        """
        metadata = self._metadata = read_lease_metadata(trees)
        self._ttl_keys.start_clock(metadata.clock_ms if metadata else 0, time)
        if metadata is None:
            return
        granted, loaded_order = _next_leases(trees, metadata, self._loaded_order, of_ttl_keys=False)
        ttl_keys, loaded_ttl_key = list[tuple[int, int]](), self._loaded_ttl_key
        if metadata.ttl_keys and not self._ttl_keys.is_full:
            ttl_keys, loaded_ttl_key = _next_leases(trees, metadata, loaded_ttl_key, of_ttl_keys=True)
        unloaded = []
        for order, lease in (*self._unloaded, *granted, *ttl_keys):
            try:
                record = get_lease(trees, lease)
            except StateDamaged as error:
                on_damage(error)
                unloaded.append((order, lease))
                continue
            if (order, lease) in self._unloaded and (record is None or record.order != order):
                continue  # The lease has ended since the repair.
            assert record is not None, "the lease order index refers to a missing lease"
            deadline, previous = time + (record.remaining_ms or record.ttl_ms) / 1000, self._expiries.get(lease)
            if previous is not None and previous.order == order:
                deadline = max(deadline, previous.deadline)
            self._set_expiry(lease, record, deadline)
        self._unloaded, self._loaded_order, self._loaded_ttl_key = unloaded, loaded_order, loaded_ttl_key

    def _revoke_expired(self, trees: Trees, time: float, wait_seconds: float, on_damage: OnDamage) -> list[bytes]:
        """Returns the revocations that are due, and sets `due_at` if another one is due within LOOKAHEAD_SECONDS.

        Renewed and revoked leases are sorted out in advance, so that only a real expiry wakes the member. A lease that
        ended within the last `wait_seconds` is kept, because its keepalive may be waiting.
        """
        commands: list[bytes] = []
        for _ in range(MAX_EXAMINED):
            if not self._deadlines or len(self._revoking) >= MAX_REVOKED:
                break
            deadline, lease = self._deadlines[0]
            if deadline > time + LOOKAHEAD_SECONDS:
                break
            expiry = self._expiries.get(lease)
            if expiry is not None and expiry.deadline > deadline:
                heapq.heapreplace(self._deadlines, (expiry.deadline, lease))
                continue
            if expiry is None or _has_ended(trees, lease, on_damage):
                heapq.heappop(self._deadlines)
                self._expiries.pop(lease, None)
                continue
            if deadline > time - wait_seconds:
                earliest = time + BATCH_SECONDS if commands or deadline <= time else time
                self.due_at = self._paused_seconds + max(deadline, earliest)
                break
            heapq.heappop(self._deadlines)
            heapq.heappush(self._deadlines, (time + RECHECK_SECONDS, lease))
            if lease not in self._in_flight:
                commands.append(self._revoke(lease, expiry.order))
        return commands

    def _revoke_stored(self, trees: Trees, time: float, on_damage: OnDamage) -> list[bytes]:
        """Returns the revocations of the TTL keys whose stored deadline had passed at `time`.

        They get only a part of the revocations in flight, so that a million of them delay no lock.
        """
        commands: list[bytes] = []
        try:
            for lease, order in islice(self._ttl_keys.expired(trees, time), MAX_EXAMINED):
                if len(self._revoking) >= MAX_STORED_REVOKED:
                    break
                if lease in self._in_flight:
                    continue
                if (expiry := self._expiries.get(lease)) is None or expiry.order != order:
                    commands.append(self._revoke(lease, order))
                elif expiry.deadline > time:  # A keepalive has extended the lease, and was abandoned.
                    self._checkpoints_to_clear[lease] = order
        except StateDamaged as error:
            on_damage(error)
        return commands

    def _revoke(self, lease: int, order: int) -> bytes:
        self._revoking.add(lease)
        return self._propose(RevokeLease(lease, self._term, order), [lease])

    def _collect_checkpoints(
        self, trees: Trees, time: float, now: float, on_damage: OnDamage
    ) -> list[tuple[int, int, int]]:
        """Examines the next few leases. Repeated calls examine every lease about once a minute.

        The method forgets the deadline of each revoked lease. It returns the leases whose TTL is above
        CHECKPOINT_ABOVE_MS, so that the caller can write their remaining TTL to the log. Each item has the lease ID,
        the sequence number of the lease's grant, and the remaining TTL in milliseconds.
        """
        if not self._unvisited:
            leases = self._metadata.leases - self._metadata.ttl_keys if self._metadata else 0
            ended = len(self._expiries) - len(self._ttl_keys) - leases
            if now - self._checkpointed_at < CHECKPOINT_SECONDS and ended <= MAX_ENDED:
                return []
            self._checkpointed_at, self._unvisited = now, list(self._expiries)
        remaining = []
        for _ in range(len(self._expiries) // 100 + 1):
            if not self._unvisited:
                break
            lease = self._unvisited.pop()
            expiry = self._expiries.get(lease)
            if expiry is None or lease in self._in_flight:
                continue
            if _has_ended(trees, lease, on_damage):
                del self._expiries[lease]
            elif expiry.ttl_ms > CHECKPOINT_ABOVE_MS and expiry.deadline > time:
                remaining.append((lease, expiry.order, max(1, int((expiry.deadline - time) * 1000))))
        return remaining
