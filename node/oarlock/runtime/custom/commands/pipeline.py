"""Moves the leader's queued commands through execution into the log. One `Pipeline` serves one term.

A round is one batch of commands that the command thread executes.

    queue --> round (in the command thread) --> outbox --> log
                  |                                         | a command that conflicts when it is applied
                  +--> results that are not logged          | is requeued (replica/proposals.py)

Invariants (safety rule 40, execution on the leader):
* Only one round runs at a time, and the next round starts when all entries of the previous round are in the log.
* A command goes back to the queue only if it is not in the log.
* Some results are not written to the log. Such a result is returned only after a quorum has confirmed the leadership (a
  read barrier). The commands that ran earlier must also have taken effect, because the result may depend on their
  changes.

Details of safety rules 40 (execution on the leader) and 41 (timers and waiting commands):

* Only the proposer resubmits a logged command, and only after it has applied the conflict. A truncation is not enough,
  because the next leader may still commit the entry (rule 8, write outcomes).
* A new leader executes nothing until it has applied all earlier terms, and any round of its own earlier term has ended
  or timed out.
* A command that raises `NotYet` is logged only with `last_attempt=true`. Otherwise, `not_yet` waits until a majority
  has confirmed the leader and the earlier executions have taken effect. A deposed leader could otherwise report an
  empty queue after its successor has acknowledged a job.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, NoReturn

import lmdb

from oarlock.machine.command import Batch, Result, encode_batch
from oarlock.machine.errors import ReaderUnavailable, StateDamaged, is_damage
from oarlock.machine.execution import OWN, Assignment, Executor, PlannedEntry, Round
from oarlock.machine.thread_reader import ThreadReader
from oarlock.raft.errors import Busy
from oarlock.raft.types import EntryKind
from oarlock.runtime.context import Context
from oarlock.runtime.custom.commands.command_thread import CommandThread, Job
from oarlock.runtime.errors import DamagedState, RequestError
from oarlock.runtime.replica.forwarding import PendingWrite
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.request_failures import lack_of_resources, request_error
from oarlock.runtime.state.state_file import StateFile
from oarlock.runtime.state.write_trial import passes_trial


class RoundFailed(Exception):
    """A round has raised an exception, and its commands have been rejected."""


class Running(NamedTuple):
    job: Job
    reader: ThreadReader
    batch: list[PendingWrite]


@dataclass(slots=True)
class Unconfirmed:
    """Holds the results of executed commands that need no log entry.

    The results may be returned only after a quorum has confirmed the leadership. `set_result` is called when that
    confirmation arrives.
    """

    results: list[tuple[PendingWrite, Result]]
    resets: int  # `Executor.resets` during the round
    on_read: Callable[[], None]
    index: int = 0  # the end of the log after the round
    read: bool = False
    failed: bool = False

    def done(self) -> bool:
        return False

    def set_result(self, applied_index: int) -> None:
        self.read = True
        self.on_read()

    def set_exception(self, error: RequestError) -> None:
        self.failed = True
        self.on_read()


class Pipeline:
    def __init__(
        self, context: Context, replica: Replica, state: StateFile, executor: Executor, thread: CommandThread
    ) -> None:
        self.term = replica.core.term
        self.executor = executor
        self.running: Running | None = None
        self._context, self._replica, self._state = context, replica, state
        self._thread, self._writes = thread, replica.writes
        self._outbox: deque[tuple[PlannedEntry, list[PendingWrite]]] = deque()
        self._trial: asyncio.Task[bool] | None = None  # tries the entries of the finished round on a damaged state
        self._activation = b""
        self._appending = False
        self._newest: Unconfirmed | None = None  # the unlogged results of the round that is being appended
        self._unconfirmed: list[Unconfirmed] = []
        self._settled_index = 0

    @property
    def idle(self) -> bool:
        """Whether no batch of commands is running or being appended to the log.

        Code on the event loop may use `self.executor` only while this is true.
        """
        return self.running is None and not self._appending

    @property
    def accepts_commands(self) -> bool:
        return self.idle and self.executor.accepts_commands

    @property
    def awaits_applying(self) -> bool:
        return self._appending or (self.running is None and (self.executor.unsettled or bool(self._unconfirmed)))

    def advance(self) -> None:
        """Moves the pipeline forward as far as possible.

        If the command thread has finished a batch, appends the batch's entries to the log. Also delivers the results
        that were waiting for a quorum to confirm the leadership.
        """
        if self.running is not None and self.running.job.outcome is not None:
            self._try_and_collect(self.running, self.running.job.outcome)
        if self._appending:
            self._append()
        if self.idle:
            if self._settled_index != self._state.environment.applied.index:
                with self._state.environment.thread_reader() as reader:
                    self.executor.settle(reader)
                    self._settled_index = reader.applied_index
            if self._unconfirmed:
                self._unconfirmed = [
                    unconfirmed for unconfirmed in self._unconfirmed if not self._resolve_unconfirmed(unconfirmed)
                ]

    def start(self, batch: list[PendingWrite], time_ms: int, class_due: int, *, own_work: bool) -> None:
        """Starts to execute `batch`.

        If entries have been applied since the last call to `advance`, the caller must call `advance` first. If the
        round cannot start, this method requeues the batch, and raises ReaderUnavailable or OSError.
        """
        commands = [pending.command for pending in batch]
        assignment = Assignment(
            commands,
            time_ms,
            self._context.host.wall_ms(),
            class_due,
            own_work,
            self._context.settings.tuning.read_set_bytes,
        )
        try:
            reader = self._state.environment.thread_reader()
        except ReaderUnavailable:
            self._writes.requeue(batch)
            raise
        self.running = Running(Job(partial(self.executor.run, reader, assignment)), reader, batch)
        try:
            self._thread.run(self.running.job)
        except OSError:
            self.discard_round()
            raise

    def discard_round(self) -> None:
        """Abandons the batch that is being executed, and requeues its commands."""
        running, self.running = self.running, None
        if self._trial is not None:
            self._trial.cancel()
            self._trial = None
        if running is not None:
            running.reader.close()
            self._writes.requeue(running.batch)

    def close(self) -> None:
        """Requeues every command that is not in the log, because the term has ended or the member is stopping."""
        self.discard_round()
        for _, batch in reversed(self._outbox):
            self._writes.requeue(batch)
        for unconfirmed in (*self._unconfirmed, self._newest):
            if unconfirmed is not None:
                self._writes.requeue([pending for pending, _ in unconfirmed.results])

    def _try_and_collect(self, running: Running, outcome: Round | BaseException) -> None:
        """On a damaged state, a round fails if its changes cannot be applied. See `state/write_trial.py`."""
        context, trial = self._context, self._trial
        if trial is not None:
            if trial.done():
                self._trial = None
                self._collect(running, outcome if trial.result() else StateDamaged("a change needs a damaged record"))
        elif self._state.integrity.damaged and isinstance(outcome, Round) and outcome.entries:
            contents = [encode_batch(Batch(context.host.wall_ms(), tuple(e.commands))) for e in outcome.entries]
            self._trial = context.loop.create_task(passes_trial(context, self._replica, self._state, contents))
            self._trial.add_done_callback(lambda _: context.wake())
        else:
            self._collect(running, outcome)

    def _collect(self, running: Running, outcome: Round | BaseException) -> None:
        if running.reader.closed:  # A repair has replaced the state during the round.
            self.discard_round()
            return
        if isinstance(outcome, BaseException):
            self._fail_round(running, outcome)
        running.reader.close()
        self.running, batch = None, running.batch
        self._writes.requeue(batch[outcome.taken :])
        for position, body in outcome.bodies.items():
            batch[position].body = body
        for position, result in outcome.immediate:
            self._writes.complete(batch[position], result)
        for position in outcome.out_of_memory:
            self._writes.reject(batch[position], request_error(MemoryError()))
        for entry in outcome.entries:
            writes = [
                PendingWrite(command, None, grows=True, at=0.0, size=0) if position == OWN else batch[position]
                for command, position in zip(entry.commands, entry.positions, strict=True)
            ]
            self._outbox.append((entry, writes))
        if outcome.unconfirmed:
            results = [(batch[position], result) for position, result in outcome.unconfirmed]
            self._newest = Unconfirmed(results, self.executor.resets, self._context.wake)
        self._activation, self._appending = outcome.activation, True

    def _fail_round(self, running: Running, cause: BaseException) -> NoReturn:
        """Rejects the round's commands, which have changed nothing, unless LMDB has failed for an unknown reason."""
        if not is_damage(cause) and isinstance(cause, lmdb.Error) and lack_of_resources(cause) is None:
            raise RuntimeError(f"a round of commands failed: {cause!r}") from cause
        running.reader.close()
        self.running = None
        damaged = DamagedState("the command needs data that is damaged on the leader")
        error = damaged if is_damage(cause) else request_error(cause)
        for pending in running.batch:
            self._writes.reject(pending, error)
        raise cause if is_damage(cause) else RoundFailed

    def _append(self) -> None:
        """Proposes the log entries that the last batch of commands produced.

        If too much data is uncommitted, the remaining entries stay queued for a later call.
        """
        context, core = self._context, self._replica.core
        try:
            while self._outbox:
                entry, writes = self._outbox[0]
                try:
                    data = encode_batch(Batch(context.host.wall_ms(), tuple(entry.commands)))
                except MemoryError:
                    return  # The next tick tries again.
                self._writes.append(writes, data, context.now())
                self._outbox.popleft()
                if self._outbox:  # A large change is appended over several iterations, to keep each of them short.
                    context.wake()
                    return
            if self._activation:
                core.propose(self._activation, context.now(), EntryKind.MACHINE)
        except Busy:
            return  # The next commit or tick tries again.
        self._activation, self._appending = b"", False
        self.executor.finished(core.last_index)
        if (newest := self._newest) is not None:
            self._newest, newest.index = None, core.last_index
            self._unconfirmed.append(newest)
            try:
                self._replica.read(newest, context.now())
            except RequestError as error:
                for pending, _ in newest.results:
                    self._writes.reject(pending, error)
                self._unconfirmed.pop()

    def _resolve_unconfirmed(self, unconfirmed: Unconfirmed) -> bool:
        """Finishes executed commands that need no log entry. Returns False if their results cannot be delivered yet.

        The results are delivered once a quorum has confirmed that this member is still the leader, and the entries of
        the commands that ran earlier have been applied. If the confirmation failed, or an earlier entry did not take
        effect, the commands are requeued instead.
        """
        if unconfirmed.failed or unconfirmed.resets != self.executor.resets:
            self._writes.requeue([pending for pending, _ in unconfirmed.results])
        elif unconfirmed.read and unconfirmed.index <= self._settled_index:
            for pending, result in unconfirmed.results:
                self._writes.complete(pending, result)
        else:
            return False
        return True
