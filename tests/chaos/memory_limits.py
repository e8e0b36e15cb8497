"""Limits the memory of a process, including its page cache, as a container runtime does. It requires root."""

from __future__ import annotations

import contextlib
import os
import pathlib
import re
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.waiting import wait_until

CGROUPS = pathlib.Path("/sys/fs/cgroup")


@dataclass(frozen=True)
class MemoryLimit:
    group: pathlib.Path
    is_v2: bool

    @property
    def wrapper(self) -> list[str]:
        """The prefix of a command that is subject to the limit from its start."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.group / "cgroup.procs")]

    @property
    def oom_kills(self) -> int:
        return self._counter("memory.events" if self.is_v2 else "memory.oom_control", "oom_kill")

    @property
    def major_faults(self) -> int:
        return self._counter("memory.stat", "pgmajfault")

    @property
    def anonymous_bytes(self) -> int:
        return self._counter("memory.stat", "anon" if self.is_v2 else "rss")

    def _counter(self, file: str, name: str) -> int:
        (value,) = re.findall(rf"^{name} (\d+)$", (self.group / file).read_text(), re.MULTILINE)
        return int(value)


@contextlib.contextmanager
def memory_limit(name: str, limit_bytes: int) -> Iterator[MemoryLimit]:
    """Creates a cgroup without swap. Its processes must be stopped before the block exits."""
    parent, is_v2 = _parent_group()
    group = parent / f"oarlock-chaos-{os.getpid()}-{name}"
    group.mkdir()
    try:
        (group / ("memory.max" if is_v2 else "memory.limit_in_bytes")).write_text(str(limit_bytes))
        if (swap := group / ("memory.swap.max" if is_v2 else "memory.swappiness")).exists():
            swap.write_text("0")
        yield MemoryLimit(group, is_v2)
    finally:
        wait_until(lambda: not (group / "cgroup.procs").read_text(), f"A process is left in {group}.", seconds=120)
        group.rmdir()


def _parent_group() -> tuple[pathlib.Path, bool]:
    """Returns the cgroup closest to this process in which a child can have a memory limit, and whether it is v2."""
    groups = dict(line.split(":", 2)[1:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in groups:
        return CGROUPS / "memory" / groups["memory"].lstrip("/"), False
    own = CGROUPS / groups[""].lstrip("/")
    for group in (own, *own.parents):  # In v2, only the root can have both processes and limited children.
        controllers = group / "cgroup.subtree_control"
        if controllers.exists() and "memory" in controllers.read_text().split():
            return group, True
    raise OSError(f"the memory controller is not enabled; add +memory to {CGROUPS}/cgroup.subtree_control")
