"""Runs one round in the command thread. A round is one batch of work that the leader executes and then logs.

A normal round fires the due timers and then executes the clients' commands. A round that activates a class version does
nothing else. A round changes nothing outside its `RoundRunner`, so it can be abandoned at any point.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from msgspec import Struct

from oarlock.machine.command import Command, Result, Status
from oarlock.machine.errors import DAMAGE_ERRORS
from oarlock.machine.execution import NEVER_MS, Assignment, Ticket
from oarlock.machine.thread_reader import ThreadReader
from oarlock.typed.calls import Call
from oarlock.typed.command_context import Context
from oarlock.typed.errors import VersionNotActive
from oarlock.typed.execution.activation import activation_changes
from oarlock.typed.execution.invocation import Outcome, failure, invoke
from oarlock.typed.execution.round_writer import RoundWriter
from oarlock.typed.execution.timer_commands import TIMER_COMMANDS, run_timer_command
from oarlock.typed.execution.wait_list import Waiter
from oarlock.typed.log_entries import (
    UNDECODABLE,
    NotYetFailure,
    SubmittedCall,
    VersionEntry,
    decode_failure,
    decode_submitted_call,
    encode,
    encode_failure,
)
from oarlock.typed.rows.overlay import Overlay
from oarlock.typed.rows.reads import RecordingRows
from oarlock.typed.rows.source import RowSource
from oarlock.typed.runtime_state import SLOW_SECONDS, RuntimeState
from oarlock.typed.user_errors import is_a, retry_after_ms
from oarlock.typed.versions.active_version import ActiveVersion
from oarlock.typed.versions.compatibility import next_schema

COMMAND_SECONDS: Final = 0.008  # A round takes no further commands after this time.


class Running(Struct, frozen=True, gc=False):
    name: str
    arguments: bytes


class Unapplied(NamedTuple):
    """The idempotency records of commands that the leader has executed, but whose log entries are not applied yet."""

    keys: set[tuple[str, int]]  # each with its token number
    kept_bytes: int


class RoundRunner:
    def __init__(
        self,
        machine: RuntimeState,
        active: ActiveVersion,
        reader: ThreadReader,
        writer: RoundWriter,
        assignment: Assignment,
    ) -> None:
        self.machine, self.active, self.writer = machine, active, writer
        self.assignment = assignment
        self.running: Running | None = None
        self.slow: Running | None = None  # the last command that ran for at least SLOW_SECONDS
        self.returned: list[Ticket] = []  # the waiting commands that were submitted again
        self.waiters: list[Waiter] = []
        self._reader = reader

    def activate(self, unconfirmed: Collection[str]) -> bool:
        """Runs any migration to this member's class version, and prepares the log entry that activates that version.

        Returns False if the version cannot be activated. The indexes in `unconfirmed` keep their recorded digests.
        """
        cls, writer = self.machine.cls, self.writer
        try:
            changes = self._activation_changes()
        except BaseException as error:
            if self._reader.closed or is_a(error, *DAMAGE_ERRORS):
                raise
            self.machine.migration_failed(cls.version, error)
            return False
        writes = ((key, None, value) for key, value in changes.rows.items())
        migrates = 0 < self.active.version < cls.version
        migration = writer.executed("", Status.OK, b"", writes, counts=migrates)
        schema = next_schema(cls, self.active.version, self.active.schema, unconfirmed)
        writer.round.activation = encode(VersionEntry(cls.version, schema, migration))
        writer.is_large = True
        return True

    def _activation_changes(self) -> Overlay:
        guard, writer = self.machine.guard, self.writer
        watches = guard.before("migrate", is_sampled=False)
        try:
            changes = activation_changes(self.active, writer.rows, writer.context(self.machine.cls.version))
        finally:
            error = guard.after("migrate", watches)
        if error is not None:
            raise error
        return changes

    def run_commands(self, unapplied: Unapplied) -> None:
        writer, clock = self.writer, self.machine.clock
        deadline = clock() + COMMAND_SECONDS
        for position, command in enumerate(self.assignment.commands):
            if writer.is_large or (position and clock() > deadline):
                return
            writer.round.taken += 1
            if command.of_access:
                writer.round.log(command, position)
                continue
            try:
                submitted = decode_submitted_call(command.payload)
            except UNDECODABLE:
                submitted = None
            if submitted is not None and submitted.wait is not None:
                self.returned.append(Ticket(submitted.wait.member, submitted.wait.ticket))
            if self._is_decided(command, unapplied):
                writer.round.log(command if submitted is not None else _without_payload(command), position)
            elif submitted is None:
                writer.add(command, position, "", Status.INVALID, b"", [], counts=False)
            elif submitted.name in TIMER_COMMANDS:
                self._run_timer_command(command, position, submitted)
            else:
                self._run_command(command, position, submitted)

    def _run_timer_command(self, command: Command, position: int, submitted: SubmittedCall) -> None:
        writer, call = self.writer, TIMER_COMMANDS[submitted.name]
        index = writer.context(self.active.version).index
        outcome = run_timer_command(call, submitted.arguments, writer.rows, index, self.assignment.time_ms)
        writer.add(command, position, call.name, outcome.status, outcome.body, outcome.changes, counts=True)

    def _is_decided(self, command: Command, unapplied: Unapplied) -> bool:
        """Returns True if the leader can skip executing the command, because its result is already determined.

        That is the case if the client's token will be rejected. It is also the case if the idempotency key determines
        the result, as it does when the command is a retry.
        """
        assignment, writer, key = self.assignment, self.writer, (command.key, command.by)
        if self._reader.rejects_token(command, assignment.wall_ms):
            return True
        if not command.key:
            return False
        if key in writer.keys or key in unapplied.keys:
            return True
        records, kept_bytes = len(unapplied.keys) + len(writer.keys), unapplied.kept_bytes + writer.kept_bytes
        return self._reader.key_decides(command, assignment.time_ms, assignment.wall_ms, records, kept_bytes)

    def _run_command(self, command: Command, position: int, submitted: SubmittedCall) -> None:
        writer, name = self.writer, submitted.name
        call = self.machine.cls._commands.get(name)
        if call is None or not self.active.version:
            status = Status.UNKNOWN_COMMAND if self.active.version else Status.NO_VERSION
            writer.add(command, position, "", status, b"", [], counts=False)
            return
        blocked = self.machine.blocked
        if name in blocked.by_command and (
            reason := blocked.rejection(name, submitted.arguments, self.assignment.time_ms)
        ):
            result = Result(Status.TIMED_OUT, 0, encode_failure("command_timeout", reason, 0))
            writer.round.immediate.append((position, result))
            return
        context = writer.context(self.active.version)
        recording = RecordingRows(writer.rows) if submitted.wait is not None else None
        outcome = self.invoke(call, submitted.arguments, context, recording or writer.rows, keyed=submitted.keyed)
        if outcome.error is None:
            writer.add(command, position, name, outcome.status, outcome.body, outcome.changes, counts=True)
        elif is_a(outcome.error, MemoryError):
            self.machine.failed(name, context.index, outcome.error)
            writer.round.out_of_memory.append(position)
        elif outcome.status is not Status.NOT_YET:
            if outcome.status is Status.FAILED:
                self.machine.failed(name, context.index, outcome.error)
            counts = outcome.status is not Status.UNKNOWN_COMMAND
            writer.add(command, position, name, outcome.status, outcome.body, outcome.changes, counts=counts)
        elif submitted.wait is None or recording is None:
            pause_ms = retry_after_ms(outcome.error, context._wall_time)
            writer.round.unconfirmed.append((position, _not_yet(outcome, context.index, pause_ms)))
        elif not submitted.wait.milliseconds:
            writer.add(command, position, name, Status.REJECTED, outcome.body, [], counts=True)
        else:
            wait, time_ms = submitted.wait, self.assignment.time_ms
            order = wait.order or time_ms * 1000 + position + 1
            ticket, until_ms = Ticket(wait.member, wait.ticket), min(time_ms + wait.milliseconds, NEVER_MS)
            reads, pause_ms = recording.reads(), retry_after_ms(outcome.error, context._wall_time)
            self.waiters.append(Waiter(order, ticket, until_ms, command.key, reads, context._was_timed, pause_ms))
            writer.round.immediate.append((position, _not_yet(outcome, order, pause_ms)))

    def invoke(self, call: Call, arguments: bytes, context: Context, source: RowSource, *, keyed: bool) -> Outcome:
        """Runs a command under the time limit. Raises an error if the batch was abandoned while the command ran."""
        machine, active = self.machine, self.active
        if active.is_older:
            try:
                active.check_defaults(source)
            except VersionNotActive as error:
                return failure(error, context.index)
        watches = machine.guard.before(call.name)
        started_at, self.running = machine.clock(), Running(call.name, arguments)
        try:
            outcome = invoke(active, source, call, arguments, context, keyed=keyed)
        finally:
            unreplicated = machine.guard.after(call.name, watches)
            seconds = machine.clock() - started_at
            if seconds >= SLOW_SECONDS:
                self.slow = self.running
            self.running = None
            machine.record_time(call.name, context.index, seconds)
        if self._reader.closed:
            raise RuntimeError("the round has been abandoned")
        return outcome if unreplicated is None or outcome.error is not None else failure(unreplicated, context.index)


def _not_yet(outcome: Outcome, index: int, pause_ms: int) -> Result:
    body = NotYetFailure("not_yet", decode_failure(outcome.body).message, index, pause_ms)
    return Result(Status.NOT_YET, 0, encode(body))


def _without_payload(command: Command) -> Command:
    """Returns a copy of a malformed command in which the payload is empty.

    If the malformed bytes were written to the log, members might mistake them for an `Executed` or a `Part` record.
    """
    return Command(b"", command.key, command.fingerprint, command.by)
