"""Reads and writes the key-value store's metadata record, which is rewritten by every transaction that changes data."""

import struct

from msgspec import Struct

from oarlock.kv.encoding import DIGEST_BYTES
from oarlock.machine import Trees
from oarlock.machine.records import PAGES, RecordTree, has_checksums

KEYS = "keys"
REVISIONS = "revisions"
TIME_SAMPLES = "trail"
KV = "kv"
TREES = (KEYS, REVISIONS, TIME_SAMPLES, KV, PAGES)
KV_RECORDS = RecordTree(KV)

_METADATA = b"head"
_STRUCT = struct.Struct(f">QQqq{DIGEST_BYTES}s")
_COUNTED = struct.Struct(_STRUCT.format + "q")  # From cluster version 5 on. `counted_to` follows it.

ALL_COUNTED = b"\xff" * 9
"""This value of `counted_to` sorts after every escaped key."""


class StoreMetadata(Struct, frozen=True):
    """The revision, compaction revision and digest of the store. Times are cluster time in milliseconds.

    `floor` is the compaction revision: the lowest revision that can still be read, or 0 if nothing has been compacted.

    `digest` is the sum, modulo 2^128, of the digests of the current version of every key. This incremental hash can be
    verified by scanning the store (see `machine.scan_digest`). It does not depend on the order of the keys, or on
    whether compacted versions have been deleted yet (safety rule 24, non-blocking apply). A hash chain over the log
    would be cheaper. However, it would show only that two members read the same log, not that they hold the same keys.

    `key_count` is the number of existing keys whose escaped form sorts before `counted_to` (see key_count.py). These
    two fields can differ between members, are not part of the state hash, and are stored from cluster version 5 on.
    """

    revision: int
    floor: int
    changed_ms: int  # when the revision last advanced
    sampled_ms: int  # when the last sample was added to the `trail` tree
    digest: bytes
    key_count: int = 0
    counted_to: bytes = b""


EMPTY = StoreMetadata(0, 0, 0, 0, bytes(DIGEST_BYTES), 0, ALL_COUNTED)


def read_metadata(trees: Trees) -> StoreMetadata:
    data = KV_RECORDS.get(trees, _METADATA)
    if data is None:
        return EMPTY
    if counted_to := data[_COUNTED.size :]:
        revision, floor, changed_ms, sampled_ms, digest, key_count = _COUNTED.unpack_from(data)
    else:
        revision, floor, changed_ms, sampled_ms, digest = _STRUCT.unpack(data)
        key_count, counted_to = 0, ALL_COUNTED if digest == EMPTY.digest else b""
    return StoreMetadata(revision, floor, changed_ms, sampled_ms, digest, key_count, counted_to)


def write_metadata(trees: Trees, metadata: StoreMetadata) -> None:
    fields = metadata.revision, metadata.floor, metadata.changed_ms, metadata.sampled_ms, metadata.digest
    if metadata.counted_to and has_checksums(trees):
        KV_RECORDS.put(trees, _METADATA, _COUNTED.pack(*fields, metadata.key_count) + metadata.counted_to)
    else:
        KV_RECORDS.put(trees, _METADATA, _STRUCT.pack(*fields))
