"""Implements the built-in state machine: a versioned key-value store with leases, transactions and lock queues."""

from collections.abc import Callable
from functools import cached_property

from oarlock.cluster.versions import LATEST_VERSION
from oarlock.kv import checks, compaction, restore, retention
from oarlock.kv.apply.session import KvSession
from oarlock.kv.commands import encode_compact, pack_number
from oarlock.kv.encoding import (
    DIGEST_BYTES,
    DIGEST_MODULUS,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    inverted,
    lease_of,
    revision_of,
    unescape,
    unpack_revision,
    version_digest,
)
from oarlock.kv.leases.leases import LEASE_TREES, lease_digest
from oarlock.kv.leases.lessor import Lessor
from oarlock.kv.metadata import KEYS, TREES, read_metadata
from oarlock.kv.reads import key_count, query
from oarlock.kv.reads.history_size import HistoryMeter
from oarlock.kv.versions import VERSIONS
from oarlock.machine import ContentSummary, MaintenanceLimits, StateSummary, Trees, WithoutVersions

__all__ = ["KvMachine", "KvSession", "scan_digest"]


class KvMachine(WithoutVersions):
    """The key-value store. See `machine.interface.StateMachine` for the contract of each method."""

    name = "kv"
    version = LATEST_VERSION
    trees = (*TREES, *LEASE_TREES)
    tree_checks = checks.CHECKS

    @cached_property
    def _meter(self) -> HistoryMeter:
        return HistoryMeter()

    def begin(self, trees: Trees) -> KvSession:
        return KvSession(trees)

    def head(self, trees: Trees) -> StateSummary:
        head, leases = read_metadata(trees), lease_digest(trees)
        return StateSummary(head.revision, head.digest + pack_number(head.floor) + leases, leader_digest=leases)

    def housekeeping(self, trees: Trees, time_ms: int, keep_revisions: int | None, keep_ms: int = 0) -> bytes | None:
        """Returns a command that compacts the expired history, or None if no compaction is due."""
        floor = retention.due_floor(trees, read_metadata(trees), time_ms, keep_revisions, keep_ms, self._meter)
        return None if floor is None else encode_compact(floor)

    def maintenance_due(self, trees: Trees, limits: MaintenanceLimits) -> bool:
        return compaction.sweep_due(trees, limits) or key_count.is_due(trees)

    def maintain(self, trees: Trees, enough: Callable[[], bool], limits: MaintenanceLimits) -> None:
        compaction.sweep(trees, enough, limits)
        if key_count.is_due(trees) and not compaction.sweep_due(trees, limits):
            key_count.count_keys(trees, enough)

    def verify_content(self, trees: Trees, prefix: bytes) -> ContentSummary:
        return checks.verify_content(trees, prefix)

    def prepare_restore(self, trees: Trees, later: Callable[[int], int], prefix: bytes) -> None:
        restore.prepare_restore(trees, later, prefix)

    def leader_state(self) -> Lessor:
        return Lessor()


def scan_digest(trees: Trees) -> bytes:
    """Recomputes `StoreMetadata.digest` from every key and value in the store.

    The running time is not bounded, so use it only in tests and to check a file offline.
    """
    total = 0
    escaped = b""
    with trees.txn.cursor(trees.named[KEYS]) as cursor:
        for found, data in cursor:
            meta = VERSIONS.read(trees, found, data)
            if escaped and found.startswith(escaped):
                continue  # an older version
            escaped = found[:-REVISION_BYTES]
            flags, create_revision, version, _ = META.unpack_from(meta)
            if flags & TOMBSTONE:
                continue
            item = query.get(trees, unescape(escaped))
            assert item is not None
            _, sub = unpack_revision(inverted(found[-REVISION_BYTES:]))
            lease = lease_of(meta) if flags else 0
            digest = version_digest(revision_of(found), create_revision, version, item.key, item.value, sub, lease)
            total = (total + int.from_bytes(digest, "big")) % DIGEST_MODULUS
    return total.to_bytes(DIGEST_BYTES, "big")
