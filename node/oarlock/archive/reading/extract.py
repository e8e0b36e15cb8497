"""Writes the state at a point of an archive as an ordinary backup file.

Details of safety rule 54 (archives):

* A damaged object still counts for the highest revision, and a restore of the latest point never silently skips it. An
  extracted backup records that revision, and a restore always jumps beyond it.
"""

from pathlib import Path

from oarlock.archive.errors import ArchiveError
from oarlock.archive.machines import machine_named
from oarlock.archive.reading.reader import Reader
from oarlock.archive.reading.replay import replay_from_nearest_base
from oarlock.archive.reading.targets import Target, find_segment, only_timeline
from oarlock.archive.reading.time_search import find_time
from oarlock.base.times import format_time
from oarlock.machine.applied_metadata import read_last_write_ms, write_archived_revision
from oarlock.machine.file.read_ahead import is_large
from oarlock.machine.integrity.verify import inspect_any
from oarlock.wire.archive_models import Extracted


def extract(reader: Reader, target: Target, timeline: str | None, path: Path) -> Extracted:
    """Creates and verifies the file `path`. Raises ArchiveError, WrongState, StateOutOfSpace or OSError."""
    catalog = only_timeline(reader.catalog, timeline)
    if target.time_ms is None:
        segment, end = find_segment(catalog, target), target
    else:
        segment, last = find_time(reader, catalog, target.time_ms)
        end = Target(last=last)
    with replay_from_nearest_base(reader, segment, end) as replay:
        point = replay.run(end, confirms=True)
        for error in replay.unusable:
            reader.reporter.note(f"warning: {error}; this point does not need it")
        highest_revision = max(point.revision, reader.catalog.highest_revision)
        with replay.state.write_offline() as (own, trees):
            written_ms = read_last_write_ms(trees.txn, own.state)
            if target.time_ms is not None and written_ms > target.time_ms:
                raise ArchiveError(
                    f"the base for {target} contains a later write, dated {format_time(written_ms)}, so a clock was"
                    " wrong: find the point with `oarlock archive log`, and use --revision"
                )
            write_archived_revision(trees.txn, own.state, highest_revision)
        if is_large(replay.state.path):
            reader.reporter.note("writing the backup")
        replay.state.copy_to(path)
    if is_large(path):
        reader.reporter.note("verifying the backup")
    report = inspect_any(path, machine_named)
    return Extracted(
        timeline=point.timeline,
        index=point.last,
        revision=point.revision,
        time=format_time(
            (target.time_ms or point.time_ms) if target.revision is None else max(point.time_ms, report.written_ms)
        ),
        last_write_time=format_time(report.written_ms) if report.written_ms else None,
        keys=report.content.keys,
        content_hash=report.content.content_hash,
        highest_revision=highest_revision,
        access_rights=report.access.on,
    )
