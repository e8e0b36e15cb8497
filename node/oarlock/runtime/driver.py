"""Connects a `Replica` to the event loop, the WAL thread, the state machine and the peer streams.

The driver works in iterations ("turns" in the code). Each iteration first collects all input since the previous
iteration. It then sends the resulting messages, writes to the log and applies committed entries.

Invariants:
* The member's clock is `Host.monotonic`, because the event loop's clock has only millisecond resolution.
* The member's state changes only on the event loop, either in a driver iteration or in a call that schedules one.
* Nothing in this module blocks.
* Once `halted` is set, nothing is written, sent or applied.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar, cast

from oarlock.base.event_logging import log
from oarlock.machine.command import MEMBER, Command, Result, changes_access
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateDamaged
from oarlock.machine.execution import ExecutingMachine
from oarlock.machine.interface import MaintenanceLimits, StateMachine
from oarlock.peers.handshake import Handshake
from oarlock.peers.messages import (
    ClusterTime,
    Forward,
    ForwardReply,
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
from oarlock.raft.messages import Append, AppendReply, Heartbeat, HeartbeatReply
from oarlock.raft.options import Options
from oarlock.raft.state import Role
from oarlock.raft.types import Entry, EntryKind, HardState, LogBase, Member, NodeId, SnapshotMeta
from oarlock.runtime.clients.cold_reads import FaultBudget
from oarlock.runtime.clients.leader_state_requests import LeaderRequests
from oarlock.runtime.driver_callbacks import ChangeNotifier, DriverCallbacks
from oarlock.runtime.errors import OUTDATED, RequestError, StateDiverged, disabled_by, stopping
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.execution.coordinator import ExecutionCoordinator
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.host.timer import Timer
from oarlock.runtime.host.wal_thread import Durable, Submission
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.metrics import Counters
from oarlock.runtime.replacement.defragmenter import Defragmenter
from oarlock.runtime.replacement.installation import install
from oarlock.runtime.replacement.repair import StateRepair
from oarlock.runtime.replica.forwarding import ForwardSlot, PendingWrite, leader_requests_of
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.replica.types import IterationWork, ReadWaiter, ReplicaLimits, ResultWaiter, Waiter
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.confirmed_reads import serve_reads
from oarlock.runtime.sharing.scheduler import CHECKING, Scheduler
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.runtime.sharing.write_admission import SECONDS_PER_BYTE, SECONDS_PER_STEP, WriteAdmission
from oarlock.runtime.snapshots.fetcher import Pace
from oarlock.runtime.snapshots.snapshotter import Snapshotter
from oarlock.runtime.startup.crash_recovery import StartupState
from oarlock.runtime.state.applier import Applier
from oarlock.runtime.state.checkpointer import Checkpointer
from oarlock.runtime.state.integrity import Integrity
from oarlock.runtime.state.scrubber import Scrubber
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.frame import Frame
from oarlock.storage.segment import RAISED_FORMAT_VERSION
from oarlock.storage.stored_entries import part_in_memory
from oarlock.storage.wal import Wal

T = TypeVar("T")

NOT_DETERMINISTIC = (
    "The usual cause is a command that depends on a clock, `random`, a file, a global variable or the iteration order"
    " of a set. Use the deterministic values in self.context instead"
)


_REPLY_TYPES = frozenset({AppendReply, HeartbeatReply})
_URGENT_TYPES = _REPLY_TYPES | {Append, Heartbeat}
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
        scheduler: Scheduler,
    ) -> None:
        self.settings, self.machine, self.directory, self.metrics = settings, machine, directory, metrics
        self.host, self.scheduler = host, scheduler
        self.now = host.monotonic
        self.loop = asyncio.get_running_loop()
        self.halted = False
        self.disk_full = False
        self.started_at = self.now()
        self.replay_target = recovered.hard_state.commit
        self.cut_bytes = recovered.cut_bytes
        self.snapshots: Snapshotter = Snapshotter(
            self,
            recovered.store,
            recovered.snapshot,
            is_format_raised=recovered.wal.format_version >= RAISED_FORMAT_VERSION,
        )
        self.integrity: Integrity = Integrity(self)
        self.state_repair = StateRepair(self)
        self._leader_requests = LeaderRequests(self, machine.leader_state())
        self._transport, self._callbacks = transport, callbacks
        self._access = recovered.environment.access
        self._applier = Applier(
            recovered.environment,
            self.loop,
            self._on_applied,
            lambda meta: install(self, self.snapshots.inventory, meta, may_link=not self.snapshots.retains),
            self.retire_state,
            self._on_swapped,
            self._apply_failed,
            scheduler,
        )
        if not machine.class_version:  # Other threads read the state of a custom state machine.
            self._applier.may_share = lambda: not self.replica.reports.low_on_space
        self.checkpoints: Checkpointer = Checkpointer(self, recovered.durable_state, recovered.free_bytes)
        self._applier.is_held = self.checkpoints.is_behind
        self.defragmenter: Defragmenter = Defragmenter(self, self._applier)
        self._wal = host.log_thread(
            recovered.wal, self.loop, self._on_durable, self._wal_failed, self._space_changed, host.work_clock
        )
        self.log_tail: LogTail = LogTail(self, recovered.wal, self._wal, self._halt_on_error)
        # the state machine's last housekeeping command
        self.housekeeping_result: asyncio.Future[Result] = self.loop.create_future()
        self.housekeeping_result.cancel()  # No such command is pending yet.
        self._iteration_scheduled = False
        self._timer = Timer(self.loop, host.monotonic, self._deadline, self._tick)
        self.history = EventHistory(host.monotonic, host.wall_ms())
        self._changes = ChangeNotifier(transport, metrics, callbacks, host.monotonic, self.history)
        core = self._create_core(recovered.hard_state, recovered.entries, recovered.snapshot, recovered.log_base)
        self.last_index_at_start = core.last_index
        self.replica: Replica = self._create_replica(core)
        self.execution: ExecutionCoordinator | None = None
        if machine.executes_since:
            self.execution = ExecutionCoordinator(self, cast(ExecutingMachine, machine).executor)
        self.log_tail.restrict_peers()
        self._wal.start()
        self.scrubber = Scrubber(self, recovered.integrity, lambda: self.snapshots.retention.awaits_verification)
        self._applier.on_damage, self._applier.on_switch = self.integrity.stall, self.integrity.follow
        self.integrity.follow(recovered.environment)
        self.scrubber.start()
        if recovered.damage:
            self.integrity.stall(StateDamaged(recovered.damage), is_unusable=True)
        self.metrics.state_repairs += recovered.is_repaired
        self.wake()

    # -- public interface -------------------------------------------------------------------------------------------

    @property
    def core(self) -> Core:
        return self.replica.core

    @property
    def environment(self) -> Environment:
        return self._applier.environment

    @property
    def applying_blocked(self) -> str:
        """The reason why a committed entry cannot be applied yet, or "" if nothing is blocked."""
        return self._applier.out_of_space

    @property
    def maintenance_blocked(self) -> bool:
        """Whether the sweep lacks space, or depends on a checkpoint that is waiting for a full log."""
        return self._applier.no_space_to_maintain or (self.disk_full and self.checkpoints.waits_for_log)

    def submit(
        self, command: Command, waiter: ResultWaiter | None, *, grows: bool, usage: RequestUsage | None = None
    ) -> None:
        """Queues a write. A client's write, which has `usage`, needs admission (safety rule 53, fair sharing)."""
        writes, admission, now, seconds = self.replica.writes, self.admission, self.now(), 0.0
        if usage is not None and waiter is not None:
            seconds = usage.write_steps * SECONDS_PER_STEP + usage.request_bytes * SECONDS_PER_BYTE
            if usage.flow[1] != admission.last_caller:
                if admission.last_caller is not None:
                    admission.caller_changed_at = now
                admission.last_caller = usage.flow[1]
            if not admission.waiting:
                if now >= admission.next_sample_at and not writes.in_flight_bytes:
                    admission.start_sample(waiter, seconds, now)
                if seconds > admission.free_seconds:
                    admission.update(now)
            if admission.waiting or seconds > admission.free_seconds:
                admission.add(command, waiter, grows, usage, seconds, now)
                self.wake()
                return
            admission.free_seconds -= seconds
        writes.submit(command, waiter, now, grows=grows, seconds=seconds)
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
            self.loop.call_later(wait, self.wake)  # Any request that arrives in the meantime joins the same batch.

    def reject(self, request: PendingWrite | Forward, error: RequestError) -> None:
        """Rejects one leader-only request, or all the requests that another member forwarded in one message."""
        for pending in (request,) if isinstance(request, PendingWrite) else leader_requests_of(request):
            self.respond(pending, error)

    def reply(self, message: ForwardReply) -> None:
        self.replica.outputs.send(message)
        self.wake()

    def respond(self, pending: PendingWrite, outcome: Result | RequestError) -> None:
        """Delivers the outcome of a request to a local client, or to the member that forwarded the request."""
        waiter, outputs = pending.waiter, self.replica.outputs
        if isinstance(waiter, ForwardSlot):
            if isinstance(outcome, RequestError):
                outputs.reject(waiter, outcome)
            else:
                outputs.resolve(waiter, outcome)
            self.wake()
        elif waiter.done():
            return
        elif not isinstance(outcome, RequestError):
            waiter.set_result(outcome)
        elif outcome.code == "no_leader" and self.replica.writes.requeue_leader_request(pending, self.now()):
            self.wake()
        else:
            waiter.set_exception(outcome)

    def read(self, waiter: ReadWaiter) -> None:
        self.replica.read(waiter, self.now())
        if not self._iteration_scheduled:
            self.wake()

    def receive(self, message: PeerMessage) -> None:
        if self.halted:
            return
        try:
            if message.__class__ in _URGENT_TYPES:
                self.replica.receive(message, self.now())
            elif isinstance(message, (TakeState, WantState, StateCondition)) or (
                isinstance(message, Report) and message.is_damaged
            ):
                self.state_repair.receive(message)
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
        self.replica.note_version(
            peer.node_id,
            peer.version,
            peer.class_version,
            holds=peer.holds_version,
            holds_class=peer.holds_class_version,
        )
        self.wake()

    def wake(self) -> None:
        """Schedules an iteration. Further calls have no effect until that iteration has run."""
        if not self._iteration_scheduled and not self.halted:
            self._iteration_scheduled = True
            self.loop.call_soon(self._iterate)

    @property
    def leaderless_seconds(self) -> float | None:
        return self._changes.leaderless_seconds

    def participant(self, node_id: NodeId) -> Member | None:
        """Looks up `node_id` among the voters, learners and outgoing voters of the latest configuration."""
        configuration = self.core.placed.configuration
        for group in (configuration.voters, configuration.learners, configuration.outgoing):
            for participant in group:
                if participant.id == node_id:
                    return participant
        return None

    def in_log_thread(self, function: Callable[..., Any]) -> asyncio.Future[Any]:
        """Runs `function(wal)` on the WAL thread, between two writes."""
        return self._wal.call(function)

    def inspect_log(self, view: Callable[[Wal], T]) -> T:
        """Returns the result of the read-only function `view(wal)`, even while a write waits for disk space."""
        return self._wal.inspect(view)

    async def initialize_log(self) -> None:
        """Writes an empty record to the log if it has no records, so that the loss of the log can be detected later.

        Raises OutOfSpace or WalFailed.
        """
        await self.in_log_thread(lambda wal: wal.initialize())

    async def bootstrap_log(self, hard_state: HardState, entries: tuple[Entry, ...]) -> None:
        """Writes the first entries of a new cluster durably to the empty log, and then starts Raft from that log."""
        assert self.core.last_index == 0, "a bootstrap requires an empty log"
        await self.in_log_thread(lambda wal: wal.append([Frame(hard_state, entries, None)]))
        self.replica = self._create_replica(self._create_core(hard_state, entries, None, base_of(None)))
        self.wake()

    def apply_now(self) -> None:
        """Applies committed entries for one time slice immediately, without a follower's usual delay."""
        if not self.halted and not self._applier.idle:
            self._applier.run(is_urgent=True)

    def maintain(self, pinned: int | None) -> bool:
        if self.snapshots.copier.is_reading:  # No freed page could be reused, so the sweep would enlarge the file.
            return False
        limits = MaintenanceLimits(pinned, self.replica.reports.low_on_space, FaultBudget(self.host).check)
        return not self.halted and self.checkpoints.sweep(lambda: self._applier.maintain(limits))

    @property
    def applier(self) -> Applier:
        return self._applier

    def integrity_changed(self) -> None:
        if self.halted:
            return
        self.replica.writes.is_stalled = self.integrity.is_stalled
        self._note_can_serve()
        if self.integrity.is_stalled:
            self._applier.stall()
        if self.integrity.damaged:
            self.state_repair.start()
        self.loop.call_soon(self.scrubber.save)
        self.loop.call_soon(self._callbacks.changed)  # The request that found the damage is still running.

    def can_suspend_checkpoints(self) -> bool:
        """Returns whether a restart could cheaply rebuild the state. See safety rule 46 (checkpoints)."""
        index = self.snapshots.rebuild_index()
        return index is not None and self.log_tail.is_checked_after(index) and not self._applier.is_swapping

    def checkpoint_ended(self) -> None:
        self.log_tail.release()
        self._applier.resume()

    def checkpoint_failed(self, error: Exception) -> None:
        self._halt_on_error(error)

    def halt(self) -> None:
        """Stops all participation in the cluster, and completes every pending request."""
        if self.halted:
            return
        self.halted = True
        self._applier.halt()
        if self.execution is not None:
            self.execution.stop()
        self.replica.stop()
        self.admission.reject(stopping(), self.now())
        self._deliver(self.replica.outputs.take())
        self._leader_requests.stop(stopping())
        self._timer.cancel()

    async def close(self) -> None:
        """Stops the threads, takes a last checkpoint, and closes the log and the state. Must be called after `halt`."""
        assert self.halted, "halt first"
        await self.state_repair.close()
        await self.scrubber.close()
        await self._applier.close()  # This comes first, because a swap in progress needs the snapshot thread.
        await self.defragmenter.close()
        await self.snapshots.close()
        await self.log_tail.close()
        await self._wal.close()
        try:
            await self.checkpoints.close(self.environment)
        finally:
            self.environment.close()

    # -- iterations -------------------------------------------------------------------------------------------------

    def _iterate(self) -> None:
        self._iteration_scheduled = False
        if self.halted:
            return
        try:
            self._run_iteration()
        except Exception as e:  # The Raft core may expect log writes that the failed iteration has lost, so halt.
            self._halt_on_error(e)

    def _run_iteration(self) -> None:
        """Handles all input since the last iteration as one batch. See safety rule 32 (entry batching)."""
        replica = self.replica
        if self.admission.waiting:
            self.admission.admit(self.now())
        if self.execution is not None:
            self.execution.step()
        now = self.now()
        work = replica.iterate(now, self.host.wall_ms)
        ready = work.ready
        send = self._transport.send
        for message in work.messages:  # Send first, because a follower's write takes longer than the local write.
            if not send(message):
                replica.not_sent(message)
            if message.__class__ is Forward:
                self.metrics.commands_forwarded = replica.writes.commands_forwarded
        if ready.token is not None:
            if ready.install is not None:
                self._applier.add_swap(ready.install)
            frame = Frame(ready.hard_state, ready.entries, ready.install)
            self._wal.submit(Submission(frame, ready.token, ready.messages_after_persist))
        if ready.committed:
            self._applier.add(ready.committed)
        if ready.committed or not self._applier.idle:
            # A follower delays applying unless its own clients are waiting. Applying immediately would hold up the
            # WAL thread, and therefore the leader's next commit. A shared transaction also makes each put cheaper.
            if replica.core.role is Role.LEADER or replica.awaits_applying:
                if ready.committed:
                    self._observe_commits(ready.committed, now)
                self._applier.run()
            elif changes_access(ready.committed):  # A permission change takes effect only when it is applied.
                self._applier.run(is_urgent=True)
            elif replica.core.delivered_index < replica.core.commit_index:  # A backlog needs no time to grow.
                self._applier.run()
            else:
                self._applier.run_later(watched=bool(self._callbacks.applied))
        for request in ready.log_reads:
            self.log_tail.serve(request)
        if ready.fetch is not None:
            self.fetch(*ready.fetch)
        if ready.suspect_snapshot is not None:
            self.snapshots.reverify(ready.suspect_snapshot)
        if work.results or work.rejections or work.readable:
            self._deliver(work)
        self._changes.check_for_changes(replica.core)
        if replica.has_work():
            self.wake()
        self._timer.arm(replica.deadline)

    def _deliver(self, work: IterationWork) -> None:
        for waiter, result in work.results:
            if waiter is not None and not waiter.done():
                waiter.set_result(result)
        if work.rejections:
            self.admission.sample = None
            self.scheduler.for_each(CHECKING, work.rejections, self._deliver_rejection)
        if self.admission.sample is not None:
            self.admission.finish_sample(self.now())
        if self.admission.waiting and (work.results or work.rejections):
            self.wake()
        if work.readable and (leader_requests := serve_reads(work.readable, self.environment, self.scheduler)):
            self._leader_requests.serve(leader_requests)

    def _deliver_rejection(self, rejection: tuple[Waiter, RequestError]) -> None:
        waiter, error = rejection
        if error.outcome == "not_applied":
            self.metrics.commands_refused += 1
        if waiter is not None and not waiter.done():
            waiter.set_exception(error)

    def _deadline(self) -> float:
        return self.replica.deadline

    def _tick(self, now: float) -> None:
        if self.halted:
            return
        try:
            if self.replica.tick(now):
                self._note_can_serve()
                self._leader_requests.tick(now)
                if self.execution is not None:
                    self.execution.tick(now)
        except Exception as e:
            self._halt_on_error(e)
            return
        if self.replica.has_work() or self.admission.waiting:
            self.wake()
        else:
            self._changes.check_for_changes(self.core)
            self._timer.arm(self.replica.deadline)

    def _observe_commits(self, committed: Sequence[Entry], now: float) -> None:
        for entry in committed:
            proposal = self.replica.writes.proposal(entry.index, entry.term)
            if proposal is not None:
                count, proposed_at = proposal
                self.metrics.commit_latency.observe_many(now - proposed_at, count)
                self.metrics.commands_proposed += count

    # -- log --------------------------------------------------------------------------------------------------------

    def _on_durable(self, durable: Durable) -> None:
        self.metrics.wal_fsync.observe(durable.seconds)
        self.metrics.wal_bytes_written += durable.wal_bytes
        self.admission.synced(durable.seconds)
        if self.halted:
            self.checkpoints.logged([entry for submission in durable.submissions for entry in submission.frame.entries])
            return
        send = self._transport.send
        for submission in durable.submissions:
            if submission.frame.marker is not None:
                self._applier.marker_durable()
                self._applier.run()
            for message in submission.after:
                send(message)
        try:
            self.replica.core.persisted(durable.submissions[-1].token, self.now())
        except Exception as e:
            self._halt_on_error(e)
            return
        if not self._iteration_scheduled and self.replica.has_work():
            self.wake()
        self.log_tail.appended()

    def _wal_failed(self, error: BaseException) -> None:
        self.halt()
        self._callbacks.fatal(f"the log could not be written: {error!r}")

    def _space_changed(self, full: bool) -> None:
        self.disk_full = full
        if full:
            log.error("disk_full", effect="writes are blocked until disk space is available")
            self.replica.reports.low_on_space = True
            self.loop.run_in_executor(None, self.directory.ballast.release)
            self.log_tail.release()

    # -- state machine ----------------------------------------------------------------------------------------------

    def _on_applied(self, entries: Sequence[Entry], results: Sequence[Sequence[Result]], seconds: float) -> None:
        if self.halted:
            return
        replica = self.replica
        self._note_access()
        self.metrics.apply_seconds.observe(seconds)
        replica.applied(entries, results)
        self._note_state(replica)
        self.checkpoints.applied(entries, results)
        self.state_repair.applied()
        if self.scrubber.is_replaying:
            self.scrubber.applied()
        self._deliver(replica.outputs.take())
        if self._leader_requests.deferred:
            self._leader_requests.retry()
        for callback in self._callbacks.applied:
            callback()
        if [e for e in entries if e.kind != EntryKind.COMMANDS]:
            self._note_versions(replica)
            self._callbacks.changed()
        if self.execution is not None:
            self.execution.applied()
        if not self._iteration_scheduled and replica.has_work():
            self.wake()

    def _apply_failed(self, error: BaseException) -> None:
        self._halt_on_error(error)

    async def retire_state(self, environment: Environment) -> None:
        """Closes and deletes a state that is not in use. Unmapping a large file is slow, so a thread does it."""
        path = environment.path
        environment.end_transactions()
        try:
            await asyncio.to_thread(environment.close)
        except RuntimeError:  # No thread could be started.
            environment.close()
        await self.checkpoints.delete_state(path)

    def _on_swapped(self, meta: SnapshotMeta) -> None:
        if self.halted:
            return
        self.metrics.snapshots_installed += 1
        if meta.index <= self.replica.applied_index:
            self.snapshot_published(meta)
        self.state_repair.finish()
        self.history.record("snapshot_installed", meta.term, meta.index)
        log.info("snapshot_installed", index=meta.index, term=meta.term, bytes=meta.size_bytes)
        self.state_replaced()

    def state_replaced(self) -> None:
        """Continues with a state that has been installed or repaired. It can be ahead of the previous state."""
        if self.halted:
            return
        self._note_access()
        self._note_versions(self.replica)
        if self.environment.applied.index > self.replica.applied_index:
            self.replica.installed(self.environment.applied)
        else:
            self.replica.reports.installed()
        self._note_state(self.replica)
        self.scrubber.applied()
        self._leader_requests.retry()
        for callback in self._callbacks.applied:
            callback()
        self._callbacks.changed()
        self.wake()

    def restart_for_jump(self) -> None:
        """Halts before a repaired state can serve a request. See `startup/repair_jump.py`."""
        if not self.halted:
            self.halt()
            self._callbacks.jump()

    # -- snapshots --------------------------------------------------------------------------------------------------

    def replace_state(self, meta: SnapshotMeta) -> None:
        """Rebuilds the state from the snapshot `meta`, and applies the later log entries again. The log is kept."""
        self._applier.add_swap(meta, has_marker=False)
        self._applier.run()

    def fetch(self, source: NodeId, meta: SnapshotMeta) -> None:
        self.snapshots.fetch(source, meta, partial(self.download, source, meta))

    async def download(self, source: NodeId, meta: SnapshotMeta, destination: Path, pace: Pace) -> None:
        participant = self.participant(source)
        url = participant.peer_url if participant is not None else self._transport.url_of(source)
        if url is None:
            raise ConnectionError(f"the address of {source} is not known")
        await self._transport.fetch_snapshot(Member(source, url, ""), meta, destination, pace=pace)

    def snapshot_published(self, meta: SnapshotMeta) -> None:
        """Makes a durable local snapshot available to peers, and discards the log entries that are no longer needed.

        See safety rules 6 (segment deletion) and 19 (snapshot retention).
        """
        if self.halted:
            return
        self.core.snapshot_taken(meta)
        self.log_tail.release()

    def snapshot_fetched(self, meta: SnapshotMeta) -> None:
        if self.halted:
            return
        if not self.core.install(meta, self.now()) and not self.state_repair.fetched(meta):
            log.info("snapshot_not_needed", index=meta.index)
        self.wake()

    def snapshot_refused(self, meta: SnapshotMeta, why: str) -> None:
        log.warning("snapshot_not_fetched", index=meta.index, why=why)
        self.state_repair.finish()
        if not self.halted:
            self.core.refuse_snapshot(meta, self.now())
            self.wake()

    # -- internals --------------------------------------------------------------------------------------------------

    def _create_core(
        self, hard_state: HardState, entries: Sequence[Entry], snapshot: SnapshotMeta | None, base: LogBase
    ) -> Core:
        applied = max(base.index, self.environment.applied.index)  # A lost state is represented by an empty one.
        base, entries = part_in_memory(base, entries)
        return Core(
            self.directory.identity.node_id,
            rng=self.host.election_rng,
            now=self.now(),
            options=Options(
                election_timeout_seconds=self.settings.election_timeout_seconds,
                heartbeat_seconds=self.settings.heartbeat_seconds,
                max_delivered_bytes=max(1, self.settings.tuning.backlog_bytes // 8),
            ),
            hard_state=hard_state,
            snapshot=snapshot,
            base=base,
            stored_from=self.log_tail.stored_from,
            entries=entries,
            applied=applied,
        )

    def _create_replica(self, core: Core) -> Replica:
        limits = ReplicaLimits().for_execution() if self.machine.executes_since else ReplicaLimits()
        # Request numbers start at a random value. A late response to an earlier process then matches no new request.
        replica = Replica(core, self.now(), limits, first_number=self.host.rng.getrandbits(56))
        self.admission: WriteAdmission = WriteAdmission(
            replica, lambda: self._applier.is_working, self.settings.admission_seconds
        )
        replica.supported_version, replica.class_version = self.machine.version, self.machine.class_version
        replica.holds_version = self.settings.hold_cluster_version
        replica.holds_class_version = self.settings.hold_class_version
        replica.executes_since = self.machine.executes_since
        replica.writes.may_conflict = bool(replica.executes_since)
        replica.declaration = self.machine.declaration
        replica.reject_leader_request = self.reject
        replica.reports.states_alike = self.directory.identity.states_alike
        self._note_versions(replica)
        self._note_state(replica)
        return replica

    def _note_state(self, replica: Replica) -> None:
        environment = self._applier.environment
        replica.reports.states.note(environment.applied.index, environment.state_hash)
        replica.reports.origin = environment.origin

    def _note_can_serve(self) -> None:
        self.core.set_can_serve(not (self.integrity.damaged or self.applying_blocked or self.disk_full))

    def _note_access(self) -> None:
        access = self._applier.environment.access
        if access is not self._access:
            self._access = access
            self._callbacks.access()

    def _note_versions(self, replica: Replica) -> None:
        replica.cluster_version = self.environment.cluster_version
        replica.active_class_version = self.environment.class_version
        replica.writes.executes = 0 < replica.executes_since <= replica.cluster_version

    def _halt_on_error(self, error: BaseException) -> None:
        """Halts the driver after an error.

        These errors disable the member: a violated Raft invariant, a damaged log, a diverged state, data from a newer
        version. The process then keeps running to report the problem. After any other error, the member's condition is
        unknown, so the process exits.
        """
        if isinstance(error, StateDiverged) and self.integrity.damaged:  # The repair removes the difference.
            self.integrity.has_diverged = True
            self.integrity.stall(error, is_unusable=True)
        elif isinstance(error, (InvariantViolated, Corrupt, StateDiverged, *OUTDATED)):
            self.halt()
            disabled = disabled_by(error)
            if isinstance(error, StateDiverged) and self.machine.class_version and not self.replica.writes.executes:
                disabled = replace(disabled, why=f"{disabled.why}. {NOT_DETERMINISTIC}")
            self._callbacks.disabled(disabled)
        else:
            log.error("member_failed", exc_info=error)
            self.halt()
            self._callbacks.fatal(f"the member failed: {error!r}")
