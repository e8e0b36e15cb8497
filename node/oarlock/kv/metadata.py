"""Reads and writes the key-value store's metadata record, which is rewritten by every transaction that changes data."""

from __future__ import annotations

import struct

from msgspec import Struct

from oarlock.kv.encoding import DIGEST_BYTES
from oarlock.machine import Trees
from oarlock.machine.records import PAGES, RecordTree

KEYS = "keys"
REVISIONS = "revisions"
TIME_SAMPLES = "trail"
KV = "kv"
TREES = (KEYS, REVISIONS, TIME_SAMPLES, KV, PAGES)
KV_RECORDS = RecordTree(KV)

_METADATA = b"head"
_STRUCT = struct.Struct(f">QQqq{DIGEST_BYTES}s")


class StoreMetadata(Struct, frozen=True):
    """The revision, compaction revision and digest of the store. Times are cluster time in milliseconds.

    `floor` is the compaction revision: the lowest revision that can still be read, or 0 if nothing has been compacted.

    `digest` is the sum, modulo 2^128, of the digests of the current version of every key. This incremental hash can be
    verified by scanning the store (see `machine.scan_digest`). It does not depend on the order of the keys, or on
    whether compacted versions have been deleted yet (safety rule 24, non-blocking apply). A hash chain over the log
    would be cheaper. However, it would show only that two members read the same log, not that they hold the same keys.
    """

    revision: int
    floor: int
    changed_ms: int  # when the revision last advanced
    sampled_ms: int  # when the last sample was added to the `trail` tree
    digest: bytes


EMPTY = StoreMetadata(0, 0, 0, 0, bytes(DIGEST_BYTES))


def read_metadata(trees: Trees) -> StoreMetadata:
    data = KV_RECORDS.get(trees, _METADATA)
    return EMPTY if data is None else StoreMetadata(*_STRUCT.unpack(data))


def write_metadata(trees: Trees, metadata: StoreMetadata) -> None:
    KV_RECORDS.put(
        trees,
        _METADATA,
        _STRUCT.pack(metadata.revision, metadata.floor, metadata.changed_ms, metadata.sampled_ms, metadata.digest),
    )
