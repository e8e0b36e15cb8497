"""Rule 26: states are compared at equal indices; who is judged, by whom, and who never is."""

import pytest
from tests.support.raft.cluster import node_id
from tests.support.replica_cluster import ReplicaCluster
from tests.unit.runtime.support import at_rest

from oarlock.peers.messages import Compared, Diverged, Report
from oarlock.raft.types import Configuration, Member, PlacedConfiguration, SnapshotMeta
from oarlock.runtime.errors import StateDiverged
from oarlock.runtime.replica.state_hash_comparison import (
    CHECKPOINT_ENTRIES,
    CHECKPOINTS_KEPT,
    CHECKPOINTS_REPORTED,
    MAX_HASHES_ACCEPTED,
    RECENT_KEPT,
    RECENT_REPORTED,
    REPORT_VALID_SECONDS,
    DivergenceFinding,
    Outlier,
    StateHashes,
    compare,
    job_length,
    merge_reported,
)

A, B, C, D, E = map(node_id, "abcde")


def configuration(voters: str, learners: str = "", outgoing: str = "") -> Configuration:
    def members(names: str) -> tuple[Member, ...]:
        return tuple(Member(node_id(n), f"http://{n}:2380", f"http://{n}:2379") for n in names)

    return Configuration(voters=members(voters), learners=members(learners), outgoing=members(outgoing))


def states(*, since: int = 0, **at: str) -> StateHashes:
    """`i5="x"`: the hash at index 5. `since`: the state that this member began with."""
    made = StateHashes(since)
    for name, state_hash in at.items():
        made.note(int(name[1:]), state_hash)
    return made


def found(
    own: StateHashes,
    reports: dict[str, StateHashes],
    members: Configuration,
    present: str = "bcde",
    before: dict[str, int] | None = None,
) -> DivergenceFinding:
    return compare(A, own, reports, set(map(node_id, present)), members, before or {})


def test_jobs_end_at_checkpoints() -> None:
    assert job_length(1) == CHECKPOINT_ENTRIES
    assert job_length(CHECKPOINT_ENTRIES) == 1
    assert job_length(CHECKPOINT_ENTRIES + 1) == CHECKPOINT_ENTRIES
    for first in range(1, 3 * CHECKPOINT_ENTRIES):
        assert (first + job_length(first) - 1) % CHECKPOINT_ENTRIES == 0
        assert 1 <= job_length(first) <= CHECKPOINT_ENTRIES


def test_stored_and_reported_state_hashes_are_bounded() -> None:
    """Rule 33."""
    own = StateHashes()
    assert own.latest() == ()
    last = 500 * CHECKPOINT_ENTRIES
    for index in range(1, last + 8):
        own.note(index, f"h{index}")
    assert own.since == 1
    assert own.at(last + 7) == f"h{last + 7}"
    assert own.at(last) == f"h{last}"
    assert own.at(last - CHECKPOINT_ENTRIES + 1) is None  # neither a checkpoint nor one of the last
    assert len(own.known) == CHECKPOINTS_KEPT + RECENT_KEPT
    assert len(own.latest()) == CHECKPOINTS_REPORTED + RECENT_REPORTED <= MAX_HASHES_ACCEPTED
    assert own.latest()[-1] == (last + 7, f"h{last + 7}")
    assert len(merge_reported(None, 0, [(i, "x") for i in range(100_000)]).known) == MAX_HASHES_ACCEPTED


def test_peer_hashes_are_discarded_when_the_peer_replaces_its_state() -> None:
    first = merge_reported(None, 0, [(256, "x"), (300, "y")])
    more = merge_reported(first, 0, [(256, "x"), (301, "z")])
    assert more.known == {256: "x", 300: "y", 301: "z"}
    assert merge_reported(more, 0, [(301, "another")]).known == {
        301: "another"
    }  # another life, that began at the same place
    assert merge_reported(more, 302, [(302, "w")]).known == {
        302: "w"
    }  # a snapshot took the place of the state that told this


def test_equal_or_incomparable_states_produce_no_finding() -> None:
    own = states(i256="x", i300="y")
    three = configuration("abc")
    assert found(own, {}, three) == DivergenceFinding()
    assert found(own, {B: states(i256="x", i300="y"), C: states(i256="x")}, three) == DivergenceFinding()
    assert (
        found(own, {B: states(i299="z"), C: states(i512="z")}, three) == DivergenceFinding()
    )  # where the leader knows none
    assert found(own, {D: states(i256="z")}, three) == DivergenceFinding()  # of no member


def test_member_that_a_majority_contradicts_is_the_outlier() -> None:
    own, x, z = states(i256="x"), states(i256="x"), states(i256="z")
    three = configuration("abc")
    assert found(own, {B: x, C: z}, three) == DivergenceFinding({C: 256}, {C: Outlier(256, "x")})
    assert found(own, {B: z, C: z}, three) == DivergenceFinding(
        {B: 256, C: 256}, {A: Outlier(256, "z")}
    )  # the leader itself
    assert found(own, {B: x, C: x, D: z}, configuration("abc", "d")).outliers == {D: Outlier(256, "x")}  # a learner
    five = configuration("abcde")
    assert found(own, {B: x, C: x, D: z, E: states(i256="w")}, five).outliers == {
        D: Outlier(256, "x"),
        E: Outlier(256, "x"),
    }


def test_outlier_is_reported_at_a_checkpoint_index_if_possible() -> None:
    own, x = states(i256="x", i300="x"), states(i256="x", i300="x")
    assert found(own, {B: x, C: states(i256="z", i300="z")}, configuration("abc")).outliers == {C: Outlier(256, "x")}
    assert found(own, {B: x, C: states(i256="x", i300="z")}, configuration("abc")).outliers == {C: Outlier(300, "x")}


def test_alarm_clears_when_the_latest_known_hashes_match() -> None:
    own = states(i256="x", i300="y", i512="z")
    two = configuration("ab")
    assert found(own, {B: states(i256="x", i300="w")}, two).differing == {B: 300}
    assert found(own, {B: states(i256="x", i300="w", i512="z")}, two).differing == {}


def test_alarm_persists_when_no_common_index_is_left_to_compare() -> None:
    """Who is away while the others write on, beyond what is kept."""
    own, two = states(i512="z"), configuration("ab")
    assert found(own, {B: states(i256="w")}, two).differing == {}
    assert found(own, {B: states(i256="w")}, two, before={B: 256}).differing == {B: 256}
    assert found(own, {B: states(i256="w")}, configuration("ac"), before={B: 256}).differing == {}  # no member
    assert found(own, {B: states(since=400, i400="v")}, two, before={B: 256}).differing == {}  # it began anew
    assert found(own, {B: states(i256="w", i512="z")}, two, before={B: 256}).differing == {}


@pytest.mark.parametrize(
    ("voters", "learners", "outgoing", "reports"),
    [
        ("ab", "", "", {B: states(i256="z")}),  # one against one
        ("a", "b", "", {B: states(i256="z")}),  # a majority of one is nobody but itself
        ("a", "bc", "", {B: states(i256="z"), C: states(i256="z")}),
        ("abc", "", "", {C: states(i256="z")}),  # b has not been heard
        ("abc", "", "", {B: states(i256="w"), C: states(i256="z")}),  # three opinions
        ("ab", "cd", "", {B: states(i256="z"), C: states(i256="z"), D: states(i256="z")}),  # learners are no majority
        ("abcde", "", "", {B: states(i256="x"), C: states(i256="z"), D: states(i256="z")}),
        ("abc", "", "a", {B: states(i256="x"), C: states(i256="z")}),  # joint
    ],
)
def test_mismatch_without_a_majority_raises_an_alarm_but_names_no_outlier(
    voters: str, learners: str, outgoing: str, reports: dict[str, StateHashes]
) -> None:
    finding = found(states(i256="x"), reports, configuration(voters, learners, outgoing))
    assert finding.differing
    assert finding.outliers == {}


@pytest.mark.parametrize("copied_from_leader", [True, False])
def test_state_copied_from_a_snapshot_is_not_independent_evidence(copied_from_leader: bool) -> None:
    """The leader's state is wrong, or another's; whoever installed a snapshot of it has no word against who did not."""
    three = configuration("abc")
    wrong = states(since=500, i500="z", i512="z")  # it installed a snapshot at 500, and applied the log since
    if copied_from_leader:
        finding = found(states(i256="x", i512="z"), {B: states(i256="x", i512="y"), C: wrong}, three)
        assert finding == DivergenceFinding({B: 512}, {})
    else:
        finding = found(states(i256="x", i512="y"), {B: states(i256="x", i512="z"), C: wrong}, three)
        assert finding == DivergenceFinding({B: 512, C: 512}, {})


def test_copied_state_counts_as_evidence_if_it_once_matched_the_outlier() -> None:
    """The same after a snapshot that was right: it has a state of its own again once both have told the same."""
    copied = states(since=500, i500="x", i512="x", i768="x")
    own, diverged_hashes = states(i512="x", i768="x"), states(i512="x", i768="z")
    assert found(own, {B: copied, C: diverged_hashes}, configuration("abc")).outliers == {C: Outlier(768, "x")}
    later = states(since=600, i600="x", i768="x")  # no index where it was alike: c may have been wrong before
    assert found(own, {B: later, C: diverged_hashes}, configuration("abc")).outliers == {}
    assert found(own, {B: later, C: diverged_hashes}, configuration("abc")).differing == {C: 768}


def test_outlier_is_named_only_if_the_agreeing_members_are_a_live_quorum() -> None:
    """Without the odd one those who judge it must be a quorum."""
    own, x, z = states(i256="x"), states(i256="x"), states(i256="z")
    assert found(own, {B: x, C: z}, configuration("abc"), present="c") == DivergenceFinding({C: 256}, {})
    assert found(own, {B: x, C: z}, configuration("abc"), present="b").outliers.keys() == {C}


# -- the member ----------------------------------------------------------------------------------------------------


def note(cluster: ReplicaCluster, name: str, state_hash: str) -> None:
    """What the driver does after each job."""
    cluster[name].reports.states.note(cluster[name].applied_index, state_hash)


def test_member_that_a_majority_contradicts_is_notified_and_stops() -> None:
    cluster, leader, (right, odd) = at_rest()
    for name, state_hash in ((leader, "x"), (right, "x"), (odd, "z")):
        note(cluster, name, state_hash)
    with pytest.raises(StateDiverged, match="majority of the voters") as caught:
        cluster.run(3.0)
    assert "hash is z, the majority's is x" in str(caught.value)
    assert cluster[leader].reports.finding.outliers.keys() == {node_id(odd)}
    notices = [m for m in cluster.sent if isinstance(m, Diverged)]
    assert {m.to for m in notices} == {node_id(odd)}


def test_a_leader_that_a_majority_contradicts_stops() -> None:
    cluster, leader, others = at_rest()
    note(cluster, leader, "z")
    for name in others:
        note(cluster, name, "x")
    with pytest.raises(StateDiverged, match="hash is z, the majority's is x"):
        cluster.run(3.0)
    assert not [m for m in cluster.sent if isinstance(m, Diverged)]


def test_snapshot_install_resets_the_members_hash_history() -> None:
    cluster, leader, (one, _) = at_rest()
    member = cluster[one]
    note(cluster, one, "x")
    meta = SnapshotMeta(member.applied_index, 1, 0, PlacedConfiguration(0, 0, Configuration()), 1, 1, "d")
    member.installed(meta)
    member.reports.states.note(meta.index, "y")
    cluster.sent.clear()
    cluster.run(1.5)
    report = next(m for m in reversed(cluster.sent) if isinstance(m, Report) and m.sender == node_id(one))
    assert (report.since, report.states) == (meta.index, ((meta.index, "y"),))
    assert cluster[leader].reports.finding == DivergenceFinding()


def test_hash_of_a_long_silent_voter_does_not_count() -> None:
    cluster, leader, (silent, odd) = at_rest()
    member, now = cluster[leader], cluster.now
    note(cluster, leader, "x")
    index = member.applied_index

    def report(name: str, state_hash: str, at: float) -> None:
        member.receive(Report(node_id(name), node_id(leader), False, ((index, state_hash),), 0), at)

    report(silent, "x", now)
    report(odd, "z", now + REPORT_VALID_SECONDS + 1)
    assert member.reports.finding == DivergenceFinding({node_id(odd): index}, {})
    report(silent, "x", now + REPORT_VALID_SECONDS + 1)
    assert member.reports.finding.outliers.keys() == {node_id(odd)}


@pytest.mark.parametrize(
    ("origin", "offered"),
    [((2, "x"), False), ((2, "z"), True), ((1, "z"), False), ((0, ""), False)],
    ids=["the same", "another", "of the version before", "of a member that has none"],
)
def test_member_with_a_different_origin_state_is_offered_the_leaders_state(
    origin: tuple[int, str], offered: bool
) -> None:
    cluster, leader, (one, _) = at_rest()
    reports = cluster[leader].reports
    note(cluster, leader, "p")
    reports.origin = (2, "x")
    report = Report(node_id(one), node_id(leader), False, ((cluster[leader].applied_index, "q"),), 0, origin=origin)
    cluster[leader].receive(report, cluster.now)
    assert reports.peers_with_other_origin == [node_id(one)] * offered


def test_finding_is_discarded_when_the_term_changes() -> None:
    cluster, leader, (one, _) = at_rest()
    member = cluster[leader]
    note(cluster, leader, "x")
    report = Report(node_id(one), node_id(leader), False, ((member.applied_index, "z"),), 0)
    member.receive(report, cluster.now)
    assert member.reports.finding.differing.keys() == {node_id(one)}
    member.reports._finding = (member.core.term - 1, member.reports._finding[1])  # of when it led before
    assert member.reports.finding == DivergenceFinding()


def test_diverged_message_needs_the_current_leader_and_a_known_mismatch() -> None:
    cluster, leader, (one, other) = at_rest()
    member = cluster[one]
    note(cluster, one, "x")
    term, index = member.core.term, member.applied_index
    for message in (
        Diverged(node_id(other), node_id(one), term, index, "z"),  # leads nothing
        Diverged(node_id(leader), node_id(one), term - 1, index, "z"),  # once
        Diverged(node_id(leader), node_id(one), term, index - 1, "z"),  # no state of that index is known here
        Diverged(node_id(leader), node_id(one), term, index, "x"),  # the same
    ):
        member.receive(message, cluster.now)
    with pytest.raises(StateDiverged):
        member.receive(Diverged(node_id(leader), node_id(one), term, index, "z"), cluster.now)


def test_report_without_hashes_produces_no_finding() -> None:
    cluster, leader, (one, _) = at_rest()
    note(cluster, leader, "x")
    cluster[leader].receive(Report(node_id(one), node_id(leader), False), cluster.now)
    assert cluster[leader].reports.finding == DivergenceFinding()


def test_all_members_permanently_remember_a_divergence_alarm() -> None:
    """So that the data of one that is removed later is deleted only if it cannot be the only correct copy."""
    cluster, leader, (one, other) = at_rest()
    for name in "abc":
        note(cluster, name, "x")
    cluster.run(2.5)
    assert [cluster[name].reports.states_alike for name in "abc"] == [True] * 3
    index = cluster[leader].applied_index
    cluster[leader].receive(Report(node_id(one), node_id(leader), False, ((index, "z"),), 0, asks=True), cluster.now)
    cluster.run(2.5)
    assert [cluster[name].reports.states_alike for name in "abc"] == [False] * 3
    cluster[other].receive(Compared(node_id(leader), node_id(other), cluster[other].core.term, True), cluster.now)
    assert cluster[other].reports.states_alike is False, "for good"


def test_alarm_status_is_unknown_if_the_leader_does_not_report_it() -> None:
    """An older version leads: it would not say either if there were an alarm."""
    cluster, leader, (one, _) = at_rest()
    for name in "abc":
        note(cluster, name, "x")
    cluster.run(2.5)
    assert cluster[one].reports.states_alike is True
    cluster[leader].reports._send_comparison = lambda *_: None  # type: ignore[method-assign]
    cluster.run(REPORT_VALID_SECONDS + 2)
    assert cluster[one].reports.states_alike is None
    report = next(m for m in reversed(cluster.sent) if isinstance(m, Report) and m.sender == node_id(one))
    assert report.asks
    leading = cluster[leader]
    del leading.reports._send_comparison
    leading.receive(Report(node_id(one), node_id(leader), False, report.states, report.since), cluster.now)
    assert not any(isinstance(m, Compared) for m in leading.outputs.outbox), (
        "an older member does not know such a message"
    )
