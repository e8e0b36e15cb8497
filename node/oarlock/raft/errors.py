"""Defines the exceptions of the consensus core.

As in h11, LocalError means that the caller made an invalid request, and RemoteError means that a peer violated the
protocol. A RemoteError never propagates out of the core.
"""

from typing import Literal, get_args

from oarlock.raft.types import NOBODY, NodeId

RemoteErrorKind = Literal[
    "acknowledges entries that were never sent",
    "commit beyond the log",
    "configuration without voters",
    "echoes a heartbeat that was never sent",
    "entries out of order",
    "impossible anchor of an append",
    "impossible number",
    "impossible sender",
    "impossible snapshot",
    "not for this member",
    "a second leader in one term",
    "undecodable configuration",
]
REMOTE_ERRORS: tuple[RemoteErrorKind, ...] = get_args(RemoteErrorKind)


class LocalError(Exception):
    """The request is not possible in the current state, and nothing has changed. Subclasses identify the cause."""


class NotLeader(LocalError):
    def __init__(self, leader: NodeId = NOBODY) -> None:
        super().__init__(f"this member is not the leader; the leader is {leader or 'unknown'}")
        self.leader = leader


class Busy(LocalError):
    """Too many entries or reads are pending, or a leadership transfer is in progress. The caller can retry shortly."""


class ConfigurationRefused(LocalError):
    """A membership change was rejected, and nothing was appended.

    `code` is stable and machine-readable:
    * `bad_request`: there are no voters, or a node ID is duplicated or malformed.
    * `precondition_failed`: the latest configuration is uncommitted, is joint, or is not the expected configuration.
      This code is also used if the leader has not yet committed an entry in its term.
    * `not_caught_up`: a requested voter is neither a current voter nor a caught-up learner.
    * `tombstoned`: a node ID belongs to a member that was removed earlier.
    * `address_taken`: another voter has the same peer URL.
    * `would_lose_quorum`: the leader is not in contact with a majority of the requested voters.
    """

    def __init__(self, code: str, why: str) -> None:
        super().__init__(why)
        self.code = code


class TransferRefused(LocalError):
    """The target of a leadership transfer is unknown, is a learner, or is already the leader."""


class InvariantViolated(Exception):
    """The core reached a state that Raft rules out, such as a conflict below the commit index.

    The driver must stop participating and must not overwrite any data. The member's state becomes `Corrupt`.
    """


class RemoteError(Exception):
    """A peer violated the protocol. The core catches this error, counts it, and drops the message."""

    def __init__(self, kind: RemoteErrorKind) -> None:
        super().__init__(kind)
