"""Lists who changed what and when, by replaying an archive.

The log alone does not show which keys a command changed, because that depends on the state.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Literal, NamedTuple

from oarlock.archive.catalog import Catalog, Segment, Timeline
from oarlock.archive.errors import ArchiveError, UncertainTime, Unusable
from oarlock.archive.reading.reader import Reader
from oarlock.archive.reading.replay import replay_from_nearest_base
from oarlock.archive.reading.targets import Target
from oarlock.archive.reading.time_search import find_time
from oarlock.kv import KvMachine
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.reads import history
from oarlock.machine.auth.tokens import IssueToken, RevokeToken, SwitchAuth, decode_change
from oarlock.machine.auth.user_commands import RegisterSession, decode_user_command, describe_user_command
from oarlock.machine.change_records import ChangeRecord
from oarlock.machine.command import MEMBER, Command, Result, Status, decode_batch
from oarlock.machine.environment import Environment
from oarlock.raft.types import Entry, EntryKind
from oarlock.typed.log_entries import Executed, decode_execution

PAGE_CHANGES = 1000


class Change(NamedTuple):
    """`subject` is the key, the name of a custom state machine's command, the activated class version, or a
    description of a change of access."""

    revision: int
    record: ChangeRecord | None  # An activation has no time.
    type: Literal["put", "delete", "command", "activate", "access"]
    subject: bytes

    def matches(self, prefix: bytes) -> bool:
        return not prefix if self.type == "access" else self.subject.startswith(prefix)


def list_changes(
    reader: Reader, catalog: Catalog, since_ms: int, until_ms: int | None, on_change: Callable[[str, Change], None]
) -> None:
    """Passes the timeline and each change of a period to `on_change`, oldest first.

    Raises ArchiveError. If a range cannot be replayed, for example before a repair, the later ranges are listed first.
    """
    until = Target(time_ms=until_ms)
    ranges = [one for one in catalog.ranges if one.overlaps(since_ms, until_ms)]
    if not ranges:
        first, last = catalog.ranges[0].start, catalog.ranges[-1].end
        raise ArchiveError(f"the archive does not cover this period. It starts with {first}, and ends with {last}")
    for timeline in catalog.timelines:
        for start, end in timeline.gaps:
            if end.time_ms >= since_ms and not until.is_before(start):
                reader.reporter.note(f"warning: the changes between {start} and {end} are missing from the archive")
    errors: list[ArchiveError] = []
    for segment in ranges:
        reader.reporter.note(
            f"the timeline {segment.timeline} has the changes after {segment.start}, up to {segment.end}"
        )
        try:
            _list_range(reader, segment, since_ms, until_ms, on_change)
        except ArchiveError as error:
            errors.append(error)
            if segment is not ranges[-1]:
                reader.reporter.note(f"warning: the remaining changes up to {segment.end} are not listed: {error}")
    if errors:
        raise errors[0]


def _list_range(
    reader: Reader, segment: Segment, since_ms: int, until_ms: int | None, on_change: Callable[[str, Change], None]
) -> None:
    period = _Period(since_ms, until_ms, _find(reader, segment, since_ms - 1), _find(reader, segment, until_ms))
    with replay_from_nearest_base(reader, segment, Target(last=period.after or segment.start.last)) as replay:
        observer = _ChangeObserver(segment.timeline, replay.state, period, on_change)
        end_index = segment.last if period.last is None else max(period.last, replay.state.applied.index)
        replay.run(Target(last=end_index), observer)
        observer.report_activations()


class _Period(NamedTuple):
    """Each end is a log index if it could be found. Otherwise, the dates of the changes decide."""

    since_ms: int
    until_ms: int | None
    after: int | None
    last: int | None

    def contains(self, index: int, wall_ms: int) -> bool:
        has_started = wall_ms >= self.since_ms if self.after is None else index > self.after
        return has_started and (self.last is not None or self.until_ms is None or wall_ms <= self.until_ms)


def _find(reader: Reader, segment: Segment, time_ms: int | None) -> int | None:
    """Returns the last index up to a time, if it is certain. The log must stay readable if a clock was wrong."""
    if time_ms is None or not segment.has_time(time_ms):
        return None
    try:
        return find_time(reader, Catalog([Timeline(segment.timeline, [segment], "")], []), time_ms)[1]
    except UncertainTime as error:
        reader.reporter.note(
            f"warning: {error.reason}, so the changes are selected by their dates, which may be wrong. To see all"
            " changes, widen the period"
        )
    except Unusable:
        pass  # The replay reports the object if the period needs it.
    return None


class _ChangeObserver:
    def __init__(
        self, timeline: str, state: Environment, period: _Period, on_change: Callable[[str, Change], None]
    ) -> None:
        self._timeline, self._state, self._period, self._on_change = timeline, state, period, on_change
        self._revision, self._class_version, self._access = state.revision, state.class_version, state.access
        self._activations: list[Change] = []  # They may lie within the period, unless the next batch does not.

    def __call__(self, entries: Sequence[Entry], results: Sequence[Sequence[Result]]) -> None:
        state = self._state
        for entry, entry_results in zip(entries, results, strict=True):
            if entry.kind == EntryKind.COMMANDS:
                self._report_batch(entry, entry_results)
        if state.class_version != self._class_version:
            self._activations.append(Change(state.revision, None, "activate", b"version %d" % state.class_version))
        self._revision, self._class_version, self._access = state.revision, state.class_version, state.access

    def report_activations(self) -> None:
        for change in self._activations:
            self._on_change(self._timeline, change)
        self._activations.clear()

    def _report_batch(self, entry: Entry, results: Sequence[Result]) -> None:
        batch = decode_batch(entry.data)
        is_wanted = self._period.contains(entry.index, batch.wall_ms)
        if not is_wanted:
            self._activations.clear()
        self.report_activations()
        for command, result in zip(batch.commands, results, strict=True):
            if command.of_access:
                if is_wanted and result.status in (Status.OK, Status.CREATED) and (text := _describe_access(command)):
                    record = self._record(command, batch.wall_ms)
                    self._on_change(self._timeline, Change(self._revision, record, "access", text.encode()))
            elif result.revision > self._revision:
                if is_wanted:
                    for change in self._changes_of(command, result.revision, self._record(command, batch.wall_ms)):
                        self._on_change(self._timeline, change)
                self._revision = result.revision

    def _record(self, command: Command, wall_ms: int) -> ChangeRecord:
        if (token := self._access.numbers.get(command.by)) is not None:
            return ChangeRecord(wall_ms, "token", token.name)
        return ChangeRecord(wall_ms, "cluster" if command.by == MEMBER else "anonymous")

    def _changes_of(self, command: Command, revision: int, record: ChangeRecord) -> Iterator[Change]:
        if not isinstance(self._state.machine, KvMachine):
            executed = decode_execution(command.payload)
            yield Change(revision, record, "command", executed.name.encode() if isinstance(executed, Executed) else b"")
            return
        position, has_more = (self._revision, LAST_SUB), True
        with self._state.reader() as trees:
            while has_more:
                page, has_more = history.changes(trees, *position, revision, PAGE_CHANGES)
                for change in page:
                    position = change.revision, change.sub
                    # Only the stored record distinguishes the expiry of a lease from other deletions.
                    stored = history.record_of(trees, change) if change.deleted else None
                    yield Change(change.revision, stored or record, "delete" if change.deleted else "put", change.key)


def _describe_access(command: Command) -> str:
    """Returns an action and its details, without any secret. A login changes nothing, and gives an empty string."""
    if (user_command := decode_user_command(command.payload)) is not None:
        action, details = describe_user_command(user_command)
        words = (action, *(f"{name}={value}" for name, value in details.items()))
        return "" if isinstance(user_command, RegisterSession) else " ".join(words)
    match decode_change(command.payload):
        case IssueToken(name=name):
            return f"issue_token token={name}"
        case RevokeToken(name=name):
            return f"revoke_token token={name}"
        case SwitchAuth(on=on):
            return "enable_auth" if on else "disable_auth"
