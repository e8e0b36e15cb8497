"""Copies the readable keys and leases of a damaged store. See `machine/integrity/salvage.py`.

Only current versions are copied, because a restore compacts the history anyway. If the current version of a key is
damaged, the key is left out. An older version must not take its place, because nobody would notice that.
"""

from __future__ import annotations

from contextlib import suppress

from oarlock.kv.encoding import (
    DIGEST_BYTES,
    DIGEST_MODULUS,
    LEASED,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    escape,
    inverted,
    lease_of,
    pack_record,
    record_key,
    revision_of,
    unescape,
)
from oarlock.kv.leases.leases import LEASE_RECORDS, LeaseTable, get_lease, token_of, unpack
from oarlock.kv.metadata import EMPTY, StoreMetadata, read_metadata, write_metadata
from oarlock.kv.versions import CHANGES, VERSIONS, meta_of, value_at
from oarlock.machine import RecordDamaged, Trees
from oarlock.machine.integrity.salvage import UNREADABLE, Lose, readable


def copy_content(old: Trees, new: Trees, lose: Lose) -> None:
    leases, unlisted = _copy_leases(old, new, lose), _unlisted_changes(old)
    digest = revision = 0
    previous, has_losses = b"", False
    for tree_key, meta in readable(old, VERSIONS, lambda _: None):  # `unlisted` has the names of the others.
        escaped, position = tree_key[:-REVISION_BYTES], inverted(tree_key[-REVISION_BYTES:])
        if escaped == previous or unlisted.get(escaped, (b"", 0))[0] > position:
            continue
        previous, key = escaped, escaped
        unlisted.pop(escaped, None)
        try:
            key = unescape(escaped)
            if not meta[0] & TOMBSTONE:
                digest += _copy_version(old, new, leases, tree_key, key, meta)
                revision = max(revision, revision_of(tree_key))
        except UNREADABLE:
            has_losses = True
            lose("key", key)
    for escaped, (_, flags) in unlisted.items():
        if not flags & TOMBSTONE:
            has_losses = True
            lose("key", unescape(escaped))
    leases.finish()
    before, total = EMPTY, (digest % DIGEST_MODULUS).to_bytes(DIGEST_BYTES, "big")
    with suppress(*UNREADABLE):
        before = read_metadata(old)
    if total != before.digest and not has_losses:
        lose("unknown", b"the keys do not match the store's digest, so some may be missing or outdated")
    revision = max(revision, before.revision)
    write_metadata(new, StoreMetadata(revision, revision, before.changed_ms, before.sampled_ms, total))


def _copy_leases(old: Trees, new: Trees, lose: Lose) -> LeaseTable:
    leases = LeaseTable(new)
    for packed, _ in readable(old, LEASE_RECORDS, lambda lease: lose("lease", lease.hex().encode())):
        if (record := get_lease(old, unpack(packed))) is not None:
            leases.grant(unpack(packed), record.ttl_ms, single_key=record.single_key)
    return leases


def _unlisted_changes(old: Trees) -> dict[bytes, tuple[bytes, int]]:
    """Returns the position and the flags of each escaped key's latest change whose record in `keys` is unreadable."""
    unlisted = {}
    for position, record in readable(old, CHANGES, lambda _: None):
        try:
            meta_of(old, position, record)
        except UNREADABLE:
            flags, key = record_key(record)
            unlisted[escape(key)] = position, flags
    return unlisted


def _copy_version(old: Trees, new: Trees, leases: LeaseTable, tree_key: bytes, key: bytes, meta: bytes) -> int:
    """Returns the version's digest. Writes nothing if the version or its lease is damaged."""
    value, digest, escaped = value_at(old, tree_key, key, meta), META.unpack_from(meta)[3], tree_key[:-REVISION_BYTES]
    if escape(key) != escaped:
        raise RecordDamaged("the key is malformed")
    if meta[0] & LEASED:
        if leases.get(lease := lease_of(meta)) is None:
            raise RecordDamaged("the key's lease is lost")
        leases.attach(lease, escaped, key, digest, token_of(old, lease, key) or revision_of(tree_key))
    VERSIONS.put(new, tree_key, meta)
    CHANGES.put(new, inverted(tree_key[-REVISION_BYTES:]), pack_record(0, key, value))
    return unpack(digest)
