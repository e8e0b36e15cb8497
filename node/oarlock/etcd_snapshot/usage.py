"""Measures the size of an etcd snapshot by prefix, without importing it. Oarlock's size limits therefore do not apply.

etcd stores its changes in revision order. They are sorted by key in temporary files, which contain no values.
"""

import heapq
import struct
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import IO, Final

from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.importer import Progress, read_changes, stored_compact_revision, verify_snapshot
from oarlock.kv.reads.usage import UsageCounter, UsageReport

RUN_BYTES: Final = 64 << 20
"""The changes that are sorted in memory at a time take about this much memory."""
_ROW_OVERHEAD_BYTES: Final = 200
_HEADER: Final = struct.Struct("<IqqI?")

type _Row = tuple[bytes, int, int, int, bool]
"""The key, the negated revision and sub-revision (so that the newest sorts first), the size, and a deletion flag."""


def snapshot_usage(
    reader: SnapshotReader, prefix: bytes, depth: int, limit: int, begin_step: Callable[[str], Progress]
) -> UsageReport:
    """`begin_step` is called with a description of each step. Raises UnusableSnapshot or OSError."""
    verify_snapshot(reader, begin_step)
    floor = stored_compact_revision(reader)
    counter, revision = UsageCounter(prefix, depth, limit, floor), max(1, floor)
    runs: list[Iterator[_Row]] = []
    rows: list[_Row] = []
    held_bytes = 0
    with ExitStack() as files:
        for change in read_changes(reader, begin_step("reading the snapshot")):
            key, revision = change.key, max(revision, change.revision)
            if key and key.startswith(prefix):
                rows.append((key, -change.revision, -change.sub, len(key) + len(change.value), change.deleted))
                held_bytes += len(key) + _ROW_OVERHEAD_BYTES
            if held_bytes >= RUN_BYTES:
                file = files.enter_context(tempfile.TemporaryFile(prefix="oarlock-"))
                file.writelines(_HEADER.pack(len(row[0]), *row[1:]) + row[0] for row in sorted(rows))
                runs.append(_read_run(file))
                rows, held_bytes = [], 0
        merged = heapq.merge(*runs, sorted(rows))
        counter.add((key, -negated, size, deleted) for key, negated, _, size, deleted in merged)
    return counter.finish(revision)


def _read_run(file: IO[bytes]) -> Iterator[_Row]:
    file.seek(0)
    while header := file.read(_HEADER.size):
        key_bytes, revision, sub, size, deleted = _HEADER.unpack(header)
        yield file.read(key_bytes), revision, sub, size, deleted
