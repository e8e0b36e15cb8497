"""Converts a backup of the key-value store into a snapshot file that etcd can restore.

`plan_export` reads the backup once to find the size of the file, and `export_chunks` reads it again to produce the
file. Neither function verifies the backup, so the caller must do that first.
"""

import hashlib
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from oarlock.etcd_snapshot import bbolt_writer, layout
from oarlock.etcd_snapshot.export_buckets import Progress, buckets_of, leases_of, revisions_of
from oarlock.etcd_snapshot.users import auth_buckets
from oarlock.kv import KvMachine, get
from oarlock.kv.commands import queue_key
from oarlock.kv.encoding import unescape
from oarlock.kv.leases.leases import QUEUES, unpack
from oarlock.machine import Trees
from oarlock.machine.auth.tokens import AuthState
from oarlock.machine.integrity.verify import opened_state

CHUNK_BYTES: Final = 256 << 10
DEFAULT_QUOTA_BYTES: Final = 2 << 30  # etcd rejects writes while its database is larger than its quota.
_MAX_INT64: Final = (1 << 63) - 1


class ExportPlan(NamedTuple):
    shape: bbolt_writer.Shape
    revision: int
    warnings: tuple[str, ...]  # the ways in which this particular store will behave differently in etcd
    pages: tuple[bytes, ...] = ()  # the whole database, if it was kept

    @property
    def size_bytes(self) -> int:
        return self.shape.size_bytes + layout.SHA256_BYTES


def _ignore_progress(done: int, total: int) -> None:
    """Does nothing. This is the default callback for callers that do not show progress."""


def plan_export(path: Path, progress: Progress = _ignore_progress, *, keeps_pages: bool = False) -> ExportPlan:
    """Reads the backup to find the size of the exported file. Raises WrongState, StateOutOfSpace or OSError.

    `keeps_pages` saves the second conversion, but needs up to about as much memory as the backup has bytes.
    """
    kept: list[bytes] = []
    with opened_state(path, KvMachine()) as (trees, access):
        shape = bbolt_writer.measure(_buckets(trees, access, progress), kept if keeps_pages else None)
        pages = (*bbolt_writer.first_pages(shape), *kept) if keeps_pages else ()
        return ExportPlan(shape, revisions_of(trees).current, tuple(_warnings(trees, shape.size_bytes)), pages)


def export_chunks(path: Path, plan: ExportPlan, progress: Progress = _ignore_progress) -> Generator[bytes]:
    """Yields the snapshot file in parts. The last part is the SHA-256. Raises the same errors as `plan_export`."""
    digest, chunk = hashlib.sha256(), bytearray()
    with opened_state(path, KvMachine()) as (trees, access):
        for page in plan.pages or bbolt_writer.pages(_buckets(trees, access, progress), plan.shape):
            if len(chunk) >= CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
            digest.update(page)
            chunk += page
    yield bytes(chunk)
    yield digest.digest()


def _buckets(trees: Trees, access: AuthState, progress: Progress) -> bbolt_writer.Buckets:
    return {**buckets_of(trees, progress, has_permissions=access.on), **auth_buckets(access)}


def _warnings(trees: Trees, size_bytes: int) -> Iterator[str]:
    if size_bytes > DEFAULT_QUOTA_BYTES * 3 // 4:
        yield (
            f"the database has {size_bytes} bytes, and etcd rejects writes above {DEFAULT_QUOTA_BYTES} bytes by"
            " default; start etcd with a larger --quota-backend-bytes"
        )
    if count := sum(lease >= _MAX_INT64 for lease, _ in leases_of(trees)):
        yield (
            "etcd 3.4 does not load leases with a negative ID or the highest possible ID, so their keys would never"
            f" expire. The number of such leases in this store is {count}. Restore into etcd 3.6 or newer"
        )
    if (key := _misplaced_queue_key(trees)) is not None:
        yield (
            f"etcd may see a different holder for a lock. The key {key!r} is older than its entry in the queue of that"
            " lock, but etcd orders the queue by create revision. Release the lock, and export a new backup"
        )


def _misplaced_queue_key(trees: Trees) -> bytes | None:
    """Finds a key in a lock's queue that etcd might order differently than Oarlock does.

    Oarlock orders a queue by fencing token, and etcd orders it by create revision. Returns the first key for which
    these two numbers differ, or None.
    """
    if QUEUES not in trees.named:
        return None
    with trees.txn.cursor(trees.named[QUEUES]) as cursor:
        for entry, _ in cursor:
            name, token, lease = unescape(entry[:-16]), unpack(entry[-16:-8]), unpack(entry[-8:])
            item = get(trees, queue_key(name, lease))
            if item is not None and item.create_revision != token:
                return item.key
    return None
