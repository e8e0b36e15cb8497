"""Runs Python on Linux with the system interface of macOS, as far as Oarlock can tell (see `site/sitecustomize.py`)."""

import json
import os
import sys
from pathlib import Path


def python(drive: Path | None = None) -> list[str]:
    """Returns the command that starts such an interpreter. Its Python child processes are changed in the same way.

    With `drive`, everything that F_FULLFSYNC flushes is also copied into that directory, for `after_power_loss`.
    """
    path = os.pathsep.join(filter(None, [str(Path(__file__).with_name("site")), os.environ.get("PYTHONPATH")]))
    return ["env", f"PYTHONPATH={path}", f"SIMULATED_DRIVE={drive or ''}", sys.executable]


def after_power_loss(drive: Path, inode: int, destination: Path) -> None:
    """Rebuilds the directory with this inode at `destination`, using only names and contents that were flushed."""
    destination.mkdir(mode=0o700)
    listing = drive / f"{inode}.directory"
    for name, child, is_directory in json.loads(listing.read_text()) if listing.exists() else ():
        if is_directory:
            after_power_loss(drive, child, destination / name)
        elif (flushed := drive / f"{child}.file").exists():
            size, _, contents = flushed.read_bytes().partition(b"\n")
            (destination / name).write_bytes(contents)
            os.truncate(destination / name, int(size))
        else:
            (destination / name).touch()
