"""Finds the memory limit of the process's container or systemd unit, with either version of Linux's cgroups."""

from contextlib import suppress
from pathlib import Path

from oarlock.base.system import cgroup_files

UNLIMITED_BYTES = 1 << 60  # Version 1 reports a missing limit as a number above this one.


def memory_limit_bytes(root: Path = Path("/")) -> int | None:
    """Returns the lowest limit of the process's cgroup and its ancestors, or None if there is none."""
    limits = []
    with suppress(OSError, ValueError):
        for file in cgroup_files(root, "memory", "memory.limit_in_bytes", "memory.max"):
            with suppress(OSError, ValueError):  # Version 2 reports a missing limit as "max".
                limits.append(int(file.read_text()))
    return min((limit for limit in limits if 0 < limit < UNLIMITED_BYTES), default=None)
