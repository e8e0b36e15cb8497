"""Runs the leader's own work, which is the background work that no client submits.

This work consists of firing due timers, running periodic commands, and backfilling default values into stored rows.

The execution that fires a timer also removes the timer, so the timer takes effect exactly once. If that execution is
discarded because of a conflict, the timer still exists and is fired again.

Details of safety rule 41 (timers and waiting commands):

* If a timer's command raises or times out, the same execution reschedules the timer or moves it to the failed timers.
  From cluster version 5 on, only the command's own `Rejected` removes it. A failed timer keeps its key, so that a retry
  cannot run superseded work. Retrying and discarding are executions too.
* A round fires at most 256 timers first. If they fill the round, the next round starts with the clients' commands,
  which would otherwise starve.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from oarlock.machine.command import Status
from oarlock.machine.execution import NEVER_MS, Assignment
from oarlock.typed.calls import Call
from oarlock.typed.execution import default_fill
from oarlock.typed.execution.invocation import Outcome, failure
from oarlock.typed.execution.round_runner import RoundRunner
from oarlock.typed.log_entries import decode_failure
from oarlock.typed.rows.overlay import Overlay
from oarlock.typed.rows.source import Changes, end_of_table, scan
from oarlock.typed.runtime_state import RuntimeState
from oarlock.typed.timers import (
    MIN_RETRY_MS,
    PERIODIC,
    TIMERS,
    Failure,
    Timer,
    decode_timer,
    due_ms_of,
    failed_row,
    insertion,
    pending_row,
    removal,
)
from oarlock.typed.user_errors import describe, retry_after_ms, valid_text

WORK_SECONDS: Final = 0.004  # A round fires no further timers after this time, so that clients are not delayed.
WORK_TIMERS: Final = 256
POSTPONE_MS: Final = 10_000
NO_ARGUMENTS: Final = b"\x80"

ERROR_CHARACTERS: Final = 500
# Oarlock raises these rejections, so they do not mean that the command has decided against its work.
LATE_RUN_MS: Final = 5000  # A periodic command normally runs within this time after it is due.
UNEXPECTED_REJECTIONS: Final = (
    "invalid_argument",
    "invalid_page",
    "key_too_long",
    "too_many_timers",
    "unique_violation",
)


class Postponed(NamedTuple):
    """Records which timers this leader has postponed because it cannot run them now.

    Until the cluster time `until_ms`, the leader skips every timer whose row key sorts before the key `before`.
    """

    before: bytes = b""
    until_ms: int = NEVER_MS


class OwnWork:
    def __init__(self, runner: RoundRunner, postponed: Postponed) -> None:
        self._runner, self._rows, self._time_ms = runner, runner.writer.rows, runner.assignment.time_ms
        self.postponed = postponed if postponed.until_ms > self._time_ms else Postponed()

    def run(self) -> None:
        runner, writer = self._runner, self._runner.writer
        deadline = runner.machine.clock() + WORK_SECONDS
        for call, key, last in list(self._periodic()):
            if not writer.is_large and (last is None or _decode_time_ms(last) + call.every_ms <= self._time_ms):
                self._run_periodic(call, key, last)
        for count, (row, data) in enumerate(scan(self._rows, TIMERS, self.postponed.before)):
            is_full = writer.is_large or count >= WORK_TIMERS or (count and runner.machine.clock() > deadline)
            if is_full or due_ms_of(row) > self._time_ms:
                break
            if not self._fire(row, data, decode_timer(data)):
                self.postponed = Postponed(row + b"\0", min(self.postponed.until_ms, self._time_ms + POSTPONE_MS))
        if not writer.is_large and default_fill.is_due(runner.active, self._rows):
            changes = default_fill.step(runner.active, self._rows)
            self._rows.write(changes)
            writer.add_own("", changes, visible=False)

    def due_ms(self) -> int:
        """Returns the cluster time at which the next timer, periodic command or backfill step is due."""
        if default_fill.is_due(self._runner.active, self._rows):
            return 0
        row = self._rows.first(max(TIMERS, self.postponed.before), end_of_table(TIMERS))
        periodic = (0 if last is None else _decode_time_ms(last) + call.every_ms for call, _, last in self._periodic())
        return min((NEVER_MS if row is None else due_ms_of(row), self.postponed.until_ms, *periodic))

    def _periodic(self) -> Iterator[tuple[Call, bytes, bytes | None]]:
        """Yields each periodic command, with the key and the value of the row that stores its last run time."""
        active = self._runner.active
        for call in active.cls._commands.values():
            if call.every_ms and active.has_command(call):
                key = PERIODIC + call.name.encode()
                yield call, key, self._rows.get(key)

    def _run_periodic(self, call: Call, key: bytes, last: bytes | None) -> None:
        """Runs a periodic command. If no earlier run is recorded, only records the start of its first period."""
        due_ms = self._time_ms if last is None else _decode_time_ms(last) + call.every_ms
        at_ms = due_ms if self._time_ms - due_ms < call.every_ms else self._time_ms
        mark: Changes = [(key, last, at_ms.to_bytes(8, "big"))]
        if last is None or not self._execute(call, NO_ARGUMENTS, mark):
            self._rows.write(mark)
            self._runner.writer.add_own("", mark)

    def _fire(self, row: bytes, data: bytes, timer: Timer) -> bool:
        """Fires a timer. Returns False if the timer must be postponed, for example because it needs a different version
        of the class."""
        call = self._runner.machine.cls._commands.get(timer.name)
        error = None
        if call is None and timer.failures and not self._runner.active.is_older:
            # A timer that had already failed did not prevent the activation of a version without its command.
            error = LookupError(f"the active version of the class has no command {timer.name}")
        elif call is not None and (reused := call.signature.kept_fields.intersection(timer.removed_fields)):
            error = LookupError(
                f"the arguments have an old value for the field {min(reused)}, which was removed and then reused;"
                f" call {timer.name} with the correct arguments, and discard this timer"
            )
        if error is not None:
            index = self._runner.writer.context(self._runner.active.version).index
            self._record(timer.name, index, failure(error, index), removal(row, data, timer), timer)
            return True
        return call is not None and self._execute(call, timer.arguments, removal(row, data, timer), timer)

    def _execute(self, call: Call, arguments: bytes, own_changes: Changes, timer: Timer | None = None) -> bool:
        """Runs a command for a timer, or runs a periodic command. Returns False if the command cannot run now.

        `own_changes` are changes to Oarlock's internal tables, such as the removal of the timer. They are written to
        the log together with the command's changes.
        """
        runner, writer = self._runner, self._runner.writer
        context = writer.context(runner.active.version)
        outcome: Outcome
        if reason := runner.machine.blocked.timeout_of(call.name, arguments, self._time_ms):
            outcome = Outcome(Status.TIMED_OUT, b"", [], TimeoutError(f"{call.name} was skipped, because {reason}"))
        elif runner.machine.blocked.is_suspended(call.name, self._time_ms):
            return False
        else:
            # The timer is removed before its command runs, because the command may reuse the timer's key.
            before = Overlay(self._rows)
            before.write(own_changes)
            outcome = runner.invoke(call, arguments, context, before, keyed=False)
        if outcome.status is Status.UNKNOWN_COMMAND:
            return False
        if timer is None:
            until_ms = self._time_ms + call.every_ms + LATE_RUN_MS if _is_unexpected(outcome) else 0
            runner.machine.times[call.name].failing_until_ms = until_ms
        self._record(call.name, context.index, outcome, own_changes, timer)
        return True

    def _record(self, name: str, index: int, outcome: Outcome, own_changes: Changes, timer: Timer | None) -> None:
        """Adds one execution to the round. `timer` is None for a periodic command."""
        machine, writer = self._runner.machine, self._runner.writer
        changes = own_changes + outcome.changes
        if outcome.error is not None and timer is not None:
            changes += _handle_failure(machine, self._runner.assignment, timer, index, outcome)
        elif outcome.error is not None:
            machine.times[name].timer_failures += 1
            machine.timer_failed(name, index, outcome.error, "the command runs again in its next period")
        self._rows.write(changes)
        writer.add_own(name, changes)


def _is_unexpected(outcome: Outcome) -> bool:
    """Returns whether the command has failed, and did not itself decide against the work."""
    if outcome.status is Status.REJECTED:
        return decode_failure(outcome.body).code in UNEXPECTED_REJECTIONS
    return outcome.error is not None


def _decode_time_ms(data: bytes) -> int:
    return int.from_bytes(data, "big")


def _handle_failure(
    machine: RuntimeState, assignment: Assignment, timer: Timer, index: int, outcome: Outcome
) -> Changes:
    """Decides what becomes of a timer whose command did not succeed (safety rule 41, timers and waiting commands).

    This function reports the failure of the attempt `index`, and returns the changes that follow the removal of the
    timer. From cluster version 5 on, such a timer is removed only if its own command has rejected it.
    """
    error = outcome.error
    assert error is not None, "the command has failed"
    if pause_ms := retry_after_ms(error, assignment.wall_ms / 1000):
        return _rescheduled(timer, assignment.time_ms + max(pause_ms, MIN_RETRY_MS), index)
    if (timings := machine.times.get(timer.name)) is not None:
        timings.timer_failures += 1
    if not _is_unexpected(outcome):
        machine.timer_failed(
            timer.name, index, error, "the command rejected the timer, which was removed", key=timer.key
        )
        return []
    timer = replace(timer, failures=timer.failures + 1)
    # A timeout is not retried, because each attempt would stall all commands for the whole time limit.
    if timer.backoff is not None and timer.failures < timer.backoff.attempts and outcome.status is not Status.TIMED_OUT:
        pause_ms = timer.backoff.pause_ms(timer.failures)
        machine.timer_retrying(timer, error, pause_ms)
        return _rescheduled(timer, assignment.time_ms + pause_ms, index)
    effect = f"the timer is kept as the failed timer {index}, until an administrator retries or discards it"
    machine.timer_failed(timer.name, index, error, effect, is_kept=True, key=timer.key)
    failure = Failure(timer, _error_text(error), assignment.wall_ms)
    return insertion(failed_row(index), msgspec.msgpack.encode(failure), timer)


def _rescheduled(timer: Timer, due_ms: int, index: int) -> Changes:
    return insertion(pending_row(due_ms, index, 1), timer.encode(), timer)


def _error_text(error: BaseException) -> str:
    name, message = type(error).__name__, describe(error, str)
    return valid_text(name if message == name else f"{name}: {message}")[:ERROR_CHARACTERS]
