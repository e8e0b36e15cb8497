"""Reads the keys of a batch, in steps of less than a millisecond. The function has no side effects."""

from collections.abc import Sequence
from enum import Enum
from typing import Final, NamedTuple

from msgspec import Struct

from oarlock.kv.encoding import ESCAPED, META, TOMBSTONE, end_of, escape, lease_of, revision_of
from oarlock.kv.metadata import KEYS, read_metadata
from oarlock.kv.reads.query import Compacted, FutureRevision, KeyValue
from oarlock.kv.versions import VERSIONS, small_value_at
from oarlock.machine import RecordDamaged, Trees, interruption

MAX_VALUE_BYTES: Final = 16 << 10  # A larger value would delay the other keys of the batch.
STEP_KEYS: Final = 128
STEP_BYTES: Final = 256 << 10


class KeyRead(Struct, frozen=True, gc=False):
    key: bytes
    revision: int = 0  # 0 selects the revision of the batch.


class Omitted(Enum):
    """The reason why a batch has not read a key."""

    TOO_LARGE = "too_large"
    RESPONSE_FULL = "response_full"


type ReadResult = KeyValue | Omitted | Exception | None


class ReadStep(NamedTuple):
    results: list[ReadResult]
    revision: int  # the revision of the batch
    value_bytes: int


def read_step(trees: Trees, reads: Sequence[KeyRead | Exception], revision: int | None, max_bytes: int) -> ReadStep:
    """Reads the first keys, until their values have `max_bytes`. An exception in `reads` becomes its own result.

    `revision` is the revision of the batch, or None in the first step, which chooses the current one.
    """
    metadata = read_metadata(trees)
    revision = metadata.revision if revision is None else revision
    is_readable = metadata.floor <= revision <= metadata.revision
    position, cursor, check = end_of(revision), trees.txn.cursor(trees.named[KEYS]), interruption.current.check
    results: list[ReadResult] = []
    value_bytes = 0
    for read in reads:
        if value_bytes >= max_bytes:
            break
        if isinstance(read, Exception):
            results.append(read)
        elif not read.revision and not is_readable:  # A compaction has overtaken the batch, which pins nothing.
            results.append(Omitted.RESPONSE_FULL)
        elif read.revision > metadata.revision:
            results.append(FutureRevision(read.revision, metadata.revision))
        elif 0 < read.revision < metadata.floor:
            results.append(Compacted(read.revision, metadata.floor))
        else:
            check()
            key, escaped = read.key, escape(read.key)
            try:
                target = escaped + (end_of(read.revision) if read.revision else position)
                tree_key, meta = VERSIONS.find(trees, cursor, target)
                if tree_key[ESCAPED] != escaped or meta[0] & TOMBSTONE:
                    results.append(None)
                elif (value := small_value_at(trees, tree_key, key, meta, MAX_VALUE_BYTES)) is None:
                    results.append(Omitted.TOO_LARGE)
                else:
                    flags, create_revision, version, _ = META.unpack_from(meta)
                    lease = lease_of(meta) if flags else 0
                    results.append(KeyValue(key, value, create_revision, revision_of(tree_key), version, lease))
                    value_bytes += len(value)
            except RecordDamaged as error:
                results.append(error.with_traceback(None))
    return ReadStep(results, revision, value_bytes)
