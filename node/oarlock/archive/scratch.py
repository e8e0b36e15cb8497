"""Provides a private temporary directory, and deletes those of killed processes.

Such a directory can hold a whole unencrypted store, so a process that restarts repeatedly would fill the disk.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from oarlock.base import system

_PREFIX = "oarlock-archive-scratch-"
_LOCK = "lock"


@contextmanager
def scratch_directory(parent: Path | None = None) -> Iterator[Path]:
    """Yields a new directory in `parent`, which defaults to TMPDIR, and is created if it is missing. Raises OSError."""
    parent = parent or Path(tempfile.gettempdir())
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    for abandoned in parent.glob(f"{_PREFIX}*"):
        with suppress(OSError):
            if abandoned.lstat().st_uid == os.getuid():
                with (abandoned / _LOCK).open("r+b") as file:
                    system.lock_file(file.fileno())
                    shutil.rmtree(abandoned)
    with tempfile.TemporaryDirectory(prefix=_PREFIX, dir=parent, ignore_cleanup_errors=True) as name:
        new = Path(name, "new")
        with new.open("wb") as lock:
            system.lock_file(lock.fileno())
            new.rename(new.with_name(_LOCK))  # No other process finds the file before it is locked.
            yield Path(name)
