"""Takes a base through the ordinary backup route, and stores it. A base is verified before and after its upload."""

import asyncio
import hashlib
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

from oarlock.archive.errors import ArchiveError
from oarlock.archive.names import BaseName, Receipt, mark_path, parse_name
from oarlock.archive.objects import create_object, locate
from oarlock.archive.writing.members import Members
from oarlock.archive.writing.read_back import compute_digest
from oarlock.base import child_process
from oarlock.errors import CallError
from oarlock.object_store.folder import Folder
from oarlock.object_store.interface import BackupStore, StoreError

_PACK_MODULE = f"{__package__}.pack_base"  # Importing it would load the state machines into the archiver.
_PACK_NICENESS = 5


async def choose_member(members: Members, *, prefer_follower: bool) -> str:
    """Returns an up-to-date member. Consecutive calls return different members if possible. Raises CallError."""
    candidates = []
    for url in members.urls:
        with suppress(CallError):
            if (page := await members.page(url)).is_confirmed:
                candidates.append((url, prefer_follower and page.is_leader))
    if not candidates:
        raise CallError("no member that has a quorum responds")
    url, _ = min(candidates, key=lambda candidate: candidate[1])
    members.demote(url)
    return url


async def limit_to_member_clocks(members: Members, time_ms: int) -> int:
    """Returns `time_ms`, or the latest clock of the responding members if that is earlier.

    A base that is dated in the future would block restores to a time, new bases and the retention until that date.
    """
    clocks = []
    for url in reversed(members.urls):  # The member that provided the base is asked first.
        with suppress(CallError):
            clocks.append((await members.page(url)).wall_ms)
            if clocks[-1] >= time_ms:
                return time_ms
    return max(clocks, default=time_ms)


async def prepare_base(url: str, path: Path, time_ms: int, recipients: tuple[str, ...]) -> BaseName:
    """Converts the backup from `url` at `path` to the form in which it is stored. Raises ArchiveError or OSError."""
    status, output, errors = await child_process.run(_PACK_MODULE, path, time_ms, *recipients, niceness=_PACK_NICENESS)
    if status:
        reason = child_process.last_line(errors) or f"the process {child_process.describe_exit(status)}"
        raise ArchiveError(f"the backup from {url} could not be verified and compressed: {reason}")
    name = parse_name(output.decode().strip(), (await asyncio.to_thread(path.stat)).st_size)
    assert isinstance(name, BaseName)
    return name


async def store_base(store: BackupStore, timeline: str, base: BaseName, path: Path, key: str) -> None:
    """Uploads a base and reads it back. It can be called again after a StoreError. `key` is a fingerprint."""
    local, (directory, name) = Folder(path.parent, str(path.parent)), locate(store, f"{timeline}/{base.path}")
    if base.encrypted:
        digest = await compute_digest(local, path.name, base.size, hashlib.sha256())
        await create_object(store, f"{timeline}/{Receipt(base.size, digest, key).path_for(base)}", b"")
    if await directory.size(name) is None:
        await directory.write(name, local.read(path.name, base.size), base.size)
    if await directory.size(name) != base.size or not await _equals_file(directory.read(name, base.size), path):
        try:
            await directory.delete(name)
        except StoreError:  # Without a mark, the object would count as a base, and let the older bases expire.
            await create_object(store, f"{timeline}/{mark_path(base)}", b"")
        raise StoreError(f"{directory.location}/{name} does not match the data that was written")


async def _equals_file(parts: AsyncIterator[bytes], path: Path) -> bool:
    """Compares the bytes, which is several times faster than hashing them."""
    with await asyncio.to_thread(path.open, "rb") as file:
        async for part in parts:
            if await asyncio.to_thread(file.read, len(part)) != part:
                return False
        return not await asyncio.to_thread(file.read, 1)
