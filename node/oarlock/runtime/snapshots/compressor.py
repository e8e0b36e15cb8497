"""Compresses the older of a member's two snapshots in the background.

The older snapshot is needed only if the newer snapshot is damaged.

All other snapshot work takes priority over compression. If compression fails, the only effect is that no space is
saved. If it succeeds, the member does not count the saved space as free. It reserves that space, so that the next
snapshot fits even if the disk fills up. See safety rules 5 (disk failures and full disks) and 19 (snapshot
retention).

Details of safety rule 19 (snapshot retention):

* The older snapshot is compressed if it is at least as large as a segment. The original is deleted only when the
  compressed file is durable and decompresses to the right digest.
* A compressed snapshot is never sent. If no other snapshot remains, the member takes a new one immediately.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from oarlock.base.event_logging import log
from oarlock.base.unreadable_blocks import UnreadableBlock
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.snapshots.paced_sync import BYTES_PER_SECOND
from oarlock.storage.compressed import STEP_BYTES
from oarlock.storage.errors import Corrupt
from oarlock.storage.snapshots import SnapshotStore


class Compressor:
    """Compresses one snapshot at a time.

    The constructor takes three callbacks. `in_thread` runs a function in the snapshot thread. `is_fallback` returns
    True if a snapshot's uncompressed file is not needed. `reverify` is called for a snapshot that does not match its
    digest.
    """

    def __init__(
        self,
        store: SnapshotStore,
        in_thread: Callable[[Callable[[], Any]], Awaitable[Any]],
        is_fallback: Callable[[SnapshotMeta], bool],
        reverify: Callable[[SnapshotMeta], None],
    ) -> None:
        self._store, self._in_thread, self._is_fallback, self._reverify = store, in_thread, is_fallback, reverify
        self.task: asyncio.Task[None] | None = None
        self._failed: SnapshotMeta | None = None  # a snapshot whose compression failed and is not retried
        self._saved: dict[str, int] = {}  # the bytes saved, by the digest of each compressed snapshot

    def measure_savings(self, metas: list[SnapshotMeta]) -> None:
        """Recomputes how much disk space compression has saved.

        This is called at startup, and in the snapshot thread when the snapshots change.
        """
        self._saved = self._savings(metas)

    def _savings(self, metas: list[SnapshotMeta]) -> dict[str, int]:
        compressed = [meta for meta in metas if self._store.is_compressed(meta)]
        return {meta.digest: meta.size_bytes - self._store.compressed_bytes(meta) for meta in compressed}

    @property
    def saved_bytes(self) -> int:
        return sum(self._saved.values())

    def is_compressed(self, meta: SnapshotMeta) -> bool:
        """Returns whether the snapshot is compressed.

        A compressed snapshot is not sent to peers. This member uses it only to rebuild its own state.
        """
        return meta.digest in self._saved

    def start(self, meta: SnapshotMeta) -> None:
        """Starts to compress the snapshot, unless it is already compressed or a compression is in progress."""
        if self.task is None and meta != self._failed and not self.is_compressed(meta) and self._is_fallback(meta):
            self.task = asyncio.get_running_loop().create_task(self._compress(meta))

    async def _compress(self, meta: SnapshotMeta) -> None:
        compression = self._store.compression(meta)

        def clean_up() -> None:
            compression.abandon()
            self._saved = self._saved | self._savings([meta])

        try:
            await self._in_thread(compression.begin)
            while await self._in_thread(compression.step) and self._is_fallback(meta):  # noqa: ASYNC110
                await asyncio.sleep(STEP_BYTES / BYTES_PER_SECOND)
            if self._is_fallback(meta):
                await self._in_thread(compression.finish)
                log.info("snapshot_compressed", index=meta.index)
        except Corrupt, UnreadableBlock:
            # Verification is rate-limited. If it is skipped, the next compression requests it again.
            self._reverify(meta)
        except Exception as e:
            if self._is_fallback(meta):  # Otherwise the snapshot was deleted in the meantime.
                self._failed = meta
                log.warning("snapshot_not_compressed", index=meta.index, why=str(e))
        with suppress(Exception):  # Any leftover files are deleted together with the snapshot.
            await self._in_thread(clean_up)
        self.task = None
