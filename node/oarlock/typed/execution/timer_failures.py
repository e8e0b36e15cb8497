"""Decides what becomes of a timer whose command did not succeed (safety rule 41, timers and waiting commands).

From cluster version 5 on, such a timer is removed only if its own command has rejected it.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from oarlock.cluster_versions import FAILED_TIMERS_SINCE
from oarlock.machine.command import Status
from oarlock.machine.execution import Assignment
from oarlock.typed import inspection
from oarlock.typed.execution.invocation import Outcome
from oarlock.typed.log_entries import decode_failure
from oarlock.typed.rows.source import Changes
from oarlock.typed.runtime_state import RuntimeState
from oarlock.typed.timers import MIN_RETRY_MS, Failure, Timer, failed_row, insertion, pending_row
from oarlock.typed.user_errors import describe, retry_after_ms, valid_text

ERROR_CHARACTERS: Final = 500
# Oarlock raises these rejections, so they do not mean that the command has decided against its work.
UNEXPECTED_REJECTIONS: Final = (
    "invalid_argument",
    "invalid_page",
    "key_too_long",
    "too_many_timers",
    "unique_violation",
)


def handle_failure(
    machine: RuntimeState, assignment: Assignment, timer: Timer, index: int, outcome: Outcome
) -> Changes:
    """Reports the failure of the attempt `index`, and returns the changes that follow the removal of the timer."""
    error = outcome.error
    assert error is not None, "the command has failed"
    if pause_ms := retry_after_ms(error, assignment.wall_ms / 1000):
        return _rescheduled(timer, assignment.time_ms + max(pause_ms, MIN_RETRY_MS), index)
    if (timings := machine.times.get(timer.name)) is not None:
        timings.timer_failures += 1
    if outcome.status is Status.REJECTED and decode_failure(outcome.body).code not in UNEXPECTED_REJECTIONS:
        machine.timer_failed(
            timer.name, index, error, "the command rejected the timer, which was removed", key=timer.key
        )
        return []
    if assignment.cluster_version < FAILED_TIMERS_SINCE:
        arguments = inspection.arguments_json(machine.cls, timer).get("arguments")
        effect = (
            f"the timer was removed, because failed timers are kept only from cluster version {FAILED_TIMERS_SINCE} on"
        )
        machine.timer_failed(
            timer.name, index, error, effect, key=timer.key, arguments=msgspec.json.encode(arguments).decode()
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
