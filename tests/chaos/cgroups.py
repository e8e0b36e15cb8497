"""Limits the memory (including the page cache) and the CPU time of processes, as a container runtime does.

It requires root, and supports both versions of cgroups.
"""

import contextlib
import os
import pathlib
import re
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.waiting import wait_until

CGROUPS = pathlib.Path("/sys/fs/cgroup")
PERIOD_MICROSECONDS = 100_000  # This is the default period of a CPU limit, in the kernel and in Kubernetes.


@dataclass(frozen=True)
class Cgroup:
    group: pathlib.Path
    is_v2: bool

    @property
    def wrapper(self) -> list[str]:
        """The prefix of a command that is subject to the limit from its start."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.group / "cgroup.procs")]

    def _counter(self, file: str, name: str) -> int:
        (value,) = re.findall(rf"^{name} (\d+)$", (self.group / file).read_text(), re.MULTILINE)
        return int(value)


@contextlib.contextmanager
def _temporary_group(controller: str, name: str) -> Iterator[tuple[pathlib.Path, bool]]:
    """Yields a new cgroup, and whether it is v2. Its processes must be stopped before the block exits."""
    parent, is_v2 = _parent_group(controller)
    group = parent / f"oarlock-chaos-{os.getpid()}-{name}"
    group.mkdir()
    try:
        yield group, is_v2
    finally:
        wait_until(lambda: not (group / "cgroup.procs").read_text(), f"A process is left in {group}.", seconds=120)
        group.rmdir()


def _parent_group(controller: str) -> tuple[pathlib.Path, bool]:
    """Returns the cgroup closest to this process in which a child can use the controller, and whether it is v2."""
    groups = dict(line.split(":", 2)[1:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
    for names, path in groups.items():
        if controller in names.split(","):
            return CGROUPS / controller / path.lstrip("/"), False
    own = CGROUPS / groups[""].lstrip("/")
    for group in (own, *own.parents):  # In v2, only the root can have both processes and limited children.
        controllers = group / "cgroup.subtree_control"
        if controllers.exists() and controller in controllers.read_text().split():
            return group, True
    raise OSError(f"the {controller} controller is not enabled; add +{controller} to {CGROUPS}/cgroup.subtree_control")


class MemoryLimit(Cgroup):
    @property
    def oom_kills(self) -> int:
        return self._counter("memory.events" if self.is_v2 else "memory.oom_control", "oom_kill")

    @property
    def major_faults(self) -> int:
        return self._counter("memory.stat", "pgmajfault")

    @property
    def anonymous_bytes(self) -> int:
        return self._counter("memory.stat", "anon" if self.is_v2 else "rss")


@contextlib.contextmanager
def memory_limit(name: str, limit_bytes: int) -> Iterator[MemoryLimit]:
    """Creates a cgroup without swap. Its processes must be stopped before the block exits."""
    with _temporary_group("memory", name) as (group, is_v2):
        (group / ("memory.max" if is_v2 else "memory.limit_in_bytes")).write_text(str(limit_bytes))
        if (swap := group / ("memory.swap.max" if is_v2 else "memory.swappiness")).exists():
            swap.write_text("0")
        yield MemoryLimit(group, is_v2)


class CpuGroup(Cgroup):
    @property
    def periods(self) -> int:
        """The number of periods in which the processes ran under a limit."""
        return self._counter("cpu.stat", "nr_periods")

    @property
    def throttled_periods(self) -> int:
        return self._counter("cpu.stat", "nr_throttled")

    @contextlib.contextmanager
    def limited(self, cores: float) -> Iterator[None]:
        quota = self.group / ("cpu.max" if self.is_v2 else "cpu.cfs_quota_us")
        quota.write_text(str(round(cores * PERIOD_MICROSECONDS)))
        try:
            yield
        finally:
            quota.write_text("max" if self.is_v2 else "-1")


@contextlib.contextmanager
def cpu_group(name: str) -> Iterator[CpuGroup]:
    """Creates a cgroup that has no limit yet. Its processes must be stopped before the block exits."""
    with _temporary_group("cpu", f"cpu-{name}") as (group, is_v2):
        yield CpuGroup(group, is_v2)
