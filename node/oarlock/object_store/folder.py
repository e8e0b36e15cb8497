"""Implements a store in a directory."""

import asyncio
import os
import secrets
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from oarlock.base import system
from oarlock.base.shared_resource import SharedResource
from oarlock.object_store.interface import (
    PART_BYTES,
    PARTIAL,
    ObjectExists,
    StoreError,
)

FILE_SYSTEM_DIRECTORIES = ("lost+found", ".snapshot", ".zfs")  # The last two contain older copies of a volume.


class Folder:
    """A directory on a volume. It is created when its first object is written."""

    def __init__(self, path: Path, location: str):
        self._path, self.location = path, location

    async def write(self, name: str, chunks: AsyncIterator[bytes], size: int) -> None:
        await self._write(name, chunks, replaces=False)

    async def create(self, name: str, data: bytes) -> None:
        await self._write(name, _once(data), replaces=False)

    async def replace(self, name: str, data: bytes) -> None:
        await self._write(name, _once(data), replaces=True)

    async def _write(self, name: str, chunks: AsyncIterator[bytes], *, replaces: bool) -> None:
        try:
            await asyncio.to_thread(_make_directory, self._path)
            # The random part keeps the file of a killed process from blocking the name.
            partial = self._path / f"{secrets.token_hex(4)}.{name}{PARTIAL}"
            try:
                async with SharedResource(lambda: partial.open("xb")) as file:
                    async for chunk in chunks:
                        await file.run(lambda opened, data: opened.write(data), chunk)
                    await file.run(_sync)
                await asyncio.to_thread(self._publish, partial, name, replaces)
            finally:
                partial.unlink(missing_ok=True)
        except OSError as error:
            raise self._convert_error(error) from error

    async def size(self, name: str) -> int | None:
        try:
            return (await asyncio.to_thread((self._path / name).stat)).st_size
        except FileNotFoundError:
            return None
        except OSError as error:
            raise self._convert_error(error) from error

    async def read(self, name: str, size: int) -> AsyncIterator[bytes]:
        try:
            with await asyncio.to_thread((self._path / name).open, "rb") as file:
                while chunk := await asyncio.to_thread(file.read, PART_BYTES):
                    yield chunk
        except OSError as error:
            raise self._convert_error(error) from error

    async def names(self) -> list[str]:
        try:
            return sorted(await asyncio.to_thread(os.listdir, self._path))
        except FileNotFoundError:
            return []
        except OSError as error:
            raise self._convert_error(error) from error

    async def directories(self) -> list[str]:
        names = await self.names()
        return await asyncio.to_thread(lambda: [name for name in names if (self._path / name).is_dir()])

    async def walk(self) -> AsyncIterator[tuple[str, int | None]]:
        await self.names()  # This raises StoreError if the top directory cannot be listed.
        for file in await asyncio.to_thread(self._list_files):
            yield file

    def _list_files(self) -> list[tuple[str, int | None]]:
        errors: list[OSError] = []
        sized_files: list[tuple[str, int | None]] = []
        for parent, directories, names in os.walk(self._path, onerror=errors.append):
            directories[:] = [name for name in directories if name not in FILE_SYSTEM_DIRECTORIES]
            for file in (Path(parent, name) for name in names):
                try:
                    sized_files.append((os.path.relpath(file, self._path), file.stat().st_size))
                except OSError as error:
                    errors.append(error)
        unreadable = [walk_error.filename for walk_error in errors if not isinstance(walk_error, FileNotFoundError)]
        return sized_files + [(os.path.relpath(path, self._path), None) for path in unreadable]

    def path_of(self, name: str) -> Path:
        return self._path / name

    def below(self, directory: str) -> Folder:
        return Folder(self._path / directory, f"{self.location.rstrip('/')}/{directory}")

    async def delete(self, name: str) -> None:
        try:
            await asyncio.to_thread((self._path / name).unlink, missing_ok=True)
            with suppress(OSError):  # Only an empty directory can be removed.
                await asyncio.to_thread(self._path.rmdir)
        except OSError as error:
            raise self._convert_error(error) from error

    def _publish(self, partial: Path, name: str, replaces: bool) -> None:
        if not replaces and (self._path / name).exists():
            system.sync_directory(self._path)  # An earlier attempt may have failed after its rename.
            raise ObjectExists(f"{self.location}/{name} already exists")
        partial.rename(self._path / name)
        system.sync_directory(self._path)

    def _convert_error(self, error: OSError) -> StoreError:
        return StoreError(f"{self.location}: {error.strerror or error}")


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data


def _sync(file: Any) -> None:
    file.flush()
    system.sync(file.fileno())


def _make_directory(path: Path) -> None:
    """Creates a directory and its missing parents, so that they survive a power failure."""
    if not path.exists():
        _make_directory(path.parent)
        path.mkdir(exist_ok=True)
        system.sync_directory(path.parent)
