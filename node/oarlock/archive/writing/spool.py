"""Queues the chunks that wait for their upload, first in memory and then in temporary files."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from oarlock.archive.names import ChunkName
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.stash import Stash, Stashed
from oarlock.archive.writing.state import ArchiverState


class _Queued(NamedTuple):
    timeline: str
    name: ChunkName
    content: bytes | Stashed


class Spool:
    """A queue for one producer and one consumer. A chunk stays in it until it has been uploaded."""

    def __init__(self, directory: Path, settings: ArchiverSettings, state: ArchiverState) -> None:
        self._stash, self._settings, self._state = Stash(directory), settings, state
        self._queue: deque[_Queued] = deque()
        self._memory_bytes = 0
        self._added = asyncio.Event()
        self.empty = asyncio.Event()
        self.empty.set()

    @property
    def is_full(self) -> bool:
        settings = self._settings
        return self._state.spool_bytes >= settings.spool_bytes or self._memory_bytes > settings.spool_memory_bytes

    async def add(self, timeline: str, name: ChunkName, data: bytes) -> None:
        """Never drops the chunk. If the disk fails, the chunk stays in memory, which makes the spool full."""
        content: bytes | Stashed = data
        if self._memory_bytes + len(data) > self._settings.spool_memory_bytes:
            with suppress(OSError):
                content = await asyncio.to_thread(self._stash.put, data)
        self._queue.append(_Queued(timeline, name, content))
        self._memory_bytes += name.size if content is data else 0
        self._state.spool_bytes += name.size
        self.empty.clear()
        self._added.set()

    async def oldest(self) -> tuple[str, ChunkName, bytes]:
        """Waits for a chunk. Raises OSError."""
        await self._added.wait()
        timeline, name, content = self._queue[0]
        return timeline, name, content if isinstance(content, bytes) else await asyncio.to_thread(content.read)

    async def remove_oldest(self) -> None:
        _, name, content = self._queue.popleft()
        self._state.spool_bytes -= name.size
        if not self._queue:
            self._added.clear()
            self.empty.set()
        if isinstance(content, bytes):
            self._memory_bytes -= name.size
