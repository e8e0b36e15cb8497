"""Everything one member says to another: the core's messages, and forwarded commands with their results.

Rules of this module:
* One union, one codec: msgpack arrays that start with the message's tag. Tags and places never change; a field may be
  added at the end, with a default.
* Nothing here knows of a stream or of a socket.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import Annotated, TypeAlias, get_args

import msgspec
from msgspec import Meta, Struct

from oarlock.raft.messages import DATA_MESSAGES, RaftMessage
from oarlock.raft.types import NodeId, SnapshotMeta

StateHash: TypeAlias = Annotated[str, Meta(max_length=64)]  # what a broken peer makes others remember is bounded


class StreamKind(StrEnum):
    """The two streams of a direction (rule 11): what keeps leadership never waits behind what carries data."""

    CONTROL = "control"
    DATA = "data"


class ForwardedCommand(Struct, frozen=True, array_like=True, gc=False):
    """A client's command as its first member received it; opaque here."""

    payload: bytes
    key: str = ""
    fingerprint: bytes = b""
    grows: bool = True  # it may need disk space, so a cluster that is low on it refuses it (rule 5)
    asks: bool = False  # it is a question to the leader's memory, for no log (cluster version 2)
    by: int = 0  # these two: see Command
    of_access: bool = False


class Forward(Struct, frozen=True, array_like=True, tag=14):
    """Propose these for me. `request` is the sender's own number; a Forward is never sent twice (rule 8)."""

    sender: NodeId
    to: NodeId
    request: int
    commands: tuple[ForwardedCommand, ...]


RESULT, ERROR = 0, 1


class ForwardResult(Struct, frozen=True, array_like=True, gc=False):
    """One command's fate. `kind` RESULT: `status`, `revision`, `body` count; ERROR: `status` is HTTP's, and `code`,
    `outcome`, `why`, `retryable` say the rest."""

    kind: int
    status: int = 0
    revision: int = 0
    body: bytes = b""
    code: str = ""
    outcome: str = ""
    why: str = ""
    retryable: bool = False


class ForwardReply(Struct, frozen=True, array_like=True, tag=15):
    """The results of Forward `request`, in the order of its commands."""

    sender: NodeId
    to: NodeId
    request: int
    results: tuple[ForwardResult, ...]


class Report(Struct, frozen=True, array_like=True, tag=16):
    """A follower tells its leader about its disk (rule 5), and the hashes of its state at some indices (rule 26): those
    that it came to by itself, having begun with the state of index `since`; None: it has none to tell yet. `outgrown`:
    its machine has hardly an address left for a larger state. `asks`: it wants to hear a Compared. `origin`: the
    version of a user's class that is in force, and the hash of the state that it found. (Members that do not know these
    fields pass them over.)"""

    sender: NodeId
    to: NodeId
    low_on_space: bool
    states: tuple[tuple[int, StateHash], ...] = ()
    since: int | None = None
    outgrown: bool = False
    asks: bool = False
    origin: tuple[int, StateHash] = (0, "")


class Diverged(Struct, frozen=True, array_like=True, tag=17):
    """The leader of `term` tells a member what a majority of the voters has at `index`, where it has another state."""

    sender: NodeId
    to: NodeId
    term: int
    index: int
    state_hash: StateHash


class Compared(Struct, frozen=True, array_like=True, tag=18):
    """The leader of `term` has compared states, and none that it knows of differs from its own, or one does. It is for
    those that ask: older members do not know this message."""

    sender: NodeId
    to: NodeId
    term: int
    alike: bool


class TakeState(Struct, frozen=True, array_like=True, tag=19):
    """The leader of `term` tells a member of another origin to take the state of this snapshot, and the log after it.
    Only members that run a user's machine hear it, and all of them know it."""

    sender: NodeId
    to: NodeId
    term: int
    meta: SnapshotMeta


PeerMessage: TypeAlias = RaftMessage | Forward | ForwardReply | Report | Diverged | Compared | TakeState

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[PeerMessage] = msgspec.msgpack.Decoder(PeerMessage)


class Undecodable(Exception):
    """A whole, undamaged frame holds no message that this member knows."""


KINDS = {
    message: StreamKind.DATA if message in (*DATA_MESSAGES, Forward, ForwardReply) else StreamKind.CONTROL
    for message in get_args(PeerMessage)
}
"""Commands travel on the data stream, whichever way they go; everything else is control."""


encode_message: Callable[[PeerMessage], bytes] = _encoder.encode


def decode_message(payload: bytes) -> PeerMessage:
    """Raises Undecodable, and nothing else, whatever the bytes are."""
    try:
        return _decoder.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Undecodable(str(error)) from error
