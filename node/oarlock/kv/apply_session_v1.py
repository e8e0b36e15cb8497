"""Applies the key-value store's commands that every cluster version supports: Put, Delete and Compact.

See safety rules 22 (store layout), 23 (key size) and 24 (non-blocking apply).

Invariants:
* The revision advances by one for each command that changes keys, and for no other command.
* `apply` returns a result for any payload, and that result is identical on every member.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeAlias

import msgspec

from oarlock.cluster_versions import TRANSACTIONS_SINCE
from oarlock.kv import retention
from oarlock.kv.commands import Compact, Delete, Operation, Put, decode_operation, pack_number
from oarlock.kv.encoding import (
    DIGEST_BYTES,
    DIGEST_MODULUS,
    INVERSE,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    TOMBSTONE_META,
    escape,
    lease_of,
    pack_record,
    pack_revision,
    revision_of,
    version_digest,
)
from oarlock.kv.leases import LeaseTable
from oarlock.kv.metadata import KEYS, REVISIONS, StoreMetadata, read_metadata, write_metadata
from oarlock.machine import ApplyContext, Result, SessionWithoutVersions, Status, Trees

# Looking up an enum member is slow, and these three are on the hot path.
_OK = int(Status.OK)
_CREATED = int(Status.CREATED)
_PRECONDITION = int(Status.PRECONDITION)

_ABSENT = 0, 0, 0, bytes(DIGEST_BYTES), 0
_number = int.from_bytes  # big-endian

Work: TypeAlias = Generator[None, None, Result]
"""A generator that applies a potentially slow command. It yields wherever it can pause for the event loop."""


class BaseSession(SessionWithoutVersions):
    """The key-value store within one write transaction. Its metadata is kept in memory until `finish` writes it."""

    __slots__ = (
        "_appending",
        "_changed_ms",
        "_cursor",
        "_digest",
        "_floor",
        "_leases",
        "_revision",
        "_sampled_ms",
        "_trees",
    )

    def __init__(self, trees: Trees) -> None:
        self._trees = trees
        self._cursor = trees.txn.cursor(trees.named[KEYS])
        self._appending = trees.txn.cursor(trees.named[REVISIONS])
        head = read_metadata(trees)
        self._revision = head.revision
        self._floor = head.floor
        self._changed_ms = head.changed_ms
        self._sampled_ms = head.sampled_ms
        self._digest = _number(head.digest)  # `finish` reduces it modulo DIGEST_MODULUS.
        self._leases: LeaseTable | None = None  # created on first use

    @property
    def leases(self) -> LeaseTable:
        if self._leases is None:
            self._leases = LeaseTable(self._trees)
        return self._leases

    def apply(self, payload: bytes, context: ApplyContext) -> Result | Work:
        try:
            operation = decode_operation(payload)
        except (msgspec.DecodeError, RecursionError):
            return Result(Status.INVALID, self._revision)
        if type(operation) is Put:
            return self._put(operation, context.time_ms)
        if isinstance(operation, Delete):
            return self._delete(operation, context.time_ms)
        if isinstance(operation, Compact):
            return self._compact(operation)
        if context.cluster_version < TRANSACTIONS_SINCE:
            return Result(Status.INVALID, self._revision)
        return self.coordinate(operation, context)

    def coordinate(self, operation: Operation, context: ApplyContext) -> Result | Work:
        """Applies a command of cluster version 2 or later."""
        raise NotImplementedError

    def finish(self) -> None:
        if self._leases is not None:
            self._leases.finish()
        digest = (self._digest % DIGEST_MODULUS).to_bytes(DIGEST_BYTES, "big")
        write_metadata(
            self._trees, StoreMetadata(self._revision, self._floor, self._changed_ms, self._sampled_ms, digest)
        )

    def _put(self, put: Put, time_ms: int) -> Result:
        key, value = put.key, put.value
        if not 0 < len(key) <= MAX_KEY_BYTES or len(value) > MAX_VALUE_BYTES:
            return Result(Status.INVALID, self._revision)
        escaped = escape(key)
        current, create_revision, version, digest, lease = self._current(escaped)
        if (put.if_none_match and current) or (put.if_match is not None and not (current and current == put.if_match)):
            return Result(_PRECONDITION, self._revision, pack_number(current))
        if lease:
            self.leases.detach(lease, escaped)
            self.leases.delete_emptied()
        revision = self._advance(time_ms)
        version += 1
        if not current:
            create_revision = revision
        new = version_digest(revision, create_revision, version, key, value)
        meta = META.pack(0, create_revision, version, new)
        self._write(escaped, pack_revision(revision), meta, pack_record(0, key, value), new, digest)
        return Result(_OK if current else _CREATED, revision, pack_number(version))

    def _delete(self, delete: Delete, time_ms: int) -> Result:
        key = delete.key
        if not 0 < len(key) <= MAX_KEY_BYTES:
            return Result(Status.INVALID, self._revision)
        escaped = escape(key)
        current, _, _, digest, lease = self._current(escaped)
        if delete.if_match is not None and not (current and current == delete.if_match):
            return Result(_PRECONDITION, self._revision, pack_number(current))
        if not current:
            return Result(Status.NOT_FOUND, self._revision)
        if lease:
            self.leases.detach(lease, escaped)
            self.leases.delete_emptied()
        revision = self._advance(time_ms)
        self._write(escaped, pack_revision(revision), TOMBSTONE_META, pack_record(TOMBSTONE, key, b""), b"", digest)
        return Result(_OK, revision)

    def _compact(self, compact: Compact) -> Result:
        if compact.revision > self._revision:
            return Result(Status.FUTURE, self._revision)
        if compact.revision <= self._floor:
            return Result(Status.COMPACTED, self._revision)
        self._floor = compact.revision
        return Result(_OK, self._revision)

    def _current(self, escaped: bytes) -> tuple[int, int, int, bytes, int]:
        """Returns the key's mod_revision, create_revision, version, digest and lease ID, or zeros if it is absent."""
        if self._cursor.set_range(escaped):
            found, meta = self._cursor.item()
            if found[:-REVISION_BYTES] == escaped:
                flags, create_revision, version, digest = META.unpack_from(meta)
                if not flags & TOMBSTONE:
                    lease = lease_of(meta) if flags else 0
                    return revision_of(found), create_revision, version, digest, lease
        return _ABSENT

    def _advance(self, time_ms: int) -> int:
        """Allocates and returns the next revision."""
        if time_ms - self._sampled_ms >= retention.SAMPLE_MS:
            retention.add_sample(self._trees, time_ms, self._revision)
            self._sampled_ms = time_ms
        self._changed_ms = time_ms
        self._revision += 1
        return self._revision

    def _write(self, escaped: bytes, place: bytes, meta: bytes, record: bytes, new: bytes, old: bytes) -> None:
        """Writes a version of a key at the packed revision `place`, and updates the store's digest.

        `new` is the digest of this version, and `old` is the digest of the version that it supersedes.

        The preceding call to `_current` has already moved the cursor to the key's page, so LMDB does not search the
        tree again. The flags (dupdata, overwrite and append) are passed by position because the binding parses keyword
        arguments slowly.
        """
        self._cursor.put(escaped + place.translate(INVERSE), meta)
        self._appending.put(place, record, True, True, True)
        self._digest += _number(new) - _number(old)
