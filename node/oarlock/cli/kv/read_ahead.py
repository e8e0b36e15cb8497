"""Reads all pages of a listing before the first page is printed, in constant memory.

Otherwise, the listing's revision could be compacted while a slow reader blocks stdout. The first pages wait in memory,
so a short listing needs no disk. The others wait in a private file without a name, which disappears with the process.
"""

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from typing import BinaryIO

from oarlock.cli.output import CommandError, print_note

MEMORY_BYTES = 8 << 20
_LENGTH_BYTES = 8


def read_ahead(pages: Iterable[bytes]) -> Iterator[bytes]:
    """Exhausts `pages`, and then yields them. If the file cannot be written, the remaining pages stay in memory.

    Raises CommandError if the file cannot be read.
    """
    remaining = iter(pages)
    first: list[bytes] = []
    size = 0
    for page in remaining:
        first.append(page)
        if (size := size + len(page)) >= MEMORY_BYTES:
            break
    with ExitStack() as stack:
        file: BinaryIO | None = None
        stored_count, last = 0, []
        for page in remaining:
            try:
                file = file or stack.enter_context(tempfile.TemporaryFile(prefix="oarlock-", buffering=0))
                _write(file, page)
                stored_count += 1
            except OSError as error:
                print_note(
                    "warning: the listing is kept in memory, because a temporary file cannot be written:"
                    f" {error.strerror}. Set TMPDIR to a writable directory with enough free space."
                )
                last = [page, *remaining]
        yield from first
        if file is not None:
            yield from _read(file, stored_count)
        yield from last


def _write(file: BinaryIO, page: bytes) -> None:
    rest = memoryview(len(page).to_bytes(_LENGTH_BYTES) + page)
    while rest:
        rest = rest[file.write(rest) :]


def _read(file: BinaryIO, count: int) -> Iterator[bytes]:
    try:
        file.seek(0)
        for _ in range(count):
            yield file.read(int.from_bytes(file.read(_LENGTH_BYTES)))
    except OSError as error:
        message = f"the listing is incomplete, because its temporary file cannot be read: {error.strerror}"
        raise CommandError(f"{message}. Set TMPDIR to a different directory", reason="file_error") from None
