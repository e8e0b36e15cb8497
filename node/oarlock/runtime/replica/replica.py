"""Implements the logic of a member without any I/O.

A `Replica` takes commands, reads and peer messages, and returns the data to write, send and apply. It never waits,
reads a clock or accesses a file, so the driver and the test clusters can use the same class. With each command or read,
the caller passes a waiter, which is an opaque object that identifies the request. Each waiter is returned exactly once,
in `IterationWork.results`, `rejections` or `readable`.
"""

from collections.abc import Callable, Sequence

from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.machine.applied_metadata import Applied
from oarlock.machine.command import Result
from oarlock.peers.messages import Compared, Diverged, Forward, ForwardReply, PeerMessage, Report, TakeState
from oarlock.raft.core import Core
from oarlock.raft.messages import CommitNotice
from oarlock.raft.state import Role
from oarlock.raft.types import Entry, Member, NodeId, SnapshotMeta
from oarlock.runtime.errors import RequestError, no_leader, stopping
from oarlock.runtime.replica.cluster_version import ClusterVersion, MemberVersions
from oarlock.runtime.replica.forwarding import PendingWrite, unpack
from oarlock.runtime.replica.outputs import Outputs
from oarlock.runtime.replica.pause_recovery import PauseRecovery
from oarlock.runtime.replica.peer_reports import PeerReports, remember
from oarlock.runtime.replica.proposals import NEVER, Proposals
from oarlock.runtime.replica.reads import PendingLeaderRequest, Reads
from oarlock.runtime.replica.types import IterationWork, ReplicaLimits, Waiter

_RUNTIME_MESSAGES = frozenset({Forward, ForwardReply, Report, Compared, Diverged, TakeState})


class Replica:
    def __init__(
        self,
        core: Core,
        now: float,
        limits: ReplicaLimits | None = None,
        first_number: int = 0,
        wall_ms: Callable[[], int] = lambda: 0,
        may_have_expired_tokens: Callable[[], bool] = lambda: False,
    ) -> None:
        """`first_number` is where the numbering of forwarded batches and read index requests starts.

        The numbers must differ from all numbers that this member used before it restarted. Otherwise a late response to
        a request from before the restart could be matched to a new request.
        """
        self.limits = limits or ReplicaLimits()
        self._wall_ms, self._may_have_expired_tokens = wall_ms, may_have_expired_tokens
        self.last_index_at_start = core.last_index
        self.peer_versions: dict[NodeId, MemberVersions] = {}
        self.outputs = Outputs()
        self.reject_leader_request: Callable[[PendingWrite | Forward, RequestError], None] = lambda request, error: None
        self.start_from(core, now, first_number)

    def start_from(self, core: Core, now: float, first_number: int) -> None:
        """Continues with a different Raft core, as a bootstrap does. No request may be pending."""
        self.core = core
        self.applied_index = core.applied_index
        self.reports = PeerReports(core, self.outputs, self.limits.report_seconds, now, self._wall_ms)
        self.version = ClusterVersion(core, self.peer_versions)
        self._reads = Reads(core, self.limits.waiting_reads, first_number)
        self.pause = PauseRecovery(core, self._reads)
        self.writes = Proposals(
            core,
            self.limits,
            self.outputs,
            self.reports,
            self.pause,
            first_number,
            self._queue_leader_request,
            self._may_have_expired_tokens,
        )
        self._ticked_at = now
        self._busy_tick_seconds = min(self.limits.report_seconds, core.options.election_timeout_seconds / 4)
        self._check_seconds = min(self.limits.check_seconds, self._busy_tick_seconds / 2)

    def participant(self, node_id: NodeId) -> Member | None:
        """Looks up `node_id` among the voters, learners and outgoing voters of the latest configuration."""
        members = self.core.placed.configuration.members
        return next((member for member in members if member.id == node_id), None)

    # -- inputs -----------------------------------------------------------------------------------------------------

    def read(self, waiter: Waiter, now: float) -> None:
        """Queues a linearizable read. See safety rule 9 (linearizable reads).

        The waiter is returned in `readable` once this member may serve the read.
        """
        self._reads.add(waiter, now)

    @property
    def waiting_reads(self) -> int:
        return len(self._reads)

    @property
    def oldest_leader_request_at(self) -> float:
        """The arrival of the oldest leader-only request that waits for its batch or its read round, or NEVER."""
        arrivals = [request.arrived_at for request in self._reads.list_leader_requests()]
        return min([*arrivals, *[pending.at for pending in self.writes.leader_requests]], default=NEVER)

    def receive(self, message: PeerMessage, now: float) -> None:
        """Handles a peer message. Raises StateDiverged if the other members show that this member's state is wrong."""
        if message.__class__ not in _RUNTIME_MESSAGES:  # Raft messages are the most common, so they are checked first.
            # A message that is not in _RUNTIME_MESSAGES is a Raft message.
            self.core.step(message, now)  # type: ignore[arg-type]
        elif isinstance(message, Forward):
            self.writes.on_forward(message, now)
        elif isinstance(message, ForwardReply):
            self.writes.on_forward_reply(message)
            if message.commit > self.core.commit_index:
                self.core.step(CommitNotice(message.sender, message.to, message.term, message.commit), now)
        elif isinstance(message, Report):
            self.reports.on_report(message, now)
        elif isinstance(message, Compared):
            self.reports.on_compared(message, now)
        elif isinstance(message, Diverged):
            self.reports.on_diverged(message)
        # `LocalData` handles TakeState.

    def not_sent(self, message: PeerMessage) -> None:
        """Handles a message that the transport could not send.

        Only forwarded writes are requeued, because Raft resends its own messages.
        """
        if isinstance(message, Forward):
            self.writes.not_sent(message)

    def _queue_leader_request(self, request: PendingWrite | Forward, now: float) -> None:
        try:
            self._reads.add(PendingLeaderRequest(request, self.reject_leader_request, now), now)
        except RequestError as e:
            for waiter in (
                [request.waiter] if isinstance(request, PendingWrite) else [slot for slot, *_ in unpack(request)]
            ):
                self.outputs.reject(waiter, e)

    def note_version(self, peer: NodeId, versions: MemberVersions) -> None:
        """Records the versions in a peer's handshake. See safety rule 34 (mixed versions)."""
        remember(self.peer_versions, peer, versions)
        self.writes.mark_reachable(peer)

    def set_cluster_version(self, active: int) -> None:
        """Records the cluster version of the applied state."""
        self.version.active = active
        self.writes.awaits_version = active < OLDEST_SERVED_VERSION

    def connected(self, peer: NodeId, now: float) -> None:
        """Records that the streams to and from `peer` are both open."""
        self.writes.mark_reachable(peer)
        self.core.peer_connected(peer, now)

    def disconnected(self, peer: NodeId, now: float) -> None:
        """Records that a stream to `peer` broke."""
        self.writes.fail_forwarded(peer)
        self.core.peer_disconnected(peer, now)

    def tick(self, now: float) -> bool:
        """Handles expired timers and runs the periodic checks. The driver calls this at `deadline`.

        Returns False if the periodic checks were skipped because they ran recently. That happens often, because the
        Raft core requests an extra tick after each commit in order to notify idle followers.
        """
        self.core.tick(now)
        if now >= self.pause.probe_at:
            self.pause.probe(now)
        if self.writes.queue or self.writes.leader_requests:
            self.writes.update_due_flags(now)
        if now - self._ticked_at < self._check_seconds:
            return False
        self._ticked_at = now
        if not self.writes.has_leader:
            self._expire_reads(now, self.limits.leaderless_seconds, no_leader())
        self.writes.tick(now)
        self._reads.repeat_overdue(now, self.core.options.election_timeout_seconds / 2, self.limits.undecided_seconds)
        error = no_leader("the leader is not responding to this member; try again, or use another member")
        self._expire_reads(now, self.limits.undecided_seconds, error)
        if not self.writes.is_stalled:
            self.version.raise_if_allowed(now)
        self.reports.tick(now)
        return True

    def _expire_reads(self, now: float, timeout_seconds: float, error: RequestError) -> None:
        if now - self.pause.resumed_at > timeout_seconds:
            for waiter in self._reads.pop_expired(now, timeout_seconds):
                self.outputs.reject(waiter, error)

    def applied(self, entries: Sequence[Entry], results: Sequence[Sequence[Result]]) -> None:
        """Records that `entries` were applied.

        `results` holds a sequence of results for each entry. The sequence is empty if the entry has no commands.
        """
        for entry, entry_results in zip(entries, results, strict=True):
            self.writes.complete_entry(entry, entry_results)
        self._set_applied_index(entries[-1].index)

    def installed(self, meta: SnapshotMeta | Applied) -> None:
        """Records that the state was replaced by a snapshot."""
        self.reports.installed()
        self.writes.installed(meta.index)
        self._set_applied_index(meta.index)

    def _set_applied_index(self, applied_index: int) -> None:
        self.applied_index = applied_index
        self.core.applied(applied_index)
        self.outputs.read(self._reads.applied(applied_index))

    def stop(self) -> None:
        """Fails every pending write and read, because the member is stopping."""
        self.writes.stop()
        for waiter in self._reads.drain():
            self.outputs.reject(waiter, stopping())

    # -- output -----------------------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """The time at which `tick` must be called next, on the caller's monotonic clock."""
        is_busy = self.writes.in_flight_bytes or self._reads
        next_tick = self._ticked_at + (self._busy_tick_seconds if is_busy else self.limits.report_seconds)
        deadline = self.core.deadline
        if next_tick < deadline:
            deadline = next_tick
        if self.pause.probe_at < deadline:
            deadline = self.pause.probe_at
        if self.writes.queue or self.writes.leader_requests:
            return min(deadline, self.writes.flush_at)
        return deadline

    @property
    def awaits_applying(self) -> bool:
        """Whether a client of this member is waiting for entries to be applied."""
        return bool(self._reads) or self.writes.has_unapplied

    def has_work(self) -> bool:
        """Returns True if the driver should run another iteration now, for example to send the rest of a long queue."""
        outputs = self.outputs
        has_outputs = outputs.outbox or outputs.results or outputs.rejections or outputs.readable
        has_writes = (self.writes.queue or self.writes.leader_requests) and self.writes.has_work
        needs_read_index = self._reads.queued and self._reads.can_request_index
        return bool(has_outputs or has_writes or needs_read_index) or self.core.has_ready()

    def iterate(self, now: float, wall_ms: Callable[[], int]) -> IterationWork:
        """Runs one iteration, and returns what the driver must now write, send, apply and deliver to clients.

        The queued writes become one log entry, or one Forward message to the leader. See safety rule 32 (entry
        batching).
        """
        if self._reads.queued:
            self._reads.request_index(now)
        if self.writes.queue or self.writes.leader_requests:
            self.writes.flush(now, wall_ms)
        ready = self.core.ready(now)
        for read in ready.reads:
            if self.pause.holds_writes:
                self.pause.on_read_index(read.context, read.index)
            self.outputs.read(self._reads.confirmed(read.context, read.index, self.applied_index))
        if self.outputs.outbox and self.core.role is Role.LEADER:
            self.outputs.announce_commit(self.core.term, self.core.commit_index)
        return self.outputs.take_all(ready)
