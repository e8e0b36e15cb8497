"""Implements `oarlock archive`, which keeps a continuous backup and restores any point from it."""

import json
import os
import shutil
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated

import typer

from oarlock.archive.catalog import Point, Timeline
from oarlock.archive.names import OWNER
from oarlock.archive.reading.targets import only_timeline
from oarlock.archive.scratch import scratch_directory
from oarlock.base.times import format_time, parse_duration, unix_ms
from oarlock.cli.backup.archive_access import (
    ArchiveArgument,
    IdentityOption,
    LatestOption,
    RevisionOption,
    TimelineOption,
    TimeOption,
    parse_option_time,
    parse_target,
    reading,
)
from oarlock.cli.backup.archive_control import request_base, take_over
from oarlock.cli.backup.archive_run import run
from oarlock.cli.backup.download_target import exit_on_signals, open_target
from oarlock.cli.command_base import OutputCommand
from oarlock.cli.options import OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_note, print_result
from oarlock.cli.safe_text import caller_text, format_size, json_field, table, text_field
from oarlock.wire.archive_models import ArchiveListing, PointModel, SpanModel, TimelineModel

if TYPE_CHECKING:
    from oarlock.archive.reading.changes import Change
    from oarlock.archive.reading.reader import Reader

app = typer.Typer(
    help="Back up continuously, and restore to any time or revision.\n\nTo restore into a new cluster, run `oarlock"
    " cluster bootstrap --archive URL`. To bring keys back in a running cluster, run `oarlock undo --archive URL`.",
    no_args_is_help=True,
)
app.command("run", cls=OutputCommand)(run)
app.command("request-base", cls=OutputCommand)(request_base)
app.command("take-over", cls=OutputCommand)(take_over)


@app.command("list", cls=OutputCommand)
def list_ranges(
    url: ArchiveArgument,
    read_all: Annotated[bool, typer.Option("--read-all", help="Check the whole log for wrong clocks.")] = False,
    identity: IdentityOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Show the times and revisions that can be restored.

    Nothing in a `gap` can be restored. A `doubtful` range precedes a repair that changed results, so its points may be
    refused. In a period with a `wrong clock`, a time may be refused, but a revision is not affected.

    The command reads only the names of the objects, and a sample of the log. To check their content, use
    `oarlock archive verify`.

    Examples:

      oarlock archive list s3://backups/prod
    """
    with reading(url, identity) as reader:
        timelines = [_describe(reader, one, reads_all=read_all) for one in reader.catalog.timelines]
        listing = ArchiveListing(location=reader.location, owner=reader.text(OWNER), timelines=tuple(timelines))
        for one in reader.catalog.timelines:
            if one.has_wrong_times(unix_ms(datetime.now(UTC))):
                print_note(
                    f"warning: a clock was wrong, so the times of {one.name} are unreliable, and a restore to a time"
                    " may be refused. Revisions are not affected"
                )
    if output is Output.JSON:
        print_result(json.dumps(listing.model_dump()))
        return
    rows = [("TIMELINE", "STATE", "FROM", "TO", "REVISIONS")]
    for timeline in timelines:
        spans = [("doubtful" if span in timeline.doubtful else "restorable", span) for span in timeline.ranges]
        spans += [("gap", span) for span in timeline.gaps]
        spans += [("wrong clock", span) for span in timeline.uncertain_times]
        rows += [
            (timeline.timeline, state, span.start.time, span.end.time, f"{span.start.revision}-{span.end.revision}")
            for state, span in sorted(spans, key=lambda item: item[1].start.time)
        ] or [(timeline.timeline, "no base", "-", "-", "-")]
    print_result(table(rows))
    bases, size = sum(one.bases for one in timelines), format_size(sum(one.size_bytes for one in timelines))
    encrypted = ", and has encrypted objects" if any(one.encrypted for one in timelines) else ""
    print_note(f"the archive takes {size}, including {bases} {'base' if bases == 1 else 'bases'}{encrypted}")
    if unread := sum(one.unread_chunks for one in timelines):
        options = "--read-all and --identity" if encrypted else "--read-all"
        remedy = "run `oarlock archive verify`" if read_all and (identity or not encrypted) else f"give {options}"
        print_note(f"the times in {unread} of the log objects were not checked; to check them, {remedy}")


@app.command("log", cls=OutputCommand)
def show_log(
    url: ArchiveArgument,
    prefix: Annotated[
        str, typer.Option(help="Show only the keys, or the commands of a custom state machine, with this prefix.")
    ] = "",
    since: Annotated[str, typer.Option(help="Start of the period, as a time or as a duration before now.")] = "1h",
    until: Annotated[str | None, typer.Option(help="End of the period.", show_default="the latest point")] = None,
    deleted: Annotated[bool, typer.Option("--deleted", help="Show only deletions.")] = False,
    timeline: TimelineOption = None,
    identity: IdentityOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Show who changed what, and when.

    Each line has the revision, the time in UTC, the caller, the kind of change and the key, separated by tabs. The
    oldest change comes first. The state before a change is that of the previous revision. Changes of tokens, users and
    roles have the kind `access`, and no revision of their own.

    Examples:

      oarlock archive log s3://backups/prod --prefix app/ --deleted --since 2h
    """
    from oarlock.archive.reading.changes import list_changes

    since_ms, until_ms = _period_bound(since, "--since"), None if until is None else _period_bound(until, "--until")
    if until_ms is not None and until_ms < since_ms:
        raise CommandError(f"--until is earlier than --since ({since}): give an earlier --since", USAGE)
    wanted, count = os.fsencode(prefix), 0

    def show(timeline: str, change: Change) -> None:
        nonlocal count
        if change.matches(wanted) and (change.type == "delete" or not deleted):
            count += 1
            print_result(_change_json(timeline, change) if output is Output.JSON else _change_line(change))

    with reading(url, identity) as reader:
        list_changes(reader, only_timeline(reader.catalog, timeline), since_ms, until_ms, show)
    if not count:
        print_note(f"no change since {format_time(since_ms)} matches; to search further back, give an earlier --since")


@app.command("extract", cls=OutputCommand)
def extract_point(
    url: Annotated[
        str,
        typer.Argument(
            help="Directory of the archive, s3://BUCKET/PREFIX or azure://ACCOUNT/CONTAINER/PREFIX.", show_default=False
        ),
    ],
    file: Annotated[str, typer.Argument(help="Backup file to write, or '-' for stdout.", show_default=False)],
    latest: LatestOption = False,
    time: TimeOption = None,
    revision: RevisionOption = None,
    timeline: TimelineOption = None,
    identity: IdentityOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Write the state at a time or a revision to a backup file.

    If the point cannot be reached, the command fails, names the nearest point that can, and leaves an existing file
    unchanged. It needs twice the size of the data in TMPDIR. To restore a cluster directly, use
    `oarlock cluster bootstrap --archive`.

    Examples:

      oarlock archive extract s3://backups/prod backup.snapshot --time '10m ago'

      oarlock archive extract /mnt/archive backup.snapshot --revision 4211

      oarlock archive extract /mnt/archive backup.snapshot --latest --identity key.txt
    """
    from oarlock.archive.reading.extract import extract

    target = parse_target(latest=latest, time=time, revision=revision)
    with exit_on_signals(), open_target(file) as out, scratch_directory() as directory:
        path = directory / "backup"
        with reading(url, identity) as reader:
            result = extract(reader, target, timeline, path)
        with path.open("rb") as backup:
            shutil.copyfileobj(backup, out)
        is_file = isinstance(out.name, str)
    last_write = f"; its last write was at {result.last_write_time}" if result.last_write_time else ""
    print_note(
        f"wrote revision {result.revision} of {result.timeline} to {file}: the state at {result.time}{last_write}"
    )
    if output is Output.JSON and is_file:
        print_result(json.dumps(result.model_dump()))


@app.command("verify", cls=OutputCommand)
def verify_archive(
    url: ArchiveArgument,
    latest: Annotated[bool, typer.Option("--latest", help="Check only the newest base and the log after it.")] = False,
    timeline: TimelineOption = None,
    identity: IdentityOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Rehearse a restore from every base, and compare the states with the cluster's hashes.

    The command changes nothing, and does not contact the cluster. It fails if it finds a gap or a damaged object.

    Examples:

      oarlock archive verify s3://backups/prod

      oarlock archive verify /mnt/archive --latest --identity key.txt
    """
    from oarlock.archive.reading.verify import verify

    with reading(url, identity) as reader:
        catalog = only_timeline(reader.catalog, timeline)
        result = verify(reader, catalog, only_latest=latest)
    end = catalog.ranges[-1].end
    if output is Output.JSON:
        print_result(json.dumps({**asdict(result), "end": _point(end).model_dump()}))
    else:
        facts = [("bases", result.bases), ("log entries", result.entries), ("state hashes", result.state_hashes)]
        print_result(table([*facts, ("archive ends", end), *(("problem", text) for text in result.problems)]))
    if result.problems:
        advice = f"{'Run' if latest else 'If --latest fails too, run'} `oarlock archive request-base`"
        text = f"the verification failed: {result.problems[0].rstrip('.')}. {advice}, so that new writes are restorable"
        raise CommandError(text, reason="not_restorable")


def _period_bound(text: str, option: str) -> int:
    with suppress(ValueError):
        return unix_ms(datetime.now(UTC) - parse_duration(text))
    return parse_option_time(text, option)


def _point(point: Point) -> PointModel:
    return PointModel(revision=point.revision, time=format_time(point.time_ms))


def _span(start: Point, end: Point) -> SpanModel:
    return SpanModel(start=_point(start), end=_point(end))


def _describe(reader: Reader, timeline: Timeline, *, reads_all: bool) -> TimelineModel:
    from oarlock.archive.reading.uncertain_times import find_uncertain_times

    uncertain = [find_uncertain_times(reader, one, reads_all=reads_all) for one in timeline.ranges]
    return TimelineModel(
        timeline=timeline.name,
        ranges=tuple(_span(one.start, one.end) for one in timeline.ranges),
        gaps=tuple(_span(*gap) for gap in timeline.gaps),
        bases=sum(len(segment.bases) for segment in timeline.segments),
        size_bytes=sum(name.size for name in timeline.objects),
        encrypted=any(name.encrypted for name in timeline.objects),
        note=timeline.note_path and reader.text(timeline.note_path),
        doubtful=tuple(_span(one.start, one.end) for one in timeline.ranges_before_repairs),
        uncertain_times=tuple(_span(*period) for one in uncertain for period in one.periods),
        unread_chunks=sum(one.unread for one in uncertain),
    )


def _change_line(change: Change) -> str:
    record = change.record
    time = format_time(record.wall_ms) if record else "(unknown)"
    caller = caller_text(record.token_name, record.caller_type) if record else caller_text("", "cluster")
    return f"{change.revision}\t{time}\t{caller}\t{change.type}\t{text_field(change.subject)}"


def _change_json(timeline: str, change: Change) -> str:
    fields: dict[str, object] = {"timeline": timeline, "revision": change.revision, "type": change.type}
    if record := change.record:
        fields |= {"time": format_time(record.wall_ms), "caller_type": record.caller_type, "caller": record.token_name}
    return json.dumps(fields | json_field("key" if change.type in ("put", "delete") else "name", change.subject))
