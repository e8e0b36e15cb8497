"""How many files this process may have open, and who may have how many of them.

Each connection is one. What the member needs for itself, for its peers and for its operator is set aside first: clients
get what remains, or enough of them would leave the log without a file.
"""

from __future__ import annotations

from dataclasses import dataclass

from oarlock import system

OWN_FILES = 80  # log, state, snapshots and their readers, streams to eight peers, look-ups of names
LEAST_PEER_CONNECTIONS = 48  # streams of eight peers, transfers of snapshots, admin calls
LEAST_OPS_CONNECTIONS = 16  # probes and metrics
LEAST_CLIENT_CONNECTIONS = 16
LEAST_FILES = OWN_FILES + LEAST_PEER_CONNECTIONS + LEAST_OPS_CONNECTIONS + LEAST_CLIENT_CONNECTIONS
USUAL_FILES = 65_536  # asked for in any case


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """The most that each port may have."""

    client: int
    peer: int
    ops: int


def divide_descriptors(files: int, wanted: int) -> ConnectionLimits:
    """Of `files` that may be open, at most `wanted` connections a port. Raises ValueError where they are too few."""
    if files < LEAST_FILES:
        raise ValueError(f"this process may have {files} files open, and a member needs {LEAST_FILES}")
    peer = max(LEAST_PEER_CONNECTIONS, min(wanted, files // 8))
    ops = max(LEAST_OPS_CONNECTIONS, min(wanted, files // 16))
    return ConnectionLimits(min(wanted, files - OWN_FILES - peer - ops), peer, ops)


def raise_limit(wanted: int) -> int:
    """How many files may be open, after the limit was raised for `wanted` connections a port, as far as that goes."""
    return system.raise_open_file_limit(max(USUAL_FILES, OWN_FILES + 3 * wanted))
