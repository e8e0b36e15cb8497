"""Keeps data in temporary files that have no names, so that a job that cleans TMPDIR cannot delete it.

Small pieces share a file. A file is closed, which frees its space, when nothing refers to any of its pieces.
"""

from __future__ import annotations

import errno
import os
import tempfile
import weakref
from pathlib import Path
from typing import NamedTuple

FILE_BYTES = 32 << 20


class _File:
    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115
        weakref.finalize(self, file.close)
        self.descriptor, self.size = file.fileno(), 0


class Stashed(NamedTuple):
    file: _File
    offset: int
    size: int

    def read(self) -> bytes:
        """Blocks. Raises OSError."""
        return os.pread(self.file.descriptor, self.size, self.offset)


class Stash:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._newest: weakref.ref[_File] | None = None

    def put(self, data: bytes) -> Stashed:
        """Blocks. Raises OSError."""
        file = self._newest() if self._newest else None
        if file is None or file.size >= FILE_BYTES:
            file = _File(self._directory)
            self._newest = weakref.ref(file)
        stashed = Stashed(file, file.size, len(data))
        file.size += len(data)
        if os.pwrite(file.descriptor, data, stashed.offset) != len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return stashed
