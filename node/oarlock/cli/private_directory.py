"""Provides the directory in TMPDIR in which a command saves what it needs to resume after an interruption."""

import os
import stat
import tempfile
from pathlib import Path

from oarlock.cli.output import CommandError


def private_directory(command: str) -> Path:
    """A plan can contain values, and a forged plan would be carried out, so no other user may have access."""
    try:
        directory = Path(tempfile.gettempdir()) / f"oarlock-{command}-{os.geteuid()}"
        directory.mkdir(mode=0o700, exist_ok=True)
        status = directory.lstat()
    except OSError as error:
        message = f"the progress cannot be saved: {error}. Set TMPDIR to a writable directory"
        raise CommandError(message, reason="file_error") from None
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & 0o077:
        message = f"{directory} is not a private directory of this user: remove it, or set TMPDIR"
        raise CommandError(message, reason="file_error")
    return directory
