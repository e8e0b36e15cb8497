"""Prepares the key-value store in a verified backup for a new cluster (safety rule 35, revision jump).

These functions have exclusive access to the file. They can therefore run for as long as necessary, and they change data
in place instead of writing new versions.
"""

from collections.abc import Callable

from msgspec.structs import replace

from oarlock.kv.encoding import (
    DIGEST_BYTES,
    DIGEST_MODULUS,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    escape,
    inverted,
    lease_of,
    prefix_end,
    unescape,
)
from oarlock.kv.leases.leases import LeaseTable, all_leases, keys_of
from oarlock.kv.metadata import KEYS, read_metadata, write_metadata
from oarlock.kv.versions import CHANGES, VERSIONS
from oarlock.machine import Trees


def _stored_digest(trees: Trees) -> int:
    return int.from_bytes(read_metadata(trees).digest, "big")


def prepare_restore(trees: Trees, later: Callable[[int], int], prefix: bytes) -> None:
    """Prepares a restored store for a new cluster. Implements `machine.interface.StateMachine.prepare_restore`.

    Locks keep their holders and queues. Every lease gets its full TTL again, unless it has a stored deadline. Such a
    key resumes with its remaining TTL, because a million records could not be rewritten within the member's memory.

    `later` takes the backup's revision, and returns the revision at which the new cluster starts. If the new revision
    is higher, all history before it is compacted.
    """
    leases = LeaseTable(trees)
    if prefix:
        _keep_only_prefix(trees, leases, prefix)
    for lease, record in all_leases(trees):
        if record.remaining_ms and not record.deadline_ms:
            leases.checkpoint(lease, record.order, 0)
    leases.finish()
    metadata = read_metadata(trees)
    revision = later(metadata.revision)
    if revision != metadata.revision:
        write_metadata(trees, replace(metadata, revision=revision, floor=revision))


def _keep_only_prefix(trees: Trees, leases: LeaseTable, prefix: bytes) -> None:
    """Deletes all keys outside `prefix`, including their history. Then deletes every lease that has no keys."""
    txn, named = trees
    digest = _stored_digest(trees)
    start, end_key = escape(prefix), prefix_end(prefix)
    newest = b""
    with txn.cursor(named[KEYS]) as cursor:
        valid = cursor.first()
        while valid:
            tree_key, data = cursor.item()
            meta = VERSIONS.read(trees, tree_key, data)
            escaped = tree_key[:-REVISION_BYTES]
            if start <= tree_key and unescape(escaped).startswith(prefix):
                valid = end_key is not None and cursor.set_range(escape(end_key))
                continue
            flags, _, _, stored_digest = META.unpack_from(meta)
            if escaped != newest and not flags & TOMBSTONE:
                digest -= int.from_bytes(stored_digest, "big")
                if flags:
                    leases.detach(lease_of(meta), escaped)
            newest = escaped
            CHANGES.delete(trees, inverted(tree_key[-REVISION_BYTES:]))
            valid = cursor.delete() and bool(cursor.key())
    for lease, _ in all_leases(trees):
        if not keys_of(trees, lease, 1):
            leases.delete(lease)
    stored = (digest % DIGEST_MODULUS).to_bytes(DIGEST_BYTES, "big")
    write_metadata(trees, replace(read_metadata(trees), digest=stored, key_count=0, counted_to=b""))
