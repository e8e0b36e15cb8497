"""Lists, reads and writes the objects of an archive by their paths. Every function may raise StoreError.

Details of safety rule 54 (archives):

* An object counts as stored only if the store has accepted it or shows it, and HTTP 409 proves nothing. After a lost
  response, an upload succeeds only if the stored bytes are those that were written.
"""

import asyncio
from contextlib import suppress

from oarlock.archive.catalog import Catalog, build_catalog
from oarlock.object_store.interface import BackupStore, ObjectExists, StoreError


def locate(store: BackupStore, path: str) -> tuple[BackupStore, str]:
    """Returns the store for the directory of `path`, and the object's name in it."""
    directory, _, name = path.rpartition("/")
    return store.below(directory) if directory else store, name


async def load_catalog(store: BackupStore) -> Catalog:
    objects = []
    async for path, size in store.walk():
        if size is None:
            raise StoreError(f"{store.location}/{path} cannot be listed: check its permissions")
        objects.append((path, size))
    return await asyncio.to_thread(build_catalog, objects)


async def read_object(store: BackupStore, path: str, size: int) -> bytes:
    return b"".join([part async for part in store.read(path, size)])


async def read_text(store: BackupStore, path: str) -> str | None:
    size = await store.size(path)
    if size is None:
        return None
    return (await read_object(store, path, size)).decode("utf-8-sig", errors="replace").strip()


async def create_object(store: BackupStore, path: str, data: bytes) -> None:
    """Creates an object, unless it exists."""
    directory, name = locate(store, path)
    with suppress(ObjectExists):
        await directory.create(name, data)


async def delete_object(store: BackupStore, path: str) -> None:
    directory, name = locate(store, path)
    await directory.delete(name)
