"""Deletes the objects that have expired.

Bases are deleted before their logs, so an interruption never leaves a base whose log has a gap.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence

from oarlock.archive.catalog import Catalog, expired
from oarlock.archive.names import TIME, compact_time
from oarlock.archive.objects import delete_object
from oarlock.stores.interface import BackupStore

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


async def prune(store: BackupStore, catalog: Catalog, now_ms: int, keep_seconds: float) -> int:
    """Returns the number of deleted objects. Raises StoreError."""
    bases, others = [], [path for path in catalog.partial_files if _is_older(path, now_ms - ABANDONED_MS)]
    for timeline in catalog.timelines:
        old_bases, old_chunks = expired(timeline, now_ms - int(keep_seconds * 1000))
        bases += [f"{timeline.name}/{base.path}" for base in old_bases]
        others += [f"{timeline.name}/{chunk.path}" for chunk in old_chunks]
    await _delete_all(store, bases)
    await _delete_all(store, others)
    return len(bases) + len(others)


def _is_older(path: str, time_ms: int) -> bool:
    match = re.search(TIME, path)
    return match is not None and match[0] < compact_time(time_ms)


async def _delete_all(store: BackupStore, paths: Sequence[str]) -> None:
    for start in range(0, len(paths), CONCURRENT_DELETES):
        await asyncio.gather(*(delete_object(store, path) for path in paths[start : start + CONCURRENT_DELETES]))
