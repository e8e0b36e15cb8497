"""Compares the cluster's keys with an earlier state from its history, a backup or an archive."""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from oarlock.archive.reading.targets import Target
from oarlock.archive.scratch import scratch_directory
from oarlock.base.times import format_time, parse_time, unix_ms
from oarlock.cli.backup.archive_access import reading
from oarlock.cli.backup.backup_file import BackupFile, open_backup
from oarlock.cli.output import USAGE, CommandError, print_note
from oarlock.cli.progress import counted
from oarlock.cli.safe_text import text_field
from oarlock.cli.undo.differences import Difference, Version, compare
from oarlock.cli.undo.live_store import LiveStore, is_compacted
from oarlock.cluster.timelines import split_timeline, timeline_name
from oarlock.errors import CallError
from oarlock.kv import KvMachine
from oarlock.kv.reads.query import list_page
from oarlock.machine import Trees
from oarlock.machine.integrity.verify import opened_state

_OLDER_STATES = "To reach an older state, add --archive URL, or use --from with a backup"


@dataclass(frozen=True)
class Source:
    """The options that select the earlier state. The constructor raises CommandError if they contradict each other."""

    revision: int | None = None
    time: str | None = None
    file: str | None = None
    archive: str | None = None
    timeline: str | None = None
    identity: Path | None = None
    other_cluster: bool = False

    def __post_init__(self) -> None:
        if sum(option is not None for option in (self.revision, self.time, self.file)) != 1:
            raise CommandError("select the earlier state with exactly one of --revision, --time and --from", USAGE)
        if self.archive is not None and self.file is not None:
            raise CommandError("--archive needs --time or --revision instead of --from", USAGE)
        if self.archive is None and self.timeline is not None:
            raise CommandError("--timeline can be used only with --archive", USAGE)
        self.parsed_time()

    def parsed_time(self) -> datetime | None:
        if self.time is None:
            return None
        now = datetime.now(UTC)
        try:
            time = parse_time(self.time, now)
        except ValueError as error:
            raise CommandError(f"--time: {error}", USAGE) from None
        if time > now:
            raise CommandError(f"--time: {self.time!r} is in the future; check the date and the offset", USAGE)
        return time


class Comparison(NamedTuple):
    earlier: str  # a description of the earlier state
    revision: int  # the revision of the current state
    differences: Iterator[Difference]


@contextmanager
def compared(store: LiveStore, source: Source, *, only_deleted: bool) -> Iterator[Comparison]:
    """Yields a comparison whose differences are read page by page, within the block. Raises CallError."""
    with ExitStack() as stack:
        description, earlier = _open_earlier(stack, store, source)
        earlier = _warn_of_empty_prefixes(earlier, store.prefixes)
        revision = store.revision()
        found = compare(counted("earlier keys read", earlier), counted("current keys read", store.versions(revision)))
        yield Comparison(description, revision, (one for one in found if one.current is None or not only_deleted))


def _warn_of_empty_prefixes(earlier: Iterator[Version], prefixes: Iterable[bytes]) -> Iterator[Version]:
    """Yields `earlier`. Without the warning, a wrong prefix or a point after the deletion would look like a success."""
    empty = tuple(prefixes)
    for version in earlier:
        if version.key.startswith(empty):
            empty = tuple(prefix for prefix in empty if not version.key.startswith(prefix))
        yield version
    for prefix in empty:
        print_note(
            f"warning: the earlier state has no key that starts with '{text_field(prefix)}'. To bring keys back, choose"
            " a point before their deletion, and give their exact prefix without wildcards."
        )


def revision_at(times: Iterable[tuple[int, int]], time_ms: int) -> tuple[int, int]:
    """Returns the pair of `times` that was current at `time_ms`. Raises CommandError if that is unknown or ambiguous.

    A clock can go backward, so a binary search could return a state that already includes the accident.
    """
    found = later = None
    for entry in times:
        if entry[1] > time_ms:
            later = later or entry
        elif later:
            raise CommandError(
                f"{format_time(time_ms)} is ambiguous, because the cluster's clock went backward from"
                f" {_describe(*later)} to {_describe(*entry)}. Use --revision, or a time outside that period",
                reason="ambiguous_time",
            )
        else:
            found = entry
    if found:
        return found
    if later and later[0] == 1:
        raise CommandError(
            f"{format_time(time_ms)} is before the cluster's first write, which is {_describe(*later)}. Give a later"
            " time, or --revision 0 for the empty store",
            reason="compacted",
        )
    known = f"its first recorded time is that of {_describe(*later)}" if later else "it has no recorded times"
    message = (
        f"the retained history does not cover {format_time(time_ms)}: {known}. {_OLDER_STATES}. If `oarlock history`"
        " shows changes without a time, try --revision for those"
    )
    raise CommandError(message, reason="compacted")


def _describe(revision: int, time_ms: int) -> str:
    return f"revision {revision}" + (f" ({format_time(time_ms)})" if time_ms else "")


def _open_earlier(stack: ExitStack, store: LiveStore, source: Source) -> tuple[str, Iterator[Version]]:
    time, is_own = source.parsed_time(), False
    if source.file is not None:
        backup = stack.enter_context(open_backup(source.file))
        description = f"{_describe(backup.report.head.revision, backup.report.written_ms)} of the backup"
    elif source.archive is not None:
        from oarlock.archive.reading.extract import extract

        path = stack.enter_context(scratch_directory()) / "backup"
        target = Target(None if time is None else unix_ms(time), source.revision)
        with reading(source.archive, source.identity) as reader:
            point = extract(reader, target, source.timeline, path)
            clusters = {split_timeline(timeline.name)[0] for timeline in reader.catalog.timelines}
        is_own = timeline_name(store.cluster_id) in clusters  # The cluster may have been restored since that point.
        backup = stack.enter_context(open_backup(str(path)))
        description = f"revision {point.revision} ({point.time}) of the archive"
    else:
        revision, time_ms = source.revision or 0, 0
        if time is not None:
            revision, time_ms = revision_at(store.times(), unix_ms(time))
        return _describe(revision, time_ms), _from_history(store, revision)
    _check_origin(backup, store, source, is_own=is_own)
    trees, _ = stack.enter_context(opened_state(backup.path, KvMachine()))
    return description, _from_backup(trees, store.prefixes)


def _check_origin(backup: BackupFile, store: LiveStore, source: Source, *, is_own: bool) -> None:
    """A backup has no cluster ID, but the IDs of its members are unique (safety rule 15, IDs are never reused)."""
    name, report = source.file or "the archive", backup.report
    if report.machine != KvMachine.name:
        message = f"{name} contains the custom state machine {report.machine}, which has no keys"
        raise CommandError(message, reason="bad_backup")
    members = report.placed.configuration.voters + report.placed.configuration.learners
    if not (is_own or source.other_cluster) and store.member_ids().isdisjoint(member.id for member in members):
        raise CommandError(
            f"{name} may come from a different cluster, because it names none of this cluster's members. Check the"
            " endpoint, and add --other-cluster if you mean to use this data",
            reason="other_cluster",
        )


def _from_history(store: LiveStore, revision: int) -> Iterator[Version]:
    try:
        yield from store.versions(revision)
    except CallError as error:
        if is_compacted(error):
            raise CommandError(f"{error}. {_OLDER_STATES}", problem=error.problem) from None
        raise


def _from_backup(trees: Trees, prefixes: Iterable[bytes]) -> Iterator[Version]:
    for prefix in prefixes:
        after, more = b"", True
        while more:
            page = list_page(trees, prefix, after)
            yield from (Version(item.key, item.value, item.mod_revision, item.lease) for item in page.items)
            after, more = page.after, page.more
