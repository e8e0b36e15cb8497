"""Compares every decision that needs a quorum with a reference, for all small configurations and absent members.

Member `a` makes the decisions. See rules 9 (linearizable reads) and 14 (joint consensus).
"""

from collections.abc import Callable
from itertools import product

import pytest
from tests.support.raft.cluster import configuration, first_entry, members, short
from tests.support.raft.reference_quorum import Shape, shapes, subsets
from tests.support.raft.single_node import Solo, change_entry, only

from oarlock.raft.errors import ConfigurationRefused
from oarlock.raft.messages import AppendReply, PreVote, PreVoteReply, ReadIndex, ReadIndexReply, TimeoutNow, VoteReply
from oarlock.raft.state import Role

SIZES = [3, pytest.param(5, marks=pytest.mark.long)]


def follower(shape: Shape) -> Solo:
    """The configuration is uncommitted, so `a` may campaign even if it is leaving."""
    return Solo(entries=[first_entry("a"), change_entry(2, 1, configuration(*shape))])


def new_leader(shape: Shape) -> Solo:
    """Returns a leader whose first entry has not been acknowledged."""
    solo = follower(shape)
    solo.win(*shape.others.removesuffix("z"))
    return solo


def established_leader(shape: Shape) -> Solo:
    """Returns a leader that has committed an entry of its term, and has then appended the configuration."""
    old = shape.outgoing or "a" + shape.voters.replace("a", "")
    solo = Solo("a", old, "".join(name for name in shape.others if name not in old))
    solo.lead(*old.replace("a", ""))
    solo.accept(*shape.others)
    solo.beat(*shape.others)
    solo.core.change_configuration(members(shape.voters), members(shape.learners), solo.core.placed.id, solo.now)
    solo.take()
    if not shape.outgoing:
        solo.accept(*shape.others, index=solo.core.last_index)
    assert solo.core.placed.configuration.outgoing == members(shape.outgoing)
    return solo


def leaders(shape: Shape) -> list[Solo]:
    """A member that is only a new voter cannot have appended the configuration itself."""
    is_joining = shape.outgoing and "a" not in shape.outgoing
    return [new_leader(shape)] if is_joining else [new_leader(shape), established_leader(shape)]


def pass_election_timeout(solo: Solo, present: str) -> None:
    for _ in range(2):
        solo.now += solo.core.options.election_timeout_seconds / 2
        solo.beat(*present)


def pre_vote(shape: Shape, present: str) -> None:
    solo = follower(shape)
    asked = [short(message.to) for message in only(solo.time_out(), PreVote)]
    assert sorted(asked) == sorted({*shape.voters, *shape.outgoing} - {"a"})
    for name in present * 2:  # A duplicate must not count.
        solo.step(PreVoteReply, name, 2, True)
    assert (solo.core.term == 2) == shape.is_quorum("a" + present)


def election(shape: Shape, present: str) -> None:
    for absent_reject, loser in ((False, Role.CANDIDATE), (True, Role.FOLLOWER)):
        solo = follower(shape)
        solo.time_out()
        for name in shape.others:
            solo.step(PreVoteReply, name, 2, True)
        for name in shape.others * 2:
            if name in present or absent_reject:
                solo.step(VoteReply, name, 2, name in present)
        assert solo.core.role is (Role.LEADER if shape.is_quorum("a" + present) else loser)


def commit(shape: Shape, present: str) -> None:
    for solo in leaders(shape):
        index = solo.core.last_index
        if solo.core.commit_index == index:
            index, _ = solo.core.propose(b"x", solo.now)
            solo.pull()
            for name in present:
                solo.give(AppendReply, name, solo.core.term, True, index, 0, 0)
            assert (solo.core.commit_index == index) == shape.is_quorum(present), "the leader's disk is still writing"
            solo.take()
        solo.accept(*present, index=index)
        assert (solo.core.commit_index >= index) == shape.is_quorum("a" + present)


def check_quorum(shape: Shape, present: str) -> None:
    for solo in leaders(shape):
        pass_election_timeout(solo, present)
        pass_election_timeout(solo, present)
        assert (solo.core.role is Role.LEADER) == shape.is_quorum("a" + present)
        if solo.core.role is Role.LEADER:
            assert solo.core.failure_tolerance == shape.tolerated_failures("a" + present)


def read(shape: Shape, present: str) -> None:
    for solo in leaders(shape):
        solo.core.read(7, solo.now)
        solo.beat(*present)
        is_confirmed = solo.core.noop_committed and shape.is_quorum("a" + present)
        assert solo.reads == ([(7, solo.core.commit_index)] if is_confirmed else [])


def follower_read(shape: Shape, present: str) -> None:
    """A request counts as its sender's acknowledgment, but only for that request. Others wait for a round."""
    for solo in leaders(shape):
        waiting = ""
        for name in present:
            replies = only(solo.step(ReadIndex, name, solo.core.term, 7), ReadIndexReply)
            is_confirmed = solo.core.noop_committed and shape.is_quorum("a" + name)
            assert [reply.index for reply in replies] == ([solo.core.commit_index] if is_confirmed else [])
            waiting += "" if is_confirmed else name
        replies = only(solo.beat(*present) + solo.beat(*present), ReadIndexReply)
        is_confirmed = solo.core.noop_committed and shape.is_quorum("a" + present)
        expected = [(name, solo.core.commit_index) for name in waiting if is_confirmed]
        assert [(short(reply.to), reply.index) for reply in replies] == expected


def for_all(decision: Callable[[Shape, str], None], size: int) -> None:
    for shape in shapes(size):
        for present in subsets(shape.others):
            try:
                decision(shape, present)
            except AssertionError as error:
                error.add_note(f"{shape}, with responses from {present!r}")
                raise


@pytest.mark.parametrize("decision", [pre_vote, election, commit, check_quorum, read, follower_read])
@pytest.mark.parametrize("size", SIZES)
def test_decision_needs_exactly_a_quorum(decision: Callable[[Shape, str], None], size: int) -> None:
    for_all(decision, size)


@pytest.mark.parametrize("size", [1, 2, 3, 4, pytest.param(5, marks=pytest.mark.long)])
def test_voters_change_exactly_if_the_new_voters_have_a_quorum(size: int) -> None:
    """An accepted change also finishes, and a leader that has left hands over to a new voter that responds."""
    old = Shape("abcdef"[:size], "z")
    for voters, present in product(subsets(old.voters + "z"), subsets(old.others)):
        if not voters or not old.is_quorum("a" + present):
            continue
        solo = established_leader(old)
        pass_election_timeout(solo, present)
        learners = members("".join(name for name in old.others if name not in voters))
        expected = "" if Shape(voters).is_quorum("a" + present) else "would_lose_quorum"
        if "z" in voters and "z" not in present:
            expected = "not_caught_up"
        code = ""
        try:
            solo.core.change_configuration(members(voters), learners, solo.core.placed.id, solo.now)
        except ConfigurationRefused as error:
            code = error.code
        assert code == expected, (voters, present)
        if not code:
            sent = solo.take() + solo.accept(*reversed(present * 2))
            final = solo.core.committed_placed.configuration
            assert (final.voters, final.outgoing) == (members(voters), ())
            assert (solo.core.role is Role.LEADER) == ("a" in voters)
            targets = [short(message.to) for message in only(sent, TimeoutNow)]
            assert len(targets) == ("a" not in voters)
            assert set(targets) <= set(voters) & set(present)


@pytest.mark.parametrize("decision", [pre_vote, election, commit, check_quorum, read, follower_read])
def test_difference_from_the_reference_is_reported(decision, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Shape, "is_quorum", lambda shape, present: "z" in present)
    with pytest.raises(AssertionError):
        for_all(decision, 2)
