"""Writes large files to disk gradually. See safety rule 20 (snapshot scheduling).

Otherwise the kernel would write a whole file in one burst, and every sync of the log would wait behind it. Until then,
the unwritten pages would also count toward the member's memory limit.

Details of safety rule 20 (snapshot scheduling):

* A copy or download above 128 MiB is synced every 2 MiB, and then pauses for as long as the sync took, so that it
  neither fills memory nor starves the log.
"""

import asyncio
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.state.files import sync_file
from oarlock.storage.filesystem import FileSystem

BYTES_PER_SECOND = 64 << 20  # a rate that a disk can sustain without delaying writes to the log
STEP_BYTES = 4 << 20
PACED_STEP_BYTES = 2 << 20  # A sync of the log may have to wait behind this much data, or 17 ms at 125 MB/s.
MAX_PAUSE_SECONDS = 0.5


def write_paced(path: Path, chunks: Iterable[bytes], host: Host) -> None:
    """Writes a file, and syncs and pauses after each chunk. Blocks. After an OSError, the file must be discarded."""
    with path.open("wb") as file:
        for chunk in chunks:
            file.write(chunk)
            file.flush()
            time.sleep(timed_sync(path, host))


def timed_sync(path: Path, host: Host) -> float:
    """Syncs a file, and returns the pause in seconds that leaves half of the disk's time to others, at any speed."""
    started_at = host.monotonic()
    sync_file(path, host.files)
    return min(host.monotonic() - started_at, MAX_PAUSE_SECONDS)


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
