"""Checks each outgoing Raft message against its sender's disk and configuration.

A premature or misdirected message does harm only if a crash or a partition follows at the right moment. These checks
report the message itself, by raising InvariantViolated.
"""

from oarlock.raft.core import Core
from oarlock.raft.errors import InvariantViolated
from oarlock.raft.messages import (
    Append,
    AppendReply,
    CommitNotice,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    RaftMessage,
    ReadIndex,
    ReadIndexReply,
    SnapshotOffer,
    SnapshotRefusal,
    TimeoutNow,
    Vote,
    VoteReply,
)
from oarlock.raft.types import HardState, NodeId, PlacedConfiguration


def _require(holds: bool, problem: str, message: RaftMessage) -> None:
    if not holds:
        raise InvariantViolated(f"{problem}: {message}")


def _voters(placed: PlacedConfiguration) -> list[NodeId]:
    return [member.id for member in (*placed.configuration.voters, *placed.configuration.outgoing)]


def check_durable(message: RaftMessage, stored: HardState, last_index: int) -> None:
    """Checks that a crash cannot revoke the message. `stored` and `last_index` describe the sender's disk."""
    if stored.term > message.term:
        return  # The sender can never act in the message's term again.
    match message:
        case Append() | Heartbeat() | CommitNotice() | SnapshotOffer() | TimeoutNow() | Vote():
            _require(stored.vote == message.sender, "the sender's vote for itself is not durable", message)
        case AppendReply(accepted=True):
            _require(message.index <= last_index, "the acknowledged entry is not durable", message)
        case VoteReply(granted=True):
            _require(stored.vote == message.to, "the granted vote is not durable", message)
        case PreVote() | PreVoteReply(granted=True) | ReadIndex() | ReadIndexReply(index=-1) | SnapshotRefusal():
            return  # These messages commit the sender to nothing.
        case HeartbeatReply():
            return  # It states only that the sender has not voted in a later term yet.
    _require(stored.term == message.term, "the term is not durable", message)


class OutgoingMessages:
    """Follows all messages of a cluster, so that it does not depend on what a leader believes about its peers."""

    def __init__(self) -> None:
        self._entry_terms: dict[tuple[int, int], int] = {}  # by the leader's term and the index
        self._acknowledged: dict[tuple[int, NodeId], int] = {}  # the highest index, by term and follower
        self._transfers: set[tuple[int, NodeId]] = set()  # the term and the target of each TimeoutNow

    def check_created(self, message: RaftMessage, core: Core) -> None:
        """Checks a message against the sender's configuration and log, directly after the input that caused it."""
        acknowledged = self._acknowledged.get((message.term, message.to), 0)
        match message:
            case Heartbeat():
                _require(message.commit <= acknowledged, "the receiver has not acknowledged the commit index", message)
            case HeartbeatReply():
                _require((message.applied or 0) <= core.applied_index, "the index is not applied", message)
            case PreVote() | Vote():
                seats = _voters(core.placed) + _voters(core.committed_placed)
                _require(message.sender in seats, "the candidate is not a voter", message)
                _require(message.to in _voters(core.placed), "the receiver is not a voter", message)
                is_last = (message.last_term, message.last_index) == (core.last_term, core.last_index)
                _require(is_last, "the log ends elsewhere", message)
            case TimeoutNow():
                is_voter = any(voter.id == message.to for voter in core.placed.configuration.voters)
                _require(is_voter, "the target is not among the new voters", message)
                _require(acknowledged == core.last_index, "the target has not acknowledged the whole log", message)
            case CommitNotice():
                _require(message.index <= core.commit_index, "the index is not committed", message)
            case ReadIndexReply() if message.index >= core.first_index:
                is_current = message.index <= core.commit_index and core.term_at(message.index) == message.term
                _require(is_current, "the read index is not a committed entry of this term", message)
        if isinstance(message, (Append, Heartbeat)):
            _require(message.commit <= core.commit_index, "the index is not committed", message)

    def check_sent(self, message: RaftMessage, disk) -> None:
        """Checks a message against the sender's `cluster.Disk` when it enters the network."""
        check_durable(message, disk.hard_state, disk.last_index)
        match message:
            case Append():
                self._entry_terms.update({(message.term, entry.index): entry.term for entry in message.entries})
            case AppendReply(accepted=True):
                if term := self._entry_terms.get((message.term, message.index)):
                    _require(disk.holds(message.index, term), "the disk has a different entry", message)
                follower = message.term, message.sender
                self._acknowledged[follower] = max(message.index, self._acknowledged.get(follower, 0))
            case TimeoutNow():
                self._transfers.add((message.term, message.to))
            case Vote(transfer=True):
                _require((message.term - 1, message.sender) in self._transfers, "no transfer was requested", message)
