"""Translates the key-value store's trees into the entries of etcd's buckets. No function modifies the store.

Invariants:
* The result depends only on the history that has not been compacted. A member deletes compacted versions in the
  background, and the progress of that work does not affect the result, except as described in `revisions_of`.
* After etcd restores the export, etcd's revision is at least as high as the store's. etcd therefore never reuses a
  revision or a fencing token.
* A lease has at least as much time left in etcd as it had in the store.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.bbolt_writer import Buckets, Entry
from oarlock.kv.encoding import (
    META,
    TOMBSTONE,
    end_of,
    escape,
    inverted,
    lease_of,
    record_key,
    record_value,
    unpack_revision,
)
from oarlock.kv.leases.leases import LEASES, LeaseRecord, all_leases
from oarlock.kv.metadata import KEYS, REVISIONS, read_metadata
from oarlock.kv.reads.history import compact_revision
from oarlock.kv.versions import CHANGES, VERSIONS, PlainRecord, check_digest, meta_of
from oarlock.machine import Trees

PROGRESS_VERSIONS: Final = 256
_FIRST_REVISION: Final = 1  # An empty etcd is at this revision.

Progress = Callable[[int, int], None]
"""A callback that receives the number of key versions that have been read so far, and their total number."""


class Revisions(NamedTuple):
    current: int
    compacted: int  # 0 if nothing has been compacted


def revisions_of(trees: Trees) -> Revisions:
    """Returns the current revision and the compaction revision that etcd will report after it restores the export.

    etcd lets a watch start at the compaction revision. If the store has already discarded the delete events of that
    revision, such a watch would silently miss them. In that case, the exported compaction revision is one higher than
    the store's. If that exceeds the store's current revision, the exported current revision is raised to match.
    """
    metadata = read_metadata(trees)
    compacted = compact_revision(trees) if metadata.floor else 0
    return Revisions(max(metadata.revision, compacted, _FIRST_REVISION), compacted)


def leases_of(trees: Trees) -> Iterable[tuple[int, LeaseRecord]]:
    """Returns all leases with their IDs. A backup from cluster version 1 has no leases."""
    return all_leases(trees) if LEASES in trees.named else ()


def buckets_of(trees: Trees, progress: Progress, *, has_permissions: bool) -> Buckets:
    """Returns the content of every bucket. The entries can be read only once.

    The meta bucket has no entry for etcd's storage version. Without that entry, etcd 3.4 and 3.5 also accept the file.
    """
    revisions = revisions_of(trees)
    # etcd 3.4 ignores a scheduled compaction that is later than the last change, but it respects a finished one.
    names = (layout.FINISHED_COMPACTION, layout.SCHEDULED_COMPACTION) if revisions.compacted else ()
    return {
        **dict.fromkeys(layout.ETCD_BUCKETS, ()),
        layout.KEY_BUCKET: _key_entries(trees, revisions, progress),
        layout.LEASE_BUCKET: (_lease_entry(lease, record) for lease, record in leases_of(trees)),
        layout.META_BUCKET: [(name, layout.revision_key(revisions.compacted)) for name in names],
        layout.OARLOCK_BUCKET: [(layout.PERMISSIONS, layout.PERMISSIONS_ON)] if has_permissions else [],
    }


def _key_entries(trees: Trees, revisions: Revisions, progress: Progress) -> Iterator[Entry]:
    """Yields the entries of etcd's key bucket.

    They include every change at or after the compaction revision. An older version of a key is included only if it was
    still the key's latest version at the compaction revision.
    """
    txn, named = trees
    total, revision = txn.stat(named[REVISIONS])["entries"], _FIRST_REVISION
    at_compaction = end_of(revisions.compacted)
    with txn.cursor(named[KEYS]) as versions:
        for done, (position, record) in enumerate(CHANGES.scan(trees)):
            if done % PROGRESS_VERSIONS == 0:
                progress(done, total)
            revision, number = unpack_revision(position)
            (flags, key), meta = record_key(record), meta_of(trees, position, record)
            if type(meta) is PlainRecord or type(record) is PlainRecord:
                check_digest(position, key, meta, record)
            is_compacted = revision < revisions.compacted
            if flags & TOMBSTONE:
                if not is_compacted:
                    yield layout.revision_key(revision, number, tombstone=True), _bytes_field(1, key)
                continue
            if is_compacted:
                escaped = escape(key)
                if VERSIONS.find(trees, versions, escaped + at_compaction)[0] != escaped + inverted(position):
                    continue
            yield layout.revision_key(revision, number), _key_value(key, record_value(record, key), revision, meta)
    if revision < revisions.current:
        # etcd's tools take the revision of a snapshot from its last change, for example for `--bump-revision`. They
        # mark a revision jump with a change of the empty key, which no client can read or watch.
        yield layout.revision_key(revisions.current, tombstone=True), b""
    progress(total, total)


def _key_value(key: bytes, value: bytes, revision: int, meta: bytes) -> bytes:
    """Returns an `mvccpb.KeyValue` message. It is called for every version, so it computes most tags itself."""
    flags, create_revision, version, _ = META.unpack_from(meta)
    return b"".join(
        (
            _tagged_varint(1 << 3 | 2, len(key)) if key else b"",
            key,
            _tagged_varint(2 << 3, create_revision),
            _tagged_varint(3 << 3, revision),
            _tagged_varint(4 << 3, version),
            _tagged_varint(5 << 3 | 2, len(value)) if value else b"",
            value,
            _number_field(6, lease_of(meta)) if flags else b"",
        )
    )


def _lease_entry(lease: int, record: LeaseRecord) -> Entry:
    """Encodes a `leasepb.Lease` message. The lease starts again with its full TTL, as in a restore of a backup."""
    ttl_seconds = -(-record.ttl_ms // 1000)
    mark = layout.TTL_KEY_MARK if record.is_ttl_key else b""
    return layout.LEASE_KEY.pack(lease), _number_field(1, lease) + _number_field(2, ttl_seconds) + mark


def _number_field(field: int, number: int) -> bytes:
    """Encodes a protobuf varint field. For a negative int64, pass the unsigned number that has the same 64 bits."""
    return _tagged_varint(field << 3, number)


def _bytes_field(field: int, data: bytes) -> bytes:
    return _tagged_varint(field << 3 | 2, len(data)) + data if data else b""


@lru_cache(4096)  # Lengths and version numbers repeat.
def _tagged_varint(tag: int, number: int) -> bytes:
    encoded = [tag]
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)
