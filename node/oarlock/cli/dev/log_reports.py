"""Turns the failures in the members' JSON logs into short reports for the terminal.

* A failure that several members log is reported once, and a repeated traceback is not printed again.
* A traceback shows only the frames outside Oarlock.
"""

import json
import re
from collections import OrderedDict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from oarlock.cli.process.source_files import is_oarlock_file

HEADLINES = {
    "command_failed": "the command {command} failed",
    "command_stuck": "the command {command} has not finished",
    "command_timeout": "the command {command} timed out",
    "query_timeout": "the query {query} timed out",
    "timer_failed": "the timer for {command} failed",
    "timer_retrying": "the timer for {command} failed, and will be retried",
    "query_failed": "the query {query} failed",
    "migration_failed": "the migration to version {version} failed, so the previous version stays active",
    "states_differ": "the members' states differ",
}
TRACEBACK_FIELDS = ("exception", "stack")
OMITTED_FIELDS = ("event", "level", "timestamp", "member", "effect", *TRACEBACK_FIELDS)
READ_BYTES = 4 << 20
TRACEBACK_LINES = 20
LINE_CHARACTERS = 400
REMEMBERED = 1000
DUPLICATE_SECONDS = 10.0

_FRAME = re.compile(r'  File "(.*)", line \d+')
_PLACEHOLDER = re.compile(r" \{(\w+)\}")


class Report(NamedTuple):
    """A state machine failure that a member has logged. `fields` contains the log event's other fields as text."""

    event: str
    headline: str
    fields: str
    traceback: tuple[str, ...]


class LogTail:
    """Reads the events that are appended to a log after this object was created."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._offset = path.stat().st_size if path.exists() else 0

    def read(self) -> list[dict[str, Any]]:
        """Returns the new events. Lines that are not JSON objects, such as the output of `print`, are skipped."""
        try:
            with self._path.open("rb") as file:
                if file.seek(0, 2) < self._offset:  # The user has emptied the log.
                    self._offset = 0
                file.seek(self._offset)
                data = file.read(READ_BYTES)
        except OSError:
            return []
        # An incomplete last line is read again next time, unless it fills the whole buffer.
        end = data.rfind(b"\n") + 1 or (len(data) if len(data) == READ_BYTES else 0)
        self._offset += end
        return [event for line in data[:end].splitlines() if isinstance(event := _parse_event(line), dict)]


def _parse_event(line: bytes) -> object:
    try:
        return json.loads(line)
    except ValueError, RecursionError:
        return None


def report_of(event: Mapping[str, Any]) -> Report | None:
    """Returns the report for a log event, or None if the event is not a failure of the state machine."""
    name = str(event.get("event"))
    if name not in HEADLINES:
        return None
    omitted = (*OMITTED_FIELDS, *_PLACEHOLDER.findall(HEADLINES[name]))
    headline = _PLACEHOLDER.sub(lambda match: f" {event.get(match[1], '(unknown)')}", HEADLINES[name])
    fields = ", ".join(f"{key}: {value}" for key, value in event.items() if key not in omitted)
    trace = next((str(event[key]) for key in TRACEBACK_FIELDS if key in event), "")
    return Report(name, headline, _shorten_line(fields), user_traceback(trace.splitlines()))


def user_traceback(lines: Iterable[str]) -> tuple[str, ...]:
    """Returns the lines of a traceback without Oarlock's frames. If there are too many, omits the middle lines."""
    user_lines: list[str] = []
    hidden = False
    for line in lines:
        if frame := _FRAME.match(line):
            hidden = is_oarlock_file(Path(frame[1]))
        elif not line.startswith("    "):
            hidden = False
        if not hidden and line.strip(" ^~") and line != "Traceback (most recent call last):":
            user_lines.append(_shorten_line(line))
    if len(user_lines) > TRACEBACK_LINES:
        half = TRACEBACK_LINES // 2
        user_lines[half:-half] = [f"[{len(user_lines) - 2 * half} more lines are in the member's log]"]
    return tuple(user_lines)


def _shorten_line(text: str) -> str:
    return text if len(text) <= LINE_CHARACTERS else f"{text[:LINE_CHARACTERS]}..."


class RecentReports:
    """Remembers the failures that were shown recently, so that the terminal does not repeat them."""

    def __init__(self) -> None:
        self._first_seen: OrderedDict[Report, tuple[str, float]] = OrderedDict()
        self._traceback: tuple[str, ...] = ()

    def is_duplicate(self, report: Report, member: str, now: float) -> bool:
        """Returns True if a different member has just logged the same failure."""
        first, first_seen_at = self._first_seen.get(report, (member, now))
        if first != member and now - first_seen_at < DUPLICATE_SECONDS:
            return True
        self._first_seen[report] = (member, now)
        self._first_seen.move_to_end(report)
        if len(self._first_seen) > REMEMBERED:
            self._first_seen.popitem(last=False)
        return False

    def details(self, report: Report) -> tuple[str, ...]:
        """Returns the traceback lines to print for a failure.

        If the previous failure had the same traceback, returns only the last line.
        """
        previous, self._traceback = self._traceback, report.traceback
        return report.traceback[-1:] if report.traceback == previous else report.traceback
