"""Reads, finds and deletes stored backups.

* Any Job may read a stored backup. Only a Job of the RaftBackup that owns the backup may delete it or write to its
  directory.
* The manifest identifies the owner. Until the manifest exists, a tag in the snapshot's file name identifies the owner.
"""

import asyncio
import hashlib
import re
import secrets

from pydantic import ValidationError

from oarlock.object_store.deletion import delete_each
from oarlock.object_store.interface import BackupStore, StoreError

from ..job_protocol import MANIFEST, NOT_OWNER, BackupManifest, BackupOwner, JobOrder, JobOutcome

CONCURRENT_READS = 16
MAX_MANIFEST_BYTES = 1 << 20
_TAGGED = re.compile(r"[0-9a-f]{16}-([0-9a-f]{12})\.snapshot")


class AttemptFailed(Exception):
    """One attempt of the Job failed. `reason` is a single word that identifies the cause."""

    def __init__(self, reason: str, why: str):
        super().__init__(why)
        self.reason = reason


async def find_manifest(store: BackupStore) -> BackupManifest | None:
    """Returns the directory's manifest, or None if it is missing or invalid. Raises StoreError."""
    size = await store.size(MANIFEST)
    return None if size is None else await read_manifest(store, size)


async def read_manifest(store: BackupStore, size: int) -> BackupManifest | None:
    """Reads the directory's manifest file, which has `size` bytes. Returns None if it is too large or invalid."""
    if size > MAX_MANIFEST_BYTES:
        return None
    try:
        return BackupManifest.model_validate_json(b"".join([part async for part in store.read(MANIFEST, size)]))
    except ValidationError:
        return None


def snapshot_name(order: JobOrder) -> str:
    """Returns a new, unique file name. The name contains a tag that identifies the backup's owner."""
    owner = order.owned_by
    return f"{secrets.token_hex(8)}{f'-{_compute_owner_tag(owner)}' if owner else ''}.snapshot"


def _compute_owner_tag(owner: BackupOwner) -> str:
    return hashlib.sha256(f"{owner.namespace}/{owner.cluster}/{owner.backup}".encode()).hexdigest()[:12]


def _select_snapshots(names: list[str]) -> list[str]:
    return [name for name in names if name.endswith(".snapshot")]


def check_owner(order: JobOrder, store: BackupStore, backup_manifest: BackupManifest) -> None:
    """Raises AttemptFailed if the owner in the manifest differs from the owner in the Job's instructions."""
    if backup_manifest.owned_by not in (None, order.owned_by):
        raise AttemptFailed(
            NOT_OWNER, f"{store.location} belongs to {backup_manifest.owned_by}, so it was left unchanged"
        )


async def list_own_files(order: JobOrder, store: BackupStore) -> list[str]:
    """Returns the names of the files in the backup's directory.

    Raises AttemptFailed if a snapshot's file name shows that it belongs to a different RaftBackup.
    """
    names, owner = await store.names(), order.owned_by
    for name in names:
        if (tagged := _TAGGED.match(name)) and (owner is None or tagged[1] != _compute_owner_tag(owner)):
            raise AttemptFailed(
                NOT_OWNER, f"{store.location} contains a different RaftBackup's snapshot, so it was left unchanged"
            )
    return names


async def delete_backup(order: JobOrder, store: BackupStore) -> None:
    """Deletes a backup. Raises AttemptFailed or StoreError.

    The manifest is deleted first, so that an interrupted deletion leaves nothing that looks like a complete backup.
    If the manifest cannot be deleted, the backup stays complete. Any other such file does not protect the rest.
    """
    try:
        if (backup_manifest := await find_manifest(store)) is not None:
            check_owner(order, store, backup_manifest)
    except StoreError:  # The manifest may be archived. The snapshot's name also identifies the owner.
        if not _select_snapshots(await store.names()):
            raise
    names = await list_own_files(order, store)
    if MANIFEST in names:
        await store.delete(MANIFEST)
    if failures := await delete_each(store.delete, [name for name in names if name != MANIFEST]):
        raise next(iter(failures.values()))


async def find_backup(order: JobOrder, store: BackupStore) -> JobOutcome:
    """Looks up a backup and checks that its snapshot has the right size. Raises AttemptFailed or StoreError."""
    directory, backup_manifest = order.directory, None
    if not directory:
        directory, backup_manifest = await _find_newest(order, store)
        store = store.below(directory) if backup_manifest is not None else store
    else:
        backup_manifest = await find_manifest(store)
    if backup_manifest is None:
        return JobOutcome(location=store.location, not_found=True)
    if await store.size(backup_manifest.file) != backup_manifest.size_bytes:
        raise AttemptFailed(
            "Damaged",
            f"{store.location} has a manifest, but its snapshot {backup_manifest.file} is missing or truncated",
        )
    return JobOutcome(location=store.location, directory=directory, taken=backup_manifest)


async def _find_newest(order: JobOrder, store: BackupStore) -> tuple[str, BackupManifest | None]:
    """Returns the owner's newest backup. Directory names start with the creation time, so they sort by age."""
    desired = order.owned_by
    if desired is None:
        raise AttemptFailed("Invalid", "a request to find a backup must specify a directory or an owner")
    names = [f"{desired.cluster}/{name}" for name in reversed(await store.below(desired.cluster).directories())]
    elsewhere: tuple[str, BackupManifest | None] = "", None
    for start in range(0, len(names), CONCURRENT_READS):
        batch = names[start : start + CONCURRENT_READS]
        manifests = await asyncio.gather(*(_read_candidate(order, desired, store.below(name)) for name in batch))
        for name, backup_manifest in zip(batch, manifests, strict=True):
            owner = backup_manifest.owned_by if backup_manifest is not None else None
            if owner is not None and desired in (owner, owner.model_copy(update={"backup": ""})):
                return name, backup_manifest
            if order.any_namespace and not elsewhere[0] and owner is not None and owner.backup == desired.backup:
                elsewhere = name, backup_manifest
    return elsewhere


async def _read_candidate(order: JobOrder, desired: BackupOwner, store: BackupStore) -> BackupManifest | None:
    """Reads one directory's manifest during the search for the backup of the owner `desired`.

    A manifest can be unreadable, for example because it was moved to an archive storage class. The function then checks
    the owner tags in the names of the snapshot files. It returns None if the tags rule out this directory, and raises
    StoreError otherwise.
    """
    try:
        return await find_manifest(store)
    except StoreError:
        snapshots = _select_snapshots(await store.names())
        tags = {tagged[1] for name in snapshots if (tagged := _TAGGED.match(name))}
        if snapshots and not tags:  # Earlier releases recorded no owner, so their backups never match.
            return None
        several_owners_match = order.any_namespace or not desired.backup
        if several_owners_match or not tags or _compute_owner_tag(desired) in tags:
            raise
        return None
