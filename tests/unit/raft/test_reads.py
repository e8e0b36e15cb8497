"""Linearizable reads (thesis 6.4); rules 9 and 14."""

import pytest
from tests.support.raft.cluster import CoreCluster, node_id
from tests.support.raft.single_node import Solo, only

from oarlock.raft.errors import Busy, NotLeader
from oarlock.raft.messages import (
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    VoteReply,
)
from oarlock.raft.reads import MAX_WAITING_READS
from oarlock.raft.state import Role


def number_of(messages: list) -> int:
    return only(messages, Heartbeat)[-1].round


def reply_to_heartbeat(solo: Solo, peer: str, number: int) -> list:
    return solo.step(HeartbeatReply, peer, solo.core.term, number)


def test_read_index_waits_for_term_commit() -> None:
    """R1, rule 9: before its own no-op is committed a leader does not know what is."""
    solo = Solo(voters="abc", terms=[1, 1])
    solo.time_out()
    solo.step(PreVoteReply, "b", 2, True)
    solo.step(VoteReply, "b", 2, True)
    assert solo.core.role is Role.LEADER
    solo.core.read(1, solo.now)
    solo.step(ReadIndex, "c", 2, 8)
    out = solo.beat("b", "c")
    assert (solo.reads, only(out, ReadIndexReply)) == ([], [])
    out = solo.accept("b")
    assert solo.reads == [], "and the round begins only then"
    out += reply_to_heartbeat(solo, "b", number_of(out))
    assert solo.reads == [(1, 4)]
    assert [(m.context, m.index) for m in only(out, ReadIndexReply)] == [(8, 4)]


def test_single_voter_serves_reads_once_its_noop_is_committed() -> None:
    """R11, rule 9: one voter alone waits for its no-op too, and then answers at once."""
    solo = Solo(voters="a", terms=[1])
    solo.core.tick(solo.core.deadline)
    solo.pull()
    solo.persist()
    assert solo.core.role is Role.LEADER
    solo.core.read(1, solo.now)
    solo.pull()
    assert solo.reads == []
    solo.take()
    assert solo.reads == [(1, 3)]
    solo.core.read(2, solo.now)
    solo.take()
    assert solo.reads == [(1, 3), (2, 3)]


def test_read_joins_the_next_round() -> None:
    """Rule 9: acknowledgements of heartbeats that were sent before it arrived do not count for it."""
    solo = Solo()
    solo.lead("b")
    early = number_of(solo.tick(0.1))
    solo.core.read(1, solo.now)
    first = number_of(solo.take())
    assert first > early
    solo.core.read(2, solo.now)
    assert only(solo.take(), Heartbeat) == [], "one round in flight, one forming"
    reply_to_heartbeat(solo, "b", early)
    assert solo.reads == []
    solo.core.propose(b"x", solo.now)
    solo.take()
    solo.accept("b")
    second = number_of(reply_to_heartbeat(solo, "b", first))
    assert solo.reads == [(1, 2)], "the commit index of when its round started"
    assert second > first
    reply_to_heartbeat(solo, "b", first)
    assert solo.reads == [(1, 2)]
    reply_to_heartbeat(solo, "b", second)
    assert solo.reads == [(1, 2), (2, 3)]


def test_read_retry_uses_new_context() -> None:
    """R2, rule 9: a repeat has a number of its own, and confirms the round like the first."""
    solo = Solo()
    solo.lead("b")
    solo.core.read(1, solo.now)
    numbers = [number_of(solo.take())]
    for _ in range(3):
        numbers.append(number_of(solo.tick(0.1)))
    assert numbers == sorted(set(numbers))
    reply_to_heartbeat(solo, "c", numbers[2])
    assert solo.reads == [(1, 2)]


def test_pending_reads_failed_on_stepdown() -> None:
    """R5: those in flight and those forming, its own and those of followers."""
    solo = Solo(voters="abcd")
    solo.lead("b", "c")
    solo.core.read(1, solo.now)
    solo.step(ReadIndex, "c", 2, 5)
    solo.core.read(2, solo.now)
    out = solo.step(Heartbeat, "b", 9, 1, 1)
    assert solo.reads == [(1, -1), (2, -1)]
    assert [(m.to, m.term, m.context, m.index) for m in only(out, ReadIndexReply)] == [(node_id("c"), 9, 5, -1)]


def test_follower_reads_through_its_leader() -> None:
    """Thesis 6.4."""
    cluster = CoreCluster("abc")
    cluster.elect("a")
    index, _ = cluster.propose("a")
    cluster.settle()
    cluster.read("b", 7)
    cluster.settle()
    assert cluster.completed_reads == {(node_id("b"), 7): index}


def test_follower_reads_fail_when_the_leader_changes_or_is_lost() -> None:
    for end in ("another leader", "no leader", "full queue"):
        solo = Solo()
        solo.step(Heartbeat, "b", 1, 1, 1)
        solo.core.read(1, solo.now)
        (question,) = only(solo.take(), ReadIndex)
        assert question.to == node_id("b")
        if end == "another leader":
            solo.step(Heartbeat, "c", 2, 1, 1)
        elif end == "no leader":
            solo.time_out()
        else:
            for _ in range(11):
                solo.step(Heartbeat, "b", 1, 1, 1)
                solo.tick(0.1)
            assert solo.reads == []
            for context in range(MAX_WAITING_READS):
                solo.core.read(2 + context, solo.now)
            solo.take()
        assert solo.reads == [(1, -1)]
        solo.step(ReadIndexReply, "b", solo.core.term, 1, 1)
        assert solo.reads == [(1, -1)], "once"


def test_read_without_a_leader_is_rejected() -> None:
    with pytest.raises(NotLeader):
        Solo().core.read(1, 0.0)
    (reply,) = Solo().step(ReadIndex, "b", 1, 3)
    assert (reply.context, reply.index) == (3, -1)
    (reply,) = Solo(term=4).step(ReadIndex, "b", 1, 3)
    assert (reply.term, reply.index) == (4, -1)


def test_read_rejected_by_the_leader_fails_on_the_follower() -> None:
    solo = Solo()
    solo.step(Heartbeat, "b", 1, 1, 1)
    solo.core.read(1, solo.now)
    solo.step(ReadIndexReply, "c", 1, 1, 9)
    assert solo.reads == [], "only the leader's word counts"
    solo.step(ReadIndexReply, "b", 1, 1, -1)
    assert solo.reads == [(1, -1)]


def test_waiting_reads_are_bounded() -> None:
    """Rule 33: on the leader, its own and others'; and on a follower."""
    solo = Solo(voters="abcd")
    solo.lead("b", "c")
    for context in range(MAX_WAITING_READS + 1):
        solo.core.read(context, solo.now)
    with pytest.raises(Busy):
        solo.core.read(-1, solo.now)
    out = solo.step(ReadIndex, "c", 2, 5)
    assert [message.index for message in only(out, ReadIndexReply)] == [-1]
    follower = Solo()
    follower.step(Heartbeat, "b", 1, 1, 1)
    for context in range(MAX_WAITING_READS):
        follower.core.read(context, follower.now)
    with pytest.raises(Busy):
        follower.core.read(-1, follower.now)


def test_deposed_leader_never_confirms_a_read() -> None:
    """The stale read of a leader that does not know yet: its heartbeats are not echoed in its term any more."""
    cluster = CoreCluster("abc")
    cluster.elect("a")
    for other in "bc":
        cluster.cut += [(node_id("a"), node_id(other)), (node_id(other), node_id("a"))]
    cluster.read("a", 1)
    cluster.settle()
    cluster.nodes[node_id("a")].up = False  # asleep
    cluster.run(5)
    leader = cluster.leader()
    assert leader is not None
    cluster.propose(leader.node_id)
    cluster.run(0.2)
    cluster.nodes[node_id("a")].up = True
    cluster.cut.clear()
    cluster.run(1)
    assert cluster.completed_reads[node_id("a"), 1] == -1


def test_append_replies_do_not_confirm_reads() -> None:
    """Only an echoed round does: an acknowledged append may have been sent before the read arrived."""
    solo = Solo()
    solo.lead("b")
    solo.core.read(1, solo.now)
    solo.take()
    solo.step(AppendReply, "b", 2, True, 2, 0, 0)
    solo.step(AppendReply, "c", 2, True, 2, 0, 0)
    assert solo.reads == []


def replies_to_request(solo: Solo, sender: str, term: int | None = None) -> list[int]:
    out = solo.step(ReadIndex, sender, solo.core.term if term is None else term, 7)
    return [message.index for message in only(out, ReadIndexReply)]


def test_follower_that_forms_a_quorum_with_the_leader_gets_its_read_index_at_once() -> None:
    """Rule 9."""
    solo = Solo()
    solo.lead("b")
    solo.core.propose(b"uncommitted", solo.now)
    solo.take()
    (reply,) = solo.step(ReadIndex, "c", 2, 7)
    assert (reply.to, reply.context, reply.index) == (node_id("c"), 7, 2)


def test_request_of_an_earlier_term_gets_no_read_index() -> None:
    """Rule 9: the sender has not confirmed this leader."""
    solo = Solo()
    solo.lead("b")
    assert replies_to_request(solo, "c", term=1) == [-1]


def test_request_confirms_no_other_read() -> None:
    """Rule 9: the request may have been sent before the leader's own read arrived."""
    solo = Solo()
    solo.lead("b")
    solo.core.read(1, solo.now)
    solo.take()
    assert replies_to_request(solo, "c") == [2]
    assert solo.reads == []


def test_follower_commits_its_read_index_without_a_heartbeat() -> None:
    solo = Solo()
    solo.append("b", 2, (1, 1), 1, 2, 2)
    solo.core.read(1, solo.now)
    solo.step(ReadIndexReply, "b", 2, 1, 2)
    assert (solo.reads, solo.core.commit_index) == ([(1, 2)], 2)


def test_read_index_commits_only_entries_that_match_the_leaders_log() -> None:
    """Rule 9: entries 2 and 3 are left from a deposed leader. The append that replaces them is older than the reply."""
    solo = Solo(terms=[1, 1])
    solo.step(Heartbeat, "b", 2, 1, 1)
    solo.core.read(1, solo.now)
    solo.step(ReadIndexReply, "b", 2, 1, 3)
    assert solo.core.commit_index == 1
    solo.append("b", 2, (1, 1), 1, 2)
    assert solo.core.commit_index == 2
    solo.append("b", 2, (2, 2), 1, 2, 2)
    assert [(entry.index, entry.term) for entry in solo.committed][-2:] == [(2, 2), (3, 2)]
