"""Reads the CPU time of other processes, and controls their priority and lifetime. It requires Linux."""

import contextlib
import os
import pathlib
import time

EXIT_WITH_PARENT = ("setpriv", "--pdeathsig=KILL")
"""A command with this prefix is killed when the thread that started it exits, even if the benchmark is killed."""

CPUCLOCK_SCHED = 2


def cpu_seconds(pid: int) -> float:
    """Returns the user and system time of a process and its descendants. Raises OSError if the process is gone.

    The clock counts nanoseconds and includes threads that have exited. Children that have exited count in ticks.
    """
    process = pathlib.Path(f"/proc/{pid}")
    exited_ticks = (process / "stat").read_text().rpartition(")")[2].split()[13:15]
    total = time.clock_gettime(~pid << 3 | CPUCLOCK_SCHED)  # clock_getcpuclockid(3) computes the same clock ID.
    for thread in (process / "task").iterdir():
        with contextlib.suppress(OSError):  # The thread or its child has just exited.
            total += sum(cpu_seconds(int(child)) for child in (thread / "children").read_text().split())
    return total + sum(map(int, exited_ticks)) / os.sysconf("SC_CLK_TCK")


def main_thread_cpu_seconds(pid: int) -> float:
    """Returns the CPU time of the first thread, which runs Oarlock's event loop but has no special role in etcd."""
    return int(pathlib.Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9


def prioritize(pid: int) -> None:
    """Gives priority to a process that emulates hardware, because a real disk or network does not wait for a core."""
    with contextlib.suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, pid, -15)  # This value applies if the host forbids real-time scheduling.
        os.sched_setscheduler(pid, os.SCHED_FIFO, os.sched_param(1))
