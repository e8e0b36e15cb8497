"""A watched follower learns of a commit at once, but commits only what matches (safety rule 62, commit notices)."""

import pytest
from tests.support.raft.cluster import node_id, short
from tests.support.raft.single_node import Solo, only

from oarlock.raft.messages import CommitNotice, Heartbeat, HeartbeatReply


def watched_leader(*watched: str) -> Solo:
    leader = Solo()
    leader.lead("b", "c")
    leader.beat("b", "c")
    for name in watched:
        report(leader, name, is_watched=True)
    return leader


def report(leader: Solo, name: str, *, is_watched: bool) -> list:
    return leader.step(HeartbeatReply, name, leader.core.term, 0, 1, False, False, is_watched)


def commit(leader: Solo) -> list[tuple[str, int]]:
    leader.core.propose(b"x", leader.now)
    return [(short(notice.to), notice.index) for notice in only(leader.take() + leader.accept("b"), CommitNotice)]


def test_only_a_watched_follower_is_notified_and_only_once() -> None:
    leader = watched_leader("c")
    assert commit(leader) == [("c", leader.core.last_index)]
    assert leader.accept("c") == []
    report(leader, "c", is_watched=False)
    assert commit(leader) == []


def test_notice_excludes_the_entries_that_are_not_committed() -> None:
    leader = watched_leader("c")
    first, _ = leader.core.propose(b"x", leader.now)
    leader.core.propose(b"y", leader.now)
    leader.take()
    assert [notice.index for notice in only(leader.accept("b", index=first), CommitNotice)] == [first]


def test_follower_that_is_not_watched_still_gets_the_delayed_heartbeat() -> None:
    leader = watched_leader("c")
    commit(leader)
    heartbeats = only(leader.tick(leader.core.options.commit_notice_seconds), Heartbeat)
    assert {short(one.to): one.commit for one in heartbeats}["b"] == leader.core.last_index


def test_new_watcher_is_notified_of_an_earlier_commit() -> None:
    leader = watched_leader()
    commit(leader)
    assert [notice.index for notice in report(leader, "c", is_watched=True)] == [leader.core.last_index]


def test_follower_that_reconnects_gets_no_notice_until_it_asks_again() -> None:
    leader = watched_leader("c")
    leader.core.peer_disconnected(node_id("c"), leader.now)
    leader.core.peer_connected(node_id("c"), leader.now)
    leader.take()
    leader.accept("c")
    assert commit(leader) == []


def test_follower_requests_notices_at_most_once_per_heartbeat_and_confirms_no_round_with_it() -> None:
    follower = Solo()
    assert [reply.is_watched for reply in follower.step(Heartbeat, "b", 1, 1, 7)] == [False]
    for is_watched in (True, False, True):
        follower.core.set_watched(is_watched, follower.now)
    assert [(reply.round, reply.is_watched) for reply in follower.take()] == [(0, True)]
    assert [(reply.round, reply.is_watched) for reply in follower.step(Heartbeat, "b", 1, 1, 8)] == [(8, True)]


@pytest.mark.parametrize(
    ("term", "index", "committed"),
    [
        pytest.param(3, 4, 4, id="an entry of the leader"),
        pytest.param(3, 5, 1, id="an entry that has not arrived"),
        pytest.param(3, 3, 1, id="an entry of an earlier term"),
        pytest.param(2, 3, 1, id="a notice of an earlier term"),
        pytest.param(4, 4, 1, id="a notice of a later term"),
    ],
)
def test_follower_commits_only_where_its_log_is_known_to_match(term: int, index: int, committed: int) -> None:
    follower = Solo(terms=[1, 2])
    follower.append("b", 3, (3, 2), 1, 3)
    assert follower.step(CommitNotice, "b", term, index) == []
    assert follower.core.commit_index == committed
