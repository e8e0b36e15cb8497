"""Compresses the older snapshot in the background (rule 19). It is read only if the newest is damaged.

Two rules: it gives way to everything, and what fails costs nothing but the saving; the room that it saves does not
count as free, because a full disk needs that room for its next snapshot (rule 5).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from oarlock.event_logging import log
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.snapshots.paced_sync import BYTES_PER_SECOND
from oarlock.storage.compressed import STEP_BYTES
from oarlock.storage.errors import Corrupt
from oarlock.storage.snapshots import SnapshotStore

SINCE_VERSION = 2  # of the cluster: before that, a member may go back to one that cannot read the file (rule 34)


class Compressor:
    """`in_thread` runs a function in the snapshots' thread. `is_spare`: does nobody need that snapshot's plain file?
    `doubt` hears of one that does not match its digest."""

    def __init__(
        self,
        store: SnapshotStore,
        in_thread: Callable[[Callable[[], Any]], Awaitable[Any]],
        is_spare: Callable[[SnapshotMeta], bool],
        doubt: Callable[[SnapshotMeta], None],
    ) -> None:
        self._store, self._in_thread, self._is_spare, self._doubt = store, in_thread, is_spare, doubt
        self.task: asyncio.Task[None] | None = None
        self._failed: SnapshotMeta | None = None  # it is not tried again
        self._saved: dict[str, int] = {}  # bytes, by the digest of each compressed snapshot

    def look(self, metas: list[SnapshotMeta]) -> None:
        """At the start, and in the thread whenever snapshots came or went."""
        self._saved = self._savings(metas)

    def _savings(self, metas: list[SnapshotMeta]) -> dict[str, int]:
        compressed = [meta for meta in metas if self._store.is_compressed(meta)]
        return {meta.digest: meta.size_bytes - self._store.compressed_bytes(meta) for meta in compressed}

    @property
    def saved_bytes(self) -> int:
        return sum(self._saved.values())

    def has(self, meta: SnapshotMeta) -> bool:
        """Is it compressed? Then a state can be made of it, but nobody is sent it."""
        return meta.digest in self._saved

    def begin(self, meta: SnapshotMeta) -> None:
        """Unless that is done or under way."""
        if self.task is None and meta != self._failed and not self.has(meta) and self._is_spare(meta):
            self.task = asyncio.get_running_loop().create_task(self._compress(meta))

    async def _compress(self, meta: SnapshotMeta) -> None:
        work = self._store.compression(meta)

        def end() -> None:
            work.abandon()
            self._saved = self._saved | self._savings([meta])

        try:
            await self._in_thread(work.begin)
            while await self._in_thread(work.step) and self._is_spare(meta):  # noqa: ASYNC110
                await asyncio.sleep(STEP_BYTES / BYTES_PER_SECOND)
            if self._is_spare(meta):
                await self._in_thread(work.finish)
                log.info("snapshot_compressed", index=meta.index)
        except Corrupt:
            self._doubt(meta)  # if that has no time for it now, the next try finds the damage again
        except Exception as e:
            if self._is_spare(meta):  # else it was deleted meanwhile
                self._failed = meta
                log.warning("snapshot_not_compressed", index=meta.index, why=str(e))
        with suppress(Exception):  # what is left goes with its snapshot
            await self._in_thread(end)
        self.task = None
