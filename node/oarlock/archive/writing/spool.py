"""Queues the chunks that wait for their upload. They are kept in temporary files, so they outlive the archiver."""

import asyncio
import io
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from oarlock.archive.encryption import encrypt
from oarlock.archive.names import ChunkName, parse_name
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.stash import Stash, Stashed
from oarlock.archive.writing.state import ArchiverState


class _Queued(NamedTuple):
    timeline: str
    name: ChunkName
    key: str
    content: bytes | Stashed


class Waiting(NamedTuple):
    timeline: str
    name: ChunkName
    key: str  # the fingerprint of the chunk's recipients, which an earlier archiver may have chosen
    data: bytes


class Spool:
    """A queue for one producer and one consumer. A chunk stays in it until it has been uploaded."""

    def __init__(self, directory: Path, settings: ArchiverSettings, state: ArchiverState) -> None:
        self._stash, self._settings, self._state = Stash(directory, f"spool-{settings.archive_id}"), settings, state
        self._queue: deque[_Queued] = deque()
        self._memory_bytes = 0
        self._added = asyncio.Event()
        self.empty = asyncio.Event()
        self.empty.set()

    @property
    def is_full(self) -> bool:
        settings = self._settings
        return self._state.spool_bytes >= settings.spool_bytes or self._memory_bytes > settings.spool_memory_bytes

    @property
    def chunks(self) -> list[tuple[str, ChunkName]]:
        """The timeline and the name of each waiting chunk."""
        return [(one.timeline, one.name) for one in self._queue]

    async def adopt(self) -> None:
        """Queues the chunks that earlier archivers of the same archive could not upload."""
        for piece in await asyncio.to_thread(self._stash.adopt):
            timeline, path, key = piece.label.split(" ")
            name = parse_name(path, piece.size)
            assert isinstance(name, ChunkName)
            self._append(_Queued(timeline, name, key, piece))

    def abandon(self) -> None:
        self._stash.abandon()

    async def add(self, timeline: str, name: ChunkName, data: bytes) -> None:
        """Never drops the chunk. If the disk fails, the chunk stays in memory, which soon makes the spool full."""
        content: bytes | Stashed = data
        with suppress(OSError):
            content = await asyncio.to_thread(self._stash.put, f"{timeline} {name.path} {self._settings.key}", data)
        self._append(_Queued(timeline, name, self._settings.key, content))

    def _append(self, chunk: _Queued) -> None:
        self._queue.append(chunk)
        self._memory_bytes += chunk.name.size if isinstance(chunk.content, bytes) else 0
        self._state.spool_bytes += chunk.name.size
        self.empty.clear()
        self._added.set()

    async def oldest(self) -> Waiting:
        """Waits for a chunk. Raises OSError."""
        await self._added.wait()
        timeline, name, key, content = self._queue[0]
        data = content if isinstance(content, bytes) else await asyncio.to_thread(content.read)
        if self._settings.recipients and not name.encrypted:  # An earlier archiver had no key.
            await asyncio.to_thread(encrypt, io.BytesIO(data), stored := io.BytesIO(), self._settings.recipients)
            name, key, data = name._replace(encrypted=True, size=stored.tell()), self._settings.key, stored.getvalue()
        return Waiting(timeline, name, key, data)

    async def remove_oldest(self) -> None:
        _, name, _, content = self._queue[0]
        if isinstance(content, bytes):
            self._memory_bytes -= name.size
        else:
            await asyncio.to_thread(self._stash.release, content)
        self._queue.popleft()
        self._state.spool_bytes -= name.size
        if not self._queue:
            self._added.clear()
            self.empty.set()
