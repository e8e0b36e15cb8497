"""Implements `oarlock.machine.execution.Executor` for a subclass of `Machine`.

A round is one batch of commands that the leader executes. The leader does not wait for one round to be applied before
it executes the next round. It keeps the changes of its unapplied rounds in memory, and later rounds read them. An
execution (one run of a command) can fail to take effect, for example because the client's token was revoked. All later
executions were based on its changes, so they cannot take effect either. This is called a conflict. The executor then
discards all changes that it holds in memory, and continues from the applied state.

Details of safety rule 40 (execution on the leader):

* An execution is logged even if it fails or changes nothing, or a deposed leader could return outdated results.
* Applying checks tokens and idempotency keys. The leader checks them early too, and logs a command that need not run
  without executing it, because its discarded changes would cause conflicts. A wrong early check is a conflict.
"""

import decimal
import itertools
from collections import deque
from typing import Final, NamedTuple

from oarlock.base.event_logging import log
from oarlock.machine.execution import NEVER_MS, Assignment, Round, Ticket
from oarlock.machine.thread_reader import ThreadReader
from oarlock.typed import metadata
from oarlock.typed.blocked_calls import HELD_THE_GIL, TOO_LONG, Timeout
from oarlock.typed.execution.own_work import OwnWork, Postponed
from oarlock.typed.execution.round_runner import RoundRunner, Running, Unapplied
from oarlock.typed.execution.round_writer import RoundWriter
from oarlock.typed.execution.wait_list import WaitList
from oarlock.typed.log_entries import Base
from oarlock.typed.rows.overlay import Overlay
from oarlock.typed.rows.source import RowSource
from oarlock.typed.rows.stored import RoundRows, StoredRows
from oarlock.typed.runtime_state import RuntimeState
from oarlock.typed.timers import TIMERS
from oarlock.typed.versions.compatibility import unrecorded_functions

# At most this many unapplied rounds may contain timers or other background work, so that a backlog of timers does not
# delay clients.
OWN_ROUNDS: Final = 2
RETRY_MS: Final = 10_000  # the minimum delay after a failed activation
# The delay is also at least this multiple of the failed attempt's duration, because each attempt blocks all commands.
RETRY_FACTOR: Final = 20


class _Appended(NamedTuple):
    """A batch of executed commands that has been appended to the log. `last_index` is the index of its last entry."""

    last_index: int
    writer: RoundWriter
    has_own_work: bool


class _Plan:
    """Holds the runner of the current batch of commands, and records when background work such as timers is next due.

    The executor discards this object if the batch does not finish.
    """

    def __init__(self, runner: RoundRunner, due_ms: int, postponed: Postponed) -> None:
        self.runner, self.due_ms, self.postponed = runner, due_ms, postponed
        self.has_own_work = False
        # True if background work, such as timers, ended the round before any client's command ran.
        self.has_starved_clients = False
        self.retry_ms = 0


class TypedExecutor:
    def __init__(self, machine: RuntimeState, term: int) -> None:
        self.resets = 0
        self.waits = WaitList()
        self._machine, self._term = machine, term
        self._serials = itertools.count(1)
        self._slow: Running | None = None
        self._appended: deque[_Appended] = deque()
        self._rows: Overlay | None = None  # the changes of all appended rounds
        self._unapplied = Unapplied(set(), 0)
        self._base: Base | None = None
        self._latest_version = 0  # the latest class version that is active or has failed
        self._schema = b""
        self._is_adopted = False
        self._unrecorded: set[str] = set()  # the indexes for which the schema has a different digest
        self._confirmed: frozenset[str] = frozenset()
        self._plan: _Plan | None = None
        self._clients_first = False
        self._due_ms, self._postponed, self._retry_ms = 0, Postponed(), 0

    @property
    def running(self) -> object | None:
        return self._plan.runner.running if self._plan is not None else None

    @property
    def unsettled(self) -> bool:
        return bool(self._appended)

    @property
    def accepts_commands(self) -> bool:
        return not self._appended or not self._appended[-1].writer.is_large

    def settle(self, reader: ThreadReader) -> None:
        appended, expected = self._appended, None
        while appended and appended[0].last_index <= reader.applied_index:
            expected = appended.popleft().writer
        if appended and expected is None:
            return
        execution = metadata.read_execution(reader.trees)
        # Serial numbers increase, and an execution takes effect only after all the executions that it is based on.
        if appended and expected is not None and execution >= expected.base.execution:
            self._merge()
            return
        is_broken = self._base is not None and (bool(appended) or execution != self._base.execution)
        stored_metadata = metadata.read_metadata(reader.trees)
        self._base = Base(*execution, stored_metadata.commands, stored_metadata.version)
        self._latest_version = max(stored_metadata.version, stored_metadata.failed)
        appended.clear()
        if expected is not None:
            self._slow = None  # The term has outlasted that command, so it must not be blamed for a later freeze.
        self._merge()
        self.resets += is_broken
        if is_broken or not self._schema or (expected is not None and expected.is_large):
            self._schema = metadata.read_encoded_schema(reader.trees)
            active = self._machine.check_indexes(reader.trees)
            self._is_adopted = active.is_adopted
            self._unrecorded = unrecorded_functions(self._machine.cls, active.schema)
            self._due_ms, self._postponed = 0, Postponed()
            self.waits.wake_all()

    def _merge(self) -> None:
        self._rows, self._unapplied = None, Unapplied(set(), 0)
        for appended in self._appended:
            self._include(appended.writer)

    def _include(self, writer: RoundWriter) -> None:
        if self._rows is None:
            self._rows = Overlay(writer.rows.source)
        self._rows.merge(writer.rows)
        self._unapplied.keys.update(writer.keys)
        self._unapplied = Unapplied(self._unapplied.keys, self._unapplied.kept_bytes + writer.kept_bytes)

    def _source(self, stored: StoredRows) -> RowSource:
        if self._rows is None:
            return stored
        self._rows.source = stored
        return self._rows

    def _needs_activation(self, class_due: int) -> bool:
        """Returns True if the leader must activate its version of the state machine class.

        `class_due` is a class version that every member runs but that is not active yet, or 0. An activation is needed
        if `class_due` is higher than the latest version that was activated or failed to activate. The leader also
        activates its version a second time if the first activation was before cluster version 3. This second activation
        converts the stored state to the format of cluster version 3. An activation without any changes to rows records
        the digests of the leader's index functions, once the indexes have passed their check.
        """
        assert self._base is not None, "settle comes first"
        is_own_version = self._base.version == self._machine.cls.version
        has_digests = bool(self._unrecorded) and not self._unrecorded.isdisjoint(self._confirmed_indexes())
        return class_due > self._latest_version or (is_own_version and (has_digests or not self._is_adopted))

    def _confirmed_indexes(self) -> frozenset[str]:
        """Returns the indexes that have matched at any time in this term, in which no other function can write."""
        if (check := self._machine.active_versions.check) is not None and not check.matching <= self._confirmed:
            self._confirmed |= check.matching
        return self._confirmed

    def due_ms(self, class_due: int, *, own_work: bool) -> int:
        due_ms = self._retry_ms if self._needs_activation(class_due) else NEVER_MS
        return self._due_ms if own_work and self._due_ms < due_ms and self._may_add_own_round else due_ms

    @property
    def _may_add_own_round(self) -> bool:
        return (
            len(self._appended) < OWN_ROUNDS or sum([appended.has_own_work for appended in self._appended]) < OWN_ROUNDS
        )

    def run(self, reader: ThreadReader, assignment: Assignment) -> Round:
        with decimal.localcontext(self._machine.cls._decimal_context):  # Migrations and index functions need it too.
            return self._run_round(reader, assignment)

    def _run_round(self, reader: ThreadReader, assignment: Assignment) -> Round:
        assert self._base is not None, "settle comes first"
        machine, stored = self._machine, RoundRows(reader.trees, reader.lock)
        active = machine.active_versions.for_version(self._base.version, self._schema, stored)
        if active.check.indexes:  # Other members trust the recorded digest, so it must change before any entry does.
            confirmed = self._confirmed_indexes()
            active = active.trusting(confirmed if active.is_older else confirmed - self._unrecorded)
        rows = Overlay(self._source(stored))
        writer = RoundWriter(self._term, self._serials, self._base, rows, assignment, is_repeatable=machine.is_local)
        runner = RoundRunner(machine, active, reader, writer, assignment)
        plan = self._plan = _Plan(runner, self._due_ms, self._postponed)
        if self._needs_activation(assignment.class_due) and self._retry_ms <= assignment.time_ms:
            started_at = machine.clock()
            if not runner.activate(self._unrecorded - self._confirmed):
                plan.retry_ms = assignment.time_ms + max(
                    RETRY_MS, int((machine.clock() - started_at) * 1000 * RETRY_FACTOR)
                )
            return writer.round
        work = OwnWork(runner, plan.postponed)
        is_due = assignment.own_work and self._due_ms <= assignment.time_ms and self._may_add_own_round
        plan.has_own_work = is_due and not (self._clients_first and assignment.commands)
        if plan.has_own_work and active.version:
            work.run()
            plan.has_starved_clients = writer.is_large
        runner.run_commands(self._unapplied)
        if plan.has_own_work or TIMERS in writer.rows.lengths:
            plan.due_ms, plan.postponed = work.due_ms() if active.version else NEVER_MS, work.postponed
        if writer.is_large:
            writer.rows = Overlay(stored)  # No round reads these changes, so their memory is freed in this thread.
        return writer.round

    def finished(self, index: int) -> None:
        plan, self._plan = self._plan, None
        assert plan is not None, "a round has run"
        runner, writer = plan.runner, plan.runner.writer
        self._due_ms, self._postponed = plan.due_ms, plan.postponed
        self._retry_ms = max(self._retry_ms, plan.retry_ms)
        self._clients_first = plan.has_starved_clients
        self._slow = runner.slow or self._slow
        for ticket in runner.returned:
            self.waits.remove(ticket)
        for waiter in runner.waiters:
            self.waits.add(waiter, runner.assignment.time_ms, runner.assignment.read_set_bytes)
        if writer.base != self._base:
            self._base = writer.base
            self._appended.append(_Appended(index, writer, plan.has_own_work))
            self._include(writer)
            self.waits.changed(writer.rows.rows, [key for key, _ in writer.keys])

    def abandon(self, time_ms: int, stack: str) -> None:
        plan, self._plan = self._plan, None
        if plan is not None and (running := plan.runner.running or plan.runner.slow) is not None:
            self._block(running, time_ms, TOO_LONG, stack=stack)

    def froze(self, time_ms: int) -> None:
        runner = self._plan.runner if self._plan is not None else None
        if (culprit := (runner and (runner.slow or runner.running)) or self._slow) is not None:
            self._block(culprit, time_ms, HELD_THE_GIL)

    def _block(self, call: Running, time_ms: int, reason: str, **details: str) -> None:
        self._machine.blocked.add(call.name, Timeout(call.arguments, time_ms, reason))
        self._machine.times[call.name].timeouts += 1
        log.error("command_timeout", command=call.name, why=reason, **details)

    def wake_ms(self) -> int:
        wake_ms = self.waits.wake_ms()
        return wake_ms if wake_ms == NEVER_MS or self.accepts_commands else NEVER_MS

    def wakes(self, reader: ThreadReader, time_ms: int) -> list[Ticket]:
        return self.waits.wakes(self._source(StoredRows(reader.trees, reader.lock)), time_ms)

    def stop_waiting(self, ticket: Ticket) -> None:
        self.waits.remove(ticket)
