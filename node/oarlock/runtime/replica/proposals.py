"""Tracks each write from the client's request to its result.

On the leader, a batch of writes becomes a log entry. On a follower, it becomes a forward, which is a message that
passes the batch to the leader. Leader-only requests (`leader_requests`), such as keepalives, are queued and forwarded
in the same way, but are never written to the log.

Invariants:
* In each iteration, the queued writes become one log entry or one forward. See safety rule 32 (entry batching).
* A forward takes only one hop. If a write may have been sent, it is never sent again, unless the receiver reports that
  it did not propose the write.
* A rejection has the outcome `not_applied` only if the write can never be applied. See safety rule 8 (write outcomes).
* A write whose client has left is neither proposed nor forwarded, because that client may have moved on.

Details of safety rules 8 (write outcomes) and 32 (entry batching):

* The outcome is `unknown` if the entry was truncated or is covered by an installed snapshot, if the leader stepped down
  or the member stops, or if the connection broke after forwarding. It is also `unknown` if an earlier command of the
  same request has changed the state.
* An entry holds at most 1 MiB or 512 commands, or one larger command. At most 64 MiB of writes are in flight on a
  member, and further writes wait for admission within the memory budget. The leader takes forwarded writes up to twice
  that limit. It returns others unproposed, and their sender forwards them again for up to 3 s.
"""

from collections import deque
from collections.abc import Callable, Sequence
from itertools import chain

from oarlock.machine.auth.users import deletes_expired_tokens
from oarlock.machine.command import Batch, Command, Result, Status, encode_batch
from oarlock.peers.messages import RESULT, Forward, ForwardReply
from oarlock.raft.core import Core
from oarlock.raft.errors import Busy
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, Entry, NodeId
from oarlock.runtime.errors import (
    DamagedState,
    RequestError,
    client_left,
    clock_ahead,
    leader_changed,
    no_leader,
    out_of_space,
    overloaded,
    stopping,
    unknown_outcome,
    version_not_active,
)
from oarlock.runtime.replica.clock_comparison import COMPARISON_SECONDS
from oarlock.runtime.replica.forwarding import (
    COMMAND_OVERHEAD_BYTES,
    Forwards,
    ForwardSlot,
    PendingWrite,
    ProposedBatch,
    from_wire,
    unpack,
)
from oarlock.runtime.replica.outputs import Outputs
from oarlock.runtime.replica.pause_recovery import PauseRecovery
from oarlock.runtime.replica.peer_reports import PeerReports
from oarlock.runtime.replica.types import NO_CLIENT, Client, ReplicaLimits, Waiter
from oarlock.runtime.request_failures import request_error

NEVER = float("inf")


class Proposals:
    def __init__(
        self,
        core: Core,
        limits: ReplicaLimits,
        outputs: Outputs,
        reports: PeerReports,
        pause: PauseRecovery,
        first_number: int,
        queue_leader_request: Callable[[PendingWrite | Forward, float], None],
        may_have_expired_tokens: Callable[[], bool],
    ) -> None:
        """On the leader, `queue_leader_request` is called for each leader-only request, such as a keepalive."""
        self.draining = False  # New commands are rejected while this is set.
        self.awaits_version = True  # Commands stay queued, because the cluster version is too old for this release.
        self.is_stalled = False  # This member cannot apply entries, because its state is damaged.
        self.needs_trial = False  # The state is damaged, so the leader's queue is emptied by `take`.
        self.in_flight_bytes = 0
        self.finished_batches = 0  # This number grows while the cluster completes this member's writes.
        self._core, self._limits, self._outputs, self._reports = core, limits, outputs, reports
        self._pause, self._queue_leader_request = pause, queue_leader_request
        self._may_have_expired_tokens = may_have_expired_tokens
        self._awaiting_clocks: list[PendingWrite] = []  # Each tick returns these writes to the queue.
        self._lowest_limit_bytes = min(limits.in_flight_bytes, limits.forwarded_bytes)
        self.queue: deque[PendingWrite] = deque()
        self.leader_requests: deque[PendingWrite] = deque()
        self._leader_requests_due = False  # whether the batch of leader-only requests is due to be sent
        self._leader_requests_sent_at = -NEVER  # when the previous batch was sent, if it had several requests
        self._batch_due = False  # whether the oldest queued write has waited long enough for a larger batch
        self._proposed: dict[int, ProposedBatch] = {}  # by index
        self._forwards = Forwards(first_number)
        # a leader that is unreachable or has stepped down; nothing is sent to it
        self._unreachable_leader: NodeId = NOBODY
        self._leader_is_full = False  # whether that leader has returned writes because it has too many
        self._log_is_full = False  # The Raft core has rejected a batch, which waits for the next commit or tick.
        # The next four attributes concern state machines whose commands the leader executes (runtime/custom/commands).
        self.may_conflict = False  # whether the leader can execute the commands of this state machine
        self.executes = False  # If this is set, the leader's queue is emptied by `take` instead of `flush`.
        self.executor_busy = False
        self.conflicts = 0

    def submit(
        self,
        command: Command,
        waiter: Waiter,
        now: float,
        *,
        grows: bool = True,
        is_leader_request: bool = False,
        seconds: float = 0.0,
        client: Client = NO_CLIENT,
    ) -> None:
        """Queues a command for the next iteration.

        Set `grows` if the command may need more disk space. A cluster that is low on space rejects such commands.

        If the member is stopping or overloaded, this method raises RequestError and queues nothing. Every other outcome
        is delivered to `waiter`.
        """
        if self.draining:
            raise stopping()
        if self.is_stalled:
            raise DamagedState("this member or its leader cannot apply writes, because its state is damaged")
        size = len(command.payload) + COMMAND_OVERHEAD_BYTES
        total = self.in_flight_bytes + size
        if total > self._lowest_limit_bytes and total > self._limit_for(waiter, is_leader_request):
            raise overloaded(
                f"{self.in_flight_bytes >> 20} MiB of writes are in flight at this member; retry at a lower rate"
            )
        self.in_flight_bytes += size
        (self.leader_requests if is_leader_request else self.queue).append(
            PendingWrite(command, waiter, grows, now, size, is_leader_request, None, seconds, client)
        )

    def has_room(self, command: Command) -> bool:
        """Returns True if a local write is within the limit on the bytes in flight."""
        return self.in_flight_bytes + len(command.payload) + COMMAND_OVERHEAD_BYTES <= self._limits.in_flight_bytes

    def _limit_for(self, waiter: Waiter, is_leader_request: bool) -> int:
        """Forwarded writes get up to twice the limit, because their senders have already admitted them."""
        if isinstance(waiter, ForwardSlot) and not is_leader_request:
            return min(2 * self._limits.in_flight_bytes, self._limits.forwarded_bytes)
        is_doubled = isinstance(waiter, ForwardSlot) or (is_leader_request and self._core.role is Role.LEADER)
        extra_bytes = self._limits.leader_request_bytes if is_leader_request else 0
        return self._limits.in_flight_bytes * (2 if is_doubled else 1) + extra_bytes

    def requeue_leader_request(self, pending: PendingWrite, now: float) -> bool:
        """Requeues a local leader-only request that this member could not serve because it lost its leadership.

        Returns False, and queues nothing, if the request has waited too long or the member is stopping.
        """
        if self.draining or self._has_waited_too_long(pending, now):
            return False
        self.in_flight_bytes += pending.size
        self.leader_requests.append(pending)
        return True

    def _has_waited_too_long(self, pending: PendingWrite, now: float) -> bool:
        return now - max(pending.at, self._pause.resumed_at) > self._limits.leaderless_seconds

    # -- iterations -------------------------------------------------------------------------------------------------

    def flush(self, now: float, wall_ms: Callable[[], int]) -> None:
        """Proposes the queued commands, or forwards them to the leader. Without a leader, they stay queued."""
        self.update_due_flags(now)
        if not self.has_leader:
            return
        requests_due = bool(self.leader_requests) and self._leader_requests_due
        if requests_due:
            self._leader_requests_sent_at = now if len(self.leader_requests) > 1 else -NEVER
        if self._core.role is not Role.LEADER:
            self._forward(self.queue, now)
            if requests_due:
                self._forward(self.leader_requests, now)
            return
        while requests_due and self.leader_requests:
            pending = self.leader_requests.popleft()
            self.in_flight_bytes -= pending.size
            self._queue_leader_request(pending, now)
        if self.queue and not (self._delays_batch or self.executes or self.needs_trial or self._log_is_full):
            self._propose(now, wall_ms())

    @property
    def has_leader(self) -> bool:
        """Whether a leader can take the queued commands now.

        On a follower, this is true if the leader is known and reachable. On the leader, it is true unless a leadership
        transfer is in progress. After a pause of this member, the leader must first be confirmed. A new cluster, or one
        with old data, must first activate its version (safety rule 34, mixed versions).
        """
        core = self._core
        if self._pause.holds_writes or self.awaits_version:
            return False
        if core.role is Role.LEADER:
            return not core.transferring
        return core.leader not in (NOBODY, self._unreachable_leader)

    @property
    def has_work(self) -> bool:
        """Whether `flush` would do anything now."""
        is_waiting = self.executor_busy if self.executes else self.needs_trial or self._log_is_full
        is_blocked = is_waiting and self._core.role is Role.LEADER
        ready = (self.leader_requests and self._leader_requests_due) or (
            self.queue and not is_blocked and not self._delays_batch
        )
        return bool(ready) and self.has_leader

    @property
    def has_first_batch(self) -> bool:
        """Whether the queued commands should be sent as a batch now, without waiting for more.

        This is true if the queue has at least `first_batch_commands` commands, and none of the entries that this member
        proposed is still waiting to be applied.
        """
        return not self._proposed and len(self.queue) >= self._limits.first_batch_commands

    @property
    def has_unapplied(self) -> bool:
        return bool(self._proposed)

    @property
    def flush_at(self) -> float:
        """The time at which the driver must call `flush` to send the delayed commands.

        Commands are delayed briefly so that more commands can join their batch. The value is NEVER if no command is
        being delayed.
        """
        at = self.queue[0].at + self._limits.batch_delay_seconds if self.queue and self._delays_batch else NEVER
        return at if self._leader_requests_due else min(at, self.leader_requests_due_at)

    @property
    def leader_requests_due_at(self) -> float:
        """The time at which the queued leader-only requests, such as keepalives, may be sent.

        Batches are normally at least `leader_request_delay_seconds` apart, so that one batch carries many requests. A
        batch that has reached `leader_request_batch` requests is sent immediately. So is the one after a single
        request, which shows that waiting would gain nothing.
        """
        if not self.leader_requests:
            return NEVER
        enough = len(self.leader_requests) >= self._limits.leader_request_batch
        return -NEVER if enough else self._leader_requests_sent_at + self._limits.leader_request_delay_seconds

    @property
    def commands_forwarded(self) -> int:
        return self._forwards.commands

    def proposal(self, index: int, term: int) -> tuple[int, float] | None:
        """Returns how many commands the entry at `index` holds and when this member proposed it, for metrics.

        Returns None if this member did not propose the entry in `term`, or has already applied it.
        """
        batch = self._proposed.get(index)
        return (len(batch.pending), batch.at) if batch is not None and batch.term == term else None

    def admitted_seconds(self, since: float) -> float:
        """Adds up the estimates of the queued writes, and of the unfinished writes that were sent in this term."""
        term, batches = self._core.term, [*self._proposed.values(), *self._forwards]
        sent = [batch.pending for batch in batches if batch.term == term and batch.at > since]
        estimates: list[float] = [pending.seconds for pending in chain(self.queue, *sent)]
        return sum(estimates)

    def commit_wait_seconds(self, now: float) -> float:
        """Returns how long this member's oldest uncommitted proposal has waited for a majority, or 0 if it has none."""
        commit = self._core.commit_index
        return next((now - batch.at for index, batch in self._proposed.items() if index > commit), 0.0)

    def update_due_flags(self, now: float) -> None:
        """Marks the queued commands as ready to send if they have waited long enough for a larger batch."""
        self._batch_due = bool(self.queue) and now >= self.queue[0].at + self._limits.batch_delay_seconds
        self._leader_requests_due = bool(self.leader_requests) and now >= self.leader_requests_due_at

    @property
    def _delays_batch(self) -> bool:
        """Whether this leader is briefly delaying a small batch to collect more commands.

        The leader does this only while an earlier entry is in flight.
        """
        if not self._proposed or self._batch_due:
            return False
        is_small = 0 < len(self.queue) < self._limits.small_batch_commands
        return is_small and self._core.role is Role.LEADER and not self._core.transferring

    def _next_batch(self, queue: deque[PendingWrite]) -> list[PendingWrite]:
        """Takes at most 512 commands and 1 MiB from the queue. A command above 1 MiB forms a batch of its own."""
        limits = self._limits
        # `in_flight_bytes` includes the queued commands, so it is an upper bound for their size.
        if len(queue) <= limits.batch_commands and self.in_flight_bytes <= limits.batch_bytes:
            batch = list(queue)
            queue.clear()
            return batch
        batch = []
        size = 0
        while queue and len(batch) < self._limits.batch_commands:
            size += len(queue[0].command.payload)
            if batch and size > self._limits.batch_bytes:
                break
            batch.append(queue.popleft())
        return batch

    def _drop_abandoned(self, batch: list[PendingWrite], now: float) -> list[PendingWrite]:
        """Rejects the writes whose clients have left, and returns the rest."""
        has_old_input = now < self._pause.old_input_until
        return [p for p in batch if not ((p.client.ended or has_old_input) and self._reject_if_abandoned(p))]

    def _reject_if_abandoned(self, pending: PendingWrite) -> bool:
        if has_left := pending.client.has_left():
            self._reject(pending, client_left())
        return has_left

    def _propose(self, now: float, wall_ms: int) -> None:
        batch = self._admit(self._next_batch(self.queue), now)
        if not batch:
            return
        try:
            data = encode_batch(Batch(wall_ms, tuple([p.command for p in batch])))
        except MemoryError as error:
            for pending in batch:
                self._reject(pending, request_error(error))
            return
        try:
            self.append(batch, data, now)
        except Busy:
            self.requeue(batch)
            self._log_is_full = True

    def _admit(self, batch: list[PendingWrite], now: float) -> list[PendingWrite]:
        """Rejects the commands that the leader must not propose, and returns the rest.

        All commands are rejected until the cluster has reached `min_voters`. While the cluster is low on space, a
        command is rejected if it needs more space. See safety rule 5 (disk failures and full disks).
        """
        batch = self._drop_abandoned(batch, now)
        batch = [pending for pending in batch if not pending.command.of_access or self._check_clock(pending, now)]
        min_voters = self._core.committed_placed.configuration.min_voters
        low_on_address_space = self._reports.first_low_on_address_space()
        if not min_voters and not low_on_address_space and not self._reports.cluster_low_on_space():
            return batch
        admitted = []
        for pending in batch:
            if min_voters:
                why = f"the cluster is still bootstrapping; it accepts writes once {min_voters} voters have joined"
                self._reject(pending, RequestError("awaiting_members", why, retry_after_seconds=1.0))
            elif pending.grows:
                self._reject(pending, out_of_space(low_on_address_space))
            else:
                admitted.append(pending)
        return admitted

    def _check_clock(self, pending: PendingWrite, now: float) -> bool:
        """Rejects or delays a command that could delete valid tokens. Returns True if it can be proposed now.

        See safety rule 36 (replicated permissions).
        """
        if not deletes_expired_tokens(pending.command.payload):
            return True
        is_ahead = self._reports.clocks.is_far_ahead(now)
        if is_ahead:
            self._reject(pending, clock_ahead(self._core.node_id))
            return False
        if is_ahead is None and self._may_have_expired_tokens():
            if pending.delayed_at is None:
                pending.delayed_at = now
            if now - pending.delayed_at < COMPARISON_SECONDS:
                self._awaiting_clocks.append(pending)
                return False
        return True

    def _requeue_delayed(self) -> None:
        self.requeue(self._awaiting_clocks)
        self._awaiting_clocks.clear()

    # -- execution on the leader ------------------------------------------------------------------------------------

    @property
    def accepts_growth(self) -> bool:
        """Whether the leader would currently accept a command that needs more disk space, such as a put."""
        min_voters = self._core.committed_placed.configuration.min_voters
        return not (
            min_voters
            or self.draining
            or self._reports.first_low_on_address_space()
            or self._reports.cluster_low_on_space()
        )

    def take(self, now: float, *, alone: bool = False) -> list[PendingWrite]:
        """Removes the next batch of writes from the queue, and returns it for the leader to execute or to try.

        With `alone`, the batch has only one write. The caller must pass each write to `append`, `complete`, `reject` or
        `requeue`.
        """
        self.update_due_flags(now)
        if not self.queue or self._delays_batch:
            return []
        return self._admit([self.queue.popleft()] if alone else self._next_batch(self.queue), now)

    def append(self, batch: list[PendingWrite], data: bytes, now: float) -> None:
        """Proposes a batch of writes that the leader has executed. Raises Busy.

        `data` is the content of the log entry. It must hold one command for each write in `batch`.
        """
        index, term = self._core.propose(data, now)
        size = sum([pending.size for pending in batch])
        self._proposed[index] = ProposedBatch(term, self._core.node_id, batch, size, now, self._proposed.get(index))

    def complete(self, pending: PendingWrite, result: Result) -> None:
        self.finished_batches += 1
        self.in_flight_bytes -= pending.size
        self._outputs.resolve(pending.waiter, result)

    def reject(self, pending: PendingWrite, error: RequestError) -> None:
        self._reject(pending, error)

    def requeue(self, batch: Sequence[PendingWrite]) -> None:
        """Puts writes back at the front of the queue.

        Call this method only if it is certain that the previous attempt of each write will never take effect.
        """
        for pending in reversed(batch):
            pending.body = None
            # A command that no client submitted, such as a timer, has size 0. It is not requeued, because the executor
            # creates it again.
            if pending.size:
                self.queue.appendleft(pending)

    def _complete_executed(self, batch: list[PendingWrite], results: Sequence[Result]) -> None:
        """Returns the results of an applied entry to the waiting clients, and requeues the writes that conflicted.

        The leader executed all writes in `batch` before it logged them. A write conflicts if the leader executed it
        on an outdated state. A conflicting write has no effect. A conflict is detected only when the entry is applied
        (safety rule 40, execution on the leader).
        """
        conflicted = []
        for pending, result in zip(batch, results, strict=True):
            if result.status == Status.CONFLICT:
                conflicted.append(pending)
            elif pending.body is not None and result.status == Status.OK:
                self.complete(pending, Result(Status.OK, result.revision, pending.body))
            else:
                self.complete(pending, result)
        self.conflicts += len(conflicted)
        self.requeue(conflicted)

    # -- forwarding -------------------------------------------------------------------------------------------------

    def _forward(self, queue: deque[PendingWrite], now: float) -> None:
        batch = [pending for pending in self._next_batch(queue) if not self._reject_if_forwarded(pending)]
        batch = self._drop_abandoned(batch, now)
        if not batch:
            return
        core = self._core
        forwarded = ProposedBatch(core.term, core.leader, batch, sum([pending.size for pending in batch]), now)
        self._outputs.send(self._forwards.send(core.node_id, forwarded))

    def _reject_if_forwarded(self, pending: PendingWrite) -> bool:
        """If another member forwarded the write to this member, rejects the write and returns True.

        This member was the leader when the write arrived, but has lost leadership. It cannot pass the write on, because
        a write is forwarded only once. After the rejection, the original sender forwards the write to the next leader.
        See safety rule 8 (write outcomes).
        """
        if not isinstance(pending.waiter, ForwardSlot):
            return False
        self._reject(pending, leader_changed())
        return True

    def on_forward(self, message: Forward, now: float) -> None:
        """Handles a batch of writes that a peer forwarded. If this member is not the leader, it rejects the batch.

        The batch is never passed on to another member. See safety rule 8 (write outcomes).
        """
        is_leader = self._core.role is Role.LEADER
        # A forward contains either writes or leader-only requests, but never both.
        if is_leader and message.commands and message.commands[0].asks:
            self._queue_leader_request(message, now)
            return
        for slot, command, grows, is_leader_request in unpack(message):
            if not is_leader:
                self._outputs.reject(slot, leader_changed())
                continue
            try:
                self.submit(command, slot, now, grows=grows, is_leader_request=is_leader_request)
            except RequestError as e:
                self._outputs.reject(slot, e)

    def on_forward_reply(self, message: ForwardReply) -> None:
        """Handles the leader's reply to a batch of writes that this member forwarded."""
        batch = self._forwards.pop_replied(message)
        if batch is None:
            return
        self.in_flight_bytes -= batch.size
        unproposed = []
        for pending, result in zip(batch.pending, message.results, strict=False):
            if result.kind == RESULT:
                self._outputs.resolve(pending.waiter, Result(result.status, result.revision, result.body))
                continue
            error = from_wire(result)
            is_full = error.code == "overloaded" and not pending.is_leader_request
            if (is_full or error.code in ("no_leader", "stopping")) and error.outcome == "not_applied":
                self._leader_is_full = is_full
                self.in_flight_bytes += pending.size
                unproposed.append(pending)
            else:
                self._outputs.reject(pending.waiter, error)
        if unproposed:
            self._requeue_forwarded(unproposed, message.sender)
        elif not batch.pending[0].is_leader_request:
            self.finished_batches += 1
        why = "the leader's response did not include a result for this write; the write may have been applied"
        for pending in batch.pending[len(message.results) :]:
            self._outputs.reject(pending.waiter, unknown_outcome("forward_broken", why))

    def not_sent(self, message: Forward) -> None:
        """Requeues writes that could not be forwarded, because the send buffer was full or no stream was open."""
        batch = self._forwards.pop_unsent(message)
        if batch is not None:
            self._requeue_forwarded(batch.pending, message.to)

    def _requeue_forwarded(self, pending: list[PendingWrite], leader: NodeId) -> None:
        """Requeues forwarded writes that `leader` did not propose.

        The writes are sent again as soon as there is a new leader. If the leader stays the same, they are sent again
        after the next tick.
        """
        # One forward holds only one kind of request.
        queue = self.leader_requests if pending[0].is_leader_request else self.queue
        queue.extendleft(reversed(pending))
        self._unreachable_leader = leader

    def mark_reachable(self, peer: NodeId) -> None:
        """Allows writes to be forwarded to `peer` again, if an earlier attempt to forward to it had failed."""
        if self._unreachable_leader == peer:
            self._unreachable_leader = NOBODY

    def fail_forwarded(self, peer: NodeId) -> None:
        """Fails the writes that were forwarded to `peer`, after the stream that carries its replies has broken.

        The outcome of these writes is unknown, and they are never sent again. See safety rule 8 (write outcomes).
        """
        why = "the connection to the leader broke after the write was forwarded; the write may have been applied"
        for batch in self._forwards.pop_sent_to(peer):
            self._reject_batch(batch, unknown_outcome("forward_broken", why))

    # -- outcomes ---------------------------------------------------------------------------------------------------

    def complete_entry(self, entry: Entry, results: Sequence[Result]) -> None:
        """Completes the writes that this member proposed at the log index of `entry`, which has just been applied.

        `results` has one result per command. If this member had proposed a different entry at that index, the writes of
        that overwritten entry fail.
        """
        batch = self._proposed.pop(entry.index, None)
        self._log_is_full = False
        self.finished_batches += batch is not None
        while batch is not None:
            if batch.term == entry.term and self.may_conflict:
                self._complete_executed(batch.pending, results)
            elif batch.term == entry.term:
                self.in_flight_bytes -= batch.size
                for pending, result in zip(batch.pending, results, strict=True):
                    self._outputs.resolve(pending.waiter, result)
            else:
                why = "this write was not applied, because another leader overwrote its log entry; try again"
                self._reject_batch(batch, RequestError("superseded", why))
            batch = batch.older

    def installed(self, index: int) -> None:
        """Fails the writes that were proposed at or before `index`, after a snapshot has replaced those entries.

        The member cannot tell whether the snapshot includes the writes, so their outcome is `unknown`.
        """
        why = "a snapshot replaced this member's log before the outcome was known; the write may have been applied"
        for covered in [i for i in self._proposed if i <= index]:
            self._reject_chain(self._proposed.pop(covered), unknown_outcome("snapshot_installed", why))

    def tick(self, now: float) -> None:
        """Fails the requests that have timed out."""
        self._requeue_delayed()
        self.update_due_flags(now)
        if not self.has_leader:
            for queue in (self.queue, self.leader_requests):
                while queue and self._has_waited_too_long(queue[0], now):
                    self._reject(queue.popleft(), self.timeout_error())
        # Try again, because the transport may have buffer space or an open stream by now.
        self._unreachable_leader = NOBODY
        self._leader_is_full = self._log_is_full = False
        why = "the leader did not respond in time; the write may have been applied"
        for batch in self._forwards.pop_overdue(now - self._limits.undecided_seconds):
            self._reject_batch(batch, unknown_outcome("timeout", why))
        self._expire_proposals(now)

    def timeout_error(self) -> RequestError:
        """Returns the error for a write that has waited too long to be proposed or forwarded."""
        if self.awaits_version and self._core.leader:
            return version_not_active()
        if self.has_leader or (self._leader_is_full and self._core.leader == self._unreachable_leader):
            return overloaded("this write waited too long for earlier writes to be applied; retry at a lower rate")
        return no_leader()

    def _expire_proposals(self, now: float) -> None:
        """Fails the proposals that have timed out, with the outcome `unknown`.

        A failed proposal no longer counts toward the limit on in-flight writes.

        While this member is the leader, its proposals from the current term never time out. Their entries are still in
        its log, so they must keep counting toward the limit. If they reach the limit, new writes are rejected until the
        pending proposals are committed.
        """
        why = "this member lost its leadership before the outcome was known; the write may have been applied"
        while self._proposed:
            index, first = next(iter(self._proposed.items()))
            is_leader = self._core.role is Role.LEADER and first.term == self._core.term
            if is_leader or now - first.at <= self._limits.undecided_seconds:
                break
            del self._proposed[index]
            self._reject_chain(first, unknown_outcome("leadership_lost", why))

    def stop(self) -> None:
        """Fails every pending request.

        Queued commands get the outcome `not_applied`, and all other commands get `unknown`.
        """
        self.draining = True
        self._requeue_delayed()
        for queue in (self.queue, self.leader_requests):
            while queue:
                self._reject(queue.popleft(), stopping())
        why = "the member stopped before the outcome was known; the write may have been applied"
        for first in (*self._proposed.values(), *self._forwards.drain()):
            self._reject_chain(first, unknown_outcome("stopping", why))
        self._proposed.clear()

    def _reject(self, pending: PendingWrite, error: RequestError) -> None:
        self.in_flight_bytes -= pending.size
        self._outputs.reject(pending.waiter, error)

    def _reject_batch(self, batch: ProposedBatch, error: RequestError) -> None:
        self.in_flight_bytes -= batch.size
        for pending in batch.pending:
            self._outputs.reject(pending.waiter, error)

    def _reject_chain(self, first: ProposedBatch, error: RequestError) -> None:
        """Rejects the writes of every batch that this member proposed at one log index.

        A member can propose at the same index again in a later term. `first` is the newest batch, and links to the
        older batches.
        """
        batch: ProposedBatch | None = first
        while batch is not None:
            self._reject_batch(batch, error)
            batch = batch.older
