"""Keeps the archiver of a copied installation out of the original's archive (safety rule 38, copy isolation)."""

from __future__ import annotations

from oarlock.archive.names import OWNER
from oarlock.archive.objects import create_object, read_text
from oarlock.stores.interface import BackupStore


class NotOwner(Exception):
    """The archive belongs to another installation."""


async def claim(store: BackupStore, owner: str) -> None:
    """Records `owner` in an archive that has none. Raises NotOwner or StoreError."""
    if (recorded := await read_text(store, OWNER)) is None:
        await create_object(store, OWNER, f"{owner}\n".encode())
        recorded = await read_text(store, OWNER)
    if recorded != owner:
        raise NotOwner(
            f"the owner of the archive {store.location} is {recorded!r}, not {owner!r}, so this archiver neither writes"
            f" nor deletes anything. Use another location. To take over, stop its archiver and delete {OWNER}"
        )
