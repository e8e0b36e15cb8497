"""Reads and writes the versions of keys for the command handlers (safety rule 22, store layout).

The revision advances by one for each command that changes keys, including each command within a WriteBatch. The only
other command that advances it is Begin.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from hashlib import blake2b
from typing import Final

from oarlock.kv import retention
from oarlock.kv.commands import DeleteKeys, DeleteRange
from oarlock.kv.encoding import (
    AFTER_KEY,
    DIGEST_BYTES,
    DIGEST_MODULUS,
    DIGESTED_NUMBERS,
    DIGESTED_POSITION,
    DIGESTED_RECORD,
    ESCAPED,
    INVERSE,
    LEASED,
    MAX_VALUE_BYTES,
    META,
    TOMBSTONE,
    TOMBSTONE_META,
    escape,
    lease_of,
    new_hasher,
    pack_digested,
    pack_revisions,
    pack_tombstones,
    revision_of,
    unescape,
)
from oarlock.kv.key_ranges import ONE_KEY, escaped_bounds
from oarlock.kv.leases.leases import LeaseTable
from oarlock.kv.metadata import KEYS, REVISIONS, StoreMetadata, read_metadata, write_metadata
from oarlock.kv.versions import VERSIONS, PlainRecord, value_at
from oarlock.machine import Result, Status, Trees
from oarlock.machine.checksums import WHOLE, add_checksum, crc32c, damaged, pack_checksum
from oarlock.machine.records import PAGE_CONTENT_BYTES, checked_record
from oarlock.machine.tree_check import running_sum

CHUNK_KEYS: Final = 64  # the number of keys between two yields; in the worst case, each of them causes a page fault

_START, _LEASED_START = WHOLE + b"\0", WHOLE + bytes((LEASED,))
_WHOLE_BYTES = len(WHOLE) + PAGE_CONTENT_BYTES
_unpack_meta: Callable[[bytes], tuple[int, int, int, bytes]] = META.unpack_from
_ABSENT = 0, 0, 0, 0
_number = int.from_bytes  # big-endian

type Work = Generator[None, None, Result]
"""A generator that applies a potentially slow command. It yields wherever it can pause for the event loop."""


class WritableStore:
    """The key-value store within one write transaction. Its metadata is kept in memory until `finish` writes it."""

    __slots__ = (
        "_changed_ms",
        "_counted_to",
        "_digest",
        "_key_count",
        "_keys_cursor",
        "_last_key",
        "_last_search",
        "_leases",
        "_revisions_cursor",
        "_running_sum",
        "_sampled_ms",
        "change_record",
        "changes",
        "floor",
        "has_checksums",
        "keeps_old_samples",
        "max_value_bytes",
        "revision",
        "trees",
    )

    def __init__(self, trees: Trees) -> None:
        self.trees = trees
        self._keys_cursor = trees.txn.cursor(trees.named[KEYS])
        self._revisions_cursor = trees.txn.cursor(trees.named[REVISIONS])
        metadata = read_metadata(trees)
        self.revision = metadata.revision
        self.floor = metadata.floor
        self.changes = 0  # the versions that a `RevisionWriter` has written
        self._changed_ms = metadata.changed_ms
        self._sampled_ms = metadata.sampled_ms
        self._digest = _number(metadata.digest)  # `finish` reduces it modulo DIGEST_MODULUS.
        self._key_count, self._counted_to = metadata.key_count, metadata.counted_to
        self._leases: LeaseTable | None = None  # created on first use
        self._running_sum = running_sum(trees, KEYS, self._digest)
        self._last_key: bytes | None = None  # A conditional write reuses the search of its comparison.
        self._last_search = b"", b"", b""
        # The session sets these three for each command, from the cluster version.
        self.has_checksums = self.keeps_old_samples = False
        self.max_value_bytes = MAX_VALUE_BYTES
        self.change_record = b""  # The session sets it for each command. It is stored with every new version.

    @property
    def leases(self) -> LeaseTable:
        if self._leases is None:
            self._leases = LeaseTable(self.trees)
        return self._leases

    def finish(self) -> None:
        if self._leases is not None:
            self._leases.finish()
        digest = (self._digest % DIGEST_MODULUS).to_bytes(DIGEST_BYTES, "big")
        metadata = StoreMetadata(
            self.revision, self.floor, self._changed_ms, self._sampled_ms, digest, self._key_count, self._counted_to
        )
        write_metadata(self.trees, metadata)

    def result(self, status: Status, body: bytes = b"") -> Result:
        return Result(int(status), self.revision, body)

    def current_version(self, key: bytes) -> tuple[int, int, int, int]:
        """Returns the key's mod_revision, create_revision, version and lease ID, or zeros if it is absent."""
        if key != self._last_key:
            self._last_key, self._last_search = key, self._search(key)
        _, tree_key, meta = self._last_search
        if not meta:
            return _ABSENT
        flags, create_revision, version, _ = META.unpack_from(meta)
        return revision_of(tree_key), create_revision, version, lease_of(meta) if flags else 0

    def _search(self, key: bytes) -> tuple[bytes, bytes, bytes]:
        """Returns the escaped key, and the record of its current version, which is empty if the key is absent."""
        escaped = escape(key)
        tree_key, meta = VERSIONS.find(self.trees, self._keys_cursor, escaped)
        if tree_key[ESCAPED] == escaped:
            if type(meta) is PlainRecord:
                value_at(self.trees, tree_key, key, meta)  # This checks the version's digest.
            if not meta[0] & TOMBSTONE:
                return escaped, tree_key, meta
        return escaped, b"", b""

    def scan_range(self, key: bytes, range_end: bytes) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yields the current version of each key in the range, as chunks of records from the `keys` tree.

        Deleted keys are skipped, so a chunk can be empty.
        """
        (start, end), cursor = escaped_bounds(key, range_end), self._keys_cursor
        if range_end == ONE_KEY:
            tree_key, meta = VERSIONS.find(self.trees, cursor, start)
            if type(meta) is PlainRecord and tree_key[ESCAPED] == start:
                value_at(self.trees, tree_key, key, meta)  # This checks the version's digest.
            yield [(tree_key, meta)] if tree_key[ESCAPED] == start and not meta[0] & TOMBSTONE else []
            return
        while True:
            chunk: list[tuple[bytes, bytes]] = []
            tree_key, meta = VERSIONS.seek(self.trees, cursor, start)
            for _ in range(CHUNK_KEYS):
                if not tree_key:
                    break
                if end is not None and tree_key >= end:
                    tree_key = b""
                    break
                escaped = tree_key[ESCAPED]
                if not meta[0] & TOMBSTONE:
                    chunk.append((tree_key, meta))
                start = escaped + AFTER_KEY
                tree_key, meta = VERSIONS.next(self.trees, cursor, tree_key)
                if tree_key.startswith(escaped):
                    tree_key, meta = VERSIONS.seek(self.trees, cursor, start)
            yield chunk
            if not tree_key:
                return

    def existing_keys(self, keys: DeleteKeys | DeleteRange) -> Iterator[list[tuple[bytes, bytes, int]]]:
        """Yields the existing keys that a deletion covers, in chunks of (escaped key, digest, lease ID) tuples.

        The caller may delete the keys of one chunk before it requests the next.
        """
        for chunk in self.scan_range(keys.key, keys.end):
            yield [
                (tree_key[ESCAPED], META.unpack_from(meta)[3], lease_of(meta) if meta[0] else 0)
                for tree_key, meta in chunk
            ]

    def advance_revision(self, time_ms: int) -> int:
        """Allocates and returns the next revision."""
        if time_ms - self._sampled_ms >= retention.SAMPLE_MS:
            retention.add_sample(self.trees, time_ms, self.revision, self.floor if self.keeps_old_samples else None)
            self._sampled_ms = time_ms
        self._changed_ms = time_ms
        self.revision += 1
        return self.revision

    def put(self, key: bytes, value: bytes, lease: int, revision: int, sub: int = 0) -> int:
        """Writes a version of a key, and returns its version number. Every put of every command ends here.

        The command must call `delete_emptied_leases` after its last write.
        """
        escaped, _, meta = self._last_search if key == self._last_key else self._search(key)
        if meta:
            flags, create_revision, version, old = _unpack_meta(meta)
            if flags and (old_lease := lease_of(meta)) != lease:
                self.leases.detach(old_lease, escaped)
        else:
            create_revision, version, old = revision, 0, b""
            self._key_count += escaped < self._counted_to
        version += 1
        # The position and the record are parts of the digest's input (see `version_digest`).
        data = b"".join((pack_digested(revision, sub, create_revision, version, len(key)), key, value))
        salt = lease.to_bytes(8, "big") if lease else b""
        hasher = blake2b(digest_size=DIGEST_BYTES, salt=salt) if lease else new_hasher()
        hasher.update(data)
        new, position = hasher.digest(), data[DIGESTED_POSITION]
        tree_key = escaped + position.translate(INVERSE)
        meta = b"".join((_LEASED_START if lease else _START, data[DIGESTED_NUMBERS], new, salt, self.change_record))
        record = _START + data[DIGESTED_RECORD]
        if not self.has_checksums:
            meta, record = meta[len(WHOLE) :], record[len(WHOLE) :]
        else:
            meta += pack_checksum(crc32c(tree_key + meta))
            if len(record) <= _WHOLE_BYTES:
                record += pack_checksum(crc32c(position + record))
            else:
                record = checked_record(self.trees, position, record[len(WHOLE) :])
        self._last_key = None
        cursor = self._keys_cursor  # This is `_insert_newest`, without its function call.
        cursor.put(tree_key, meta)
        if cursor.prev() and cursor.key() >= escaped:
            raise damaged(KEYS, cursor.key(), "is out of order")
        if not self._revisions_cursor.put(position, record, True, True, True):  # The binding parses keywords slowly.
            raise damaged(REVISIONS, position, "cannot be appended, because a later revision exists")
        added = _number(new) - _number(old)
        self._digest += added
        if self._running_sum is not None:
            self._running_sum.add(escaped, added, not old)
        if lease:
            self.leases.attach(lease, escaped, key, new, revision)
        return version

    def delete(self, key: bytes, time_ms: int) -> None:
        """Writes a tombstone for an existing key, as the only change of a new revision. See `put`."""
        escaped, _, meta = self._last_search if key == self._last_key else self._search(key)
        if lease := lease_of(meta):
            self.leases.detach(lease, escaped)
        RevisionWriter(self, time_ms).write_tombstones([(escaped, _unpack_meta(meta)[3])])

    def delete_emptied_leases(self) -> None:
        """Deletes the single-key leases that have lost their key. A command with many keys must do that in chunks."""
        if self._leases is not None:
            self._leases.delete_emptied()

    def _insert_newest(self, tree_key: bytes, data: bytes) -> None:
        """Inserts a key's newest version into the `keys` tree, where it must precede the key's other versions.

        The search for the key has not checked a damaged record that sorts between the key and this version.
        """
        cursor = self._keys_cursor
        cursor.put(tree_key, data)
        if cursor.prev() and cursor.key() >= tree_key[ESCAPED]:
            raise damaged(KEYS, cursor.key(), "is out of order")


class RevisionWriter:
    """Writes the changes of one command at a single revision, which is allocated at the first write."""

    def __init__(self, store: WritableStore, time_ms: int) -> None:
        self._store, self._time_ms = store, time_ms
        self._revision = self._sub = 0

    def put(self, key: bytes, value: bytes, lease: int) -> int:
        """Writes a key and returns its new version number."""
        store, sub = self._store, self._sub
        if not sub:
            self._revision = store.advance_revision(self._time_ms)
        self._sub = sub + 1
        store.changes += 1
        return store.put(key, value, lease, self._revision, sub)

    def delete(self, keys: DeleteKeys | DeleteRange) -> Generator[None, None, int]:
        """Deletes the matching keys and returns how many were deleted."""
        count = 0
        for chunk in self._store.existing_keys(keys):
            deleted = []
            for escaped, digest, lease in chunk:
                if lease:
                    self._store.leases.detach(lease, escaped)
                deleted.append((escaped, digest))
            self.write_tombstones(deleted)
            count += len(chunk)
            yield
        return count

    def write_tombstones(self, keys: Sequence[tuple[bytes, bytes]]) -> None:
        """Writes a tombstone for each (escaped key, current digest) pair. The pairs must be in key order."""
        if not keys:
            return
        store = self._store
        positions, inverted = pack_revisions(*self._allocate_positions(len(keys)), len(keys))
        tombstone = TOMBSTONE_META + store.change_record
        tombstones = [(escaped + position, tombstone) for (escaped, _), position in zip(keys, inverted, strict=True)]
        records = pack_tombstones([unescape(escaped) for escaped, _ in keys])
        changes = list(zip(positions, records, strict=True))
        if store.has_checksums:
            tombstones = [(tree_key, add_checksum(tree_key, meta)) for tree_key, meta in tombstones]
            changes = [(position, add_checksum(position, record)) for position, record in changes]
        store._last_key = None
        store.changes += len(keys)
        for tree_key, data in tombstones:
            store._insert_newest(tree_key, data)
        if store._revisions_cursor.putmulti(changes, append=True)[1] != len(changes):
            raise damaged(REVISIONS, positions[0], "cannot be appended, because a later revision exists")
        if store._running_sum is not None:
            for escaped, digest in keys:
                store._running_sum.add(escaped, -_number(digest), False)
        store._key_count -= sum([escaped < store._counted_to for escaped, _ in keys])
        store._digest -= sum([int.from_bytes(digest, "big") for _, digest in keys])

    def _allocate_positions(self, count: int) -> tuple[int, int]:
        if not self._revision:
            self._revision = self._store.advance_revision(self._time_ms)
        sub, self._sub = self._sub, self._sub + count
        return self._revision, sub
