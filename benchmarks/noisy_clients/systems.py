"""Runs the three members of each system under memory limits.

Each Oarlock member has 1 GiB, also in a baseline, because the limit determines its budget for requests. etcd and
release 0.3.0 have no such budget, so their members share a limit that only protects the host.
"""

import contextlib
import functools
import os
import pathlib
import shutil
import sys
from collections.abc import AsyncIterator, Mapping

from benchmarks import programs
from benchmarks.harness.clusters import NAMES, Etcd, Oarlock, System, compile_sources, running
from benchmarks.harness.commits import python_at
from benchmarks.large_store.systems import CHECKOUT, ETCD, LOOP_TIMER, TITLES
from tests.chaos.cgroups import MemoryLimit, memory_limit
from tests.support import releases
from tests.support.process_cluster import MemberProcess, ProcessCluster

MEMBERS = NAMES[:3]
MEMBER_BYTES = 1 << 30
SHARE_OF_HOST = 0.65


class LimitedEtcd(Etcd):
    def __init__(self, limit: MemoryLimit, root: pathlib.Path, members: int) -> None:
        super().__init__(programs.Program(TITLES[ETCD], programs.build()), root, members)
        self._limit = limit

    def start(self, name: str) -> None:
        super().start(name)
        (self._limit.group / "cgroup.procs").write_text(str(self.pid(name)))


class _ClusterWithCommands(ProcessCluster):
    """Starts each member with its own command for Python."""

    commands: Mapping[str, list[str]]

    def add(self, name: str) -> MemberProcess:
        self.python = self.commands[name]
        return super().add(name)


class LimitedOarlock(Oarlock):
    def __init__(self, commands: Mapping[str, list[str]], root: pathlib.Path, members: int) -> None:
        super().__init__(root, members)
        self.cluster = cluster = _ClusterWithCommands(root, self.cluster.options)
        cluster.commands = commands


def iterations_file(logs: pathlib.Path, member: str) -> pathlib.Path:
    return logs / f"{member}.iterations"


@contextlib.asynccontextmanager
async def limited_cluster(name: str, logs: pathlib.Path) -> AsyncIterator[System]:
    """Runs `CHECKOUT`, `ETCD` or the Oarlock of a commit. The members' logs and long iterations are kept in `logs`."""
    async with contextlib.AsyncExitStack() as stack:
        if name != ETCD and not name.startswith(releases.V0_3_0):
            limits = {member: stack.enter_context(memory_limit(member, MEMBER_BYTES)) for member in MEMBERS}
        else:
            host_bytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
            limits = dict.fromkeys(MEMBERS, stack.enter_context(memory_limit("all", int(SHARE_OF_HOST * host_bytes))))
        if name == ETCD:
            system = await stack.enter_async_context(running(functools.partial(LimitedEtcd, limits[MEMBERS[0]])))
        else:
            commands = {
                member: [*limit.wrapper, *_python(name), str(LOOP_TIMER), str(iterations_file(logs, member))]
                for member, limit in limits.items()
            }
            system = await stack.enter_async_context(running(functools.partial(LimitedOarlock, commands)))
        for member in MEMBERS:
            stack.callback(shutil.copy, system.directory(member).with_suffix(".log"), logs)
        yield system


@functools.cache
def _python(name: str) -> tuple[str, ...]:
    if name == CHECKOUT:
        compile_sources()
        return (sys.executable,)
    return python_at(name)
