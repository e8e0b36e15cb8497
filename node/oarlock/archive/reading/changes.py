"""Lists who changed what and when, by replaying an archive.

The log alone does not show which keys a command changed, because that depends on the state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Literal, NamedTuple

from oarlock.archive.catalog import Catalog
from oarlock.archive.errors import ArchiveError
from oarlock.archive.reading.reader import Reader
from oarlock.archive.reading.replay import replay_from_nearest_base
from oarlock.archive.reading.targets import LATEST, Target
from oarlock.kv import KvMachine, history
from oarlock.kv.encoding import LAST_SUB
from oarlock.machine.change_records import ChangeRecord
from oarlock.machine.command import MEMBER, Command, Result, decode_batch
from oarlock.machine.environment import Environment
from oarlock.raft.types import Entry, EntryKind
from oarlock.typed.log_entries import Executed, decode_execution

PAGE_CHANGES = 1000


class Change(NamedTuple):
    """`subject` is the key, the name of a custom state machine's command, or the activated class version."""

    revision: int
    record: ChangeRecord | None  # An activation has no time.
    type: Literal["put", "delete", "command", "activate"]
    subject: bytes


def list_changes(
    reader: Reader, catalog: Catalog, since_ms: int, until_ms: int | None, on_change: Callable[[str, Change], None]
) -> None:
    """Passes the timeline and each change of a period to `on_change`, oldest first. Raises ArchiveError."""
    until = Target(time_ms=until_ms)
    ranges = [one for one in catalog.ranges if one.end.time_ms >= since_ms and not until.is_before(one.start)]
    if not ranges:
        first, last = catalog.ranges[0].start, catalog.ranges[-1].end
        raise ArchiveError(f"the archive does not cover this period. It starts with {first}, and ends with {last}")
    for timeline in catalog.timelines:
        for start, end in timeline.gaps:
            if end.time_ms >= since_ms and not until.is_before(start):
                reader.reporter.note(f"warning: the changes between {start} and {end} are missing from the archive")
    for segment in ranges:
        reader.reporter.note(
            f"the timeline {segment.timeline} has the changes after {segment.start}, up to {segment.end}"
        )
        with replay_from_nearest_base(reader, segment, Target(time_ms=max(since_ms, segment.start.time_ms))) as replay:
            observer = _ChangeObserver(segment.timeline, replay.state, since_ms, on_change)
            replay.run(until if until.is_within(segment) else LATEST, observer)
            observer.report_activations()


class _ChangeObserver:
    def __init__(
        self, timeline: str, state: Environment, since_ms: int, on_change: Callable[[str, Change], None]
    ) -> None:
        self._timeline, self._state, self._since_ms, self._on_change = timeline, state, since_ms, on_change
        self._revision, self._class_version, self._access = state.revision, state.class_version, state.access
        self._activations: list[Change] = []  # They may lie within the period, unless the next batch precedes it.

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
        if batch.wall_ms < self._since_ms:
            self._activations.clear()
        self.report_activations()
        for command, result in zip(batch.commands, results, strict=True):
            if result.revision > self._revision:
                if batch.wall_ms >= self._since_ms:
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
