"""Decides when the kernel reads ahead in a state file (safety rule 25, short read transactions).

With read-ahead, a page fault reads up to several hundred pages. That speeds up a pass over a file whose pages are in
order, or which fits into memory. Otherwise, it multiplies the I/O. The live state therefore has no read-ahead, and a
pass over a whole file keeps it only while it wastes a bounded amount. Nothing here affects the result of a read.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from oarlock.base import system

SMALL_FILE_BYTES = 128 << 20
READ_PER_WRITTEN_BYTE: Final = 3
CHECK_SECONDS = 0.05


def is_large(path: Path) -> bool:
    try:
        return path.stat().st_size > SMALL_FILE_BYTES
    except OSError:  # The code that opens the file reports the error.
        return False


def preload_if_small(path: Path) -> None:
    """Starts to read a small file into the page cache, which is faster than one fault for each page."""
    if not is_large(path):
        with suppress(OSError), path.open("rb") as file:
            system.start_reading(file.fileno(), path.stat().st_size)


@contextmanager
def bounded_read_ahead(path: Path, passes: int = 4) -> Iterator[None]:
    """Turns read-ahead off in this process's memory map of `path` while the process has exceeded its allowance.

    The allowance is `passes` times the file's size. It grows with the bytes that the process writes, so a copy returns
    to read-ahead after a scattered part of the file. The map must exist during the whole block.
    """
    before = system.transferred_bytes() if is_large(path) else None
    if before is None:
        yield
        return
    allowance, ended = passes * path.stat().st_size, threading.Event()

    def regulate() -> None:
        is_on = True
        while not ended.wait(CHECK_SECONDS):
            read, written = system.transferred_bytes() or before
            if is_on != (read - before[0] <= allowance + READ_PER_WRITTEN_BYTE * (written - before[1])):
                is_on = not is_on
                system.set_read_ahead(path, enabled=is_on)

    thread = threading.Thread(target=regulate, name="read-ahead", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
