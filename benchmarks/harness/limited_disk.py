"""Provides an ext4 file system with the speed of a basic cloud volume. It requires root, FUSE and loop devices.

The limit is below the file system, in the file that backs a loop device. It therefore applies to every program, and
also to page faults, the journal and the kernel's write-back, which the limits of a cgroup v1 exempt.
"""

from __future__ import annotations

import contextlib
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

from benchmarks.harness import limited_file
from benchmarks.harness.clusters import DATA
from tests.chaos.commands import run

IOPS, BYTES_PER_SECOND = 3000, 125_000_000
QUEUE = {
    "scheduler": "none",
    "nr_requests": 32,
    "max_sectors_kb": limited_file.MAX_REQUEST_BYTES >> 10,
    "read_ahead_kb": 512,
}
PAGE, MIB = 4096, 1 << 20
CALIBRATION_MIB, CALIBRATION_REQUESTS, CALIBRATION_THREADS = 128, 2000, 4


@contextlib.contextmanager
def mounted() -> Iterator[pathlib.Path]:
    """Yields the root of an empty file system, which is almost as large as the free space of the host's disk."""
    DATA.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="limited-", dir=DATA)))
        image, root = directory / "image", directory / "disk"
        root.mkdir()
        stack.enter_context(_limited_image(image, shutil.disk_usage(DATA).free * 9 // 10 // MIB * MIB))
        device = pathlib.Path(run("losetup", "--find", "--show", "--direct-io=on", image).strip())
        stack.callback(run, "losetup", "--detach", device)
        for name, value in QUEUE.items():
            setting = pathlib.Path("/sys/block", device.name, "queue", name)
            previous = setting.read_text().rpartition("[")[2].partition("]")[0]  # The scheduler is in brackets.
            setting.write_text(str(value))
            stack.callback(setting.write_text, previous)  # The device keeps its settings for its next user.
        run("mount", "-o", "noinit_itable", device, root)
        # The child of a killed member may still have a file open. Otherwise, even a lazy unmount waits for the disk.
        stack.callback(run, "umount", "--lazy", root, seconds=300)
        yield root


@contextlib.contextmanager
def _limited_image(image: pathlib.Path, size_bytes: int) -> Iterator[None]:
    """Formats `image` at full speed, and then mounts a limited view of the file over it."""
    with image.open("w+b") as backing, open("/dev/fuse", "r+b", buffering=0) as fuse:
        backing.truncate(size_bytes)
        run("mkfs.ext4", "-q", "-F", "-m", "0", "-E", "lazy_journal_init=1", image, seconds=120)
        descriptors = fuse.fileno(), backing.fileno()
        options = f"fd={fuse.fileno()},rootmode=100000,user_id=0,group_id=0"
        mount = ["mount", "--internal-only", "--no-mtab", "-t", "fuse", "-o", options, "limited", image]
        subprocess.run(mount, pass_fds=descriptors, check=True, timeout=20)
        arguments = map(str, (*descriptors, IOPS, BYTES_PER_SECOND))
        server = subprocess.Popen([sys.executable, limited_file.__file__, *arguments], pass_fds=descriptors)
    try:
        with contextlib.suppress(PermissionError):  # A real disk does not wait for a free core.
            os.setpriority(os.PRIO_PROCESS, server.pid, -15)
        yield
    finally:
        try:
            run("umount", "--lazy", image)
        finally:
            server.kill()
            server.wait()


def calibrate(directory: pathlib.Path) -> dict[str, float]:
    """Measures the disk that holds `directory`, in about five seconds."""
    with tempfile.NamedTemporaryFile(dir=directory) as file, contextlib.ExitStack() as stack:
        cached, direct = file.fileno(), os.open(file.name, os.O_RDWR | os.O_DIRECT)
        stack.callback(os.close, direct)
        chunk, page = os.urandom(MIB), mmap.mmap(-1, PAGE)  # Direct I/O needs an aligned buffer.
        offsets = random.Random(0).sample(range(0, CALIBRATION_MIB * MIB, PAGE), CALIBRATION_REQUESTS)

        def sequential(transfer: Callable[[int], object]) -> float:
            began = time.monotonic()
            for number in range(CALIBRATION_MIB):
                transfer(number * MIB)
            os.fsync(cached)
            elapsed = time.monotonic() - began
            os.posix_fadvise(cached, 0, 0, os.POSIX_FADV_DONTNEED)
            return CALIBRATION_MIB * MIB / 1e6 / elapsed

        def scattered(transfer: Callable[[int], object], threads: int = CALIBRATION_THREADS) -> float:
            began = time.monotonic()
            with ThreadPoolExecutor(threads) as pool:
                list(pool.map(transfer, offsets))
            return len(offsets) / (time.monotonic() - began)

        return {
            "Buffered sequential writes, MB/s": sequential(lambda at: os.pwrite(cached, chunk, at)),
            "Sequential reads, MB/s": sequential(lambda at: os.pread(cached, MIB, at)),
            "Random reads of 4 KiB per second": scattered(lambda at: os.preadv(direct, [page], at)),
            "Random writes of 4 KiB per second": scattered(lambda at: os.pwritev(direct, [page], at)),
            "Synced writes of 4 KiB per second, one at a time": scattered(
                lambda at: os.pwritev(cached, [page], at, os.RWF_DSYNC), threads=1
            ),
        }
