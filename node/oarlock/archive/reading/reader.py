"""Downloads and checks the objects of an archive, behind a blocking interface."""

import asyncio
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from oarlock.archive.catalog import Catalog
from oarlock.archive.encryption import decrypt
from oarlock.archive.errors import ArchiveError, Unusable
from oarlock.archive.formats import Chunk, decompress, unpack_chunk
from oarlock.archive.names import BaseName, ChunkName
from oarlock.archive.objects import load_catalog, read_object, read_text
from oarlock.object_store.interface import BackupStore, StoreError

PREFETCHED_CHUNKS = 8
PREFETCHED_BYTES = 16 << 20  # No further download starts once the pending chunks have this size.


@dataclass(frozen=True, slots=True)
class Reporter:
    """`progress` takes the name of a step, and returns a function that takes the finished and the total amount."""

    progress: Callable[[str], Callable[[int, int], None]] = lambda step: lambda done, total: None
    note: Callable[[str], None] = lambda text: None


@contextmanager
def open_archive(store: BackupStore, identities: Sequence[Any], reporter: Reporter) -> Iterator[Reader]:
    """Lists an archive. Raises ArchiveError or StoreError."""
    with asyncio.Runner() as runner:
        yield Reader(store, identities, reporter, runner.get_loop())


class Reader:
    def __init__(
        self, store: BackupStore, identities: Sequence[Any], reporter: Reporter, loop: asyncio.AbstractEventLoop
    ) -> None:
        self._store, self._identities, self._loop = store, identities, loop
        self.location, self.reporter, self.has_identity = store.location, reporter, bool(identities)
        self.catalog: Catalog = loop.run_until_complete(load_catalog(store))
        self._has_plain_base = any(not base.encrypted for one in self.catalog.ranges for base in one.bases)
        if not self.catalog.timelines:
            raise ArchiveError(
                f"{store.location} contains no archive: give the location that the archiver writes to, not one of its"
                " subdirectories. If the location is right, check the archiver's log"
            )

    def text(self, path: str) -> str:
        return self._loop.run_until_complete(read_text(self._store, path)) or ""

    def fetch_base(self, timeline: str, name: BaseName, target: Path) -> None:
        """Writes the backup in a base to `target`. Raises ArchiveError or OSError."""
        stored = target.with_suffix(".stored")
        try:
            self._check_identity(name)
            self._loop.run_until_complete(self._download(f"{timeline}/{name.path}", name.size, stored))
            if name.encrypted:
                with stored.open("rb") as source, target.open("wb") as out:
                    decrypt(source, out, self._identities)
                target.replace(stored)
            report = self.reporter.progress("decompressing the base")
            with stored.open("rb") as source, target.open("wb") as out:
                decompress(source, lambda piece: (out.write(piece), report(source.tell(), name.size)), name.digest)
        except (Unusable, StoreError) as error:
            raise _unusable(timeline, name, error) from None
        finally:
            stored.unlink(missing_ok=True)

    def chunks(self, timeline: str, names: Sequence[ChunkName]) -> Generator[Chunk | Unusable]:
        """Yields each chunk, or the reason why it cannot be used. Raises ArchiveError."""
        waiting, pending_bytes = deque(names), 0
        downloads: deque[asyncio.Task[bytes | Unusable]] = deque()
        try:
            for name in names:
                while waiting and len(downloads) < PREFETCHED_CHUNKS and pending_bytes < PREFETCHED_BYTES:
                    pending_bytes += waiting[0].size
                    downloads.append(self._loop.create_task(self._read_chunk(timeline, waiting.popleft())))
                pending_bytes -= name.size
                data = self._loop.run_until_complete(downloads.popleft())
                try:
                    self._check_identity(name)
                    chunk = data if isinstance(data, Unusable) else unpack_chunk(timeline, name, data, self._identities)
                    del data  # The caller may run a second replay before it asks for the next chunk.
                    yield chunk
                except Unusable as error:
                    yield _unusable(timeline, name, error)
        finally:
            for download in downloads:
                download.cancel()

    async def _read_chunk(self, timeline: str, name: ChunkName) -> bytes | Unusable:
        try:
            return await read_object(self._store, f"{timeline}/{name.path}", name.size)
        except StoreError as error:
            return _unusable(timeline, name, error)

    async def _download(self, path: str, size: int, target: Path) -> None:
        report = self.reporter.progress("downloading the base")
        with await asyncio.to_thread(target.open, "wb") as file:
            async for part in self._store.read(path, size):
                file.write(part)
                report(file.tell(), size)

    def _check_identity(self, name: BaseName | ChunkName) -> None:
        """If the archive is only partly encrypted, other objects may still lead to the point."""
        if name.encrypted and not self._identities:
            error = Unusable if self._has_plain_base else ArchiveError
            raise error("the archive is encrypted: give the file with the private key with --identity")


def _unusable(timeline: str, name: BaseName | ChunkName, error: Exception) -> Unusable:
    if isinstance(error, StoreError):
        advice = "The object may be intact, so check the store before you settle for another point"
        return Unusable(f"{timeline}/{name.path} could not be downloaded: {error}. {advice}")
    return Unusable(f"{timeline}/{name.path} cannot be used: {error}")
