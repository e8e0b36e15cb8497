"""Wraps the operating system calls that differ between platforms, Python builds, kernels and file systems.

* No other module makes these calls (see `banned-api` in pyproject.toml). This module imports nothing else from Oarlock.
* The module tests whether a call is available, and never infers that from the platform's name. For example, conda's
  Python on Linux lacks some calls that the kernel supports. A sandbox or a file system can also reject a call that
  Python provides.
* A fallback is used only if a call is missing or unsupported. An I/O error is always raised to the caller. Retrying
  with a fallback would be unsafe, because a second sync can report success even though the first sync lost data. See
  safety rule 5 (disk failures and full disks).
"""

import contextlib
import errno
import fcntl
import functools
import math
import mmap
import os
import resource
import signal
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path, PurePosixPath

COPY_CHUNK_BYTES = 16 << 20
MAX_BUFFERS = 512  # in one vectored write; IOV_MAX is 1024 on Linux and macOS

# ENOTSUP and EOPNOTSUPP are different numbers on macOS.
_UNSUPPORTED = frozenset((errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY))
_UNAVAILABLE = _UNSUPPORTED | {errno.EPERM}  # Seccomp filters return EPERM for calls that they do not know.
_NO_KERNEL_COPY = _UNAVAILABLE | {errno.EXDEV, errno.EACCES}
_TCP_INFO = struct.Struct("B43xI4xI")  # tcpi_state, tcpi_last_data_sent and tcpi_last_data_recv of Linux
_TCP_CLOSE, _TCP_CLOSE_WAIT = 7, 8
_SIOCOUTQNSD = 0x894B  # from linux/sockios.h

# These two features are detected only once, because every append to the log needs them.
_HAS_PWRITEV = hasattr(os, "pwritev")
_RWF_DSYNC: int = getattr(os, "RWF_DSYNC", 0)

_ZEROS_BYTES = 1 << 20
_ADVICE_BYTES = 128 << 10  # Linux ignores the part of a request that exceeds the device's read-ahead.
_MADV_NORMAL, _MADV_RANDOM = 0, 1
_MAP_FIXED = 0x10
_SYNC_FILE_RANGE_WRITE = 2
_FALLOC_FL_KEEP_SIZE = 1
_PR_SET_CHILD_SUBREAPER = 36
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3


# -- Durability -------------------------------------------------------------------------------------------------------


def sync(handle: int) -> bool:
    """Makes the contents and all metadata of an open file or directory durable. Raises OSError.

    On macOS, `fsync` leaves the data in the drive's cache, and only F_FULLFSYNC flushes it. Returns False if the file
    system rejects F_FULLFSYNC, as SMB shares do. The data has then been synced with `fsync`.
    """
    if not hasattr(fcntl, "F_FULLFSYNC"):
        os.fsync(handle)
        return True
    try:
        fcntl.fcntl(handle, fcntl.F_FULLFSYNC)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        os.fsync(handle)
        return False
    return True


def sync_data(handle: int) -> bool:
    """Works like `sync`, but may skip metadata that is not needed to read the contents, such as timestamps."""
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        try:
            os.fdatasync(handle)
        except OSError as error:
            if error.errno != errno.ENOSYS:
                raise
        else:
            return True
    return sync(handle)


def sync_directory(path: Path, opener: Callable[[Path, int], int] = os.open) -> None:
    """Syncs a directory, so that the creation, renaming or removal of its files is durable. Raises OSError."""
    handle = opener(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync(handle)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        reason = "the file system cannot sync directories, so files could be lost in a power failure; use a local disk"
        raise OSError(error.errno, reason, str(path)) from error
    finally:
        os.close(handle)


def write(handle: int, buffers: Sequence[bytes], offset: int) -> None:
    """Writes all buffers at `offset`, without syncing them. Raises OSError."""
    if not (_HAS_PWRITEV and _write_vectored(handle, buffers, offset, 0)):
        rest = memoryview(b"".join(buffers))
        while rest:
            written = os.pwrite(handle, rest, offset)
            rest, offset = rest[written:], offset + written


def write_durably(handle: int, buffers: Sequence[bytes], offset: int) -> None:
    """Writes all buffers at `offset` and makes them durable. Raises OSError."""
    # A single system call is preferred. With two calls, the thread would wait for the GIL between write and sync.
    if not (_RWF_DSYNC and len(buffers) <= MAX_BUFFERS and _write_vectored(handle, buffers, offset, _RWF_DSYNC)):
        write(handle, buffers, offset)
        sync_data(handle)


def _write_vectored(handle: int, buffers: Sequence[bytes], offset: int, flags: int) -> bool:
    """Writes with `pwritev`.

    Returns False if `pwritev` or `flags` is unavailable. The caller must then write all of the data with a different
    system call.
    """
    try:
        for start in range(0, len(buffers), MAX_BUFFERS):
            group = buffers[start : start + MAX_BUFFERS]
            want = sum(map(len, group))
            written = os.pwritev(handle, group, offset, flags)
            if written < want:  # Signals, quotas and the kernel's limit of 2 GiB cut a write short.
                rest = memoryview(b"".join(group))
                while written < want:
                    written += os.pwritev(handle, [rest[written:]], offset + written, flags)
            offset += want
    except NotImplementedError:  # Python was built with a C library that has no pwritev2.
        return False
    except OSError as error:
        if error.errno not in _UNAVAILABLE:
            raise
        return False
    return True


def start_writeback(handle: int, length: int, offset: int) -> None:
    """Asks the kernel to start writing a part of a file to disk. This is a hint; the next sync reports any error."""
    # posix_fadvise is not used, because it would also drop the pages that are already clean.
    if (sync_file_range := _libc_function("sync_file_range")) is not None:
        import ctypes

        sync_file_range(handle, ctypes.c_int64(offset), ctypes.c_int64(length), _SYNC_FILE_RANGE_WRITE)


# -- Files ------------------------------------------------------------------------------------------------------------


def allocate_ahead(handle: int, length: int) -> None:
    """Tries to allocate `length` bytes of disk space beyond the end of a file, without changing its size or contents.

    Another thread may write to the file at the same time. This is a hint, so a failure to allocate is ignored.
    """
    status = os.fstat(handle)
    if length and status.st_blocks * 512 < status.st_size + length:
        fallocate = _libc_function("fallocate64") or _libc_function("fallocate")  # musl has only the second name.
        if fallocate is not None:
            import ctypes

            fallocate(handle, _FALLOC_FL_KEEP_SIZE, ctypes.c_int64(status.st_size), ctypes.c_int64(length))


def allocate(handle: int, length: int) -> None:
    """Extends a file to `length` bytes of allocated disk space. Its contents are kept, and zeros fill the rest."""
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(handle, 0, length)
        except OSError as error:
            if error.errno not in _UNAVAILABLE:
                raise
        else:
            return
    zeros = bytes(min(length, _ZEROS_BYTES))  # ftruncate would make a sparse file, which reserves nothing.
    before = os.fstat(handle).st_size
    try:
        for offset in range(before, length, _ZEROS_BYTES):
            write(handle, (zeros[: length - offset],), offset)
    except OSError:
        with contextlib.suppress(OSError):  # A failed allocation must not keep the last free space of the disk.
            os.ftruncate(handle, before)
        raise


def copy_in_kernel(source: int, destination: int, size: int) -> bool:
    """Copies `size` bytes, as a reflink if the file system supports that. Raises OSError if the disk fails or is full.

    Returns False if the kernel cannot copy these files. Some of the data may have been copied by then, so the caller
    must start again.
    """
    if not hasattr(os, "copy_file_range"):
        return False
    remaining = size
    while remaining > 0:
        try:
            copied = os.copy_file_range(source, destination, min(remaining, COPY_CHUNK_BYTES))
        except OSError as error:
            if error.errno in _NO_KERNEL_COPY:
                return False
            raise
        if copied == 0:  # Some file systems copy zero bytes instead of reporting that they cannot copy.
            return False
        remaining -= copied
        evict(source, size - remaining)  # Otherwise the page cache would hold the data twice.
    return True


def start_reading(handle: int, length: int) -> None:
    """Asks the kernel to read the start of a file into the page cache, if the system supports that."""
    advise, will_need = getattr(os, "posix_fadvise", None), getattr(os, "POSIX_FADV_WILLNEED", None)
    if advise is not None and will_need is not None:
        with contextlib.suppress(OSError):
            for offset in range(0, length, _ADVICE_BYTES):
                advise(handle, offset, _ADVICE_BYTES, will_need)


def set_read_ahead(path: Path, *, enabled: bool) -> None:
    """Switches read-ahead for this process's memory maps of a file. Does nothing without /proc or ctypes."""
    if (madvise := _libc_function("madvise")) is None:
        return
    import ctypes

    for start, length in _maps_of(path):
        madvise(ctypes.c_void_p(start), ctypes.c_size_t(length), _MADV_NORMAL if enabled else _MADV_RANDOM)


def detach_maps(path: Path) -> None:
    """Replaces this process's writable maps of a file with private memory. Does nothing without /proc or ctypes.

    Writes to them then never wait for the file system, and never reach the file. No thread may use them meanwhile.
    """
    if (map_memory := _libc_function("mmap64") or _libc_function("mmap")) is None:
        return
    import ctypes

    access, flags = mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | _MAP_FIXED
    for start, length in _maps_of(path):
        content = ctypes.string_at(start, length)
        map_memory(ctypes.c_void_p(start), ctypes.c_size_t(length), access, flags, -1, ctypes.c_int64(0))
        ctypes.memmove(start, content, length)


def _maps_of(path: Path) -> Iterator[tuple[int, int]]:
    """Yields the address and the length of each memory map of a file."""
    with contextlib.suppress(OSError):
        name = b" " + os.fsencode(path.resolve())
        for line in Path("/proc/self/maps").read_bytes().splitlines():
            if line.endswith(name):
                start, end = (int(address, 16) for address in line.split()[0].split(b"-"))
                yield start, end - start


def transferred_bytes() -> tuple[int, int] | None:
    """Returns the bytes that this process has read from disks and passed to write calls, or None without /proc."""
    try:
        counters = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
        return int(counters["read_bytes"]), int(counters["wchar"])
    except OSError, KeyError, ValueError:
        return None


def major_faults() -> int:
    """Returns the number of page faults that waited for a disk, in this thread or, on macOS, in the whole process."""
    return resource.getrusage(getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)).ru_majflt


def thread_cpu_clock() -> int | None:
    """Returns the ID of the clock that measures this thread's CPU time, or None if there is none, as on macOS."""
    clock_of = getattr(time, "pthread_getcpuclockid", None)
    return None if clock_of is None else int(clock_of(threading.get_ident()))


def thread_state(native_thread_id: int) -> tuple[str, int]:
    """Returns the kernel's state of a thread of this process, and its number of major page faults.

    The state is R for a runnable thread, D for a thread that waits for a disk, and empty if it cannot be determined.
    """
    try:
        fields = Path(f"/proc/self/task/{native_thread_id}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:  # For example, the process has no file descriptor left.
        return "", 0
    return fields[0].decode(), int(fields[9])


def evict(handle: int, length: int) -> None:
    """Asks the kernel to drop the start of a file from the page cache, or the whole file if `length` is 0."""
    advise, dont_need = getattr(os, "posix_fadvise", None), getattr(os, "POSIX_FADV_DONTNEED", None)
    if advise is not None and dont_need is not None:
        with contextlib.suppress(OSError):
            advise(handle, 0, length, dont_need)


def lock_file(handle: int) -> None:
    """Locks a file until the handle is closed. Raises BlockingIOError if the file is already locked."""
    fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)


def unlock_file(handle: int) -> None:
    """Ends the lock of `lock_file`, if there is one."""
    fcntl.flock(handle, fcntl.LOCK_UN)


def is_only_handle(handle: int) -> bool:
    """Returns True if the file is not open or mapped anywhere else. Returns False if that cannot be determined."""
    if not (hasattr(fcntl, "F_SETSIG") and hasattr(fcntl, "F_SETLEASE")):
        return False
    try:
        # Opening the file during the lease sends this process a signal. The default signal, SIGIO, would kill it.
        fcntl.fcntl(handle, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_WRLCK)  # Linux grants this lease only if no other handle is open.
        fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError:
        return False
    return True


# -- Sockets ----------------------------------------------------------------------------------------------------------


def keepalive_options(idle_seconds: int, interval_seconds: int, probes: int) -> list[tuple[int, int, int]]:
    """Returns the `setsockopt` arguments that enable TCP keepalive. Options that this system rejects are omitted."""
    idle = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # macOS uses the second name.
    settings = ((idle, idle_seconds), ("TCP_KEEPINTVL", interval_seconds), ("TCP_KEEPCNT", probes))
    options = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)]
    options += [(socket.IPPROTO_TCP, getattr(socket, name), value) for name, value in settings if hasattr(socket, name)]
    try:
        with socket.socket() as probe:
            return [option for option in options if try_socket_option(probe, *option)]
    except OSError:  # The test socket cannot be created without IPv4 or without a free descriptor.
        return options


def try_socket_option(connection: socket.socket, level: int, option: int, value: int) -> bool:
    """Sets a nonessential option. Returns False if the option is rejected, as on macOS after a connection reset."""
    try:
        connection.setsockopt(level, option, value)
    except OSError:
        return False
    return True


def unsent_socket_bytes(fd: int) -> int:
    """Returns how much of a TCP socket's output the kernel has not sent yet, or 0 if it cannot tell, as on macOS."""
    try:
        return int(struct.unpack("i", fcntl.ioctl(fd, _SIOCOUTQNSD, bytes(4)))[0])
    except OSError:
        return 0


def silence_of_closed_socket(connection: socket.socket) -> float | None:
    """Returns the seconds since a TCP socket last carried data, if its peer has closed at least its sending side.

    The result is infinite after a reset. It is None if the socket is open, or if the kernel cannot tell, as on macOS.
    """
    if (option := getattr(socket, "TCP_INFO", None)) is None:
        return None
    try:
        info = connection.getsockopt(socket.IPPROTO_TCP, option, _TCP_INFO.size)
        state, sent_ms, received_ms = _TCP_INFO.unpack(info)
    except OSError, struct.error:
        return None
    return {_TCP_CLOSE: math.inf, _TCP_CLOSE_WAIT: min(sent_ms, received_ms) / 1000}.get(state)


# -- Processes --------------------------------------------------------------------------------------------------------


def raise_open_file_limit(goal: int) -> int:
    """Increases the open file limit toward `goal`, and returns how many files the process may then open."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY:
        goal = min(goal, hard)
    if soft == resource.RLIM_INFINITY:
        return goal
    while goal > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (goal, hard))
        except OSError, ValueError:
            goal //= 2  # macOS reports an unlimited hard limit, but rejects values above kern.maxfilesperproc.
        else:
            return goal
    return soft


def take_notify_socket() -> str:
    """Returns the address for `notify_ready`, or an empty string if no service manager expects a notification.

    The variable is removed, so that neither a child process nor a user's library can notify in this process's place.
    """
    return os.environ.pop("NOTIFY_SOCKET", "")


def notify_ready(address: str, timeout_seconds: float = 30.0) -> None:
    """Reports a successful start, as sd_notify(3) does. Blocks while the receiver's queue is full. Raises OSError."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.settimeout(timeout_seconds)
        sender.connect("\0" + address[1:] if address.startswith("@") else address)  # @ marks an abstract socket.
        sender.send(b"READY=1\n")


def adopt_orphans() -> None:
    """Makes this process the parent of its orphaned descendants, so that it can reap them. Only Linux can do that;
    elsewhere the init process reaps them."""
    if (prctl := _libc_function("prctl")) is not None:
        prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def disable_core_dumps() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))


def initial_environment() -> dict[str, str] | None:
    """Returns the environment variables with which the process was started, or None if the system has no /proc.

    They can differ from `os.environ`, because Python changes some variables during its startup.
    """
    try:
        entries = Path("/proc/self/environ").read_bytes().split(b"\0")
    except OSError:
        return None
    return {name: value for name, _, value in (os.fsdecode(entry).partition("=") for entry in entries if entry)}


def raise_in_thread(thread_id: int, exception: type[BaseException]) -> None:
    """Makes a thread raise `exception` when it next runs Python code. Does nothing if Python is built without
    ctypes."""
    with contextlib.suppress(ImportError, AttributeError):
        import ctypes

        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), ctypes.py_object(exception))


@functools.cache
def _libc_function(name: str) -> Callable[..., int] | None:
    """Looks up a function in the C library.

    Returns None if the library lacks the function, or if Python is linked statically or built without ctypes.
    """
    try:
        import ctypes

        function: Callable[..., int] = getattr(ctypes.CDLL(None), name)
    except ImportError, OSError, AttributeError:
        return None
    return function


def return_freed_memory() -> None:
    """Makes the C allocator return large blocks to the kernel when they are freed. Does nothing without glibc.

    By default, glibc keeps them in the heap of their thread, where neither other threads, child processes nor the page
    cache can use the memory. The price of returning them is a page fault for each page of a new block.
    """
    if (mallopt := _libc_function("mallopt")) is not None:
        mallopt(_M_MMAP_THRESHOLD, 256 << 10)
        mallopt(_M_TRIM_THRESHOLD, 2 << 20)


def trim_heap() -> None:
    """Returns the free pages between the C allocator's small blocks to the kernel. Does nothing without glibc."""
    if (malloc_trim := _libc_function("malloc_trim")) is not None:
        malloc_trim(0)


def usable_cores(cgroup: Path = Path("/sys/fs/cgroup")) -> int:
    """Returns the number of cores that this process may keep busy, given its affinity and its container's CPU limit."""
    get_affinity = getattr(os, "sched_getaffinity", None)
    cores: int = len(get_affinity(0)) if get_affinity else os.cpu_count() or 1
    for names in (("cpu.max",), ("cpu/cpu.cfs_quota_us", "cpu/cpu.cfs_period_us")):  # cgroup v2, and cgroup v1
        with contextlib.suppress(OSError, ValueError):  # Version 2 reports a missing limit as "max".
            quota, period = map(int, " ".join((cgroup / name).read_text() for name in names).split())
            if quota > 0:
                cores = min(cores, max(1, quota // period))
    return cores


def cgroup_files(root: Path, controller: str, v1_name: str, v2_name: str) -> Iterator[Path]:
    """Yields the possible paths of a file in the process's cgroup and its ancestors. Raises OSError or ValueError.

    A container may see its own cgroup at the top of the mount, whatever its path is.
    """
    mount = root / "sys/fs/cgroup"
    for line in (root / "proc/self/cgroup").read_text().splitlines():
        _, controllers, name = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            path = PurePosixPath(name.lstrip("/"))
            for group in (path, *path.parents):
                yield mount / controller / group / v1_name if controllers else mount / group / v2_name


def throttled_seconds(root: Path = Path("/")) -> float | None:
    """Returns for how long a CPU limit has stopped the process's cgroup in total, or None if that is unknown.

    A Pod's cgroup has the same limit as its only container, and causes an arbitrary part of the stops. `cpu.stat` omits
    that part, so the result can be too low before Linux 6.6, which added `cpu.stat.local`.

    The read can wait for a lock in the kernel, so do not call this function on the event loop.
    """
    with contextlib.suppress(OSError, ValueError):
        groups = [file.parent for file in cgroup_files(root, "cpu", "cpu.stat", "cpu.stat")]
        for file in (group / name for group in groups for name in ("cpu.stat.local", "cpu.stat")):
            with contextlib.suppress(FileNotFoundError):
                counters = dict(line.split() for line in file.read_text().splitlines())
                for name, per_second in (("throttled_usec", 1e6), ("throttled_time", 1e9)):  # cgroup v2, and cgroup v1
                    if name in counters:
                        return int(counters[name]) / per_second
    return None
