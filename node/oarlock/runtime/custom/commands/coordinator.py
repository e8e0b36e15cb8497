"""Decides when the leader executes commands, fires timers and wakes waiting commands, and enforces the time limit.

A member with a custom state machine has one `ExecutionCoordinator`. The driver calls `step` at the start of each
iteration. The coordinator creates a `Pipeline` for each term in which this member is the leader.
"""

import asyncio
from contextlib import suppress

from oarlock.base.event_logging import log
from oarlock.machine.errors import DAMAGE_ERRORS, ReaderUnavailable
from oarlock.machine.execution import ALL_TICKETS, NEVER_MS, ExecutingMachine, Executor, Ticket
from oarlock.peers.messages import ClusterTime, ExecutionMessage, StopWaiting, Wake
from oarlock.raft.errors import Busy
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, EntryKind, NodeId
from oarlock.runtime.context import Context
from oarlock.runtime.custom.class_versions import ClassVersions
from oarlock.runtime.custom.commands.cluster_clock import ANNOUNCE_SECONDS, ClusterClock
from oarlock.runtime.custom.commands.command_thread import CommandThread, Job
from oarlock.runtime.custom.commands.pipeline import Pipeline, RoundFailed
from oarlock.runtime.custom.commands.tickets import MAX_WAITING, Tickets
from oarlock.runtime.custom.index_checks import IndexChecks
from oarlock.runtime.custom.old_states import OldStates
from oarlock.runtime.replica.forwarding import PendingWrite
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.request_failures import request_error
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.state.state_file import StateFile

CHECKPOINT_MS = 600_000
"""While a timer is pending, an idle leader appends an empty entry at this interval to record the cluster time. If all
members restart at the same time, cluster time resumes from the last entry, so the timer fires late. Apart from the
downtime itself, the delay is at most this interval."""

FAILURE_SECONDS = 0.1  # the pause after a failed round, which a timer would otherwise repeat in a busy loop
DAMAGED_OWN_WORK_SECONDS = 1.0  # the interval between the rounds for timers while the state is damaged
NO_THREAD_SECONDS = 1.0
MAX_CANCELED = 16 * MAX_WAITING

# At most this much of the interval between two checks counts toward the time limit, because the process may have been
# paused.
PAUSE_SECONDS = 1.0
GUARD_SECONDS = 1.0  # the interval at which the event loop resets the watchdog that terminates a frozen process
BUSY_SECONDS = 0.2  # This much CPU time between two checks rules out a pause, even if the process is throttled.
# If a term ends within this time after the event loop was frozen, the freeze is assumed to be the cause.
BLAME_SECONDS = 5.0


class ExecutionCoordinator:
    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: StateFile,
        thread: CommandThread,
        machine: ExecutingMachine,
    ) -> None:
        self.tickets = Tickets(context.loop, context.host.rng.getrandbits(56), self._on_ticket_canceled)
        self._context, self._replica, self._state, self._new_executor = context, replica, state, machine.executor
        self._index_checks = IndexChecks(context, state, machine)
        self.class_versions = ClassVersions(context, replica, state)
        self.old_states = OldStates(context, replica, state)
        self._now = context.host.monotonic
        self._thread = thread
        self._clock = ClusterClock()
        self._pipeline: Pipeline | None = None
        self._orphan: tuple[Job, Executor] | None = None  # a round of an earlier term that is still running
        self._term_and_leader = (0, NOBODY)  # the term and the leader in the last step
        self._stopped_waiting: list[Ticket] = []  # the ended waits that have not been reported to the executor yet
        self._limit = TimeLimit(context.settings, self._thread, self._now())
        self._announced_at = self._not_before = self._own_work_at = self._now()
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_ms = NEVER_MS

    def now_ms(self) -> int:
        """Returns the present cluster time."""
        return self._clock.now_ms(self._replica.core, self._now())

    # -- iterations -------------------------------------------------------------------------------------------------

    def step(self) -> None:
        replica = self._replica
        if replica.core.term_and_leader != self._term_and_leader:
            self._term_and_leader = replica.core.term_and_leader
            self.class_versions.update()
            self._end_term()
            self.tickets.wake_all()
            if replica.core.role is Role.LEADER and replica.writes.executes:
                self._announce_time(*replica.core.peers)  # This also sets the time before any command is proposed.
        pipeline = self._pipeline or self._begin_term()
        if pipeline is not None:
            self._advance(pipeline)
        if self._busy_executor() is None:
            self._limit.unguard()  # The watchdog cannot distinguish a paused process from a frozen process.
        ready = pipeline is not None and pipeline.accepts_commands and self._now() >= self._not_before
        replica.writes.executor_busy = replica.writes.executes and not ready

    def _advance(self, pipeline: Pipeline) -> None:
        try:
            pipeline.advance()
            if self._may_execute(pipeline):
                self._execute(pipeline)
            if pipeline.idle:
                self._wake_waiting(pipeline.executor)
                self._set_alarm(pipeline)
        except DAMAGE_ERRORS as error:
            self._state.environment.on_damage(error)
            self._pause()
        except RoundFailed:
            self._pause()
        except ReaderUnavailable as error:
            self._reject_queued(error)
            self._pause()

    def _pause(self) -> None:
        if self._now() >= self._not_before:
            self._not_before = self._now() + FAILURE_SECONDS
            self._context.loop.call_later(2 * FAILURE_SECONDS, self._context.wake)

    def _reject_queued(self, cause: Exception) -> None:
        writes = self._replica.writes
        for pending in writes.take(self._now()):
            writes.reject(pending, request_error(cause))

    def applied(self) -> None:
        """Called after entries have been applied. Schedules an iteration if the leader was waiting for them."""
        self._index_checks.schedule()
        pipeline = self._pipeline
        if self._replica.core.role is Role.LEADER and (pipeline is None or pipeline.awaits_applying):
            self._context.wake()

    def _begin_term(self) -> Pipeline | None:
        """Creates this term's `Pipeline` once this leader has applied all entries of earlier terms."""
        core = self._replica.core
        if core.role is not Role.LEADER or not self._replica.writes.executes:
            return None
        if self._orphan is not None and self._orphan[0].outcome is not None:
            self._orphan = None
        if self._orphan is None and self._state.environment.applied.term == core.term:
            self._pipeline = Pipeline(
                self._context, self._replica, self._state, self._new_executor(core.term), self._thread
            )
            self._announce_time(*core.peers)
        return self._pipeline

    def _end_term(self) -> None:
        pipeline, self._pipeline = self._pipeline, None
        self._stopped_waiting.clear()
        if pipeline is not None:
            if self._limit.was_frozen(self._now()):
                pipeline.executor.froze(self.now_ms())
            if pipeline.running is not None:
                self._orphan = (pipeline.running.job, pipeline.executor)
            pipeline.close()

    def _may_execute(self, pipeline: Pipeline) -> bool:
        return pipeline.accepts_commands and self._replica.writes.has_leader and self._now() >= self._not_before

    def _execute(self, pipeline: Pipeline) -> None:
        replica = self._replica
        if self._state.integrity.damaged:
            self._execute_alone(pipeline)
            return
        batch = replica.writes.take(self._now())
        if not batch and pipeline.executor.due_ms(self.class_versions.pending, own_work=True) == NEVER_MS:
            return  # This is the case in most iterations, so it is checked before the more expensive conditions.
        time_ms, own_work = self.now_ms(), replica.writes.accepts_growth
        if not batch and pipeline.executor.due_ms(self.class_versions.pending, own_work=own_work) > time_ms:
            return
        self._start_round(pipeline, batch, time_ms, own_work=own_work)

    def _execute_alone(self, pipeline: Pipeline) -> None:
        """Runs either one command or the leader's own work, so that a round that meets damage fails nothing else."""
        replica, time_ms, now = self._replica, self.now_ms(), self._now()
        own_work = replica.writes.accepts_growth
        if (
            now >= self._own_work_at
            and pipeline.executor.due_ms(self.class_versions.pending, own_work=own_work) <= time_ms
        ):
            self._own_work_at = now + DAMAGED_OWN_WORK_SECONDS
            self._start_round(pipeline, [], time_ms, own_work=own_work)
        elif batch := replica.writes.take(now, alone=True):
            self._start_round(pipeline, batch, time_ms, own_work=False)

    def _start_round(self, pipeline: Pipeline, batch: list[PendingWrite], time_ms: int, *, own_work: bool) -> None:
        if pipeline.executor.due_ms(self.class_versions.pending, own_work=False) <= time_ms:
            self._limit.unguard()  # This round runs a migration, which has no time limit.
        else:
            self._limit.guard(self._now())
        try:
            pipeline.start(batch, time_ms, self.class_versions.pending, own_work=own_work)
        except OSError as error:
            log.error("commands_delayed", why=f"no thread can be started: {error}")
            self._not_before = self._now() + NO_THREAD_SECONDS
            self._reject_queued(error)
        pipeline.advance()

    def _set_alarm(self, pipeline: Pipeline) -> None:
        """Schedules a driver iteration for the time at which the leader's next background task is due.

        Such a task needs no client request. Examples are firing a timer, running a periodic command, and waking a
        waiting command.
        """
        replica, executor = self._replica, pipeline.executor
        due_ms = executor.wake_ms()
        is_sooner = executor.due_ms(self.class_versions.pending, own_work=True) < self._alarm_ms
        if is_sooner and self._may_execute(pipeline) and self._now() >= self._own_work_at:
            due_ms = min(due_ms, executor.due_ms(self.class_versions.pending, own_work=replica.writes.accepts_growth))
        if due_ms >= self._alarm_ms:
            return
        if self._alarm is not None:
            self._alarm.cancel()
        self._alarm_ms, wait_ms = due_ms, due_ms - self.now_ms()
        self._alarm = self._context.loop.call_later(max(wait_ms + 1, 0) / 1000 if wait_ms > 0 else 0, self._on_alarm)

    def _on_alarm(self) -> None:
        self._alarm, self._alarm_ms = None, NEVER_MS
        self._context.wake()

    def stop(self) -> None:
        """Stops executing commands.

        Commands that are not in the log go back to the queue, so that the replica can reject them when it stops.
        """
        self._end_term()
        self._index_checks.stop()
        if self._orphan is not None and self._orphan[0].outcome is None:
            self._thread.interrupt()
        self._thread.close()
        self._limit.unguard()
        self.tickets.wake_all()
        if self._alarm is not None:
            self._alarm.cancel()

    # -- periodic checks --------------------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        replica, core = self._replica, self._replica.core
        self._check_time_limit(now)
        self._index_checks.schedule()
        self.class_versions.update()
        if core.role is not Role.LEADER or not replica.writes.executes:
            if self._pipeline is not None:
                self._context.wake()
            return
        if now - self._announced_at >= ANNOUNCE_SECONDS:
            self._announced_at = now
            self._announce_time(*core.peers)
        pipeline = self._pipeline
        has_timers = pipeline is not None and pipeline.idle and pipeline.executor.due_ms(0, own_work=True) < NEVER_MS
        if self.now_ms() - core.cluster_time_ms > CHECKPOINT_MS and has_timers:
            with suppress(Busy):
                core.propose(core.node_id.encode(), now, EntryKind.NOOP)
        self._context.wake()

    def _busy_executor(self) -> Executor | None:
        """Returns the executor whose batch of commands is in the command thread, or None if that thread is idle."""
        if self._pipeline is not None and self._pipeline.running is not None:
            return self._pipeline.executor
        if self._orphan is not None and self._orphan[0].outcome is None:
            return self._orphan[1]
        return None

    def _check_time_limit(self, now: float) -> None:
        pipeline, executor = self._pipeline, self._busy_executor()
        if not self._limit.is_exceeded(executor.running if executor is not None else None, now) or executor is None:
            return
        stack = self._thread.stack()
        if pipeline is not None:
            pipeline.discard_round()
        self._orphan = None
        executor.abandon(self.now_ms(), stack)
        self._thread.interrupt()

    # -- messages ---------------------------------------------------------------------------------------------------

    def receive(self, message: ExecutionMessage) -> None:
        if isinstance(message, ClusterTime):
            self._clock.record_announcement(message, self._replica.core, self._now())
        elif isinstance(message, Wake):
            self.tickets.wake_all() if ALL_TICKETS in message.tickets else self.tickets.wake(message.tickets)
        else:
            self._stop_waiting([Ticket(message.sender, number) for number in message.tickets])

    def connected(self, peer: NodeId) -> None:
        """Called when the streams to and from `peer` are open again, or open for the first time.

        Cluster time updates and wake-ups for waiting commands may have been lost while the streams were closed.
        If `peer` is the leader, this member therefore retries all its waiting commands. If this member is the leader,
        it tells `peer` to retry the peer's own waiting commands. This member also sends its cluster time again.
        """
        replica = self._replica
        if peer == replica.core.leader:
            self.tickets.wake_all()
        elif replica.core.role is Role.LEADER and replica.writes.executes:
            self._announce_time(peer)
            replica.outputs.send(Wake(replica.core.node_id, peer, (ALL_TICKETS,)))
            return
        if replica.writes.executes and (estimate := self._clock.estimate_for(peer, replica.core, self._now())):
            replica.outputs.send(estimate)  # The peer may have restarted, and may become the next leader.

    def disconnected(self, peer: NodeId) -> None:
        """Called when a stream to or from `peer` has broken.

        The leader stops tracking the peer's waiting commands, so that they do not delay those of other members.
        """
        self._stop_waiting([Ticket(peer, ALL_TICKETS)])

    def _announce_time(self, *peers: NodeId) -> None:
        replica, time_ms = self._replica, self.now_ms()
        for peer in peers:
            if peer != replica.core.node_id:
                replica.outputs.send(ClusterTime(replica.core.node_id, peer, replica.core.term, time_ms))

    def _on_ticket_canceled(self, number: int) -> None:
        replica, core = self._replica, self._replica.core
        if core.role is Role.LEADER:
            self._stop_waiting([Ticket(core.node_id, number)])
        elif core.leader:
            replica.outputs.send(StopWaiting(core.node_id, core.leader, (number,)))
            self._context.wake()

    def _stop_waiting(self, tickets: list[Ticket]) -> None:
        if self._pipeline is not None and len(self._stopped_waiting) < MAX_CANCELED:
            self._stopped_waiting += tickets
            self._context.wake()

    def _wake_waiting(self, executor: Executor) -> None:
        stopped, self._stopped_waiting = self._stopped_waiting, []
        for ticket in stopped:
            executor.stop_waiting(ticket)
        if executor.wake_ms() == NEVER_MS or executor.wake_ms() > (time_ms := self.now_ms()):
            return
        try:
            with self._state.environment.thread_reader() as reader:
                woken = executor.wakes(reader, time_ms)
        except MemoryError:  # The executor may have forgotten some waiting commands, so all of them are retried.
            woken = [Ticket(peer, ALL_TICKETS) for peer in self._replica.core.peers]
            self.tickets.wake_all()
        by_member: dict[NodeId, list[int]] = {}
        for ticket in woken:
            by_member.setdefault(ticket.member, []).append(ticket.number)
        replica = self._replica
        for member, numbers in by_member.items():
            if member == replica.core.node_id:
                self.tickets.wake(numbers)
            else:
                replica.outputs.send(Wake(replica.core.node_id, member, tuple(numbers)))


class TimeLimit:
    """Measures how long the current command has been running, and detects commands that block the event loop."""

    def __init__(self, settings: NodeSettings, thread: CommandThread, now: float) -> None:
        self._settings, self._thread = settings, thread
        self._running: object | None = None
        self._seconds = 0.0
        self._checked = (now, thread.cpu_seconds())
        self._frozen_at = self._guarded_at = float("-inf")

    def is_exceeded(self, running: object | None, now: float) -> bool:
        """Returns whether the running command has exceeded its time limit. Call this method at every tick.

        `running` is an object that stands for the running command, or None if no command is running. The time is
        measured from zero whenever that object changes.
        """
        elapsed = min(self._measure_elapsed(now), PAUSE_SECONDS)
        self._seconds = self._seconds + elapsed if running is self._running else 0.0
        self._running = running
        if running is not None:
            self.guard(now)
        elif now - self._guarded_at > GUARD_SECONDS:
            self.unguard()
        return running is not None and self._seconds >= self._settings.command_timeout_seconds

    def was_frozen(self, now: float) -> bool:
        """Returns True if CPU-bound code blocked the event loop for more than an election timeout.

        Each stall is reported only once. A stall that was detected more than BLAME_SECONDS ago is not reported.
        """
        self._measure_elapsed(now)
        frozen_at, self._frozen_at = self._frozen_at, float("-inf")
        return now - frozen_at < BLAME_SECONDS

    def guard(self, now: float) -> None:
        """Restarts the watchdog, which terminates the process if the event loop is blocked past the command timeout."""
        if now - self._guarded_at > GUARD_SECONDS:
            self._guarded_at = now
            self._thread.exit_unless_called_within(self._settings.command_timeout_seconds + 3 * GUARD_SECONDS)

    def unguard(self) -> None:
        if self._guarded_at > float("-inf"):
            self._guarded_at = float("-inf")
            self._thread.exit_unless_called_within(None)

    def _measure_elapsed(self, now: float) -> float:
        """Returns the time since the last call, and records whether the event loop was blocked during that time.

        The loop counts as blocked if more than an election timeout has passed, and the process was using the CPU
        meanwhile. The second condition excludes a process that was merely paused.
        """
        (previous, previous_cpu), cpu = self._checked, self._thread.cpu_seconds()
        self._checked = (now, cpu)
        was_busy = cpu - previous_cpu > min((now - previous) / 4, BUSY_SECONDS)
        if now - previous > self._settings.election_timeout_seconds and was_busy:
            self._frozen_at = now
        return now - previous
