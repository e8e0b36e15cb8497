"""Chooses the compaction revision that the leader proposes (safety rule 24, non-blocking apply).

The history of the last RETAIN_MS always stays readable, and `keep_ms` can lengthen that period.
Older history is called extended history. Extended history
stays readable for the last `keep_revisions` revisions, but its total size is limited by `extended_history_limit`. The
runtime applies a further limit that depends on the members' disks (see `runtime/state/disk_space.py`).

The `trail` tree maps cluster time to revisions. A sample (time, revision) records the store's revision at that time.
Samples are taken immediately before a change, at most once every SAMPLE_MS. The revision never decreases, so the
store's revision at a time t is at least that of the last sample at or before t.

The samples are part of the replicated state. Below cluster version 5, they cover only the last RETAIN_MS. From then on,
they cover all history that has not been compacted, because applying must not depend on a member's `keep_ms`.

Details of safety rule 24 (non-blocking apply):

* The history options affect only the revision that the leader proposes, so members with different settings apply it
  identically. The leader takes the highest values in the members' handshakes. A list page below that revision gets 410
  (`compacted`).
"""

from contextlib import suppress

from oarlock.kv.metadata import TIME_SAMPLES, StoreMetadata
from oarlock.kv.reads.history_size import HistoryMeter
from oarlock.machine import Trees
from oarlock.machine.interruption import ReadInterrupted
from oarlock.machine.records import RecordTree

RETAIN_MS = 300_000
SAMPLE_MS = 10_000
STEP_SAMPLES = 64  # One write deletes at most this many samples, which is more than RETAIN_MS can hold.
BYTES_PER_KEPT_REVISION = 16 << 10
MIN_EXTENDED_BYTES = 16 << 20
SAMPLES = RecordTree(TIME_SAMPLES)


def add_sample(trees: Trees, time_ms: int, revision: int, floor: int | None) -> None:
    """Keeps the samples of the history after `floor`. If it is None, only those of the last RETAIN_MS are kept."""
    SAMPLES.put(trees, _pack(time_ms), _pack(revision))
    with SAMPLES.cursor(trees) as cursor:
        # `_expired_revision` uses the newest sample that is old enough, so the second sample makes the first obsolete.
        for _ in range(STEP_SAMPLES):
            if not (cursor.first() and cursor.next() and _unpack(cursor.key()) <= time_ms - RETAIN_MS):
                return
            if floor is not None and _unpack(SAMPLES.read(trees, *cursor.item())) > floor:
                return
            cursor.first()
            cursor.delete()


def due_floor(
    trees: Trees, metadata: StoreMetadata, time_ms: int, keep_revisions: int | None, keep_ms: int, meter: HistoryMeter
) -> int | None:
    """Returns the revision to compact to at cluster time `time_ms`, or None if no compaction is due.

    If `keep_revisions` is None, all revisions are kept.
    """
    if keep_revisions is None:
        return None
    expired = _expired_revision(trees, metadata, time_ms - max(RETAIN_MS, keep_ms))
    # Rounding down lets one compaction cover many writes. Otherwise, the leader would propose one every second.
    step = max(1, keep_revisions // 100)
    floor = max(metadata.floor, (metadata.revision - keep_revisions) // step * step)
    if floor < expired:
        with suppress(ReadInterrupted):
            meter.measure(trees, floor, expired)
        floor = max(floor, meter.floor_within(extended_history_limit(keep_revisions)))
    floor = min(floor, expired)
    return floor if floor > metadata.floor else None


def extended_history_limit(keep_revisions: int) -> int:
    """Returns the size limit, in bytes, for the extended history."""
    return max(MIN_EXTENDED_BYTES, keep_revisions * BYTES_PER_KEPT_REVISION)


def _expired_revision(trees: Trees, metadata: StoreMetadata, oldest_ms: int) -> int:
    """Returns the revision that the store had at the cluster time `oldest_ms`.

    Revisions are only sampled, so the result can be too low, but it is never too high.
    """
    if metadata.changed_ms <= oldest_ms:
        return metadata.revision
    with SAMPLES.cursor(trees) as cursor:
        is_found = cursor.prev() if cursor.set_range(_pack(max(0, oldest_ms + 1))) else cursor.last()
        return _unpack(SAMPLES.read(trees, *cursor.item())) if is_found and _unpack(cursor.key()) <= oldest_ms else 0


def _pack(number: int) -> bytes:
    return number.to_bytes(8, "big")


def _unpack(packed: bytes) -> int:
    return int.from_bytes(packed, "big")
