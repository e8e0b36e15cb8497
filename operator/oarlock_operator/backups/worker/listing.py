"""Lists every backup under a location, at any depth. It reads the manifests, but does not download snapshots."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from oarlock.object_store.interface import PARTIAL, BackupStore, StoreError

from ..job_protocol import MANIFEST
from ..listing_format import CatalogEntry
from .stored_backups import CONCURRENT_READS, read_manifest

_SNAPSHOT = (".snapshot", f".snapshot{PARTIAL}")


async def list_entries(store: BackupStore) -> list[CatalogEntry]:
    """Returns the entries sorted by directory. Raises StoreError if the location itself cannot be listed."""
    directories: dict[str, dict[str, int]] = defaultdict(dict)
    entries = []
    async for path, size in store.walk():
        directory, _, name = path.rpartition("/")
        if size is None:
            entries.append(CatalogEntry(directory=path, state="Unreadable", problem="the directory cannot be listed"))
        elif name == MANIFEST or name.endswith(_SNAPSHOT):
            directories[directory][name] = size
    waiting = iter(directories.items())

    specs: dict[str, Any] = {}

    async def work() -> None:
        for directory, files in waiting:
            if (entry := await _read_entry(store, directory, files)) is not None:
                entries.append(_share_equal_specs(entry, specs))

    await asyncio.gather(*(work() for _ in range(CONCURRENT_READS)))
    return sorted(entries, key=lambda entry: entry.directory)


def _share_equal_specs(entry: CatalogEntry, specs: dict[str, Any]) -> CatalogEntry:
    """Makes entries with equal specs share one spec object.

    Otherwise, thousands of copies of the spec would exceed the Pod's memory limit.
    """
    if entry.taken is None or entry.taken.spec is None:
        return entry
    spec = specs.setdefault(repr(entry.taken.spec), entry.taken.spec)
    return entry.model_copy(update={"taken": entry.taken.model_copy(update={"spec": spec})})


async def _read_entry(store: BackupStore, directory: str, files: Mapping[str, int]) -> CatalogEntry | None:
    """Describes the backup in a directory. Returns None if an unrelated program wrote the directory's manifest.json."""
    if MANIFEST not in files:
        return CatalogEntry(directory=directory, state="Incomplete", problem="it has no manifest")
    try:
        backup_manifest = await read_manifest(store.below(directory) if directory else store, files[MANIFEST])
        if backup_manifest is not None and not directory:
            # This backup is about to be restored, so check the snapshot. An archived snapshot is listed but unreadable.
            await store.size(backup_manifest.file)
    except StoreError as error:
        return CatalogEntry(directory=directory, state="Unreadable", problem=str(error))
    if backup_manifest is None:
        invalid = CatalogEntry(directory=directory, state="Damaged", problem="its manifest is not valid")
        return invalid if len(files) > 1 else None
    if files.get(backup_manifest.file) != backup_manifest.size_bytes:
        return CatalogEntry(
            directory=directory, state="Damaged", problem="its snapshot is missing or truncated", taken=backup_manifest
        )
    return CatalogEntry(directory=directory, state="Complete", taken=backup_manifest)
