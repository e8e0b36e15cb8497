"""Makes this interpreter resemble Python on macOS. Python imports this file at startup if it is on PYTHONPATH.

* Linux-only names of the standard library, Linux-only functions of the C library, and /proc are missing.
* F_FULLFSYNC and TCP_KEEPALIVE exist. Only F_FULLFSYNC writes to the simulated drive; `fsync` does not.
* The limit of open files is 256. The hard limit is reported as unlimited, but values above 10,240 are rejected.
* `time.monotonic` differs from the clock of uvloop, which is a different clock on macOS.

The kernel, the file system and the compiled extensions are still those of Linux.
"""

import contextlib
import ctypes
import errno
import fcntl
import json
import os
import resource
import select
import signal
import socket
import stat
import sys
import threading
import time

F_FULLFSYNC = 51
MAX_FILES_PER_PROCESS = 10_240
BLOCK_BYTES = 256 << 10
DRIVE = os.environ.get("SIMULATED_DRIVE")

LINUX_ONLY = {
    os: "copy_file_range eventfd fdatasync getrandom getxattr listxattr memfd_create O_DIRECT O_NOATIME O_PATH "
    "O_TMPFILE pidfd_open pipe2 posix_fadvise POSIX_FADV_DONTNEED posix_fallocate RWF_DSYNC RWF_SYNC "
    "sched_getaffinity sched_setaffinity setxattr splice waitid",
    fcntl: "F_GETLEASE F_GETPIPE_SZ F_SETLEASE F_SETPIPE_SZ F_SETSIG",
    resource: "prlimit",
    select: "epoll",
    signal: "pidfd_send_signal SIGPWR SIGRTMAX SIGRTMIN sigtimedwait sigwaitinfo",
    time: "pthread_getcpuclockid",
    socket: "SO_PEERCRED SOCK_CLOEXEC SOCK_NONBLOCK TCP_CORK TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
}
LINUX_ONLY_IN_LIBC = ("copy_file_range", "fallocate", "posix_fallocate", "prctl", "sync_file_range", "syncfs")

real_fcntl, real_function, real_monotonic = fcntl.fcntl, ctypes.CDLL.__getitem__, time.monotonic
real_getrlimit, real_setrlimit = resource.getrlimit, resource.setrlimit
flushing = threading.Lock()


def libc_function(library, name):
    if name in LINUX_ONLY_IN_LIBC:
        raise AttributeError(f"symbol not found: {name}")
    return real_function(library, name)


def hide_proc(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc/", "/sys/")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


def getrlimit(which):
    soft, hard = real_getrlimit(which)
    return (soft, resource.RLIM_INFINITY if which == resource.RLIMIT_NOFILE else hard)


def setrlimit(which, limits):
    if which == resource.RLIMIT_NOFILE:
        if not 0 <= limits[0] <= MAX_FILES_PER_PROCESS:
            raise ValueError("current limit exceeds maximum limit")
        limits = (limits[0], real_getrlimit(which)[1])
    real_setrlimit(which, limits)


def control(handle, command, *arguments):
    if command != F_FULLFSYNC:
        return real_fcntl(handle, command, *arguments)
    os.fsync(handle)
    if DRIVE:
        flush(handle)
    return 0


def flush(handle):
    """Copies a file or a directory listing to the simulated drive, under its inode number."""
    found = os.fstat(handle)
    if stat.S_ISDIR(found.st_mode):
        kind, data = "directory", json.dumps(list(entries(handle))).encode()
    else:
        kind, data = "file", b"%d\n%s" % (found.st_size, contents(handle))
        hold(data)
    with flushing:
        with open(temporary := f"{DRIVE}/{os.getpid()}.tmp", "wb") as file:
            file.write(data)
        os.rename(temporary, f"{DRIVE}/{found.st_ino}.{kind}")


def entries(handle):
    for name in os.listdir(handle):
        with contextlib.suppress(FileNotFoundError):
            found = os.lstat(name, dir_fd=handle)
            yield name, found.st_ino, stat.S_ISDIR(found.st_mode)


def contents(handle):
    """Reads up to the first block of zeros, because a log segment ends with megabytes of them."""
    data = b""
    while (block := os.pread(handle, BLOCK_BYTES, len(data))) and block != bytes(BLOCK_BYTES):
        data += block
    return data


def hold(data):
    """While the file `hold` exists on the drive, a flush of data that contains its text waits, and creates `held`."""
    with contextlib.suppress(FileNotFoundError):
        while True:
            with open(f"{DRIVE}/hold", "rb") as file:
                if file.read() not in data:
                    return
            open(f"{DRIVE}/held", "w").close()
            time.sleep(0.01)


socket.TCP_KEEPALIVE = getattr(socket, "TCP_KEEPIDLE", None) or socket.TCP_KEEPALIVE
for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(module).pop(name, None)
fcntl.F_FULLFSYNC, fcntl.fcntl = F_FULLFSYNC, control
ctypes.CDLL.__getitem__ = libc_function
resource.getrlimit, resource.setrlimit = getrlimit, setrlimit
setrlimit(resource.RLIMIT_NOFILE, (256, resource.RLIM_INFINITY))
time.monotonic = lambda: real_monotonic() + 1_000_000
sys.addaudithook(hide_proc)
