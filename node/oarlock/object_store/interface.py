"""Defines what every store offers. Each store instance represents one directory, such as that of a single backup.

Invariants:
* An object appears under its final name only when it is complete and durable.
* An upload whose response is lost succeeds only if the stored object has the bytes that were written.
* Only `replace` overwrites an existing object.
* Data is streamed, so a snapshot is never held in memory in full.
"""

from collections.abc import AsyncIterator
from typing import Protocol

PART_BYTES = 8 << 20
PARTIAL = ".partial"  # the suffix of a file that is still being written


class StoreError(Exception):
    """The store rejected a request, failed, or is full. The message is shown to the user."""


class ObjectExists(StoreError):
    """The store has confirmed that it holds an object with this name."""


class StoreUnavailable(StoreError):
    """The store did not respond, or was still busy after the retries. The request may have had its effect."""


class NoCredentials(StoreError):
    """The environment has no complete set of credentials for the store."""


class ChecksumsRejected(StoreError):
    """The store rejected an upload because of its checksums. A retry of the write is sent without checksums."""


class BackupStore(Protocol):
    """A directory of stored objects. `size` returns None for a missing object. Every failure raises StoreError.

    `walk` yields the path and size of every object at any depth. If it cannot list a directory, it yields that
    directory with the size None.
    """

    location: str

    async def write(self, name: str, chunks: AsyncIterator[bytes], size: int) -> None: ...
    async def create(self, name: str, data: bytes) -> None: ...
    async def replace(self, name: str, data: bytes) -> None: ...
    async def size(self, name: str) -> int | None: ...
    def read(self, name: str, size: int) -> AsyncIterator[bytes]: ...
    async def names(self) -> list[str]: ...
    async def directories(self) -> list[str]: ...
    def walk(self) -> AsyncIterator[tuple[str, int | None]]: ...
    def below(self, directory: str) -> BackupStore: ...
    async def delete(self, name: str) -> None: ...
