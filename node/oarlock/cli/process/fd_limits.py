"""Raises the open file limit of the process, and divides the file descriptors among the three ports.

Each connection uses one descriptor. Descriptors are first reserved for the member's own files, the peer port and the
metrics port. Clients get the remainder. Without this reservation, a large number of clients could prevent the member
from opening a Raft log file.
"""

from __future__ import annotations

from dataclasses import dataclass

from oarlock import system

OWN_FILES = 80  # the log, the state file, snapshots and their readers, streams to eight peers, and DNS lookups
MIN_PEER_CONNECTIONS = 48  # streams from eight peers, snapshot transfers, and admin API calls
MIN_OPS_CONNECTIONS = 16  # probes and metrics
MIN_CLIENT_CONNECTIONS = 16
MIN_FILES = OWN_FILES + MIN_PEER_CONNECTIONS + MIN_OPS_CONNECTIONS + MIN_CLIENT_CONNECTIONS
USUAL_FILES = 65_536  # The process always requests at least this limit.


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """The maximum number of connections on each port."""

    client: int
    peer: int
    ops: int


def divide_descriptors(files: int, requested: int) -> ConnectionLimits:
    """Divides `files` descriptors among the ports. `requested` is the requested connection limit of each port. Raises
    ValueError if there are too few descriptors."""
    if files < MIN_FILES:
        raise ValueError(f"this process may open only {files} files, but a member needs at least {MIN_FILES}")
    peer = max(MIN_PEER_CONNECTIONS, min(requested, files // 8))
    ops = max(MIN_OPS_CONNECTIONS, min(requested, files // 16))
    return ConnectionLimits(min(requested, files - OWN_FILES - peer - ops), peer, ops)


def raise_limit(requested: int) -> int:
    """Tries to raise the open file limit enough for `requested` connections per port, and returns the new limit."""
    return system.raise_open_file_limit(max(USUAL_FILES, OWN_FILES + 3 * requested))
