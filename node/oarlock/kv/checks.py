"""Defines the checks of the store's trees, for the scrub and for copies (safety rule 50, record checks).

The digests of the keys and of the leases must add up to their stored sums. Every other record must have a counterpart.
Old versions are checked too, because watches and the sweep read them.

`CHECKS` reads the values in revision order, which is their order in a compact copy.
"""

from hashlib import sha256
from typing import Final

from oarlock.kv.commands import queue_key
from oarlock.kv.encoding import (
    DIGEST_BYTES,
    LEASED,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    escape,
    inverted,
    lease_of,
    record_key,
    unescape,
)
from oarlock.kv.leases import leases
from oarlock.kv.leases.leases import ATTACHED_KEYS, LEASE_RECORDS, ORDERED_LEASES, QUEUE_ENTRIES, pack, unpack
from oarlock.kv.metadata import KEYS, KV_RECORDS, read_metadata
from oarlock.kv.retention import SAMPLES
from oarlock.kv.versions import CHANGES, VERSIONS, PlainRecord, check_digest, meta_of, value_at
from oarlock.machine import ContentSummary, RecordDamaged, Trees, hashed
from oarlock.machine.checksums import damaged
from oarlock.machine.tree_check import TreeCheck, check_equal_counts, check_trees


def verify_content(trees: Trees, prefix: bytes) -> ContentSummary:
    """Implements `machine.interface.Inspector.verify_content`.

    The content hash needs the values in key order, so this function does not walk `revisions`.
    """
    keys, content = 0, sha256()

    def visit(trees: Trees, tree_key: bytes, meta: bytes, previous: bytes) -> int:
        nonlocal keys
        digest, key = _visit_version(trees, tree_key, meta, previous), unescape(tree_key[:-REVISION_BYTES])
        value = value_at(trees, tree_key, key, meta)
        if digest and key.startswith(prefix):
            keys += 1
            content.update(hashed(key, value))
        return digest

    check_trees(trees, (_VERSIONS_CHECK._replace(visit=visit), *_OTHER_CHECKS))
    return ContentSummary(keys, content.hexdigest())


def _visit_version(trees: Trees, tree_key: bytes, meta: bytes, previous: bytes) -> int:
    """Returns the digest of a version if it is current, and 0 otherwise."""
    escaped = tree_key[:-REVISION_BYTES]
    if type(meta) is PlainRecord and escape(unescape(escaped)) != escaped:
        raise damaged(KEYS, tree_key, "is malformed")
    if escaped == previous[:-REVISION_BYTES] or meta[0] & TOMBSTONE:
        return 0
    digest = META.unpack_from(meta)[3]
    if meta[0] & LEASED and not ATTACHED_KEYS.require(trees, pack(lease_of(meta)) + escaped).startswith(digest):
        raise RecordDamaged(f"the key {unescape(escaped)!r} has a lease, but that lease does not list the key")
    return unpack(digest)


def _find_change(trees: Trees, tree_key: bytes) -> None:
    if not CHANGES.cursor(trees).set_key(inverted(tree_key[-REVISION_BYTES:])):
        raise damaged(KEYS, tree_key, "refers to a missing change")


def _visit_change(trees: Trees, position: bytes, record: bytes, previous: bytes) -> int:
    meta = meta_of(trees, position, record)
    if type(meta) is PlainRecord or type(record) is PlainRecord:
        check_digest(position, record_key(record)[1], meta, record)
    return 0


def _visit_lease(trees: Trees, lease: bytes, record: bytes, previous: bytes) -> int:
    if ORDERED_LEASES.require(trees, leases.decode_lease(record).order_key) != lease:
        raise damaged(LEASE_RECORDS.name, lease, "has the sequence number of a different lease")
    return leases.record_digest(lease, record)


def _check_lease_count(trees: Trees) -> None:
    check_equal_counts(trees, LEASE_RECORDS, ORDERED_LEASES)
    metadata = leases.read_lease_metadata(trees)
    if LEASE_RECORDS.count(trees) != (0 if metadata is None else metadata.leases):
        raise RecordDamaged("the number of leases differs from the stored count")


def _visit_attached_key(trees: Trees, entry: bytes, record: bytes, previous: bytes) -> int:
    lease, escaped = unpack(entry[:8]), entry[8:]
    tree_key, meta = VERSIONS.find(trees, VERSIONS.cursor(trees), escaped)
    if tree_key[:-REVISION_BYTES] != escaped or lease_of(meta) != lease:
        raise damaged(ATTACHED_KEYS.name, entry, "refers to a key without that lease")
    if token := record[DIGEST_BYTES:]:
        QUEUE_ENTRIES.require(trees, leases.queue_position(lease, escaped, token))
    return 0


def _visit_queue_entry(trees: Trees, entry: bytes, record: bytes, previous: bytes) -> int:
    name, token, lease = unescape(entry[:-16]), unpack(entry[-16:-8]), unpack(entry[-8:])
    if leases.token_of(trees, lease, queue_key(name, lease)) != token:
        raise damaged(QUEUE_ENTRIES.name, entry, "has no key")
    return 0


_VERSIONS_CHECK: Final = TreeCheck(
    VERSIONS,
    _visit_version,
    lambda trees: unpack(read_metadata(trees).digest),
    lambda trees: check_equal_counts(trees, VERSIONS, CHANGES),
    _find_change,
)
_OTHER_CHECKS: Final = (
    TreeCheck(KV_RECORDS, is_metadata=True),
    TreeCheck(SAMPLES),
    TreeCheck(
        LEASE_RECORDS,
        _visit_lease,
        lambda trees: unpack(leases.lease_digest(trees)),
        _check_lease_count,
        is_metadata=True,
    ),
    TreeCheck(ORDERED_LEASES),
    TreeCheck(ATTACHED_KEYS, _visit_attached_key),
    TreeCheck(QUEUE_ENTRIES, _visit_queue_entry),
)
CHECKS: Final[tuple[TreeCheck, ...]] = (*_OTHER_CHECKS, _VERSIONS_CHECK, TreeCheck(CHANGES, _visit_change))
