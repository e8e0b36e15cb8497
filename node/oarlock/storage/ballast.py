"""Manages the ballast, a file that only reserves disk space.

When the disk is full, the member deletes the ballast to get the space that it needs to recover (safety rule 5, disk
failures and full disks).
"""

import threading
from pathlib import Path

from oarlock.storage.errors import out_of_space
from oarlock.storage.filesystem import FileSystem


class Ballast:
    """The ballast file at `path`. Its methods may block.

    Any thread may call the methods, so that an urgent `release` does not have to wait for a particular thread.
    """

    def __init__(self, path: Path, files: FileSystem) -> None:
        self._path = path
        self._files = files
        self._lock = threading.Lock()

    def reserved_bytes(self) -> int:
        """Returns the size of the ballast, or 0 if it does not exist. Raises OSError."""
        if not self._files.exists(self._path):
            return 0
        handle = self._files.open(self._path)
        try:
            return self._files.size(handle)
        finally:
            self._files.close(handle)

    def reserve(self, size_bytes: int) -> bool:
        """Allocates `size_bytes` of disk space. Returns False and reserves nothing if there is not enough space.

        Raises OSError for any other failure. The file is not synced. If a power failure shortens the file, the next
        call finds the wrong size and allocates the space again.
        """
        with self._lock:
            return self._reserve(size_bytes)

    def _reserve(self, size_bytes: int) -> bool:
        if self.reserved_bytes() == size_bytes:
            return True
        self._release()
        handle = self._files.create(self._path)
        try:
            self._files.allocate(handle, size_bytes)
        except OSError as error:
            self._files.unlink(self._path)
            if out_of_space(error, self._path) is None:
                raise
            return False
        finally:
            self._files.close(handle)
        return True

    def release(self) -> int:
        """Deletes the ballast and returns the number of bytes freed. Raises OSError."""
        with self._lock:
            return self._release()

    def _release(self) -> int:
        freed_bytes = self.reserved_bytes()
        if self._files.exists(self._path):
            self._files.unlink(self._path)
            self._files.sync_directory(self._path.parent)
        return freed_bytes
