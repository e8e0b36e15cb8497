"""Runs Oarlock or etcd with mutual TLS, a round trip of about 1 ms and a sync of about 2 ms.

    with production.profile() as profile:
        asyncio.run(measure(profile))   # This coroutine uses `async with profile.running(factory) as system`.

The delays are below the sockets and the file system, and each member has its own disk. Build all programs first,
because only loopback addresses are reachable inside the block.

In the distant variant, a round trip between members takes 20 ms, and clients have no delay.
"""

import contextlib
import datetime
import os
import pathlib
import shutil
import statistics
import tempfile
import urllib.parse
from collections.abc import AsyncIterator, Iterator, Sequence

from benchmarks.harness import clusters, delayed_network, limited_disk
from benchmarks.harness.clusters import DATA, ClusterFactory, Network, System
from benchmarks.harness.processes import cpu_seconds

from oarlock.cli.dev.ca import DevCa
from oarlock.tls import TlsFiles

# Both delays leave some time for the work of the kernel and the emulation.
ONE_WAY_MICROSECONDS, DISTANT_ONE_WAY_MICROSECONDS = 470, 9970
DISK = limited_disk.Model(flush_seconds=0.0018, file_system=limited_disk.EXT4_WITHOUT_JOURNAL)
CALIBRATION_BYTES = 5 << 10
PROGRAMS = ("gcc", "ip", "losetup", "mkfs.ext4", "setpriv")
DEVICES = ("/dev/net/tun", "/dev/fuse", "/dev/loop-control")


class Profile:
    def __init__(self, network: Network, relay_pid: int, *, is_distant: bool) -> None:
        self.network, self._is_distant = network, is_distant
        self._emulation_pids = {relay_pid}

    @contextlib.asynccontextmanager
    async def running(self, make: ClusterFactory, members: int = 3) -> AsyncIterator[System]:
        """Works like `clusters.running`. Clients need the certificate in `system.client_flags`."""

        def make_in_profile(root: pathlib.Path, count: int) -> System:
            system = make(root, count)
            system.use_network(self.network)
            for name in system.names:
                disk = disks.enter_context(limited_disk.attached(DISK))
                self._emulation_pids.add(disk.server_pid)
                disks.callback(self._emulation_pids.remove, disk.server_pid)
                (disk.root / name).mkdir(mode=0o700)
                (root / name).symlink_to(disk.root / name)
            return system

        with contextlib.ExitStack() as disks:
            async with clusters.running(make_in_profile, members) as system:
                for name in system.names if self._is_distant else ():
                    delayed_network.exempt(urllib.parse.urlsplit(system.url(name)).port or 0)
                yield system

    def emulation_cpu_seconds(self) -> float:
        """Returns the CPU time of the packet relay and of the disk servers of all running clusters."""
        return sum(map(cpu_seconds, self._emulation_pids))

    def calibrate(self, count: int = 500) -> str:
        """Measures the network and a new disk in a few seconds, and describes them in a Markdown list item."""
        round_trips = delayed_network.round_trip_seconds(count, CALIBRATION_BYTES)
        with limited_disk.attached(DISK) as disk:
            appends, overwrites = limited_disk.sync_seconds(disk.root, count, CALIBRATION_BYTES)
        return (
            f"* Production profile: a round trip takes {_percentiles(round_trips)}. A write of"
            f" {CALIBRATION_BYTES >> 10} KiB with `fdatasync` takes {_percentiles(appends)} in preallocated space,"
            f" and {_percentiles(overwrites)} over existing data."
        )


def missing_requirements() -> list[str]:
    missing = [f"the program {name}" for name in PROGRAMS if not shutil.which(name)]
    missing += [f"the device {name}" for name in DEVICES if not os.path.exists(name)]
    return missing if os.geteuid() == 0 else ["root", *missing]


@contextlib.contextmanager
def profile(*, is_distant: bool = False) -> Iterator[Profile]:
    """Moves this thread, and the threads and processes that it then starts, into the delayed network."""
    DATA.mkdir(parents=True, exist_ok=True)
    delay = DISTANT_ONE_WAY_MICROSECONDS if is_distant else ONE_WAY_MICROSECONDS
    with tempfile.TemporaryDirectory(dir=DATA) as directory, delayed_network.entered(delay) as relay_pid:
        member, client = (_issue_with_new_ca(pathlib.Path(directory, name)) for name in ("member", "client"))
        yield Profile(Network(delayed_network.HOST, member, client), relay_pid, is_distant=is_distant)


def _issue_with_new_ca(directory: pathlib.Path) -> TlsFiles:
    directory.mkdir()
    ca = DevCa(directory, datetime.datetime.now(datetime.UTC), f"{directory.name} CA")
    return ca.issue(directory.name, [delayed_network.HOST])


def _percentiles(seconds: Sequence[float]) -> str:
    percentiles = statistics.quantiles(seconds, n=100, method="inclusive")
    return f"{percentiles[49] * 1000:.2f} ms (p50) and {percentiles[98] * 1000:.2f} ms (p99)"
