"""Flushes a state file to disk at a limited rate, right after the file has been copied from a snapshot.

Otherwise the kernel would write the whole file in one burst about 30 seconds later, and every sync of the log would
wait behind it. This module does not make the file durable, and correctness does not depend on it. See safety rule 21
(state file reuse).
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

from oarlock.storage.filesystem import FileSystem

BYTES_PER_SECOND = 64 << 20  # a rate that a disk can sustain without delaying writes to the log
STEP_BYTES = 4 << 20


async def write_back(path: Path, size_bytes: int, files: FileSystem) -> None:
    """Flushes the file in steps. Stops early, without raising, if the file is replaced or a thread cannot start."""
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
