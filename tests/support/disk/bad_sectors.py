"""Makes `os.pread` fail as it does on a bad sector, or on a volume that has failed. Memory maps keep working."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from oarlock.base import unreadable_blocks
from oarlock.base.unreadable_blocks import BLOCK_BYTES


class BadSectors:
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.is_volume_down: Callable[[], bool] = lambda: False  # Each read calls this function.
        self.max_failures = 1000  # The blocks become readable after this many failures.
        self._blocks: list[tuple[Path, int]] = []
        self._pread = os.pread
        monkeypatch.setattr(os, "pread", self._read)
        monkeypatch.setattr(unreadable_blocks, "PAUSE_SECONDS", 0)

    def add(self, path: Path, offset: int) -> None:
        self._blocks.append((path, offset - offset % BLOCK_BYTES))

    def add_all_with(self, path: Path, content: bytes) -> None:
        data, at = path.read_bytes(), -1
        assert content in data
        while (at := data.find(content, at + 1)) >= 0:
            self.add(path, at)

    def clear(self) -> None:
        self._blocks.clear()

    def _read(self, handle: int, length: int, offset: int) -> bytes:
        if self.is_volume_down():
            raise OSError(errno.EIO, "Input/output error")
        for path, block in self._blocks if self.max_failures else ():
            is_hit = offset - BLOCK_BYTES < block < offset + length
            if is_hit and path.exists() and os.path.samestat(path.stat(), os.fstat(handle)):
                if block <= offset:
                    self.max_failures -= 1
                    raise OSError(errno.EIO, "Input/output error")
                length = block - offset  # The kernel returns the bytes before the block.
        return self._pread(handle, length, offset)
