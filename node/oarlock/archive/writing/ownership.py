"""Keeps the archiver of a copied installation out of the original's archive (safety rule 38, copy isolation).

A lifecycle rule would expire the owner's record first, because it is the oldest object. The owner therefore rewrites
it every day, and nobody else claims an archive that has lost the record while it is being written.
"""

from oarlock.archive.catalog import Catalog
from oarlock.archive.names import OWNER
from oarlock.archive.objects import create_object, load_catalog, read_text
from oarlock.archive.writing.state import now_ms
from oarlock.object_store.interface import BackupStore

QUIET_SECONDS = 180  # With the default interval, an archiver writes a chunk at least once a minute.


class NotOwner(Exception):
    """The archive belongs to another installation."""


async def claim(store: BackupStore, owner: str, *, is_writing: bool = False) -> None:
    """Records `owner` in an archive that has none. Raises NotOwner or StoreError.

    `is_writing` means that this archiver has claimed the archive before, so the recent chunks are its own.
    """
    if (recorded := await read_text(store, OWNER)) is None:
        if not is_writing and is_being_written(await load_catalog(store)):
            raise NotOwner(
                f"the archive {store.location} has no {OWNER}, but was written in the last {QUIET_SECONDS} seconds, so"
                " this archiver waits. To make it the owner now, run `oarlock archive take-over`"
            )
        await create_object(store, OWNER, f"{owner}\n".encode())
        recorded = await read_text(store, OWNER)
    if recorded != owner:
        raise NotOwner(
            f"the owner of the archive {store.location} is {recorded!r}, not {owner!r}, so this archiver neither writes"
            " nor deletes anything. Use another location, or stop its archiver and run `oarlock archive take-over`"
        )


async def record_owner(store: BackupStore, owner: str) -> None:
    """Replaces the record, whoever the owner is. Raises StoreError."""
    await store.replace(OWNER, f"{owner}\n".encode())


def is_being_written(catalog: Catalog) -> bool:
    ends = (timeline.segments[-1].end.time_ms for timeline in catalog.timelines)
    return any(abs(now_ms() - end_ms) < QUIET_SECONDS * 1000 for end_ms in ends)
