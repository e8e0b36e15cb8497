"""Serves leader-only requests, such as lease keepalives, from the state machine's in-memory `LeaderState`.

This module also proposes the commands that the `LeaderState` generates, such as lease expirations. A read round is
the exchange in which a quorum confirms that this member is still the leader (ReadIndex).

Invariants:
* A request is served only after a read round, and that round must have started after the request arrived. The
  `LeaderState` must also have been initialized for the current term. A deposed leader therefore serves nothing, even if
  it does not know that it was deposed. See safety rule 9 (linearizable reads).
* A request does not wait until all committed entries are applied, because that can take longer than a lease's TTL.
  Instead, the `LeaderState` previews the unapplied entries, and decides whether the request depends on them.
* If a request cannot be served yet, it is retried at every tick and whenever more entries have been applied.
* A burst of requests is served and retried in steps (safety rule 53, fair sharing).
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Final

import msgspec

from oarlock.base.event_logging import log
from oarlock.machine.command import MEMBER, Command, Result, decode_batch
from oarlock.machine.environment import Environment
from oarlock.machine.errors import DAMAGE_ERRORS, ReaderUnavailable
from oarlock.machine.interface import LeaderState, Trees
from oarlock.peers.messages import RESULT, Forward, ForwardedCommand, ForwardReply, ForwardResult
from oarlock.raft.state import Role
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.context import Context
from oarlock.runtime.errors import DamagedState, RequestError, leader_changed
from oarlock.runtime.replica.forwarding import ForwardSlot, PendingWrite, leader_requests_of
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.replica.types import ResultWaiter
from oarlock.runtime.request_failures import report_callback_failure, request_error
from oarlock.runtime.sharing.fair_queue import Flow

# the total size of the entries that the `LeaderState` previews in one event loop iteration
PREVIEW_BYTES: Final = 64 << 10
ENTRY_BYTES: Final = 64  # the overhead that is counted for each entry, in addition to its data
MAX_SERVED: Final = 1024  # Further requests of the same read round are deferred.
STEP_REQUESTS: Final = 128  # the deferred requests that are retried in one step
FLOW: Final[Flow] = ("leader requests",)


class OwnCommandWaiter:
    """Receives the outcome of a command that the `LeaderState` generated, such as a lease expiration."""

    __slots__ = ("_leader_state", "_payload")

    def __init__(self, leader_state: LeaderState, payload: bytes) -> None:
        self._leader_state, self._payload = leader_state, payload

    def done(self) -> bool:
        return False

    def set_result(self, result: Result) -> None:
        self._leader_state.on_settled(self._payload)

    def set_exception(self, error: RequestError) -> None:
        log.debug("housekeeping_delayed", why=error.message)
        self._leader_state.on_settled(self._payload)


class LeaderRequests:
    """`submit` queues a command of the `LeaderState` as a write, and raises RequestError."""

    def __init__(
        self,
        context: Context,
        replica: Replica,
        environment: Callable[[], Environment],
        submit: Callable[[Command, ResultWaiter], None],
    ) -> None:
        self._context, self._replica, self._environment, self._submit = context, replica, environment, submit
        self._leader_state = context.machine.leader_state()
        self._term = 0  # the term that the `LeaderState` was initialized for
        # The `LeaderState` knows every entry up to this index, from the state or from `_preview`.
        self._previewed_index = 0
        # The `LeaderState` cannot preview the entry at this index, so requests wait until it is applied.
        self._barrier_index = 0
        self._retry_due = False
        # The requests that cannot be served yet, each with the commit index at the end of its read round.
        self.deferred: deque[tuple[int, PendingWrite]] = deque()
        self._unvisited = 0  # the number of requests at the front of `deferred` that still have to be retried
        self._has_next_step = False
        self._loaded_digest = b""  # the `leader_digest` of the state that the `LeaderState` has last loaded
        self.due_at = inf  # when `tick` must be called, in addition to the regular calls
        self._served_until = -inf  # Every request that had arrived at this time has been served.
        self._sampled_at = -inf  # the next value of `_served_until`

    def applied(self) -> None:
        """Call this method after entries have been applied."""
        if self.deferred:
            self.retry()
        environment = self._environment()
        if environment.leader_digest == self._loaded_digest:
            return
        self._loaded_digest = environment.leader_digest
        leader_state, now = self._leader_state, self._context.now()
        if leader_state and self._check_leadership(leader_state, now) and environment.applied.term == self._term:
            with suppress(DamagedState, ReaderUnavailable), environment.reader() as trees:
                leader_state.load(trees, now, environment.on_damage)
                self.due_at = leader_state.due_at

    def tick(self, now: float) -> None:
        leader_state, self.due_at = self._leader_state, inf
        if self.deferred:
            self.retry()
        if leader_state is None or not self._check_leadership(leader_state, now):
            return
        applied = self._environment().applied
        leader_state.on_applied(applied.index)
        if applied.term != self._term:
            return
        self._note_served(now)
        payloads: list[bytes] = []
        with suppress(DamagedState, ReaderUnavailable), self._environment().reader() as trees:
            wait_seconds = now - self._served_until
            payloads = leader_state.due_commands(
                trees, self._context.now(), self._environment().on_damage, wait_seconds
            )
            self.due_at = leader_state.due_at
        access = self._environment().access
        for payload in payloads:
            try:
                self._submit(access.build_command(MEMBER, payload), OwnCommandWaiter(leader_state, payload))
            except RequestError:
                leader_state.on_settled(payload)

    def _note_served(self, now: float) -> None:
        """Advances `_served_until`. An arrival time would not do, because the request may have waited in a socket."""
        oldest_at = self._replica.oldest_leader_request_at
        if oldest_at == inf:
            self._served_until = self._sampled_at = now
        elif oldest_at > self._sampled_at:
            self._served_until, self._sampled_at = self._sampled_at, now

    def _check_leadership(self, leader_state: LeaderState, now: float) -> bool:
        core = self._replica.core
        is_leader = core.role is Role.LEADER and core.noop_committed
        if self.deferred and (not is_leader or core.term != self._term):
            self.stop(leader_changed())
        if is_leader and core.term != self._term:
            self._term, self._previewed_index, self._barrier_index = core.term, 0, 0
            leader_state.start_term(core.term, now)
        return is_leader

    def serve(self, requests: Sequence[PendingWrite | Forward]) -> None:
        """Serves leader-only requests, such as keepalives, after a quorum has confirmed that this member is the leader.

        A request is served even if some committed entries are not applied yet, unless it depends on those entries.
        """
        leader_state = self._leader_state
        now, index = self._context.now(), self._replica.core.commit_index
        if leader_state is None or not self._check_leadership(leader_state, now):
            for request in requests:
                self.reject(request, leader_changed())
            return
        if not self._environment().is_readable():
            for request in requests:
                self.reject(request, _leader_damaged())
            return
        self._preview(leader_state)
        try:
            self._serve_batch(leader_state, requests, index, now)
        except ReaderUnavailable as error:
            for request in requests:
                self.reject(request, request_error(error))

    def _serve_batch(
        self, leader_state: LeaderState, requests: Sequence[PendingWrite | Forward], index: int, now: float
    ) -> None:
        served = 0
        with self._environment().reader() as trees:
            for request in requests:
                if served >= MAX_SERVED:
                    rest = (request,) if isinstance(request, PendingWrite) else leader_requests_of(request)
                    self.deferred.extend([(index, pending) for pending in rest])
                    self._unvisited = len(self.deferred)
                    continue
                served += 1 if isinstance(request, PendingWrite) else len(request.commands)
                if isinstance(request, PendingWrite):
                    self._respond_or_defer(
                        request, index, self._evaluate(leader_state, request.command, index, trees, now)
                    )
                    continue
                results = [self._evaluate(leader_state, command, index, trees, now) for command in request.commands]
                outcome = tuple(
                    [ForwardResult(RESULT, r.status, r.revision, r.body) for r in results if type(r) is Result]
                )
                if len(outcome) == len(results):
                    self._reply(ForwardReply(request.to, request.sender, request.request, outcome))
                    continue
                for pending, result in zip(leader_requests_of(request), results, strict=True):
                    self._respond_or_defer(pending, index, result)
        self._submit_next_step()

    def retry(self) -> None:
        """Retries the requests that could not be served yet. If there are many, it continues in later steps."""
        self._unvisited = len(self.deferred)
        if not self._has_next_step:
            self._retry_step()

    def _submit_next_step(self) -> None:
        if self._unvisited and not self._has_next_step:
            self._has_next_step = True
            self._context.scheduler.submit(FLOW, self._retry_step)

    def _retry_step(self) -> None:
        self._has_next_step = False
        leader_state = self._leader_state
        now = self._context.now()
        if leader_state is None or not self.deferred or not self._check_leadership(leader_state, now):
            return
        if not self._environment().is_readable():
            self.stop(_leader_damaged())
            return
        self._preview(leader_state)
        deferred = [self.deferred.popleft() for _ in range(min(self._unvisited, STEP_REQUESTS))]
        self._unvisited -= len(deferred)
        self._submit_next_step()
        try:
            with self._environment().reader() as trees:
                for index, pending in deferred:
                    if isinstance(pending.waiter, ForwardSlot) or not pending.waiter.done():
                        self._respond_or_defer(
                            pending, index, self._evaluate(leader_state, pending.command, index, trees, now)
                        )
        except ReaderUnavailable as error:
            for _, pending in deferred:
                self._respond(pending, request_error(error))

    def _retry_next_iteration(self) -> None:
        self._retry_due = False
        self.retry()

    def _preview(self, leader_state: LeaderState) -> None:
        """Passes the entries that are committed but not yet applied to the `LeaderState`. Each entry is passed once."""
        core, applied = self._replica.core, self._environment().applied.index
        leader_state.on_applied(applied)
        self._previewed_index = max(self._previewed_index, applied)
        remaining_bytes = PREVIEW_BYTES
        # While a snapshot waits to be applied, its entries are not in the log and cannot be previewed.
        while core.first_index <= self._previewed_index + 1 <= core.commit_index:
            if remaining_bytes <= 0:
                if not self._retry_due:
                    self._retry_due = True
                    self._context.loop.call_soon(self._retry_next_iteration)
                return
            self._previewed_index += 1
            (entry,) = core.entries(self._previewed_index, self._previewed_index)
            remaining_bytes -= len(entry.data) + ENTRY_BYTES
            if entry.kind == EntryKind.COMMANDS:
                try:
                    self._preview_entry(leader_state, entry)
                except MemoryError:
                    self._barrier_index = entry.index

    def _preview_entry(self, leader_state: LeaderState, entry: Entry) -> None:
        try:
            commands = decode_batch(entry.data).commands
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:  # The member will stop at this entry.
            self._barrier_index = entry.index
            return
        for command in commands:
            if not command.of_access:
                leader_state.on_committed(command.payload, entry.index, entry.term)
            elif entry.term != self._term:  # An earlier leader may have acknowledged this change of permissions.
                self._barrier_index = entry.index

    def _evaluate(
        self, leader_state: LeaderState, request: Command | ForwardedCommand, index: int, trees: Trees, now: float
    ) -> Result | RequestError | None:
        access, applied = self._environment().access, self._environment().applied.index
        behind = applied < index
        if behind and (self._previewed_index < index or applied < self._barrier_index):
            return None
        if access.on and access.rejects(request.by, self._context.host.wall_ms()):
            return None if behind else Result(access.rejection(request.by), 0)
        try:
            return leader_state.handle_request(
                request.payload, trees, now, access.permissions_of(request.by), behind=behind
            )
        except DAMAGE_ERRORS as error:
            self._environment().on_damage(error)
            return _leader_damaged()
        except Exception as error:
            return request_error(error)

    def _respond_or_defer(self, pending: PendingWrite, index: int, result: Result | RequestError | None) -> None:
        if result is None:
            self.deferred.append((index, pending))
        else:
            self._respond(pending, result)

    def reject(self, request: PendingWrite | Forward, error: RequestError) -> None:
        """Rejects one leader-only request, or all the requests that another member forwarded in one message."""
        for pending in (request,) if isinstance(request, PendingWrite) else leader_requests_of(request):
            self._respond(pending, error)

    def _reply(self, message: ForwardReply) -> None:
        self._replica.outputs.send(message)
        self._context.wake()

    def _respond(self, pending: PendingWrite, outcome: Result | RequestError) -> None:
        """Delivers the outcome of a request to a local client, or to the member that forwarded the request."""
        context, replica, waiter = self._context, self._replica, pending.waiter
        if isinstance(waiter, ForwardSlot):
            if isinstance(outcome, RequestError):
                replica.outputs.reject(waiter, outcome)
            else:
                replica.outputs.resolve(waiter, outcome)
            context.wake()
            return
        try:
            if waiter.done():
                return
            if not isinstance(outcome, RequestError):
                waiter.set_result(outcome)
            elif outcome.code == "no_leader" and replica.writes.requeue_leader_request(pending, context.now()):
                context.wake()
            else:
                waiter.set_exception(outcome)
        except Exception as error:
            report_callback_failure(error)

    def stop(self, error: RequestError) -> None:
        deferred, self.deferred, self._unvisited = self.deferred, deque(), 0
        self._context.scheduler.for_each(FLOW, deferred, lambda item: self._respond(item[1], error))


def _leader_damaged() -> DamagedState:
    return DamagedState("the request needs data that is damaged on the leader")
