"""Deletes the objects that have expired.

Bases are deleted before their logs, so an interruption never leaves a base whose log has a gap. An object
expires only if both its date and the log after it show its age, so no clock step expires it (safety rule 54, archives).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Sequence

from oarlock.archive.catalog import Catalog, Timeline
from oarlock.archive.names import TIME, BaseName, ChunkName, Name, compact_time, mark_path
from oarlock.archive.objects import delete_object
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.object_store.interface import BackupStore

CONCURRENT_DELETES = 16
ABANDONED_MS = 86_400_000  # the age at which an unfinished file or a timeline belongs to no running archiver


def without_other_writers(catalog: Catalog, own_timeline: str, now_ms: int) -> Catalog:
    """Omits the timelines that another cluster's archiver, with its own retention, may still be writing."""
    timelines = [
        timeline
        for timeline in catalog.timelines
        if timeline.name == own_timeline or timeline.segments[-1].end.time_ms < now_ms - ABANDONED_MS
    ]
    return catalog._replace(timelines=timelines)


def proven_ages(chunks: Sequence[ChunkName], pause_ms: int) -> Iterator[tuple[ChunkName, int]]:
    """Yields the chunks, newest first, each with the time that has provably passed from it to the newest one.

    A running archiver writes a chunk at least every `pause_ms`, so a larger difference may be a step, and does not
    count. The cluster time covers such periods if there were writes, and no step affects it.
    """
    counted_ms, following = 0, None
    for chunk in reversed(chunks):
        if following and abs(following.time_ms - chunk.time_ms) <= pause_ms:
            counted_ms += following.time_ms - chunk.time_ms
        cluster_ms = chunks[-1].cluster_time_ms - chunk.cluster_time_ms if chunk.after < chunk.last else 0
        yield chunk, max(counted_ms, cluster_ms)
        following = chunk


def expired(
    timeline: Timeline, own_chunks: Sequence[ChunkName], now_ms: int, settings: ArchiverSettings
) -> tuple[list[BaseName], list[ChunkName]]:
    """Returns the objects that no point within the retention needs. The last base and its log never expire.

    `own_chunks` are those of the archiver's timeline. They show how long ago another timeline ended.
    """
    keep_ms, chunks = int(settings.keep_seconds * 1000), timeline.chunks
    pause_ms = int((settings.idle_seconds + 2 * settings.poll_seconds) * 1000)
    end_ms = timeline.segments[-1].end.time_ms
    since_end = [] if chunks == own_chunks else [chunk for chunk in own_chunks if chunk.time_ms >= end_ms]
    needed_ms = keep_ms - max((age_ms for _, age_ms in proven_ages(since_end, pause_ms)), default=0)
    old = next((chunk for chunk, age_ms in proven_ages(chunks, pause_ms) if age_ms >= needed_ms), None)

    def is_old(base: BaseName) -> bool:
        is_proven = needed_ms <= 0 or (old is not None and (base.last, base.time_ms) <= (old.last, old.time_ms))
        return is_proven and base.time_ms <= now_ms - keep_ms

    bases = [base for segment in timeline.segments for base in segment.bases]
    number = max((number for number, base in enumerate(bases) if is_old(base)), default=None)
    if number is None:
        return [], []
    kept = bases[number].last, bases[number].time_ms
    # An archiver resumes from the last chunk.
    return bases[:number], [chunk for chunk in chunks[:-1] if (chunk.last, chunk.time_ms) < kept]


def expired_remains(timeline: Timeline, expired_names: Sequence[Name]) -> list[str]:
    """Returns the damaged objects, damage marks and receipts that are not newer than an expired object."""
    limit = max(((name.last, name.time_ms) for name in expired_names), default=(-1, 0))
    remains = [
        *((name, name.path) for name in timeline.damaged),
        *((name, mark_path(name)) for name in timeline.marked),
        *((name, receipt.path_for(name)) for name, receipts in timeline.receipts.items() for receipt in receipts),
    ]
    return [path for name, path in remains if (name.last, name.time_ms) <= limit]


async def prune(
    store: BackupStore, catalog: Catalog, own_timeline: str, now_ms: int, settings: ArchiverSettings
) -> int:
    """Returns the number of deleted objects. Raises StoreError."""
    bases, others = [], [path for path in catalog.partial_files if _is_older(path, now_ms - ABANDONED_MS)]
    remains: list[str] = []
    own_chunks = own.chunks if (own := catalog.timeline(own_timeline)) else []
    for timeline in catalog.timelines:
        old_bases, old_chunks = await asyncio.to_thread(expired, timeline, own_chunks, now_ms, settings)
        bases += [f"{timeline.name}/{base.path}" for base in old_bases]
        others += [f"{timeline.name}/{chunk.path}" for chunk in old_chunks]
        paths = await asyncio.to_thread(expired_remains, timeline, [*old_bases, *old_chunks])
        remains += [f"{timeline.name}/{path}" for path in paths]
    for paths in (bases, others, remains):
        await _delete_all(store, paths)
    return len(bases) + len(others) + len(remains)


def _is_older(path: str, time_ms: int) -> bool:
    match = re.search(TIME, path)
    return match is not None and match[0] < compact_time(time_ms)


async def _delete_all(store: BackupStore, paths: Sequence[str]) -> None:
    for start in range(0, len(paths), CONCURRENT_DELETES):
        await asyncio.gather(*(delete_object(store, path) for path in paths[start : start + CONCURRENT_DELETES]))
