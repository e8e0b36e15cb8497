"""What the machine allows this process, and others, looked at before anything depends on it: open files, addresses,
threads, the data directory.

Each of these raises CommandError, with what helps, where a member cannot live with so little.
"""

from __future__ import annotations

import asyncio
import os
import socket
import stat
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from oarlock.cli.output import CommandError
from oarlock.cli.process.fd_limits import ConnectionLimits, divide_descriptors, raise_limit

WORKERS = min(32, (os.cpu_count() or 1) + 4)  # as many as asyncio would start by and by


def share_files(wanted: int) -> ConnectionLimits:
    """How many connections each port may have of the `wanted` ones."""
    from oarlock.event_logging import log

    files = raise_limit(wanted)
    try:
        connections = divide_descriptors(files, wanted)
    except ValueError as e:
        raise CommandError(f"{e}: raise the limit (ulimit -n, or LimitNOFILE= of a systemd unit)") from None
    if connections.client < wanted:
        log.warning(
            "connections_reduced",
            max_connections=connections.client,
            asked_for=wanted,
            open_files=files,
            why="each connection takes an open file",
        )
    return connections


def check_addresses() -> None:
    """Are there enough for the state?"""
    from oarlock.event_logging import log
    from oarlock.machine.map_size import MAX_BYTES, map_bytes

    try:
        size = map_bytes()
    except MemoryError as e:
        raise CommandError(str(e)) from None
    if size < MAX_BYTES:
        log.warning("address_space_small", bytes=size, effect="the state cannot outgrow it")


def check_directory(path: Path) -> None:
    """What lies in it only this user may read. But may others put something else in its place?"""
    from oarlock.event_logging import log

    try:
        found = path.stat()
    except OSError:
        return  # a new one is closed to others; what else is wrong shows when it is opened
    open_to_others = found.st_mode & stat.S_IWOTH and not found.st_mode & stat.S_ISVTX
    if open_to_others and found.st_uid == os.geteuid():  # else it is a volume's, and whoever made that knows why
        log.warning("directory_writable", directory=str(path), remedy=f"chmod o-w {path}")


async def start_threads() -> None:
    """All those that the loop will hand work to. Later the machine may refuse one: whatever wanted it would fail, and
    libuv, which looks up names in threads of its own, would abort the process."""
    loop = asyncio.get_running_loop()
    pool = ThreadPoolExecutor(WORKERS, thread_name_prefix="worker")
    all_there = threading.Event()
    try:
        for _ in range(WORKERS):
            pool.submit(all_there.wait)  # each is busy, so the next one needs another thread
    except RuntimeError as e:
        why = (
            f"this process may not start {WORKERS} threads: raise the limit (ulimit -u, or TasksMax= of a systemd unit)"
        )
        raise CommandError(why) from e
    finally:
        all_there.set()
    loop.set_default_executor(pool)
    await loop.getaddrinfo("127.0.0.1", None, flags=socket.AI_NUMERICHOST)  # libuv's; it asks nobody
