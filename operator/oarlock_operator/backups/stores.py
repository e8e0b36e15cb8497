"""Where backups are kept: a directory of a volume, or a prefix of a bucket. One object each is a backup of.

Rules of this module: an object has its name once it is whole and durable; nothing that exists is written over; what is
sent is never held as a whole.
"""

from __future__ import annotations

import asyncio
import copy
import os
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import S3Store

from oarlock import system

from ..api.places import Destination, S3Place
from .order import CLAIM, S3_SECRET

if TYPE_CHECKING:
    from obstore.store import ClientConfig

PART_BYTES = 8 << 20
MOST_PARTS = 9_000  # S3 takes 10,000
PARTIAL = ".partial"
KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
IDENTITY = ("AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_FULL_URI")


class StoreError(Exception):
    """The storage refused, failed or is full. A sentence."""


class Exists(StoreError):
    """There is an object of this name."""


class Store(Protocol):
    """`size` gives None for what is not there. All else raises StoreError."""

    location: str

    async def write(self, name: str, chunks: AsyncIterator[bytes], size: int) -> None: ...
    async def create(self, name: str, data: bytes) -> None: ...
    async def size(self, name: str) -> int | None: ...
    def read(self, name: str, size: int) -> AsyncIterator[bytes]: ...
    async def names(self) -> list[str]: ...
    async def directories(self) -> list[str]: ...
    def below(self, directory: str) -> Store: ...
    async def delete(self, name: str) -> None: ...


def store(destination: Destination, directory: str, environment: Mapping[str, str], claim: str = CLAIM) -> Store:
    """Raises StoreError."""
    if destination.s3 is not None:
        return Bucket(destination.s3, directory, environment)
    if destination.persistent_volume_claim is None:
        raise StoreError("the backup names no destination")
    place = destination.persistent_volume_claim
    below = "/".join(filter(None, (place.path.strip("/"), directory)))
    return Folder(Path(claim) / below, f"pvc://{place.claim_name}/{below}")


class Folder:
    """A directory, made with its first object."""

    def __init__(self, path: Path, location: str):
        self._path, self.location = path, location

    async def write(self, name: str, chunks: AsyncIterator[bytes], size: int) -> None:
        try:
            await asyncio.to_thread(self._path.mkdir, parents=True, exist_ok=True)
            partial = self._path / f"{name}{PARTIAL}"
            file = await asyncio.to_thread(partial.open, "xb")
            try:
                with file:
                    async for chunk in chunks:
                        await asyncio.to_thread(file.write, chunk)
                    await asyncio.to_thread(_sync, file)
                await asyncio.to_thread(self._publish, partial, name)
            finally:
                partial.unlink(missing_ok=True)
        except FileExistsError:
            raise Exists(f"{self.location}/{name} exists") from None
        except OSError as error:
            raise self._failed(error) from error

    async def create(self, name: str, data: bytes) -> None:
        async def once() -> AsyncIterator[bytes]:
            yield data

        await self.write(name, once(), len(data))

    async def size(self, name: str) -> int | None:
        try:
            return (await asyncio.to_thread((self._path / name).stat)).st_size
        except FileNotFoundError:
            return None
        except OSError as error:
            raise self._failed(error) from error

    async def read(self, name: str, size: int) -> AsyncIterator[bytes]:
        try:
            with await asyncio.to_thread((self._path / name).open, "rb") as file:
                while chunk := await asyncio.to_thread(file.read, PART_BYTES):
                    yield chunk
        except OSError as error:
            raise self._failed(error) from error

    async def names(self) -> list[str]:
        try:
            return sorted(await asyncio.to_thread(os.listdir, self._path))
        except FileNotFoundError:
            return []
        except OSError as error:
            raise self._failed(error) from error

    async def directories(self) -> list[str]:
        names = await self.names()
        return await asyncio.to_thread(lambda: [name for name in names if (self._path / name).is_dir()])

    def below(self, directory: str) -> Folder:
        return Folder(self._path / directory, f"{self.location.rstrip('/')}/{directory}")

    async def delete(self, name: str) -> None:
        try:
            await asyncio.to_thread((self._path / name).unlink, missing_ok=True)
            if not await self.names():
                await asyncio.to_thread(self._path.rmdir)
        except FileNotFoundError:
            return
        except OSError as error:
            raise self._failed(error) from error

    def _publish(self, partial: Path, name: str) -> None:
        if (self._path / name).exists():
            raise FileExistsError
        partial.rename(self._path / name)
        system.sync_directory(self._path)

    def _failed(self, error: OSError) -> StoreError:
        return StoreError(f"{self.location}: {error.strerror or error}")


def _sync(file: Any) -> None:
    file.flush()
    system.sync(file.fileno())


class Bucket:
    """Objects below a prefix. Parts of uploads that were broken off are the bucket's to remove, by a lifecycle rule."""

    def __init__(self, place: S3Place, directory: str, environment: Mapping[str, str]):
        """Never asks a machine for its own identity: that is the Node's, and not this backup's."""
        if not any(environment.get(name) for name in IDENTITY):
            raise StoreError(
                "there are no credentials: name a Secret in s3.credentialsSecretName, or in serviceAccountName a "
                "ServiceAccount to which your cloud gives an identity"
            )
        self._bucket, self._prefix = place.bucket, "/".join(filter(None, (place.prefix.strip("/"), directory)))
        self.location = f"s3://{place.bucket}/{self._prefix}"
        options: ClientConfig = {"allow_http": True, "timeout": "10min", "connect_timeout": "10s"}
        authority = Path(S3_SECRET) / "ca.crt"
        if authority.exists():
            options["root_certificate"] = authority.read_bytes()
        where: dict[str, Any] = {key.lower(): environment[key] for key in KEYS if environment.get(key)}
        if place.endpoint is not None:
            where["endpoint"] = place.endpoint
        self._store = S3Store(
            place.bucket, region=place.region, client_options=options, disable_bulk_delete=True, **where
        )

    def below(self, directory: str) -> Bucket:
        """The result shares this store's connections."""
        inner = copy.copy(self)
        inner._prefix = self._key(directory)
        inner.location = f"s3://{self._bucket}/{inner._prefix}"
        return inner

    def _key(self, name: str) -> str:
        return f"{self._prefix}/{name}" if self._prefix else name

    async def write(self, name: str, chunks: AsyncIterator[bytes], size: int) -> None:
        part = max(PART_BYTES, -(-size // MOST_PARTS))
        try:
            await obstore.put_async(
                self._store, self._key(name), chunks, chunk_size=part, max_concurrency=3, use_multipart=True
            )
        except (BaseError, OSError) as error:
            raise self._failed(error) from error

    async def create(self, name: str, data: bytes) -> None:
        try:
            await obstore.put_async(self._store, self._key(name), data, mode="create")
        except AlreadyExistsError:
            raise Exists(f"{self.location}/{name} exists") from None
        except (BaseError, OSError) as error:
            raise self._failed(error) from error

    async def size(self, name: str) -> int | None:
        try:
            return int((await obstore.head_async(self._store, self._key(name)))["size"])
        except FileNotFoundError:
            return None
        except (BaseError, OSError) as error:
            raise self._failed(error) from error

    async def read(self, name: str, size: int) -> AsyncIterator[bytes]:
        """In parts, each of which is asked for again if the connection breaks."""
        try:
            for start in range(0, size, PART_BYTES):
                end = min(size, start + PART_BYTES)
                yield bytes(await obstore.get_range_async(self._store, self._key(name), start=start, end=end))
        except (BaseError, OSError) as error:
            raise self._failed(error) from error

    async def names(self) -> list[str]:
        try:
            listed = obstore.list(self._store, self._prefix)
            return sorted([item["path"].removeprefix(self._key("")) async for batch in listed for item in batch])
        except (BaseError, OSError) as error:
            raise self._failed(error) from error

    async def directories(self) -> list[str]:
        try:
            listed = await obstore.list_with_delimiter_async(self._store, self._prefix)
        except (BaseError, OSError) as error:
            raise self._failed(error) from error
        return sorted(one.removeprefix(self._key("")) for one in listed["common_prefixes"])

    async def delete(self, name: str) -> None:
        try:
            await obstore.delete_async(self._store, self._key(name))
        except FileNotFoundError:
            return
        except (BaseError, OSError) as error:
            raise self._failed(error) from error

    def _failed(self, error: Exception) -> StoreError:
        first = (str(error) or type(error).__name__).splitlines()[0]
        return StoreError(f"{self.location}: {first[:500]}")
