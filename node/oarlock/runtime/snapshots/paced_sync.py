"""A state that was just copied from a snapshot goes to the disk at a pace.

The kernel would write all of it at once, half a minute later, and every sync of the log would wait behind it. Nothing
becomes durable here, and nothing depends on it (rule 21).
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

from oarlock.storage.filesystem import FileSystem

BYTES_PER_SECOND = 64 << 20  # a disk writes so much without the log noticing
STEP_BYTES = 4 << 20


async def write_back(path: Path, size_bytes: int, files: FileSystem) -> None:
    """Raises nothing. It ends early if the file is replaced, or the machine refuses a thread."""
    with suppress(OSError, RuntimeError):
        for step in range(size_bytes // STEP_BYTES):
            await asyncio.sleep(STEP_BYTES / BYTES_PER_SECOND)
            await asyncio.to_thread(_step, path, step * STEP_BYTES, files)


def _step(path: Path, offset: int, files: FileSystem) -> None:
    handle = files.open(path)
    try:
        files.write_back(handle, STEP_BYTES, offset)
    finally:
        files.close(handle)
