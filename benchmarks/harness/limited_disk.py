"""Provides a file system on a disk of limited speed. It requires root, FUSE and loop devices.

The limit is below the file system, in the file that backs a loop device. It therefore applies to every program, and
also to page faults, the journal and the kernel's write-back, which the limits of a cgroup v1 exempt.
"""

import contextlib
import math
import mmap
import os
import pathlib
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from benchmarks.harness import limited_file
from benchmarks.harness.clusters import DATA
from benchmarks.harness.processes import prioritize
from tests.chaos.commands import run

from oarlock.base import system

QUEUE = {
    "scheduler": "none",
    "nr_requests": 32,
    "max_sectors_kb": limited_file.MAX_REQUEST_BYTES >> 10,
    "read_ahead_kb": 512,
}
PAGE, MIB = 4096, 1 << 20
CALIBRATION_MIB, CALIBRATION_REQUESTS, CALIBRATION_THREADS = 128, 2000, 4
# This script waits until its input is closed. It finds the directory only if the benchmark could not remove it.
CLEAN_UP = """read _; cd "$0" || exit; mountpoint -q disk && fsfreeze --unfreeze disk
umount --lazy disk; umount --lazy image; rm image; rmdir disk "$0"
"""
EXT4, XFS, EXT4_WITHOUT_JOURNAL = "ext4", "XFS", "ext4 without a journal"
MAKE = {
    EXT4: ("mkfs.ext4", "-q", "-F", "-m", "0", "-E", "lazy_journal_init=1"),
    XFS: ("mkfs.xfs", "-q", "-f"),
    EXT4_WITHOUT_JOURNAL: ("mkfs.ext4", "-q", "-F", "-m", "0", "-O", "^has_journal"),
}


@dataclass(frozen=True)
class Model:
    iops: float = math.inf
    bytes_per_second: float = math.inf
    flush_seconds: float = 0
    file_system: str = EXT4  # With a journal, a sync takes one flush or two, depending on how its file was allocated.


CLOUD_VOLUME = Model(iops=3000, bytes_per_second=125_000_000)  # It has no volatile cache, so a flush costs nothing.


@dataclass(frozen=True)
class Counters:
    """The kernel's statistics of a disk."""

    flushes: int
    flush_seconds: float  # the total of all finished flushes
    requests_in_flight: int


@dataclass(frozen=True)
class Disk:
    root: pathlib.Path
    model: Model
    server: subprocess.Popen[bytes]

    @property
    def server_pid(self) -> int:
        return self.server.pid

    @contextlib.contextmanager
    def slowed(self, flush_seconds: float, jitter: float = 0) -> Iterator[None]:
        """Changes the time of a flush, which varies by the share `jitter`. With `math.inf`, all I/O hangs."""
        assert self.server.stdin is not None
        try:
            self.server.stdin.write(f"{flush_seconds} {jitter}\n".encode())
            yield
        finally:
            self.server.stdin.write(f"{self.model.flush_seconds} 0\n".encode())

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Blocks every change of the file system, as a volume snapshot does."""
        assert self.root.is_mount(), "fsfreeze would otherwise freeze the host's file system"
        run("fsfreeze", "--freeze", self.root)
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", self.root)  # This fails unless the file system is still frozen.

    def counters(self) -> Counters:
        device = self.root.stat().st_dev
        fields = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        return Counters(int(fields[15]), int(fields[16]) / 1000, int(fields[8]))


@contextlib.contextmanager
def mounted() -> Iterator[pathlib.Path]:
    """Yields the root of an empty file system with the speed of a basic cloud volume."""
    with attached(CLOUD_VOLUME) as disk:
        yield disk.root


@contextlib.contextmanager
def attached(model: Model) -> Iterator[Disk]:
    """Yields a disk with an empty file system, which is almost as large as the free space of the host's disk."""
    with _temporary_directory() as directory, contextlib.ExitStack() as stack:
        image, root = directory / "image", directory / "disk"
        root.mkdir()
        size_bytes = shutil.disk_usage(DATA).free * 9 // 10 // MIB * MIB
        server = stack.enter_context(_limited_image(image, size_bytes, model))
        device = pathlib.Path(run("losetup", "--find", "--show", "--direct-io=on", image).strip())
        stack.enter_context(device.open("rb"))
        run("losetup", "--detach", device)  # The kernel defers this until the device is closed and unmounted.
        for name, value in QUEUE.items():
            setting = pathlib.Path("/sys/block", device.name, "queue", name)
            previous = setting.read_text().rpartition("[")[2].partition("]")[0]  # The scheduler is in brackets.
            setting.write_text(str(value))
            stack.callback(setting.write_text, previous)  # The device keeps its settings for its next user.
        run("mount", "-o", "defaults" if model.file_system == XFS else "noinit_itable", device, root)
        # The child of a killed member may still have a file open. Otherwise, even a lazy unmount waits for the disk.
        stack.callback(run, "umount", "--lazy", root, seconds=300)
        yield Disk(root, model, server)


@contextlib.contextmanager
def _temporary_directory() -> Iterator[pathlib.Path]:
    """Yields a directory for one disk. The directory and its mounts are removed even if this process is killed."""
    DATA.mkdir(parents=True, exist_ok=True)
    directory = tempfile.TemporaryDirectory(prefix="limited-", dir=DATA)
    command = ["sh", "-c", CLEAN_UP, directory.name]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, start_new_session=True), directory:
        yield pathlib.Path(directory.name)


@contextlib.contextmanager
def _limited_image(image: pathlib.Path, size_bytes: int, model: Model) -> Iterator[subprocess.Popen[bytes]]:
    """Formats `image` at full speed, mounts a limited view of the file over it, and yields the server's process."""
    with image.open("w+b") as backing, open("/dev/fuse", "r+b", buffering=0) as fuse:
        backing.truncate(size_bytes)
        run(*MAKE[model.file_system], image, seconds=120)
        descriptors = fuse.fileno(), backing.fileno()
        options = f"fd={fuse.fileno()},rootmode=100000,user_id=0,group_id=0"
        mount = ["mount", "--internal-only", "--no-mtab", "-t", "fuse", "-o", options, "limited", image]
        subprocess.run(mount, pass_fds=descriptors, check=True, timeout=20)
        arguments = map(str, (*descriptors, model.iops, model.bytes_per_second, model.flush_seconds))
        command = [sys.executable, limited_file.__file__, *arguments]
        server = subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0, pass_fds=descriptors)
    try:
        prioritize(server.pid)
        yield server
    finally:
        try:
            run("umount", "--lazy", image)
        finally:
            server.kill()
            server.communicate()


def sync_seconds(directory: pathlib.Path, count: int, size_bytes: int) -> tuple[list[float], list[float]]:
    """Measures `count` sequential writes with fdatasync in preallocated space, and then the same number over them."""
    durations = []
    with tempfile.NamedTemporaryFile(dir=directory) as file:
        os.posix_fallocate(file.fileno(), 0, count * size_bytes)
        for number in range(2 * count):
            data, started_at = os.urandom(size_bytes), time.perf_counter()
            os.pwrite(file.fileno(), data, number % count * size_bytes)
            os.fdatasync(file.fileno())
            durations.append(time.perf_counter() - started_at)
    return durations[:count], durations[count:]


def calibrate(directory: pathlib.Path) -> dict[str, float]:
    """Measures the disk that holds `directory`, in about five seconds."""
    with tempfile.NamedTemporaryFile(dir=directory) as file, contextlib.ExitStack() as stack:
        cached, direct = file.fileno(), os.open(file.name, os.O_RDWR | os.O_DIRECT)
        stack.callback(os.close, direct)
        chunk, page = os.urandom(MIB), mmap.mmap(-1, PAGE)  # Direct I/O needs an aligned buffer.
        offsets = random.Random(0).sample(range(0, CALIBRATION_MIB * MIB, PAGE), CALIBRATION_REQUESTS)

        def sequential(transfer: Callable[[int], object]) -> float:
            started_at = time.monotonic()
            for number in range(CALIBRATION_MIB):
                transfer(number * MIB)
            os.fsync(cached)
            elapsed = time.monotonic() - started_at
            os.posix_fadvise(cached, 0, 0, os.POSIX_FADV_DONTNEED)
            return CALIBRATION_MIB * MIB / 1e6 / elapsed

        def scattered(transfer: Callable[[int], object], threads: int = CALIBRATION_THREADS) -> float:
            started_at = time.monotonic()
            with ThreadPoolExecutor(threads) as pool:
                list(pool.map(transfer, offsets))
            return len(offsets) / (time.monotonic() - started_at)

        return {
            "Buffered sequential writes, MB/s": sequential(lambda at: os.pwrite(cached, chunk, at)),
            "Sequential reads, MB/s": sequential(lambda at: os.pread(cached, MIB, at)),
            "Random reads of 4 KiB per second": scattered(lambda at: os.preadv(direct, [page], at)),
            "Random writes of 4 KiB per second": scattered(lambda at: os.pwritev(direct, [page], at)),
            "Synced writes of 4 KiB per second, one at a time": scattered(
                lambda at: system.write_durably(cached, [page], at), threads=1
            ),
        }
