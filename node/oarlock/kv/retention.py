"""Chooses the compaction revision so that RETAIN_MS of history stays readable (safety rule 24, non-blocking apply).

The `trail` tree maps cluster time to revisions. A sample (time, revision) records the store's revision at that time.
Samples are taken immediately before a change, at most once every SAMPLE_MS. For any time t, the last sample at or
before t is therefore a lower bound for the store's revision at t.

The samples are part of the replicated state, and there are at most RETAIN_MS / SAMPLE_MS + 2 of them.
"""

from __future__ import annotations

from oarlock.kv.metadata import TRAIL, StoreMetadata
from oarlock.machine import Trees

RETAIN_MS = 300_000
SAMPLE_MS = 10_000


def add_sample(trees: Trees, time_ms: int, revision: int) -> None:
    tree = trees.named[TRAIL]
    trees.txn.put(_pack(time_ms), _pack(revision), db=tree)
    with trees.txn.cursor(tree) as cursor:
        # A sample is obsolete once the next sample is at least RETAIN_MS old, because `due_floor` uses the newest
        # sample of at least that age.
        while cursor.first() and cursor.next() and _unpack(cursor.key()) <= time_ms - RETAIN_MS:
            cursor.first()
            cursor.delete()


def due_floor(trees: Trees, head: StoreMetadata, time_ms: int) -> int | None:
    """Returns the revision to compact to at cluster time `time_ms`, or None if that revision is already compacted."""
    oldest_ms = time_ms - RETAIN_MS
    if head.changed_ms <= oldest_ms:
        floor = head.revision
    else:
        floor = 0
        with trees.txn.cursor(trees.named[TRAIL]) as cursor:
            for sample_ms, revision in cursor:
                if _unpack(sample_ms) > oldest_ms:
                    break
                floor = _unpack(revision)
    return floor if floor > head.floor else None


def _pack(number: int) -> bytes:
    return number.to_bytes(8, "big")


def _unpack(packed: bytes) -> int:
    return int.from_bytes(packed, "big")
