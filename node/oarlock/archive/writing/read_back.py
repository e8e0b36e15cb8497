"""Reads an archive's objects back, and marks those that are damaged. It needs no private key.

An unencrypted object is compared with the digest in its name, and an encrypted one with its receipt. Each object
belongs to one hour of the day, by its digest. A day therefore costs one read of the timeline, and a restart does not
start the work again. A mark turns the object into a gap of the catalog, and is removed if the object is put right.
"""

import asyncio
import hashlib
from collections.abc import Iterable
from typing import Protocol

from oarlock.archive.catalog import Timeline
from oarlock.archive.formats import ContentDigest
from oarlock.archive.names import DIGEST_CHARACTERS, Name, mark_path
from oarlock.archive.objects import create_object, delete_object
from oarlock.base.event_logging import log
from oarlock.object_store.interface import BackupStore, StoreError

HOURS = 24
MAX_FAILURES = 3  # After this many objects in one call, the store itself is probably unavailable.
NEWEST_CHUNKS = 16  # These are checked at each start, because the archiver continues from them.


class Digest(Protocol):
    def update(self, part: bytes, /) -> None: ...
    def hexdigest(self) -> str: ...


async def compute_digest(store: BackupStore, path: str, size: int, digest: Digest) -> str:
    async for part in store.read(path, size):
        await asyncio.to_thread(digest.update, part)
    return digest.hexdigest()[:DIGEST_CHARACTERS]


def hour_of(name: Name) -> int:
    return int(name.digest[:8], 16) % HOURS


class ReadBack:
    def __init__(self, store: BackupStore) -> None:
        self._store = store
        self._unread: dict[Name, None] = {}  # the objects that are due, in order
        self.failure = ""  # why an object that is due could not be read

    async def check(self, timeline: Timeline, names: Iterable[Name]) -> bool:
        """Checks these objects, and those that could not be read before. Returns True if it has changed a mark."""
        listed = await asyncio.to_thread(lambda: {*timeline.objects, *timeline.damaged})
        self._unread = {name: None for name in (*self._unread, *names) if name in listed}
        marked, errors, has_changed = set(timeline.marked), [], False
        for name in list(self._unread):
            try:
                has_changed |= await self._update_mark(timeline, name, is_marked=name._replace(size=0) in marked)
            except StoreError as error:
                errors.append(f"{timeline.name}/{name.path} could not be checked: {error}")
                self._unread[name] = self._unread.pop(name)  # It must not keep the other objects from being read.
                if len(errors) == MAX_FAILURES:
                    break
            else:
                del self._unread[name]
        self.failure = errors[0] if errors else ""
        return has_changed

    async def _update_mark(self, timeline: Timeline, name: Name, *, is_marked: bool) -> bool:
        path = f"{timeline.name}/{name.path}"
        try:
            # A mark hides the object from restores, so one bad transfer must not cause it.
            is_intact = await self._is_intact(timeline, name) or (
                not is_marked and await self._is_intact(timeline, name)
            )
        except StoreError:
            if await self._store.size(path) == name.size:
                raise
            return True  # The object has changed since the listing, so the caller needs a new one.
        if is_intact and is_marked:
            await delete_object(self._store, f"{timeline.name}/{mark_path(name)}")
        elif not is_intact and not is_marked:
            log.error("archive_object_damaged", path=path)
            await create_object(self._store, f"{timeline.name}/{mark_path(name)}", b"")
        return is_intact == is_marked

    async def _is_intact(self, timeline: Timeline, name: Name) -> bool:
        path = f"{timeline.name}/{name.path}"
        if not name.encrypted:
            return await compute_digest(self._store, path, name.size, ContentDigest()) == name.digest
        digests = {receipt.digest for receipt in timeline.receipts_of(name)}
        # Without a receipt, nothing can be checked. The archiver does not rely on such an object.
        return not digests or await compute_digest(self._store, path, name.size, hashlib.sha256()) in digests
