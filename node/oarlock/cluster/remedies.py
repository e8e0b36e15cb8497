"""Defines the advice for lost data, full tables and wrong settings that several programs or packages share."""

import shlex
from typing import Final

NO_INTACT_MEMBER: Final = (
    "keep the damaged data directory, and either restore a backup or create one with `oarlock snapshot salvage`"
)
CORRUPT_MEMBER: Final = f"replace this member if another member is intact; otherwise {NO_INTACT_MEMBER}"
DISK_IS_FULL: Final = "the disk is full"  # `storage.failure` of a member that cannot write its log
IDEMPOTENCY_FULL: Final = (
    "the cluster has reached its limit on idempotency records, which keep the result of each write with an idempotency"
    " key for 5 minutes; retry for up to that long, and slow down the client that writes the most"
)
WITHOUT_QUORUM: Final = (
    "If the cluster has permanently lost its quorum, run `oarlock cluster recover` or restore a backup"
)
START_EMPTY: Final = (
    "To abandon that cluster and its data, stop its remaining members, and run `oarlock cluster bootstrap` with"
    " --force-empty"
)


def replace_command(lost_node_id: str, new_url: str, cluster_url: str) -> str:
    """Returns the command that replaces a lost member. `cluster_url` is the peer URL of any other member."""
    return shlex.join(["oarlock", "member", "replace", lost_node_id, new_url, "--peer", cluster_url])


def is_negation(variable: str, nearest: str) -> bool:
    """Returns whether an unknown variable means the opposite of the nearest valid name, like OARLOCK_NO_CONSOLE."""
    return variable.upper() in (nearest.replace("_", f"_{word}_", 1) for word in ("NO", "DISABLE"))
