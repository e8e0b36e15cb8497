"""Runs three members with default settings. Each has its own network namespace, emulated disk and CPU cgroup."""

import contextlib
import functools
import pathlib
import shutil
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from benchmarks import programs
from benchmarks.harness import limited_disk, production
from benchmarks.harness.clusters import NAMES, Etcd, Oarlock, System, compile_sources, running
from benchmarks.harness.commits import python_at
from benchmarks.harness.processes import EXIT_WITH_PARENT
from benchmarks.large_store.systems import CHECKOUT, ETCD, TITLES
from tests.chaos.cgroups import CpuGroup, cpu_group
from tests.chaos.commands import run
from tests.chaos.namespaces import Network
from tests.chaos.scenario import ChaosCluster
from tests.etcd.kubernetes.control_plane import serving_etcd_api

MEMBERS = NAMES[:3]


@dataclass(frozen=True)
class Hardware:
    network: Network
    disks: Mapping[str, limited_disk.Disk]
    cpus: Mapping[str, CpuGroup]

    def wrapper(self, name: str) -> tuple[str, ...]:
        return *EXIT_WITH_PARENT, *self.cpus[name].wrapper


Factory = Callable[[Hardware, pathlib.Path, int], System]


@contextlib.contextmanager
def emulated_hardware(file_system: str) -> Iterator[Hardware]:
    """Moves this thread into the members' network, so call `asyncio.run` inside the block."""
    with Network(*MEMBERS) as network, contextlib.ExitStack() as stack:
        for host in network.hosts.values():  # Some hosts use BBR instead of Linux's default congestion control.
            route = run(*host.wrapper, "ip", "route", "show", "dev", "eth0").split()[0]
            run(*host.wrapper, "ip", "route", "replace", route, "dev", "eth0", "congctl", "cubic")
        model = replace(production.DISK, file_system=file_system)
        disks = {name: stack.enter_context(limited_disk.attached(model)) for name in MEMBERS}
        yield Hardware(network, disks, {name: stack.enter_context(cpu_group(name)) for name in MEMBERS})


class SeparatedEtcd(Etcd):
    options = ()

    def __init__(self, program: programs.Program, hardware: Hardware, root: pathlib.Path, members: int) -> None:
        super().__init__(program, root, members)
        self._hardware = hardware

    def start(self, name: str) -> None:
        self._wrapper = (*self._hardware.network.hosts[name].wrapper, *self._hardware.wrapper(name))
        super().start(name)

    def _origin_of(self, name: str) -> str:
        return f"http://{self._hardware.network.hosts[name].address}"


class SeparatedOarlock(Oarlock):
    def __init__(self, command: Sequence[str], hardware: Hardware, root: pathlib.Path, members: int) -> None:
        self.names = NAMES[:members]
        self.cluster = cluster = ChaosCluster(root, (), hardware.network, {})
        cluster.python, cluster.wrappers = command, {name: hardware.wrapper(name) for name in self.names}

    async def begin(self) -> None:
        await super().begin()
        await serving_etcd_api(self.cluster)


def factory_of(name: str) -> Factory:
    """Builds `CHECKOUT`, `ETCD` or the Oarlock of a commit. A build may need the host's network."""
    if name == ETCD:
        return functools.partial(SeparatedEtcd, programs.Program(TITLES[ETCD], programs.build()))
    if name == CHECKOUT:
        compile_sources()
    return functools.partial(SeparatedOarlock, (sys.executable,) if name == CHECKOUT else python_at(name))


@contextlib.asynccontextmanager
async def cluster_on(hardware: Hardware, factory: Factory, logs: pathlib.Path) -> AsyncIterator[System]:
    """Runs a new cluster. The members log to the host's disk, and their logs are kept in `logs`."""

    def make(root: pathlib.Path, members: int) -> System:
        for name, disk in hardware.disks.items():
            (disk.root / name).mkdir(mode=0o700)
            (root / name).symlink_to(disk.root / name)
        return factory(hardware, root, members)

    async with running(make, len(MEMBERS)) as system:
        yield system
        for name in MEMBERS:
            shutil.copy(system.directory(name).with_suffix(".log"), logs)
