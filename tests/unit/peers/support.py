"""An example of every peer message."""

from oarlock.peers.messages import (
    ClusterTime,
    Compared,
    Diverged,
    Forward,
    ForwardedCommand,
    ForwardReply,
    ForwardResult,
    PeerMessage,
    Report,
    StateCondition,
    StopWaiting,
    TakeState,
    Wake,
    WantState,
)
from oarlock.raft import messages as raft
from oarlock.raft.types import Configuration, Entry, Member, PlacedConfiguration, SnapshotMeta

A, B = "a-0000000000000001", "b-0000000000000002"
PLACED = PlacedConfiguration(3, 2, Configuration((Member(A, "http://a:2380", "http://a:2379"),), tombstones=("c-1",)))
META = SnapshotMeta(9, 2, 1234, PLACED, 1, 4096, "0" * 64)
EXAMPLES: list[PeerMessage] = [
    raft.PreVote(A, B, 7, 100, 6),
    raft.PreVoteReply(A, B, 7, True),
    raft.Vote(A, B, 7, 100, 6, False),
    raft.VoteReply(A, B, 7, False),
    raft.Append(A, B, 7, 100, 6, 99, (Entry(101, 7, 0, 55, b"\x00\xff"), Entry(102, 7, 999, 56, b""))),
    raft.AppendReply(A, B, 7, True, 102, 0, 0),
    raft.Heartbeat(A, B, 7, 99, 4),
    raft.HeartbeatReply(A, B, 7, 4),
    raft.SnapshotOffer(A, B, 7, META),
    raft.SnapshotRefusal(A, B, 7, 9),
    raft.TimeoutNow(A, B, 7),
    raft.ReadIndex(A, B, 7, 2**40),
    raft.ReadIndexReply(A, B, 7, 2**40, -1),
    Forward(A, B, 1, (ForwardedCommand(b"put", "key", b"f" * 16), ForwardedCommand(b"delete"))),
    ForwardReply(B, A, 1, (ForwardResult(0, 1, 17, b"x"), ForwardResult(1, code="busy", outcome="not_applied"))),
    Report(B, A, True, ((256, "ab" * 16), (300, "cd" * 16)), 200, True, True),
    Diverged(A, B, 3, 256, "ab" * 16),
    Compared(A, B, 3, True),
    TakeState(A, B, 3, META),
    ClusterTime(A, B, 3, 1234),
    Wake(A, B, (7, -1)),
    StopWaiting(B, A, (7,)),
    StateCondition(A, B, 1, 9, True),
    WantState(B, A, 9),
    raft.CommitNotice(A, B, 7, 102),
]
EXAMPLE_IDS = [type(example).__name__ for example in EXAMPLES]
