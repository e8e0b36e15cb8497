"""Writes the state file of a key-value store directly from a list of changes, without a log.

The file is written in two passes, because a key's current version is known only once all changes are stored. The first
pass stores the changes. The second pass computes the store's digest, and attaches the keys to their leases.
"""

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final, Self

from msgspec.structs import replace

from oarlock.cluster.versions import (
    PAGED_RECORDS_SINCE,
    TTL_KEYS_SINCE,
)
from oarlock.etcd_snapshot.decoding import Change
from oarlock.etcd_snapshot.users import Accounts
from oarlock.kv import KvMachine
from oarlock.kv.encoding import (
    DIGEST_BYTES,
    DIGEST_MODULUS,
    LEASED,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    TOMBSTONE_META,
    escape,
    inverted,
    lease_of,
    pack_meta,
    pack_record,
    pack_revision,
    record_value,
    unescape,
    unpack_revision,
    version_digest,
)
from oarlock.kv.leases.leases import LeaseTable
from oarlock.kv.metadata import KEYS, REVISIONS, StoreMetadata, write_metadata
from oarlock.machine import Trees, state_records
from oarlock.machine.applied_metadata import StatePosition, write_position
from oarlock.machine.auth.tokens import AuthSession, AuthState
from oarlock.machine.auth.users import store_users
from oarlock.machine.environment import Environment
from oarlock.machine.records import activate_checksums
from oarlock.machine.tree_handles import with_own_trees

BATCH_VERSIONS: Final = 4096
BATCH_BYTES: Final = 16 << 20

_POSITION: Final = StatePosition(index=1, term=1, cluster_version=PAGED_RECORDS_SINCE)
"""The log position and cluster version of the imported state.

The import writes no log, but the state is marked as having applied the entry at index 1.

The cluster version is the lowest that serves requests, so that a held cluster can start from the state. A state with
TTL keys gets the first version that supports them.
"""


class ImportedStore:
    """A new state file. Call `add` for each change in revision order, and then `finish`. Raises StateOutOfSpace."""

    def __init__(self, path: Path) -> None:
        self._environment = Environment.open(path, KvMachine())
        self._batch: list[Change] = []
        self._batch_bytes = 0
        self._digest = 0
        self._orphaned = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._environment.close()

    def add(self, change: Change) -> None:
        self._batch.append(change)
        self._batch_bytes += len(change.value)
        if len(self._batch) >= BATCH_VERSIONS or self._batch_bytes >= BATCH_BYTES:
            self._flush()

    def finish(
        self,
        leases: Mapping[int, int],
        ttl_keys: Collection[int],
        *,
        revision: int,
        floor: int,
        permissions: bool,
        accounts: Accounts,
        on_progress: Callable[[int, int], None],
    ) -> int:
        """Completes the file, and returns the number of keys whose lease is missing from `leases`.

        `leases` maps each lease ID to its TTL in milliseconds, and `ttl_keys` lists those that belong to TTL keys.
        `on_progress` receives the number of key versions that have been processed so far, and their total number.
        """
        self._flush()
        version = TTL_KEYS_SINCE if ttl_keys else _POSITION.cluster_version
        with self._environment.write_offline() as (own, trees):
            activate_checksums(with_own_trees(trees))
            state_records.activate_checksums(trees.txn, own.state)
            table = LeaseTable(trees)
            for lease, ttl_ms in leases.items():
                table.grant(lease, ttl_ms, single_key=lease in ttl_keys, is_ttl_key=lease in ttl_keys)
            table.finish()
            total = trees.txn.stat(trees.named[KEYS])["entries"]
        last: bytes | None = b""
        visited = 0
        while last is not None:
            on_progress(visited, total)
            with self._environment.write_offline() as (_, trees):
                last = self._index_batch(trees, leases, last)
            visited += BATCH_VERSIONS
        with self._environment.write_offline() as (own, trees):
            digest = (self._digest % DIGEST_MODULUS).to_bytes(DIGEST_BYTES, "big")
            write_metadata(trees, StoreMetadata(revision, floor, 0, 0, digest))
            write_position(trees.txn, own.state, replace(_POSITION, cluster_version=version))
            auth = AuthSession(trees.txn, own.state, AuthState())
            auth.switch(_POSITION.index, on=permissions)
            for role in accounts.roles:
                auth.store_role(role.name, role)
            for _ in store_users(auth, accounts.users):
                pass
        return self._orphaned

    def _flush(self) -> None:
        with self._environment.write_offline() as (_, (txn, named)):
            keys, revisions = txn.cursor(named[KEYS]), txn.cursor(named[REVISIONS])
            for revision, sub, deleted, key, value, create_revision, version, lease in self._batch:
                meta, position = TOMBSTONE_META, pack_revision(revision, sub)
                if not deleted:
                    digest = version_digest(revision, create_revision, version, key, value, sub, lease)
                    meta = pack_meta(create_revision, version, digest, lease)
                keys.put(escape(key) + inverted(position), meta)
                revisions.put(position, pack_record(TOMBSTONE if deleted else 0, key, value), append=True)
        self._batch, self._batch_bytes = [], 0

    def _index_batch(self, trees: Trees, leases: Mapping[int, int], last: bytes) -> bytes | None:
        """Processes the next batch of entries in the `keys` tree, after the LMDB key `last`.

        For each key, adds the current version to the store's digest, and attaches the key to its lease. Returns the
        last LMDB key that was processed, or None at the end of the tree.
        """
        table = LeaseTable(trees)
        with trees.txn.cursor(trees.named[KEYS]) as cursor:
            valid = cursor.set_range(last + b"\0")
            for _ in range(BATCH_VERSIONS):
                if not valid:
                    return None
                entry, meta = cursor.item()
                escaped = entry[:-REVISION_BYTES]
                if escaped != last[:-REVISION_BYTES]:  # The current version of a key sorts first.
                    flags, create_revision, _, digest = META.unpack_from(meta)
                    if flags & LEASED and lease_of(meta) in leases:
                        # etcd orders the holder and the waiters of a lock by their create revisions.
                        table.attach(lease_of(meta), escaped, unescape(escaped), digest, create_revision)
                    elif flags & LEASED:
                        digest = _remove_lease(trees, entry, meta)
                        self._orphaned += 1
                    self._digest += int.from_bytes(digest, "big")  # The digest of a tombstone is zero.
                last, valid = entry, cursor.next()
        return last


def _remove_lease(trees: Trees, entry: bytes, meta: bytes) -> bytes:
    """Removes the lease from one version of a key in the `keys` tree, and returns that version's new digest."""
    key, position = unescape(entry[:-REVISION_BYTES]), inverted(entry[-REVISION_BYTES:])
    _, create_revision, version, _ = META.unpack_from(meta)
    revision, sub = unpack_revision(position)
    value = record_value(trees.txn.get(position, b"", db=trees.named[REVISIONS]), key)
    digest = version_digest(revision, create_revision, version, key, value, sub)
    trees.txn.put(entry, pack_meta(create_revision, version, digest, 0), db=trees.named[KEYS])
    return digest
