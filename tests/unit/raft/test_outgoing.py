"""Each check of outgoing messages reports a violation."""

import pytest
from tests.support.raft.cluster import CoreCluster, node_id
from tests.support.raft.single_node import command

from oarlock.raft.effects import Ready
from oarlock.raft.errors import InvariantViolated
from oarlock.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    RaftMessage,
    ReadIndexReply,
    TimeoutNow,
    Vote,
    VoteReply,
)

A, B, C, LEARNER = map(node_id, "abcd")
VIOLATIONS = {
    "the term is not durable": [VoteReply(B, A, 3, False)],
    "vote for itself is not durable": [Vote(B, A, 2, 2, 2, False)],
    "granted vote is not durable": [VoteReply(B, C, 2, True)],
    "acknowledged entry is not durable": [AppendReply(B, A, 2, True, 3, 0, 0)],
    "a different entry": [Append(A, B, 2, 1, 1, 1, (command(2, 1),)), AppendReply(B, A, 2, True, 2, 0, 0)],
    "not acknowledged the commit index": [Heartbeat(A, B, 2, 3, 1)],
    "not committed": [Append(A, B, 2, 2, 2, 3, ())],
    "not applied": [HeartbeatReply(B, A, 2, 1, 3)],
    "candidate is not a voter": [PreVote(LEARNER, A, 3, 2, 2)],
    "receiver is not a voter": [PreVote(B, LEARNER, 3, 2, 2)],
    "log ends elsewhere": [PreVote(B, A, 3, 3, 2)],
    "not among the new voters": [TimeoutNow(A, LEARNER, 2)],
    "not acknowledged the whole log": [TimeoutNow(A, B, 2)],
    "no transfer": [Vote(A, B, 2, 3, 2, True)],
    "read index": [ReadIndexReply(A, B, 2, 7, 1)],
}


@pytest.mark.parametrize(("problem", "messages"), VIOLATIONS.items(), ids=list(VIOLATIONS))
def test_invalid_message_is_reported(problem: str, messages: list[RaftMessage]) -> None:
    """Member `a` leads term 2. Entry 2 is committed, and only the leader has entry 3."""
    cluster = CoreCluster("abc", "d")
    cluster.elect("a")
    cluster.propose("a")
    *valid, invalid = messages
    for message in valid:
        cluster.post(message)
    with pytest.raises(InvariantViolated, match=problem):
        cluster.take(cluster.nodes[invalid.sender], Ready(messages=[invalid]))
