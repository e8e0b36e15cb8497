"""Reserves the disk space that deletes need on a full disk. See safety rule 5 (disk failures and full disks).

Any of the member's files can use the space of a released ballast, but so can any other program. Some more space is
therefore allocated to the state file itself, which must grow by a few pages even to apply a delete.
"""

import contextlib
from pathlib import Path

from oarlock.base import system
from oarlock.storage.ballast import Ballast

STATE_DIVISOR = 8  # The state file's reserve is the size of the ballast divided by this number.


def reserve_space(ballast: Ballast, state_file: Path, ballast_bytes: int) -> None:
    """Creates or refills both reserves if the disk has enough space. Blocks, and raises OSError."""
    if ballast.reserve(ballast_bytes):
        # A snapshot may have replaced the state file in the meantime.
        with contextlib.suppress(FileNotFoundError), state_file.open("r+b", buffering=0) as file:
            system.allocate_ahead(file.fileno(), ballast_bytes // STATE_DIVISOR)
