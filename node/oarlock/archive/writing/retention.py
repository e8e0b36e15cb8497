"""Deletes the objects that have expired.

Bases are deleted before their logs, so an interruption never leaves a base whose log has a gap. An object
expires only if both its date and the log after it show its age, so no clock step expires it (safety rule 54, archives).

A base that cannot be deleted keeps its log up to the next base, and the later log expires as usual. The base first gets
an expiry mark, so that the missing log is not reported as a fault. Receipts and marks are deleted after their objects.

Details of safety rule 54 (archives):

* A base is verified before encryption, and read back before older objects are deleted. Retention keeps each timeline's
  last base, and deletes bases before their logs.
"""

import asyncio
import re
from bisect import bisect_right
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from itertools import accumulate
from typing import NamedTuple

from oarlock.archive.catalog import Catalog, Timeline
from oarlock.archive.names import TIME, BaseName, ChunkName, ExpiryMark, Name, Position, compact_time, mark_path
from oarlock.archive.objects import create_object, delete_object
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.object_store.deletion import delete_each
from oarlock.object_store.interface import BackupStore, StoreError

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


def expiry_mark_for(timeline: Timeline, base: BaseName) -> ExpiryMark:
    """Returns the base's mark, or a new one. The end is recorded, because it would advance as later bases expire."""
    segment = next(segment for segment in timeline.ranges if base in segment.bases)
    following = segment.bases[segment.bases.index(base) + 1 :]
    end = _position(following[0]) if following else (segment.last, segment.end.time_ms + 1)
    return timeline.expiry_mark_of(base) or ExpiryMark(base._replace(size=0), end)


def unneeded_chunks(old_chunks: Sequence[ChunkName], marks: Sequence[ExpiryMark]) -> list[ChunkName]:
    """Omits the log that the marked bases keep, including the chunk that contains its end. `marks` are sorted."""
    starts = [_position(mark.base) for mark in marks]
    ends = list(accumulate((mark.end for mark in marks), max))

    def is_needed(chunk: ChunkName) -> bool:
        earlier = bisect_right(starts, _position(chunk))
        return earlier > 0 and (_position(chunk) < ends[earlier - 1] or chunk.after < ends[earlier - 1][0])

    return [chunk for chunk in old_chunks if not is_needed(chunk)]


def expired_annotations(timeline: Timeline, limit: Position, deleted: Collection[str]) -> list[str]:
    """Returns the receipts and marks up to `limit` whose objects no longer exist. `deleted` contains paths."""
    annotations: list[tuple[Name, str]] = [
        *((name, mark_path(name)) for name in timeline.marked),
        *((mark.base, mark.path) for mark in timeline.expiry_marks),
        *((name, receipt.path_for(name)) for name, receipts in timeline.receipts.items() for receipt in receipts),
    ]
    existing = {name.path for name in (*timeline.objects, *timeline.damaged) if _position(name) <= limit}
    existing.difference_update(deleted)
    return [path for name, path in annotations if _position(name) <= limit and name.path not in existing]


def _position(name: Name) -> Position:
    return name.last, name.time_ms


class Pruned(NamedTuple):
    deleted: int  # the number of objects
    failure: str  # why an expired object remains, or an empty string


async def prune(
    store: BackupStore, catalog: Catalog, own_timeline: str, now_ms: int, settings: ArchiverSettings
) -> Pruned:
    """Deletes as many expired objects as possible. Raises StoreUnavailable."""
    pruner = _Pruner(store)
    own_chunks = own.chunks if (own := catalog.timeline(own_timeline)) else []
    for timeline in catalog.timelines:
        old_bases, old_chunks = await asyncio.to_thread(expired, timeline, own_chunks, now_ms, settings)
        if old_bases or old_chunks:
            await pruner.prune_timeline(timeline, old_bases, old_chunks)
    await pruner.delete("", [path for path in catalog.partial_files if _is_older(path, now_ms - ABANDONED_MS)])
    return pruner.result()


def _is_older(path: str, time_ms: int) -> bool:
    match = re.search(TIME, path)
    return match is not None and match[0] < compact_time(time_ms)


class _Pruner:
    """Carries out one round of deletions, and collects its failures."""

    def __init__(self, store: BackupStore) -> None:
        self._store, self._deleted = store, 0
        self._failures: dict[str, StoreError] = {}

    def result(self) -> Pruned:
        if not self._failures:
            return Pruned(self._deleted, "")
        path, error = next(iter(self._failures.items()))
        others = f" and {len(self._failures) - 1} more" if len(self._failures) > 1 else ""
        return Pruned(self._deleted, f"the expired object {path}{others} could not be deleted: {error}")

    async def delete(self, prefix: str, paths: Sequence[str]) -> set[str]:
        """Returns the paths that were deleted."""
        failures = await delete_each(partial(delete_object, self._store), [prefix + path for path in paths])
        self._failures |= failures
        self._deleted += len(paths) - len(failures)
        return {path for path in paths if prefix + path not in failures}

    async def prune_timeline(self, timeline: Timeline, bases: list[BaseName], chunks: list[ChunkName]) -> None:
        prefix, limit = f"{timeline.name}/", max([*map(_position, bases), *map(_position, chunks)])
        deleted = await self.delete(prefix, [base.path for base in bases])
        if stuck := [base for base in bases if base.path not in deleted]:
            marks = await asyncio.to_thread(lambda: [expiry_mark_for(timeline, base) for base in stuck])
            chunks = await self._store_marks(timeline, marks, await asyncio.to_thread(unneeded_chunks, chunks, marks))
        names = [*chunks, *(name for name in timeline.damaged if _position(name) <= limit)]
        deleted |= await self.delete(prefix, await asyncio.to_thread(lambda: [name.path for name in names]))
        await self.delete(prefix, await asyncio.to_thread(expired_annotations, timeline, limit, deleted))

    async def _store_marks(
        self, timeline: Timeline, marks: Sequence[ExpiryMark], chunks: list[ChunkName]
    ) -> list[ChunkName]:
        """Marks the bases that precede one of the chunks. Returns the chunks that may then be deleted."""
        last = max(map(_position, chunks), default=(-1, 0))
        for mark in marks:
            if _position(mark.base) <= last and mark not in timeline.expiry_marks:
                try:
                    await create_object(self._store, f"{timeline.name}/{mark.path}", b"")
                except StoreError:  # The failure to delete the base is reported, and the next round tries again.
                    return [chunk for chunk in chunks if _position(chunk) < _position(mark.base)]
        return chunks
