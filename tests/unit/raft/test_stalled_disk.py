"""A leader with a stalled disk leaves only if the others can do without it (safety rule 57, slow members)."""

import pytest
from tests.support.raft.single_node import Solo, node_id, only

from oarlock.raft.messages import Append, AppendReply, HeartbeatReply, TimeoutNow, VoteReply
from oarlock.raft.state import Role


def stalled_leader(acknowledged_by: str, voters: str = "abc") -> Solo:
    solo = Solo(voters=voters)
    solo.lead(*voters[1:])
    solo.core.propose(b"x", solo.now)
    solo.pull()
    for peer in acknowledged_by:
        solo.give(AppendReply, peer, 2, True, solo.core.last_index, 0, 0)
    return solo


def stall(solo: Solo, seconds: float, **unheard: str | None) -> list[tuple[float, str]]:
    """Lets the named followers report whom they do not hear. Returns the time and the target of each TimeoutNow."""
    started_at, transfers = solo.now, []
    for _ in range(round(10 * seconds)):
        solo.now += 0.1001
        for peer, names in unheard.items():
            report = None if names is None else tuple(map(node_id, names))
            solo.give(HeartbeatReply, peer, 2, 0, 1, True, False, False, report)
        solo.core.tick(solo.now)
        transfers += [(round(solo.now - started_at), sent.to[0]) for sent in only(solo.pull(), TimeoutNow)]
    return transfers


def test_failed_transfers_become_rare_and_a_committing_leader_stays() -> None:
    solo = stalled_leader("bc")
    assert stall(solo, 50, b="", c="") == [(1, "b"), (7, "b"), (19, "b"), (43, "b")]
    assert solo.core.role is Role.LEADER


@pytest.mark.parametrize("unheard", [{"b": "c", "c": "b"}, {"b": "c", "c": ""}])
def test_leader_stays_if_the_followers_do_not_hear_each_other(unheard) -> None:
    solo = stalled_leader("bc")
    assert (stall(solo, 10, **unheard), solo.core.role) == ([], Role.LEADER)


def test_successor_is_the_voter_that_hears_a_quorum() -> None:
    solo = stalled_leader("bcde", voters="abcde")
    assert stall(solo, 2, b="ce", c="be", d="e", e="bcd") == [(1, "d")]


def test_leader_stays_beside_a_dead_voter() -> None:
    solo = stalled_leader("b")
    assert (stall(solo, 10, b="c"), solo.core.role) == ([], Role.LEADER)


@pytest.mark.parametrize(("acknowledged_by", "transfers"), [("b", [(5, "b")]), ("", [])])
def test_leader_that_cannot_commit_resigns_if_a_transfer_fails(acknowledged_by, transfers) -> None:
    """Only b reaches c, and b may lack entries that are on the hung disk."""
    solo = stalled_leader(acknowledged_by)
    assert stall(solo, 7, b="") == transfers
    assert solo.core.role is Role.FOLLOWER


def test_leader_that_has_resigned_campaigns_only_after_its_disk_has_recovered() -> None:
    solo = stalled_leader("")
    assert (stall(solo, 7, b=""), solo.core.role) == ([], Role.FOLLOWER)
    assert (stall(solo, 5), solo.core.role) == ([], Role.FOLLOWER), "it must not campaign"
    while solo.waiting:
        solo.persist()
    solo.time_out()
    assert solo.core.role is Role.PRE_CANDIDATE


def test_successor_sends_entries_to_its_predecessor_without_an_acknowledgment() -> None:
    solo = Solo(terms=[1, 1])
    solo.step(TimeoutNow, "b", 1)
    solo.step(VoteReply, "c", 2, True)
    solo.core.propose(b"x", solo.now)
    assert [(sent.to[0], sent.prev_index) for sent in only(solo.take(), Append)] == [("b", 4)]
    assert solo.core.commit_index == 1
    solo.core.peer_connected(node_id("b"), solo.now)
    assert [sent.prev_index for sent in only(solo.take(), Append)] == [3], "probing must not start at the log's start"
