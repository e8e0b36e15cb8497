"""Distinguishes an unreadable block from a failure of the whole volume (safety rule 5, disk failures and full disks).

Both cause EIO. A bad sector, or a failed checksum of the file system, is damage to one file. A volume that is detached
or has shut down may return with all of its data, so its errors must never count as damage.

Details of safety rule 5 (disk failures and full disks):

* A block is *unreadable* if it gives `EIO` four times, and after each failure a new file in the same directory can be
  written, synced and read back from the disk. It then counts as a failed checksum in its file. Any other read error may
  be a temporary failure of the volume, so no file may be given up because of it.
"""

import errno
import os
import time
from collections.abc import Callable
from pathlib import Path

from oarlock.base import system

BLOCK_BYTES = 4096
CONFIRMATIONS = 4  # A volume that fails intermittently could pass a single one by chance.
PAUSE_SECONDS = 0.05


class UnreadableBlock(OSError):
    """The block that starts at the byte `offset` fails repeatedly, although its volume works."""

    def __init__(self, path: Path, offset: int) -> None:
        super().__init__(errno.EIO, f"the disk cannot read the block at byte {offset} of {path.name}")
        self.offset = offset


def read_at(handle: int, path: Path, length: int, offset: int) -> bytes:
    """Reads the open file `path`. The result is shorter than `length` only at the end of the file.

    Raises UnreadableBlock, or another OSError that says nothing about the file.
    """
    try:
        data = os.pread(handle, length, offset)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        data = b""
    else:
        if len(data) == length or not data:
            return data
    # The kernel also ends a read early at a block that fails, which must not be mistaken for the end of the file.
    parts, at, end = [data], offset + len(data), offset + length
    while at < end and (part := _read_block(handle, path, min(end - at, BLOCK_BYTES - at % BLOCK_BYTES), at)):
        parts.append(part)
        at += len(part)
    return b"".join(parts)


def read_or_zeros(read: Callable[[int, int], bytes], unreadable: set[int], length: int, offset: int) -> bytes:
    """Calls `read(length, offset)`, and returns zeros for unreadable blocks, whose offsets it adds to `unreadable`.

    The caller must verify the result with a checksum, and must not take the zeros for unused space.
    """
    parts, end = [], offset + length
    while offset < end:
        block = min((at for at in unreadable if offset - BLOCK_BYTES < at < end), default=end)
        if block <= offset:
            stop = min(end, block + BLOCK_BYTES)
            parts.append(bytes(stop - offset))
            offset = stop
            continue
        try:
            parts.append(read(block - offset, offset))
            offset = block
        except UnreadableBlock as error:
            unreadable.add(error.offset)
    return b"".join(parts)


def _read_block(handle: int, path: Path, length: int, offset: int) -> bytes:
    """Every failure that counts is followed by a successful test of the volume."""
    for _ in range(CONFIRMATIONS):
        try:
            return os.pread(handle, length, offset)
        except OSError as error:
            if error.errno != errno.EIO or not _volume_works(path.parent):
                raise
        time.sleep(PAUSE_SECONDS)
    raise UnreadableBlock(path, offset - offset % BLOCK_BYTES)


def _volume_works(directory: Path) -> bool:
    """Writes a block to the disk, and reads it back. The page cache could serve a read of any existing block."""
    import tempfile  # A member rarely needs this module, which is slow to import.

    data = os.urandom(BLOCK_BYTES)
    try:
        with tempfile.TemporaryFile(dir=directory, suffix=".tmp", buffering=0) as file:
            file.write(data)
            system.sync_data(file.fileno())
            system.evict(file.fileno(), 0)
            return os.pread(file.fileno(), BLOCK_BYTES, 0) == data
    except OSError:
        return False
