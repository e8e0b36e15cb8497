"""Whether a cluster that lost its quorum may go on, and from whose data (rule 37): all small configurations, and all
ways in which two people can come to different conclusions about them."""

import itertools
from collections.abc import Collection, Iterator, Sequence

import pytest
from tests.property.recovery_support import configuration, member

from oarlock.quorum_recovery.decision import decide_recovery
from oarlock.wire.admin_models import ConfigurationModel, FrozenResponse

NAMES = "abcd"


def ids(names: Collection[str]) -> set[str]:
    return {member(name).id for name in names}


def frozen(
    name: str,
    *known: ConfigurationModel,
    last: tuple[int, int] = (1, 9),
    before: bool = True,
    failure: str | None = None,
) -> FrozenResponse:
    return FrozenResponse(
        node_id=member(name).id,
        cluster_id="main+1",
        before=before,
        last_term=last[0],
        last_index=last[1],
        configurations=[] if failure else list(known),
        failure=failure,
    )


def subsets(names: Sequence[str]) -> Iterator[frozenset[str]]:
    for size in range(len(names) + 1):
        yield from map(frozenset, itertools.combinations(names, size))


def configurations() -> Iterator[ConfigurationModel]:
    """Each member votes, learns, leaves, votes in both halves, or is none."""
    for parts in itertools.product(("v", "l", "o", "vo", "lo", ""), repeat=len(NAMES)):
        groups = ["".join(n for n, part in zip(NAMES, parts, strict=True) if kind in part) for kind in "vlo"]
        if groups[0]:
            yield configuration(*groups)


def test_two_recoveries_without_a_common_member_never_both_proceed() -> None:
    """Nobody who was called gone answers anybody else later: that is what the word means."""
    both = 0
    for one in configurations():
        everybody = {m.id for m in (*one.voters, *one.learners, *one.outgoing)}
        names = [n for n in NAMES if member(n).id in everybody]
        going_on = []
        for here in subsets(names):
            for gone in subsets([n for n in names if n not in here]):
                if decide_recovery([frozen(n, one) for n in sorted(here)], ids(gone)).can_proceed:
                    going_on.append((here, gone))
        for (here, gone), (there, lost) in itertools.combinations(going_on, 2):
            both += 1
            assert here & there or here & lost or there & gone, f"{here} and {there} of {one}"
        assert going_on, "it can always be recovered where all answer"
    assert both > 1000


def test_missing_members_of_a_joint_configuration_are_reported() -> None:
    """In particular not as a majority of the half that a joint configuration leaves behind."""
    joint = configuration("ad", outgoing="abc", at="3.7", committed=False)
    reports = [frozen("a", configuration("abc"), joint)]
    assert {m.id for m in decide_recovery(reports, ids("d")).missing} == ids("bc")
    assert decide_recovery(reports, ids("bcd")).can_proceed


def test_decision_uses_the_latest_committed_configuration_and_all_later_ones() -> None:
    """One member may not have heard yet that another has taken a third one's place."""
    old, new = configuration("abc", at="1.1"), configuration("abd", at="2.5")
    behind, ahead = frozen("a", old), frozen("b", new, configuration("ab", at="2.8", committed=False))
    assert {m.id for m in decide_recovery([behind, ahead], ()).missing} == ids("d")
    assert {m.id for m in decide_recovery([behind], ids("b")).missing} == ids("c")


@pytest.mark.parametrize(
    ("logs", "survivor"),
    [
        ({"a": (3, 5), "b": (2, 90)}, "a"),  # a longer log of an older term
        ({"a": (3, 5), "b": (3, 6)}, "b"),
        ({"a": (0, 0)}, None),  # a newcomer to whom nothing had come
    ],
)
def test_survivor_is_the_member_that_raft_would_elect(logs: dict[str, tuple[int, int]], survivor: str | None) -> None:
    found = decide_recovery([frozen(name, last=last) for name, last in logs.items()], ()).survivor
    assert (found and found.node_id) == (survivor and member(survivor).id)


def test_unreadable_outdated_returned_and_contested_members_affect_the_decision() -> None:
    one = configuration("abc")
    damaged = frozen("b", failure="damaged")
    found = decide_recovery([frozen("a", one), damaged], ids("c"))
    assert found.can_proceed
    assert found.unreadable == (damaged,)
    assert decide_recovery([damaged], ids("ac")).can_proceed is False
    outdated = damaged.model_copy(update={"outdated": True})
    assert decide_recovery([frozen("a", one), outdated], ids("c")).can_proceed is False, (
        "a newer version can read what it holds"
    )
    returned = decide_recovery([frozen("a", one), frozen("b", one)], ids("bc"))
    assert (returned.can_proceed, set(returned.returned)) == (False, ids("b"))
    contested = decide_recovery([frozen("a", one, before=False), frozen("b", one)], ids("c"))
    assert (contested.can_proceed, set(contested.contested)) == (False, ids("a"))
    earlier = frozen("b", one).model_copy(update={"survivor": member("a").id})
    assert decide_recovery([earlier], ids("ac")).chosen == (member("a").id,), (
        "a cluster may have come of it, and have grown"
    )
    assert decide_recovery([earlier], ids("ac"), start_over=True).can_proceed
    assert decide_recovery([frozen("a", one), earlier], ids("c")).can_proceed, (
        "who is frozen still has founded no other cluster"
    )
    with pytest.raises(ValueError, match="different clusters"):
        decide_recovery([frozen("a"), frozen("b").model_copy(update={"cluster_id": "other+1"})], ())
