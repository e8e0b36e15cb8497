"""Runs the Raft loop, which connects a `Replica` to the clock, the peer streams, the log and the applier.

The driver works in iterations ("turns" in the code). Each iteration first collects all input since the previous
iteration. It then sends the resulting messages, writes to the log and applies committed entries. Everything
else that concerns the member's files belongs to `LocalData`.

Invariants:
* The member's clock is `Host.monotonic`, because the event loop's clock has only millisecond resolution.
* The member's state changes only on the event loop, either in a driver iteration or in a call that schedules one.
* Nothing in this module blocks.
* Only a fault of the log, the state or Raft halts the driver, and never the failure of a waiter or a subscriber.
* Once the driver has halted, nothing is written, sent or applied.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import cast

from oarlock.base.event_logging import log
from oarlock.machine.command import MEMBER, Command, Result, changes_access
from oarlock.machine.environment import Environment
from oarlock.machine.execution import ExecutingMachine
from oarlock.machine.interface import StateMachine
from oarlock.peers.handshake import Handshake
from oarlock.peers.messages import (
    ClusterTime,
    Forward,
    PeerMessage,
    Report,
    StateCondition,
    StopWaiting,
    TakeState,
    Wake,
    WantState,
)
from oarlock.peers.transport import Transport
from oarlock.raft.core import Core
from oarlock.raft.errors import InvariantViolated
from oarlock.raft.log import base_of
from oarlock.raft.messages import Append, AppendReply, CommitNotice, Heartbeat, HeartbeatReply
from oarlock.raft.options import Options
from oarlock.raft.state import Role
from oarlock.raft.types import Entry, EntryKind, HardState, LogBase, NodeId, SnapshotMeta
from oarlock.runtime.clients.leader_state_requests import LeaderRequests
from oarlock.runtime.context import Context
from oarlock.runtime.custom.commands.coordinator import ExecutionCoordinator
from oarlock.runtime.custom.user_threads import UserThreads
from oarlock.runtime.driver_callbacks import ChangeNotifier, DriverCallbacks
from oarlock.runtime.errors import OUTDATED, RequestError, StateDiverged, disabled_by, stopping
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.health.impairment_monitor import ImpairmentMonitor
from oarlock.runtime.health.slowness import SlownessMeter
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.host.timer import Timer
from oarlock.runtime.host.wal_thread import Durable, Submission
from oarlock.runtime.leadership_reporter import LeadershipReporter
from oarlock.runtime.local_data import DataCallbacks, LocalData
from oarlock.runtime.metrics import Counters
from oarlock.runtime.replica.cluster_version import MemberVersions
from oarlock.runtime.replica.pause_recovery import STALL_HEARTBEATS, shortest_pause_seconds
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.replica.types import NO_CLIENT, IterationWork, ReadWaiter, ReplicaLimits, ResultWaiter, Waiter
from oarlock.runtime.request_failures import notify_all, report_callback_failure
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.confirmed_reads import serve_reads
from oarlock.runtime.sharing.scheduler import CHECKING, Scheduler
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.runtime.sharing.write_admission import SECONDS_PER_STEP, WriteAdmission
from oarlock.runtime.startup.crash_recovery import StartupState
from oarlock.runtime.state.state_file import StateFile
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.frame import Frame
from oarlock.storage.stored_entries import part_in_memory

_REPLY_TYPES = frozenset({AppendReply, HeartbeatReply})
_URGENT_TYPES = _REPLY_TYPES | {Append, Heartbeat, CommitNotice}
"""The types of peer message that a client's request may be waiting for.

When such a message arrives, the driver normally runs an iteration immediately, so that the client is not delayed. The
exception is a member with queued writes. Its driver schedules the iteration to run slightly later, so that more writes
can join the batch.
"""


class Driver:
    def __init__(
        self,
        settings: NodeSettings,
        machine: StateMachine,
        directory: DataDirectory,
        transport: Transport,
        metrics: Counters,
        recovered: StartupState,
        callbacks: DriverCallbacks,
        host: Host,
        user_threads: UserThreads,
        scheduler: Scheduler,
    ) -> None:
        self.now, self.started_at = host.monotonic, host.monotonic()
        self.replay_target = recovered.hard_state.commit
        self.cut_bytes = recovered.cut_bytes
        self._transport, self._callbacks = transport, callbacks
        history, loop = EventHistory(host.monotonic, host.wall_ms()), asyncio.get_running_loop()
        self.context = context = Context(
            settings, machine, directory, host, metrics, history, scheduler, loop, self.wake, self._halt_on_error
        )
        self._iteration_scheduled = self._has_clock_skew = False
        self._timer = Timer(loop, host.monotonic, self._deadline, self._tick)
        self._leadership = LeadershipReporter(metrics, history)
        self._changes = ChangeNotifier(transport, metrics, callbacks, host.monotonic, history, self._leadership)
        self._access = recovered.environment.access
        core = self._create_core(
            recovered.hard_state,
            recovered.entries,
            recovered.snapshot,
            recovered.log_base,
            recovered.environment.applied.index,
            recovered.wal.index.first_index,
        )
        tuning = settings.tuning
        limits = ReplicaLimits(
            in_flight_bytes=tuning.in_flight_bytes,
            forwarded_bytes=tuning.forwarded_bytes,
            waiting_reads=tuning.waiting_reads,
        )
        limits = limits.for_execution() if machine.executes_since else limits
        self.replica: Replica = Replica(
            core, self.now(), limits, self._first_request_number(), host.wall_ms, self._may_have_expired_tokens
        )
        replica = self.replica
        self._running_at, self._pause_seconds = self.now(), shortest_pause_seconds(core.options)
        self._stall_seconds = STALL_HEARTBEATS * settings.heartbeat_seconds
        self.data: LocalData = LocalData(
            context,
            replica,
            transport,
            recovered,
            DataCallbacks(
                durable=self._on_durable,
                log_failed=self._wal_failed,
                applied=self._on_applied,
                replaced=self._on_state_replaced,
                must_jump=self._restart_for_jump,
                integrity_changed=callbacks.changed,
            ),
        )
        self.state: StateFile = self.data.state
        self.impairment = ImpairmentMonitor(context, replica, self.data.log_tail, callbacks.changed)
        self.admission = WriteAdmission(replica, lambda: self.state.applier.is_working, settings.admission_seconds)
        self.slowness = SlownessMeter(context.host, context.metrics, settings.election_timeout_seconds)
        self._leader_requests = LeaderRequests(
            context, replica, lambda: self.state.environment, partial(self.submit, grows=False)
        )
        self.execution: ExecutionCoordinator | None = None
        if machine.executes_since:
            thread, executing = user_threads.commands(loop, self.wake), cast(ExecutingMachine, machine)
            self.execution = ExecutionCoordinator(context, replica, self.state, thread, executing)
        self._configure_replica()
        self.data.start(recovered)
        self.wake()

    # -- public interface -------------------------------------------------------------------------------------------

    @property
    def core(self) -> Core:
        return self.replica.core

    @property
    def environment(self) -> Environment:
        return self.state.environment

    @property
    def halted(self) -> bool:
        return self.context.halted

    def submit(
        self, command: Command, waiter: ResultWaiter | None, *, grows: bool, usage: RequestUsage | None = None
    ) -> None:
        """Queues a write. A client's write, which has `usage`, needs admission (safety rule 53, fair sharing)."""
        writes, admission, now, seconds = self.replica.writes, self.admission, self.now(), 0.0
        client = NO_CLIENT
        if usage is not None and waiter is not None:
            usage.is_proposed, client = True, usage.client
            seconds = usage.write_steps * SECONDS_PER_STEP + usage.request_bytes * admission.seconds_per_byte
            if usage.flow[1] != admission.last_caller:
                if admission.last_caller is not None:
                    admission.caller_changed_at = now
                admission.last_caller = usage.flow[1]
            if not admission.waiting:
                if now >= admission.next_sample_at and not writes.in_flight_bytes:
                    admission.start_sample(waiter, seconds, now)
                if seconds > admission.free_seconds:
                    admission.update(now)
            if admission.waiting or seconds > admission.free_seconds or not writes.has_room(command):
                admission.add(command, waiter, grows, usage, seconds, now)
                self.wake()
                return
            admission.free_seconds -= seconds
        writes.submit(command, waiter, now, grows=grows, seconds=seconds, client=client)
        if writes.has_first_batch:
            self._iterate()  # Start replicating this batch while the rest of a burst is still being parsed.
        elif not self._iteration_scheduled:
            self.wake()

    def submit_leader_request(self, payload: bytes, waiter: ResultWaiter, by: int = MEMBER) -> None:
        """Queues a request that the leader serves from memory, such as a lease keepalive. Raises RequestError.

        See `machine.interface.LeaderState`.
        """
        writes, now = self.replica.writes, self.now()
        writes.submit(Command(payload, by=by), waiter, now, grows=False, is_leader_request=True)
        wait = writes.leader_requests_due_at - now
        if wait <= 0:
            self.wake()
        elif len(writes.leader_requests) == 1:
            self.context.loop.call_later(wait, self.wake)  # Requests that arrive in the meantime join the batch.

    def read(self, waiter: ReadWaiter) -> None:
        self.replica.read(waiter, self.now())
        if not self._iteration_scheduled:
            self.wake()

    def receive(self, message: PeerMessage) -> None:
        if self.context.halted:
            return
        try:
            if message.__class__ in _URGENT_TYPES:
                self.replica.receive(message, self.now())
            elif isinstance(message, (TakeState, WantState, StateCondition)) or (
                isinstance(message, Report) and message.is_damaged
            ):
                self.data.receive(message)
            elif self.execution is not None and isinstance(message, (ClusterTime, Wake, StopWaiting)):
                self.execution.receive(message)
                return
            else:
                self.replica.receive(message, self.now())
        except Exception as e:
            self._halt_on_error(e)
            return
        if self._iteration_scheduled or (message.__class__ in _REPLY_TYPES and not self.replica.has_work()):
            return  # Most acknowledgments commit nothing. An entry is committed only when a majority is first reached.
        if message.__class__ in _URGENT_TYPES and not self.replica.writes.queue:
            self._iterate()
        else:
            self.wake()

    def connected(self, peer: NodeId) -> None:
        self.replica.connected(peer, self.now())
        if self.execution is not None:
            self.execution.connected(peer)
        self.wake()

    def disconnected(self, peer: NodeId) -> None:
        self.replica.disconnected(peer, self.now())
        if self.execution is not None:
            self.execution.disconnected(peer)
        self.wake()

    def reply_stream_closed(self, peer: NodeId) -> None:
        self.replica.writes.fail_forwarded(peer)
        if self.execution is not None:
            self.execution.disconnected(peer)
        self.wake()

    def peer_gone(self, peer: NodeId) -> None:
        self.replica.core.peer_gone(peer, self.now())
        self.wake()

    def note_version(self, peer: Handshake) -> None:
        versions = MemberVersions(
            peer.version,
            peer.class_version,
            peer.holds_version,
            peer.holds_class_version,
            peer.keep_revisions,
            peer.keep_history_seconds,
        )
        self.replica.note_version(peer.node_id, versions)
        self.wake()

    def note_running(self, now: float) -> None:
        """Detects that the process was paused or got no CPU time. Call this method once per heartbeat interval."""
        previous, self._running_at = self._running_at, now
        if now - previous <= self._stall_seconds or self.context.halted:
            return
        self.replica.pause.stalled(now)
        if now - previous > self._pause_seconds:
            self._leadership.resumed(now - previous, now)
            self.replica.pause.resumed(now)
            self.wake()

    def wake(self) -> None:
        """Schedules an iteration. Further calls have no effect until that iteration has run."""
        if not self._iteration_scheduled and not self.context.halted:
            self._iteration_scheduled = True
            self.context.loop.call_soon(self._iterate)

    @property
    def leaderless_seconds(self) -> float | None:
        return self._changes.leaderless_seconds

    async def initialize_log(self) -> None:
        """Writes an empty record to the log if it has no records, so that the loss of the log can be detected later.

        Raises OutOfSpace or WalFailed.
        """
        await self.data.log_tail.writer.call(lambda wal: wal.initialize())

    async def bootstrap_log(self, hard_state: HardState, entries: tuple[Entry, ...]) -> None:
        """Writes the first entries of a new cluster durably to the empty log, and then starts Raft from that log."""
        assert self.core.last_index == 0, "a bootstrap requires an empty log"
        await self.data.log_tail.writer.call(lambda wal: wal.append([Frame(hard_state, entries, None)]))
        core = self._create_core(hard_state, entries, None, base_of(None), 0, self.data.log_tail.stored_from)
        self.replica.start_from(core, self.now(), self._first_request_number())
        self._configure_replica()
        self.wake()

    def apply_now(self) -> None:
        """Applies committed entries for one time slice immediately, without a follower's usual delay."""
        if not self.context.halted and not self.state.applier.idle:
            self.state.applier.run(is_urgent=True)

    def note_subscribers(self) -> None:
        """Call this method when the first client starts to wait for changes, and when the last one stops."""
        self.core.set_watched(bool(self._callbacks.applied), self.now())
        if self.core.has_ready():
            self.wake()

    def halt(self, *, has_failed: bool = False) -> None:
        """Stops all participation in the cluster, and completes every pending request."""
        if self.context.halted:
            return
        self.context.halted = True
        self.state.applier.halt()
        if self.execution is not None:
            self.execution.stop()
        self.data.trial.stop()
        self.replica.stop()
        self.admission.reject(stopping(), self.now())
        self._deliver(self.replica.outputs.take())
        self._leader_requests.stop(stopping())
        self._timer.cancel()
        self._leadership.flush(self.core)
        if has_failed:
            self._leadership.failed(self.core, self.now())

    async def close(self) -> None:
        """Stops the threads, takes a last checkpoint, and closes the log and the state. Must be called after `halt`."""
        assert self.context.halted, "halt first"
        await self.data.close()

    # -- iterations -------------------------------------------------------------------------------------------------

    def _iterate(self) -> None:
        self._iteration_scheduled = False
        if self.context.halted:
            return
        try:
            self._run_iteration()
        except Exception as e:  # The Raft core may expect log writes that the failed iteration has lost, so halt.
            self._halt_on_error(e)

    def _run_iteration(self) -> None:
        """Handles all input since the last iteration as one batch. See safety rule 32 (entry batching)."""
        replica, data, applier = self.replica, self.data, self.state.applier
        self.note_running(self.now())
        if self.admission.waiting:
            self.admission.admit(self.now())
        if self.execution is not None:
            self.execution.step()
        if replica.writes.needs_trial:
            data.trial.step()
        now = self.now()
        work = replica.iterate(now, self.context.host.wall_ms)
        ready = work.ready
        send = self._transport.send
        for message in work.messages:  # Send first, because a follower's write takes longer than the local write.
            if not send(message):
                replica.not_sent(message)
            if message.__class__ is Forward:
                self.context.metrics.commands_forwarded = replica.writes.commands_forwarded
        if ready.token is not None:
            if ready.install is not None:
                applier.add_swap(ready.install)
            frame = Frame(ready.hard_state, ready.entries, ready.install)
            data.log_tail.writer.submit(Submission(frame, ready.token, ready.messages_after_persist))
        if ready.committed:
            applier.add(ready.committed)
        if ready.committed or not applier.idle:
            # A follower delays applying unless its own clients are waiting. Applying immediately would hold up the
            # WAL thread, and therefore the leader's next commit. A shared transaction also makes each put cheaper.
            if replica.core.role is Role.LEADER or replica.awaits_applying:
                if ready.committed:
                    self._observe_commits(ready.committed, now)
                applier.run()
            elif changes_access(ready.committed):  # A permission change takes effect only when it is applied.
                applier.run(is_urgent=True)
            elif replica.core.delivered_index < replica.core.commit_index:  # A backlog needs no time to grow.
                applier.run()
            elif self._callbacks.applied and replica.core.commit_index == replica.core.last_index:
                applier.run()  # No further entry is in sight that could share the transaction.
            else:
                applier.run_later(watched=bool(self._callbacks.applied))
        for request in ready.log_reads:
            data.log_tail.serve(request)
        if ready.fetch is not None:
            data.fetch(*ready.fetch)
        if ready.suspect_snapshot is not None:
            data.snapshots.reverify(ready.suspect_snapshot)
        if work.results or work.rejections or work.readable:
            self._deliver(work)
        self._changes.check_for_changes(replica.core)
        if replica.has_work():
            self.wake()
        self._timer.arm(self._deadline())

    def _deliver(self, work: IterationWork) -> None:
        for waiter, result in work.results:
            try:
                if waiter is not None and not waiter.done():
                    waiter.set_result(result)
            except Exception as error:
                report_callback_failure(error)
        if work.rejections:
            self.admission.sample = None
            self.context.scheduler.for_each(CHECKING, work.rejections, self._deliver_rejection)
        if self.admission.sample is not None:
            self.admission.finish_sample(self.now())
        if self.admission.waiting and (work.results or work.rejections):
            self.wake()
        if work.readable and (
            leader_requests := serve_reads(work.readable, self.state.environment, self.context.scheduler)
        ):
            self._leader_requests.serve(leader_requests)

    def _deliver_rejection(self, rejection: tuple[Waiter, RequestError]) -> None:
        waiter, error = rejection
        if error.outcome == "not_applied":
            self.context.metrics.commands_refused += 1
        try:
            if waiter is not None and not waiter.done():
                waiter.set_exception(error)
        except Exception as failure:
            report_callback_failure(failure)

    def _deadline(self) -> float:
        deadline, due_at = self.replica.deadline, self._leader_requests.due_at
        return deadline if deadline < due_at else due_at

    def _tick(self, now: float) -> None:
        if self.context.halted:
            return
        try:
            self.note_running(now)
            if self.replica.tick(now):
                self._leadership.report(self.core, now)
                self._log_clock_skew(now)
                self.data.note_can_serve()
                self._leader_requests.tick(now)
                if self.execution is not None:
                    self.execution.tick(now)
            elif now >= self._leader_requests.due_at:
                self._leader_requests.tick(now)
        except Exception as e:
            self._halt_on_error(e)
            return
        if self.replica.has_work() or self.admission.waiting or self.replica.writes.needs_trial:
            self.wake()
        else:
            self._changes.check_for_changes(self.core)
            self._timer.arm(self._deadline())

    def _log_clock_skew(self, now: float) -> None:
        skew_seconds = self.replica.reports.clocks.skew_seconds(now)
        if skew_seconds and not self._has_clock_skew:
            log.warning("clock_skew", seconds=skew_seconds)
        self._has_clock_skew = bool(skew_seconds)

    def _may_have_expired_tokens(self) -> bool:
        """A new leader knows all tokens only after it has applied the entries of earlier terms."""
        state = self.environment
        return state.applied.term != self.core.term or state.access.has_expired_token(self.context.host.wall_ms())

    def _observe_commits(self, committed: Sequence[Entry], now: float) -> None:
        for entry in committed:
            proposal = self.replica.writes.proposal(entry.index, entry.term)
            if proposal is not None:
                count, proposed_at = proposal
                self.context.metrics.commit_latency.observe_many(now - proposed_at, count)
                self.context.metrics.commands_proposed += count

    # -- log --------------------------------------------------------------------------------------------------------

    def _on_durable(self, durable: Durable) -> None:
        self.context.metrics.wal_fsync.observe(durable.seconds)
        self.context.metrics.wal_bytes_written += durable.wal_bytes
        self.admission.synced(durable.seconds)
        if self.context.halted:
            self.state.checkpoints.logged(
                [entry for submission in durable.submissions for entry in submission.frame.entries]
            )
            return
        send = self._transport.send
        for submission in durable.submissions:
            if submission.frame.marker is not None:
                self.state.applier.marker_durable()
                self.state.applier.run()
            for message in submission.after:
                send(message)
        try:
            self.replica.core.persisted(durable.submissions[-1].token, self.now())
        except Exception as e:
            self._halt_on_error(e)
            return
        if not self._iteration_scheduled and self.replica.has_work():
            self.wake()
        self.data.log_tail.appended()

    def _wal_failed(self, error: BaseException) -> None:
        self.halt(has_failed=True)
        self._callbacks.fatal(f"the log could not be written: {error!r}")

    # -- state machine ----------------------------------------------------------------------------------------------

    def _on_applied(self, entries: Sequence[Entry], results: Sequence[Sequence[Result]], seconds: float) -> None:
        if self.context.halted:
            return
        replica = self.replica
        self._note_access()
        self.context.metrics.apply_seconds.observe(seconds)
        replica.applied(entries, results)
        self._note_state(replica)
        self.data.applied(entries, results)
        self._deliver(replica.outputs.take())
        self._leader_requests.applied()
        if self._callbacks.applied:
            notify_all(self._callbacks.applied)
        if [e for e in entries if e.kind != EntryKind.COMMANDS]:
            self._note_versions(replica)
            self._callbacks.changed()
        if self.execution is not None:
            self.execution.applied()
        if not self._iteration_scheduled and (replica.has_work() or replica.writes.needs_trial):
            self.wake()

    def _on_state_replaced(self) -> None:
        """Continues with a state that has been installed or repaired. It can be ahead of the previous state."""
        if self.context.halted:
            return
        self._note_access()
        self._note_versions(self.replica)
        if self.state.environment.applied.index > self.replica.applied_index:
            self.replica.installed(self.state.environment.applied)
        else:
            self.replica.reports.installed()
        self._note_state(self.replica)
        self.data.scrubber.applied()
        self._leader_requests.retry()
        notify_all(self._callbacks.applied)
        self._callbacks.changed()
        self.wake()

    def _restart_for_jump(self) -> None:
        """Halts before a repaired state can serve a request. See `startup/repair_jump.py`."""
        if not self.context.halted:
            self.halt()
            self._callbacks.jump()

    # -- internals --------------------------------------------------------------------------------------------------

    def _create_core(
        self,
        hard_state: HardState,
        entries: Sequence[Entry],
        snapshot: SnapshotMeta | None,
        base: LogBase,
        applied: int,
        stored_from: int,
    ) -> Core:
        applied = max(base.index, applied)  # A lost state is represented by an empty one.
        base, entries = part_in_memory(base, entries)
        settings = self.context.settings
        return Core(
            self.context.directory.identity.node_id,
            rng=self.context.host.election_rng,
            now=self.now(),
            options=Options(
                election_timeout_seconds=settings.election_timeout_seconds,
                heartbeat_seconds=settings.heartbeat_seconds,
                max_inflight_bytes=settings.tuning.replication_bytes,
                max_uncommitted_bytes=settings.tuning.uncommitted_bytes,
                max_delivered_bytes=max(1, settings.tuning.backlog_bytes // 8),
            ),
            hard_state=hard_state,
            snapshot=snapshot,
            base=base,
            stored_from=stored_from,
            entries=entries,
            applied=applied,
        )

    def _first_request_number(self) -> int:
        """Returns a random number, so that a late response to an earlier process matches no new request."""
        return self.context.host.rng.getrandbits(56)

    def _configure_replica(self) -> None:
        replica, settings, machine = self.replica, self.context.settings, self.context.machine
        replica.version.own = MemberVersions(
            machine.version, machine.class_version, settings.hold_cluster_version, settings.hold_class_version
        )
        if self.execution is not None:
            replica.version.obstacle = self.execution.old_states.obstacle
        replica.writes.may_conflict = self.execution is not None
        replica.reject_leader_request = self._leader_requests.reject
        replica.reports.states_alike = self.context.directory.identity.states_alike
        self._note_versions(replica)
        self._note_state(replica)
        self.note_subscribers()

    def _note_state(self, replica: Replica) -> None:
        environment = self.state.environment
        replica.reports.states.note(environment.applied.index, environment.state_hash)
        replica.reports.origin = environment.origin

    def _note_access(self) -> None:
        access = self.state.environment.access
        if access is not self._access:
            self._access = access
            self._callbacks.access()

    def _note_versions(self, replica: Replica) -> None:
        replica.set_cluster_version(self.state.environment.cluster_version)
        replica.writes.executes = self.execution is not None and not replica.writes.awaits_version

    def _halt_on_error(self, error: BaseException) -> None:
        """Halts the driver after an error.

        These errors disable the member: a violated Raft invariant, a damaged log, a diverged state, data from a newer
        version. The process then keeps running to report the problem. After any other error, the member's condition is
        unknown, so the process exits.
        """
        if isinstance(error, StateDiverged) and self.state.integrity.damaged:  # The repair removes the difference.
            self.state.integrity.has_diverged = True
            self.state.integrity.stall(error, is_unusable=True)
        elif isinstance(error, (InvariantViolated, Corrupt, StateDiverged, *OUTDATED)):
            self.halt(has_failed=True)
            self._callbacks.disabled(disabled_by(error))
        else:
            log.error("member_failed", exc_info=error)
            self.halt(has_failed=True)
            self._callbacks.fatal(f"the member failed: {error!r}")
