"""Defines the built-in commands that retry and discard failed timers.

The leader executes them like the commands of a class, so the log holds only their changes. They run no user code, and
their names are not identifiers, so `/v1/commands` cannot reach them. One call handles at most one batch of timers.
"""

from typing import Final

from msgspec import Struct

from oarlock.codec import InvalidArguments
from oarlock.errors import Error
from oarlock.machine.command import Status
from oarlock.typed.calls import Call, MethodMark
from oarlock.typed.execution.invocation import Outcome
from oarlock.typed.rows.source import FAILED_TIMERS, Changes, RowSource, scan
from oarlock.typed.timers import Timer, decode_failed_timer, failed_row, insertion, pending_row, removal

BATCH_TIMERS = 1000
BATCH_BYTES: Final = 1 << 20
MAX_ID: Final = (1 << 63) - 1


class Handled(Struct, frozen=True):
    """The number of timers that one call has handled. If more timers remain, `cursor` is not 0."""

    count: int
    cursor: int


class _Batch:
    """Collects the changes of one call, which selects the timer `timer_id`, or all timers if `timer_id` is None.

    `cursor` is the command index of the first call in a series, or 0 in that first call. Timers that failed later are
    not selected, so the series ends even if each retried timer fails again.
    """

    def __init__(self, source: RowSource, index: int, time_ms: int) -> None:
        self.changes: Changes = []
        self._source, self._index, self._time_ms = source, index, time_ms

    def retry(self, timer_id: int | None, cursor: int) -> Handled:
        timers, cursor = self._remove(timer_id, cursor or self._index)
        for number, timer in enumerate(timers, 1):
            self.changes += insertion(pending_row(self._time_ms, self._index, number), timer.encode(), timer)
        return Handled(len(timers), cursor)

    def discard(self, timer_id: int | None, cursor: int) -> Handled:
        timers, cursor = self._remove(timer_id, cursor or self._index)
        return Handled(len(timers), cursor)

    def _remove(self, timer_id: int | None, cursor: int) -> tuple[list[Timer], int]:
        first, end = (0, cursor) if timer_id is None else (timer_id, timer_id + 1)
        timers, size = list[Timer](), 0
        for row, data in scan(self._source, FAILED_TIMERS, failed_row(first)):
            if row >= failed_row(end):
                break
            if len(timers) == BATCH_TIMERS or size > BATCH_BYTES:
                return timers, cursor
            timers.append(decode_failed_timer(data).timer)
            self.changes += removal(row, data, timers[-1])
            size += len(data)
        return timers, 0


RETRY: Final = Call("!retry-timers", _Batch.retry, MethodMark("command", 1), {})
DISCARD: Final = Call("!discard-timers", _Batch.discard, MethodMark("command", 1), {})
TIMER_COMMANDS: Final = {call.name: call for call in (RETRY, DISCARD)}


def run_timer_command(call: Call, encoded: bytes, source: RowSource, index: int, time_ms: int) -> Outcome:
    batch = _Batch(source, index, time_ms)
    try:
        handled = call.signature.run(batch, call.signature.decode(encoded))
    except InvalidArguments, OverflowError:
        return Outcome(Status.INVALID, b"", [])
    return Outcome(Status.OK, call.signature.encode_result(handled), batch.changes)


def no_such_timer(timer_id: int) -> Error:
    reason = (
        f"there is no failed timer {timer_id}; list the failed timers, because a timer gets a new ID at each failure"
    )
    return Error(reason, code="no_such_timer", status=404)
