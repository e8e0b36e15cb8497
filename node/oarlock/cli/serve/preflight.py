"""Checks the open file limit, address space, thread limit and data directory before a member starts.

A check raises CommandError with a remedy if the member cannot run, and logs a warning for a lesser problem.
"""

import asyncio
import os
import socket
import stat
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from oarlock.base import system
from oarlock.cli.output import CommandError

WORKERS = min(32, (os.cpu_count() or 1) + 4)  # This is the size of asyncio's default thread pool.

OWN_FILES = 80  # the log, the state file, snapshots and their readers, streams to eight peers, and DNS lookups
MIN_PEER_CONNECTIONS = 48  # streams from eight peers, snapshot transfers, and admin API calls
MIN_OPS_CONNECTIONS = 16  # probes and metrics
MIN_CLIENT_CONNECTIONS = 16
MIN_FILES = OWN_FILES + MIN_PEER_CONNECTIONS + MIN_OPS_CONNECTIONS + MIN_CLIENT_CONNECTIONS
USUAL_FILES = 65_536  # The process always requests at least this limit.


def share_files(requested: int) -> ConnectionLimits:
    """Divides the process's file descriptors among the ports, and returns each port's maximum number of connections.

    `requested` is the requested maximum for each port. A port gets fewer connections if the open file limit is too low.
    """
    from oarlock.base.event_logging import log

    files = raise_limit(requested)
    try:
        connections = divide_descriptors(files, requested)
    except ValueError as e:
        raise CommandError(f"{e}: raise the limit with ulimit -n, or with LimitNOFILE= in a systemd unit") from None
    if connections.client < requested:
        log.warning(
            "connections_reduced",
            max_connections=connections.client,
            asked_for=requested,
            open_files=files,
            why="each connection uses a file descriptor, and the open file limit is too low",
        )
    return connections


def check_addresses() -> None:
    """Checks that the process has enough virtual address space to map the state file."""
    from oarlock.base.event_logging import log
    from oarlock.machine.file.map_size import MAX_BYTES, map_bytes

    try:
        size = map_bytes()
    except MemoryError as e:
        raise CommandError(str(e)) from None
    if size < MAX_BYTES:
        log.warning("address_space_small", bytes=size, effect="the state file cannot grow beyond this size")


def check_directory(path: Path) -> None:
    """Warns if the data directory is world-writable, because other users could then replace its private files."""
    from oarlock.base.event_logging import log

    try:
        status = path.stat()
    except OSError:
        return  # A new directory gets private permissions. Other problems are reported when the directory is opened.
    open_to_others = status.st_mode & stat.S_IWOTH and not status.st_mode & stat.S_ISVTX
    # If a different user owns the directory, assume that it is a volume and that its mode was chosen deliberately.
    if open_to_others and status.st_uid == os.geteuid():
        log.warning("directory_writable", directory=str(path), remedy=f"chmod o-w {path}")


async def start_threads() -> None:
    """Starts all worker threads of the event loop in advance.

    If threads were started on demand, the host could refuse to create one later, and the operation that needed the
    thread would fail. The threads that libuv uses to resolve host names are started too, because libuv aborts the whole
    process if it cannot create them.
    """
    loop = asyncio.get_running_loop()
    pool = ThreadPoolExecutor(WORKERS, thread_name_prefix="worker")
    barrier = threading.Event()
    try:
        for _ in range(WORKERS):
            pool.submit(barrier.wait)  # Each task blocks its thread, so the next task starts a new one.
    except RuntimeError as e:
        reason = (
            f"this process cannot start {WORKERS} threads: raise the limit with ulimit -u, or with TasksMax= in a"
            " systemd unit"
        )
        raise CommandError(reason) from e
    finally:
        barrier.set()
    loop.set_default_executor(pool)
    # This starts libuv's thread pool without sending a DNS query.
    await loop.getaddrinfo("127.0.0.1", None, flags=socket.AI_NUMERICHOST)


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """The maximum number of connections on each port."""

    client: int
    peer: int
    ops: int


def divide_descriptors(files: int, requested: int) -> ConnectionLimits:
    """Divides `files` descriptors among the ports. Raises ValueError if there are too few descriptors.

    `requested` is the requested connection limit of each port.

    Each connection uses one descriptor. Descriptors are first reserved for the member's own files, the peer port and
    the metrics port. Clients get the remainder. Without this reservation, a large number of clients could prevent the
    member from opening a Raft log file.
    """
    if files < MIN_FILES:
        raise ValueError(f"this process may open only {files} files, but a member needs at least {MIN_FILES}")
    peer = max(MIN_PEER_CONNECTIONS, min(requested, files // 8))
    ops = max(MIN_OPS_CONNECTIONS, min(requested, files // 16))
    return ConnectionLimits(min(requested, files - OWN_FILES - peer - ops), peer, ops)


def raise_limit(requested: int) -> int:
    """Tries to raise the open file limit enough for `requested` connections per port, and returns the new limit."""
    return system.raise_open_file_limit(max(USUAL_FILES, OWN_FILES + 3 * requested))
