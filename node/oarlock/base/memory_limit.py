"""Finds the memory limit of the process's container or systemd unit, with either version of Linux's cgroups."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

UNLIMITED_BYTES = 1 << 60  # Version 1 reports a missing limit as a number above this one.


def memory_limit_bytes(root: Path = Path("/")) -> int | None:
    """Returns the lowest limit of the process's cgroup and its ancestors, or None if there is none."""
    limits = []
    with suppress(OSError, ValueError):
        for file in _limit_files((root / "proc/self/cgroup").read_text(), root / "sys/fs/cgroup"):
            with suppress(OSError, ValueError):  # Version 2 reports a missing limit as "max".
                limits.append(int(file.read_text()))
    return min((limit for limit in limits if 0 < limit < UNLIMITED_BYTES), default=None)


def _limit_files(cgroups: str, mount: Path) -> Iterator[Path]:
    """A container may see its own cgroup at the top of the mount, whatever its path is."""
    for line in cgroups.splitlines():
        _, controllers, name = line.split(":", 2)
        path = PurePosixPath(name.lstrip("/"))
        for group in (path, *path.parents):
            if not controllers:
                yield mount / group / "memory.max"
            elif "memory" in controllers.split(","):
                yield mount / "memory" / group / "memory.limit_in_bytes"
