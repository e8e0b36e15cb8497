"""Defines the Raft messages that members exchange, each as a frozen Struct.

`sender` and `to` are node IDs, and `term` is the sender's term. All messages except `DATA_MESSAGES` use a separate
control stream, so that they never wait behind log data (safety rule 11, heartbeats before data).
"""

from msgspec import Struct

from oarlock.raft.types import Entry, NodeId, SnapshotMeta


class Message(Struct, frozen=True, array_like=True):
    sender: NodeId
    to: NodeId
    term: int


class PreVote(Message, frozen=True, tag=1):
    """Asks whether the receiver would vote for the sender in `term`, which is the sender's term plus one.

    The request does not change the receiver's state (thesis 9.6).
    """

    last_index: int
    last_term: int


class PreVoteReply(Message, frozen=True, tag=2):
    """The reply to a PreVote. `term` is the requested term if `granted` is true, and the replier's term otherwise."""

    granted: bool


class Vote(Message, frozen=True, tag=3):
    """The RequestVote RPC (paper, figure 2).

    `transfer` means that the leader requested this election. The receiver then considers the request even if it has
    recently been in contact with the leader (thesis 3.10).
    """

    last_index: int
    last_term: int
    transfer: bool


class VoteReply(Message, frozen=True, tag=4):
    granted: bool


class Append(Message, frozen=True, tag=5):
    """The AppendEntries RPC (paper, figure 2). `entries` are contiguous and start at `prev_index` + 1."""

    prev_index: int
    prev_term: int
    commit: int
    entries: tuple[Entry, ...]


class AppendReply(Message, frozen=True, tag=6):
    """The reply to an Append.

    If `accepted` is true, the follower's log matches the leader's and is durable up to `index`. Otherwise, `index` is
    the rejected `prev_index`, and `hint_index` and `hint_term` identify the last entry at which the logs could match.
    This hint lets the leader backtrack quickly.
    """

    accepted: bool
    index: int
    hint_index: int
    hint_term: int


class Heartbeat(Message, frozen=True, tag=7):
    """Tells a follower that the leader is alive.

    `commit` is the leader's commit index, capped at the last index where the follower's log is known to match.

    `round` numbers the heartbeat, so that the replies can confirm linearizable reads (see reads.py).

    `is_spare` means that a quorum works well without the receiver, and `is_starved` that the receiver is idle although
    it lacks committed entries. See safety rule 58 (impaired members).
    """

    commit: int
    round: int
    is_spare: bool = False
    is_starved: bool = False


class HeartbeatReply(Message, frozen=True, tag=8):
    """The reply to a Heartbeat.

    `applied` is the index up to which the sender has a state that it can serve, or 0 if it has no such state. See
    safety rule 13 (unique peer URLs and promotion).

    `is_idle` means that the sender is neither receiving nor writing entries or a snapshot. For this field and
    `is_impaired`, see safety rules 57 (slow members) and 58 (impaired members).

    `is_watched` asks for a CommitNotice after each commit. A follower that starts to need them says so at once, in a
    reply with the round 0. `unheard` lists the members to which the sender has no connection, and is None until
    the sender has checked its connections.
    """

    round: int
    applied: int | None = None  # None in a reply that only reports a later term
    is_idle: bool = False
    is_impaired: bool = False
    is_watched: bool = False
    unheard: tuple[NodeId, ...] | None = None


class SnapshotOffer(Message, frozen=True, tag=9):
    """Asks a follower to fetch and install a snapshot, because the follower needs entries that have been compacted."""

    meta: SnapshotMeta


class SnapshotRefusal(Message, frozen=True, tag=10):
    """Reports that the follower could not fetch or verify the snapshot at `index`.

    A follower that installs the snapshot sends an AppendReply instead.
    """

    index: int


class TimeoutNow(Message, frozen=True, tag=11):
    """Asks the receiver to campaign immediately (thesis 3.10)."""


class ReadIndex(Message, frozen=True, tag=12):
    """Asks the leader for a read index. The follower uses `context` to identify its reads (thesis 6.4)."""

    context: int


class ReadIndexReply(Message, frozen=True, tag=13):
    """The reply to a ReadIndex.

    The follower must apply the log up to `index` before it reads. If `index` is -1, the follower must retry.
    """

    context: int
    index: int


class CommitNotice(Message, frozen=True, tag=25):
    """Tells a follower that the leader has committed the log up to `index`. It needs no reply.

    The leader sends it only to followers that request it with `HeartbeatReply.is_watched`. See safety rule 62 (commit
    notices).
    """

    index: int


RaftMessage = (
    PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | Append
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | SnapshotOffer
    | SnapshotRefusal
    | TimeoutNow
    | ReadIndex
    | ReadIndexReply
    | CommitNotice
)

DATA_MESSAGES = (Append, CommitNotice)
"""The messages that use the data stream. A notice would be useless if it overtook its entries."""
