"""Provides small file systems on loop devices that can lose power, hang, fill up and slow down.

The kernel injects these faults into a real file system, so the member runs unmodified. `close` cleans up a disk in any
state. The name of each mount point contains the test's process ID.
"""

import contextlib
import errno
import fcntl
import mmap
import os
import pathlib
import shutil
import struct
import time
from collections.abc import Iterator
from typing import Self

from tests.chaos.commands import CommandFailed, run

from oarlock.base import system

EXT4_IOC_SHUTDOWN = 0x8004587D
LOOP_SET_STATUS64, LOOP_GET_STATUS64 = 0x4C04, 0x4C05
NOLOGFLUSH = 2  # Discards the unwritten part of the journal, as a power loss does.
BLKIO = pathlib.Path("/sys/fs/cgroup/blkio")
MIB = 1 << 20
MAKE = {"ext4": ("mkfs.ext4", "-q", "-F", "-m", "0"), "xfs": ("mkfs.xfs", "-q", "-f"), "btrfs": ("mkfs.btrfs", "-q")}


class Disk:
    """A file system of `mebibytes`, mounted at `mount_point` between `__enter__` and `close`."""

    def __init__(self, root: pathlib.Path, name: str, *, mebibytes: int = 320, kind: str = "ext4") -> None:
        self.name = name
        self._kind = kind
        self._size = mebibytes
        self._image = root / f"{name}.image"
        self.mount_point = root / f"disk-{name}-{os.getpid()}"
        self._frozen = False
        self._group: pathlib.Path | None = None
        self._filler = self.mount_point / "filler"

    def __enter__(self) -> Self:
        self.mount_point.mkdir()
        with self._image.open("wb") as image:
            image.truncate(self._size * MIB)
        run(*MAKE[self._kind], self._image)
        self.mount()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Removes the disk. Processes with open files on it must have exited, which requires a thawed disk."""
        self.thaw()
        self.throttle_off()
        if os.path.ismount(self.mount_point):
            try:
                self.unmount()
            except CommandFailed:
                run("umount", "--lazy", self.mount_point)
                raise
        self._image.unlink(missing_ok=True)

    def mount(self) -> None:
        run("mount", "-o", "loop", self._image, self.mount_point)  # umount frees the loop device too

    def unmount(self) -> None:
        """Unmounts the disk in all mount namespaces.

        A container that starts on the same host copies every mount. Such a copy would keep the file system alive, and
        `mount` would attach it again without power. Removing the mount point detaches the copies.
        """
        end = time.monotonic() + 5
        while True:
            try:
                run("umount", self.mount_point)
                break
            except CommandFailed:  # The files of a killed process are closed shortly after it exits.
                if time.monotonic() > end:
                    raise
                time.sleep(0.05)
        self.mount_point.rmdir()
        self.mount_point.mkdir()

    # .. power ..

    def lose_power(self) -> None:
        """Makes all further writes fail. Unsynced data is missing after the disk is mounted again."""
        handle = os.open(self.mount_point, os.O_RDONLY)
        try:
            fcntl.ioctl(handle, EXT4_IOC_SHUTDOWN, struct.pack("I", NOLOGFLUSH))
        finally:
            os.close(handle)

    def refuses_writes(self) -> bool:
        """Returns whether a write fails with EIO."""
        try:
            with (self.mount_point / "probe").open("wb") as probe:
                probe.write(b"x")
                probe.flush()
                os.fsync(probe.fileno())
        except OSError as error:
            return error.errno == errno.EIO
        return False

    # .. read errors ..

    def make_unreadable(self, path: pathlib.Path, offset: int) -> None:
        """Makes one block of a file on btrfs fail its checksum."""
        start = offset - offset % mmap.PAGESIZE
        run("fallocate", "-p", "-o", str(start), "-l", str(mmap.PAGESIZE), path)  # This unmaps it in all processes.
        with path.open("r+b", buffering=0) as file, self._image.open("r+b") as device:
            os.pwrite(file.fileno(), mark := os.urandom(mmap.PAGESIZE), start)  # Other files may have the same content.
            run("sync", "-f", path)
            with mmap.mmap(device.fileno(), 0) as image:
                image[image.find(mark)] ^= 1
            system.evict(file.fileno(), 0)
            try:
                os.pread(file.fileno(), 1, offset)
            except OSError as error:
                if error.errno == errno.EIO:
                    return
        raise AssertionError(f"byte {offset} of {path} does not give EIO")

    def detach(self, uncached: list[pathlib.Path]) -> None:
        """Makes all I/O of the device fail until `attach` is called, and evicts files from the page cache."""
        run("sync", "-f", self.mount_point)
        for path in uncached:
            with path.open("rb") as file:
                system.evict(file.fileno(), 0)
        self._limit_device(512)

    def attach(self) -> None:
        self._limit_device(0)
        self.unmount()
        self.mount()

    def _limit_device(self, size_bytes: int) -> None:
        (name,) = run("losetup", "-n", "-O", "NAME", "-j", self._image).split()
        with open(name, "rb") as device:
            status = bytearray(fcntl.ioctl(device, LOOP_GET_STATUS64, bytes(232)))
            struct.pack_into("=Q", status, 32, size_bytes)  # the field `lo_sizelimit`, in which 0 means no limit
            fcntl.ioctl(device, LOOP_SET_STATUS64, bytes(status))

    # .. hanging ..

    def freeze(self) -> None:
        """Blocks all writes until `thaw` is called. Even SIGKILL does not end a blocked process."""
        run("fsfreeze", "-f", self.mount_point)
        self._frozen = True

    def thaw(self) -> None:
        if self._frozen:
            run("fsfreeze", "-u", self.mount_point)
            self._frozen = False

    # .. filling ..

    def fill(self, leave_bytes: int = 0) -> None:
        """Fills the disk until only about `leave_bytes` are free."""
        handle = os.open(self._filler, os.O_CREAT | os.O_RDWR, 0o600)
        size = 0
        try:
            for step in (8 * MIB, MIB, 64 << 10, 4096):
                with contextlib.suppress(OSError):
                    while self.free_bytes - step >= leave_bytes:
                        os.posix_fallocate(handle, size, step)
                        size += step
        finally:
            os.close(handle)

    def grow(self, mebibytes: int) -> None:
        """Expands the mounted disk, as Kubernetes expands a volume.

        This supports only XFS, because resizing ext4 needs a capability that some hosts lack.
        """
        with self._image.open("r+b") as image:
            image.truncate(mebibytes * MIB)
        (device,) = run("losetup", "-n", "-O", "NAME", "-j", self._image).split()
        run("losetup", "-c", device)
        run("xfs_growfs", self.mount_point)

    def free(self) -> None:
        self._filler.unlink(missing_ok=True)

    @property
    def free_bytes(self) -> int:
        return shutil.disk_usage(self.mount_point).free

    # .. slowness ..

    def throttle(self, pid: int, *, writes_per_second: int = 0, bytes_per_second: int = 0) -> None:
        """Limits the process's write rate on this disk with cgroup v1's blkio controller. Zero means no limit."""
        if self._group is None:
            self._group = BLKIO / f"oarlock-chaos-{os.getpid()}-{self.name}"
            self._group.mkdir()
        device = run("findmnt", "-n", "-o", "MAJ:MIN", self.mount_point).strip()
        (self._group / "blkio.throttle.write_iops_device").write_text(f"{device} {writes_per_second}")
        (self._group / "blkio.throttle.write_bps_device").write_text(f"{device} {bytes_per_second}")
        (self._group / "cgroup.procs").write_text(str(pid))

    def throttle_off(self) -> None:
        if self._group is not None:
            for pid in (self._group / "cgroup.procs").read_text().split():
                with contextlib.suppress(ProcessLookupError):
                    (BLKIO / "cgroup.procs").write_text(pid)
            self._group.rmdir()
            self._group = None


@contextlib.contextmanager
def disks(root: pathlib.Path, *names: str, kind: str = "ext4", mebibytes: int = 320) -> Iterator[dict[str, Disk]]:
    with contextlib.ExitStack() as stack:
        made = (Disk(root, name, kind=kind, mebibytes=mebibytes) for name in names)
        yield {disk.name: stack.enter_context(disk) for disk in made}


def can_throttle() -> bool:
    return (BLKIO / "blkio.throttle.write_iops_device").exists()
