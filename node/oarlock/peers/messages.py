"""Defines the messages between members: Raft messages, forwarded commands and their results, and status reports.

All messages form one tagged union, and are encoded as MessagePack arrays that start with the tag. Tags and field
positions never change, but a field with a default may be added at the end. This module does no I/O.
"""

from collections.abc import Callable
from enum import IntEnum, StrEnum
from typing import Annotated, get_args

import msgspec
from msgspec import Meta, Struct

from oarlock.raft.messages import DATA_MESSAGES, RaftMessage
from oarlock.raft.types import NodeId, SnapshotMeta

type StateHash = Annotated[str, Meta(max_length=64)]  # keeps a faulty peer from using up this member's memory


class StreamKind(StrEnum):
    """The kinds of stream. A member sends to each peer on one control stream and one data stream.

    They are separate so that heartbeats never wait behind log data (safety rule 11, heartbeats before data).
    """

    CONTROL = "control"
    DATA = "data"


class ForwardedCommand(Struct, frozen=True, array_like=True, gc=False):
    """A client's command, as the forwarding member received it. The payload is opaque to this package."""

    payload: bytes
    key: str = ""
    fingerprint: bytes = b""
    grows: bool = True  # may need disk space, so it is rejected if space is low: rule 5 (disk failures and full disks)
    asks: bool = False  # a leader-only request, such as a keepalive, that bypasses the log (cluster version 2)
    by: int = 0  # For `by` and `of_access`, see `oarlock.machine.command.Command`.
    of_access: bool = False


class Forward(Struct, frozen=True, array_like=True, tag=14):
    """Asks the leader to propose commands. `request` is a number that the sender chooses.

    A Forward is never sent twice, because its commands could then be applied twice (safety rule 8, write outcomes).
    """

    sender: NodeId
    to: NodeId
    request: int
    commands: tuple[ForwardedCommand, ...]


RESULT, ERROR = 0, 1


class ForwardResult(Struct, frozen=True, array_like=True, gc=False):
    """The outcome of one forwarded command.

    If `kind` is RESULT, the command's result is in `status`, `revision` and `body`. If `kind` is ERROR, `status` is an
    HTTP status, and the fields `code`, `outcome`, `why` and `retryable` describe the error.
    """

    kind: int
    status: int = 0
    revision: int = 0
    body: bytes = b""
    code: str = ""
    outcome: str = ""
    why: str = ""
    retryable: bool = False


class ForwardReply(Struct, frozen=True, array_like=True, tag=15):
    """The reply to the Forward whose number is `request`. It has one result for each command, in the same order.

    A leader adds its `term` and its `commit` index, which have the effect of a CommitNotice. The receiver can then
    apply its clients' writes at once.
    """

    sender: NodeId
    to: NodeId
    request: int
    results: tuple[ForwardResult, ...]
    term: int = 0
    commit: int = 0


class Report(Struct, frozen=True, array_like=True, tag=16):
    """A follower's report to the leader about its disk space and its state hashes.

    * `low_on_space` is True if the follower is low on disk space. See safety rule 5 (disk failures and full disks).
    * `states` contains (log index, state hash) pairs, for safety rule 26 (state hash comparison). The follower
      computed the hashes itself, starting from the state at the log index `since`. `since` is None if the follower has
      no hashes yet.
    * `outgrown` is True if the follower's host has almost no address space left for a larger state.
    * `asks` is True if the follower wants to receive a Compared message.
    * `origin` is a pair: the active version of a custom state machine, and the hash that the state had when that
      version was activated.
    * `state_budget` is the largest state size at which the follower's disk has room for more than five minutes of
      history (see `state_budget` in the runtime). The field is None if the follower has not measured its disk yet.
      If the state exceeds any member's budget, the leader compacts all history older than five minutes.
    * `is_damaged` asks for a StateCondition. A member with a damaged state sends such a report to every peer.
    * `defragmentation` is 1 if the follower is waiting for its turn to defragment, and 2 if it is defragmenting.
    * `wall_ms` is the follower's Unix time, and `leader_ahead_ms` is how far the date of the leader's last Compared
      message was ahead of that clock.
    """

    sender: NodeId
    to: NodeId
    low_on_space: bool
    states: tuple[tuple[int, StateHash], ...] = ()
    since: int | None = None
    outgrown: bool = False
    asks: bool = False
    origin: tuple[int, StateHash] = (0, "")
    state_budget: int | None = None
    defragmentation: int = 0
    is_damaged: bool = False
    wall_ms: int | None = None
    leader_ahead_ms: int = 0


class Diverged(Struct, frozen=True, array_like=True, tag=17):
    """Sent by the leader of `term` to tell a member that its state has diverged.

    At the log index `index`, the majority has the hash `state_hash`, and the member has a different hash.
    """

    sender: NodeId
    to: NodeId
    term: int
    index: int
    state_hash: StateHash


class Compared(Struct, frozen=True, array_like=True, tag=18):
    """Sent by the leader of `term` after it has compared state hashes.

    `alike` is True unless the leader has found a member whose state differs from its own.
    The leader sends this message to the members that request it with `Report.asks`.

    `may_defragment` is True if it is the receiver's turn. See safety rule 52 (defragmentation).
    """

    sender: NodeId
    to: NodeId
    term: int
    alike: bool
    may_defragment: bool = False
    wall_ms: int | None = None  # the leader's Unix time


class TakeState(Struct, frozen=True, array_like=True, tag=19):
    """Sent by the leader of `term` to repair a member's state.

    `Report.origin` carries the hash that a member's state had when the current version of the state machine class was
    activated. If that hash differs from the leader's, the member needs this repair.

    The member replaces its state with the snapshot that the message identifies, and then applies the later log entries.
    Only members with a custom state machine receive this message. Every release that supports custom state machines can
    decode the message.

    With `is_requested`, the message is instead the reply to WantState, and any member can send or receive it.
    """

    sender: NodeId
    to: NodeId
    term: int
    meta: SnapshotMeta
    is_requested: bool = False


class Fitness(IntEnum):
    """How well a member can serve clients, best first. See safety rule 51 (damage never spreads)."""

    INTACT = 0
    DAMAGED = 1
    OUT_OF_SERVICE = 2


class StateCondition(Struct, frozen=True, array_like=True, tag=23):
    """The reply to a Report with `is_damaged`. `is_copying` is True while the sender is taking a snapshot."""

    sender: NodeId
    to: NodeId
    fitness: int
    applied_index: int
    is_copying: bool


class WantState(Struct, frozen=True, array_like=True, tag=24):
    """Asks for a snapshot that includes the entry `index`. It is sent only to a peer that has sent a StateCondition.

    With `is_rejected`, it instead reports that the snapshot at `index` could not be fetched or verified.
    """

    sender: NodeId
    to: NodeId
    index: int
    is_rejected: bool = False


# The next three messages are sent only by members with a custom state machine, and only from cluster version 3 on.


class ClusterTime(Struct, frozen=True, array_like=True, tag=20):
    """Carries the cluster time, which is the clock that the leader of `term` maintains.

    If the sender is not the leader, `time_ms` is the sender's estimate of that clock. See safety rule 28 (cluster
    time).
    """

    sender: NodeId
    to: NodeId
    term: int
    time_ms: int


class Wake(Struct, frozen=True, array_like=True, tag=21):
    """Sent by the leader to tell a member to retry commands that are waiting for the state to change.

    `tickets` has the numbers that the member gave those commands. The number -1 stands for all its waiting commands.
    """

    sender: NodeId
    to: NodeId
    tickets: tuple[int, ...]


class StopWaiting(Struct, frozen=True, array_like=True, tag=22):
    """Tells the leader that the sender has canceled commands that were waiting for the state to change.

    `tickets` has the numbers that the sender gave those commands (see `Wake`).
    """

    sender: NodeId
    to: NodeId
    tickets: tuple[int, ...]


ExecutionMessage = ClusterTime | Wake | StopWaiting
PeerMessage = (
    RaftMessage
    | Forward
    | ForwardReply
    | Report
    | Diverged
    | Compared
    | TakeState
    | StateCondition
    | WantState
    | ExecutionMessage
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[PeerMessage] = msgspec.msgpack.Decoder(PeerMessage)


class Undecodable(Exception):
    """A frame is complete and has a valid checksum, but this member cannot decode it as any known message."""


KINDS = {
    message: StreamKind.DATA if message in (*DATA_MESSAGES, Forward, ForwardReply) else StreamKind.CONTROL
    for message in get_args(PeerMessage)
}
"""The stream for each message type. Commands and their results use the data stream. The rest use the control stream."""


encode_message: Callable[[PeerMessage], bytes] = _encoder.encode


def decode_message(payload: bytes) -> PeerMessage:
    """Decodes a message. Raises only Undecodable, whatever the input is."""
    try:
        return _decoder.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Undecodable(str(error)) from error
