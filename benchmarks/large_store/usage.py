"""Measures the resources that a server uses, from outside its process."""

import contextlib
import os
import pathlib
import re

SECTOR_BYTES = 512


def process_counters(pid: int) -> dict[str, float]:
    """Returns the totals since the process started, including those of its child processes that have exited."""
    io = dict(line.split(": ") for line in pathlib.Path(f"/proc/{pid}/io").read_text().splitlines())
    ticks = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]
    return {
        "cpu_seconds": sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"),
        "written_bytes": int(io["wchar"]),
        "read_bytes": int(io["read_bytes"]),
    }


def device_written_bytes(directory: pathlib.Path) -> int | None:
    """Returns the bytes that all processes have written to the directory's block device, or None if it has none."""
    device = directory.stat().st_dev
    statistics = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(statistics.read_text().split()[6]) * SECTOR_BYTES if statistics.exists() else None


def anonymous_bytes(pid: int) -> int:
    """Returns the anonymous memory of a process and its descendants, or 0 if the process has exited."""
    total = 0
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        process = pathlib.Path(f"/proc/{pid}")
        if found := re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text()):
            total = int(found[1]) * 1024
        command = (process / "cmdline").read_bytes()
        for children in process.glob("task/*/children"):
            for child in children.read_text().split():
                # Until a child has executed its own program, it reports the memory of its parent.
                if pathlib.Path(f"/proc/{child}/cmdline").read_bytes() != command:
                    total += anonymous_bytes(int(child))
    return total


def longest_iteration(file: pathlib.Path, since: float) -> dict[str, float]:
    """Returns the longest wall time and CPU time that loop_timer.py has recorded since the monotonic time `since`."""
    if not file.exists():
        return {}
    lines = [tuple(map(float, line.split())) for line in file.read_text().split("\n")[:-1]]
    return {
        "loop_wall_seconds": max((wall for started_at, wall, _ in lines if started_at >= since), default=0),
        "loop_cpu_seconds": max((cpu for started_at, _, cpu in lines if started_at >= since), default=0),
    }


def sync_files(directory: pathlib.Path, *, evict: bool = False) -> None:
    """Writes the files to disk. `evict` also drops their pages from the cache, unless a process has mapped them."""
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError), open(os.path.join(folder, name), "rb") as file:
                os.fdatasync(file.fileno())
                if evict:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def read_files(directory: pathlib.Path) -> None:
    """Reads the files into the page cache."""
    buffer = bytearray(1 << 20)
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError), open(os.path.join(folder, name), "rb", buffering=0) as file:
                while file.readinto(buffer):
                    pass


def has_exited(child_pid: int) -> bool:
    try:
        return os.waitid(os.P_PID, child_pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
    except ChildProcessError:
        return True
