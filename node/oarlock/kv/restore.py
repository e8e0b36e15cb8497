"""Verifies the key-value store in a backup, and prepares it for a new cluster (safety rule 35, revision jump).

These functions have exclusive access to the file. They can therefore run for as long as necessary, and they change data
in place instead of writing new versions.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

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
    record_key,
    record_value,
    unescape,
    unpack_revision,
    version_digest,
)
from oarlock.kv.leases import (
    LEASE_KEYS,
    LEASE_ORDER,
    LEASES,
    MAX_LEASES,
    QUEUES,
    LeaseTable,
    keys_of,
    list_leases,
    pack,
    read_lease_metadata,
    scan_lease_digest,
)
from oarlock.kv.metadata import KEYS, REVISIONS, read_metadata, write_metadata
from oarlock.machine import ContentSummary, StateDamaged, Trees, hashed


def verify_content(trees: Trees, prefix: bytes) -> ContentSummary:
    """Implements `machine.interface.Inspector.verify_content`.

    Old versions of keys are verified too, because compaction assumes that they are intact.
    """
    txn, named = trees
    revisions, lease_keys = named[REVISIONS], named.get(LEASE_KEYS)
    digest = versions = keys = leased = 0
    content = sha256()
    newest = b""
    with txn.cursor(named[KEYS]) as cursor:
        for tree_key, meta in cursor:
            versions += 1
            escaped, position = tree_key[:-REVISION_BYTES], inverted(tree_key[-REVISION_BYTES:])
            flags, create_revision, version, stored_digest = META.unpack_from(meta)
            is_deleted = flags & TOMBSTONE
            key, record = unescape(escaped), txn.get(position, db=revisions)
            if record is None or record_key(record) != (is_deleted, key):
                raise StateDamaged(f"a version of the key {key!r} is missing")
            if not is_deleted:
                value, lease = record_value(record, key), lease_of(meta) if flags else 0
                revision, sub = unpack_revision(position)
                if version_digest(revision, create_revision, version, key, value, sub, lease) != stored_digest:
                    raise StateDamaged(f"the key {key!r} does not match its digest")
            if escaped == newest:
                continue
            newest = escaped
            if is_deleted:
                continue
            digest += int.from_bytes(stored_digest, "big")
            if lease:
                leased += 1
                if lease_keys is None or not txn.get(pack(lease) + escaped, b"", db=lease_keys).startswith(
                    stored_digest
                ):
                    raise StateDamaged(f"the key {key!r} has a lease, but that lease does not list the key")
            if key.startswith(prefix):
                keys += 1
                content.update(hashed(key, value))
    if txn.stat(revisions)["entries"] != versions or digest % DIGEST_MODULUS != _stored_digest(trees):
        raise StateDamaged("keys are missing")
    if lease_keys is not None:
        _check_leases(trees, leased)
    return ContentSummary(keys, content.hexdigest())


def _stored_digest(trees: Trees) -> int:
    return int.from_bytes(read_metadata(trees).digest, "big")


def _check_leases(trees: Trees, leased: int) -> None:
    """Verifies the lease trees. `leased` is the number of keys that are attached to a lease."""
    txn, named = trees
    metadata = read_lease_metadata(trees)
    expected = (0, bytes(DIGEST_BYTES)) if metadata is None else (metadata.leases, metadata.digest)
    with txn.cursor(named[LEASE_KEYS]) as cursor:
        queued = sum(len(record) > DIGEST_BYTES for _, record in cursor)
    counts = {name: txn.stat(named[name])["entries"] for name in (LEASES, LEASE_ORDER, LEASE_KEYS, QUEUES)}
    if (counts[LEASES], scan_lease_digest(trees)) != expected:
        raise StateDamaged("the leases do not match their digest")
    if counts != {LEASES: expected[0], LEASE_ORDER: expected[0], LEASE_KEYS: leased, QUEUES: queued}:
        raise StateDamaged("leases or lock queue entries are missing")


def prepare_restore(trees: Trees, later: Callable[[int], int], prefix: bytes) -> None:
    """Prepares a restored store for a new cluster. Implements `machine.interface.StateMachine.prepare_restore`.

    Every lease gets its full TTL again, and locks keep their holders and queues. `later` takes the backup's revision,
    and returns the revision at which the new cluster starts. If the new revision is higher, all history before it is
    compacted.
    """
    leases = LeaseTable(trees)
    if prefix:
        _keep_only_prefix(trees, leases, prefix)
    for lease, record in list_leases(trees, 0, MAX_LEASES):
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
            tree_key, meta = cursor.item()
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
            txn.delete(inverted(tree_key[-REVISION_BYTES:]), db=named[REVISIONS])
            valid = cursor.delete() and bool(cursor.key())
    for lease, _ in list_leases(trees, 0, MAX_LEASES):
        if not keys_of(trees, lease, 1):
            leases.delete(lease)
    stored = (digest % DIGEST_MODULUS).to_bytes(DIGEST_BYTES, "big")
    write_metadata(trees, replace(read_metadata(trees), digest=stored))
