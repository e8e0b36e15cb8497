"""Tests the overview's verdict, problems and member rows."""

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from tests.support.overview_observations import DOWN, NOW_MS, STORAGE, activity, node_id, observe, overview, peer

from oarlock.api.overview.observation import Observation
from oarlock.api.overview.problems import find_problems
from oarlock.api.stand_in import blocked_status
from oarlock.cluster.problems import CATALOG
from oarlock.wire.admin_models import State
from oarlock.wire.overview_models import OverviewEvent, OverviewSample

LOW = {"storage": STORAGE | {"low_on_space": True, "free_bytes": 10 << 20}}
JUST_LOST = {"state": "Participating", "activity": activity(leaderless_seconds=0.3)}
BLOCKED = blocked_status(observe("abcde", c={"cpu_throttled_ratio": 0.9}).statuses[node_id("c")], 9.0).model_dump()
CORRUPT = {"state": "Corrupt", "reason": "a frame is damaged", "leader": None, "storage": STORAGE | {"healthy": False}}


def certificate(days: float) -> dict[str, Any]:
    expires_at = datetime.fromtimestamp(NOW_MS / 1000 + days * 86_400, UTC).isoformat()
    return {"certificate": {"id": "1", "expires_at": expires_at, "authorities": []}}


VERDICTS = [
    (observe(), "healthy", "Healthy: tolerates 1 failure"),
    (observe("abcde"), "healthy", "Healthy: tolerates 2 failures"),
    (observe("abcd"), "healthy", "Healthy: tolerates 1 failure"),
    (observe("a"), "healthy", "Healthy: tolerates no failures with 1 voter"),
    (observe("ab", learners="c"), "healthy", "Healthy: tolerates no failures with 2 voters"),
    (observe("abcde", outgoing="abc"), "healthy", "Healthy: tolerates 1 failure"),
    (observe(c=DOWN), "warning", "Degraded: c is unreachable; tolerates no failures"),
    (
        observe(views={"c": peer(0, None, tracked_seconds=0.1)}),
        "warning",
        "Degraded: c does not count toward the quorum; tolerates no failures",
    ),
    (observe(learners="d", d=DOWN), "warning", "Degraded: d is unreachable; tolerates 1 failure"),
    (
        observe("abcde", b=LOW, c=DOWN),
        "warning",
        "Degraded: b is low on disk space (and 1 more problem); tolerates 1 failure",
    ),
    (observe(c=CORRUPT), "warning", "Degraded: c has damaged data; tolerates no failures"),
    (observe(c=DOWN, views={"c": peer()}), "warning", "Degraded: c does not report its status; tolerates 1 failure"),
    (observe(b=DOWN, c=DOWN), "critical", "Losing the quorum: 2 of 3 voters are unreachable"),
    (observe(leader=None, b=DOWN, c=DOWN), "critical", "No leader for 12 s: 2 of 3 voters are unreachable"),
    (observe(leader=None, b=CORRUPT, c=DOWN), "critical", "No leader for 12 s: 2 of 3 voters are unavailable"),
    (observe(leader=None, a=JUST_LOST, c=DOWN), "critical", "No leader: an election is in progress"),
    (observe(leader=None), "critical", "No leader for 12 s: a majority of the voters is running, but elections fail"),
    (observe("ab", leader=None, a={"activity": None}, b=DOWN), "critical", "No leader: 1 of 2 voters is unreachable"),
    (observe(b=LOW, c=LOW), "critical", "Rejecting puts: 2 of 3 voters are low on disk space"),
    (observe(views={"b": peer(diverged=True)}), "critical", "Inconsistent: b has a different state than the leader"),
    (
        observe("bcd", leader="b", a={"state": "Removed", "leader": None}),
        "warning",
        "Removed: a no longer belongs to the cluster; ask a current member",
    ),
    (observe("a", min_voters=3), "warning", "Forming: writes are rejected until the cluster has 3 voters"),
    (
        observe("", leader=None, a={"state": "Idle"}),
        "warning",
        "No cluster: a is waiting to be bootstrapped or added to a cluster",
    ),
    (
        observe("", leader=None, a=CORRUPT),
        "critical",
        "Cluster status unknown: a is Corrupt and knows no other members",
    ),
]


@pytest.mark.parametrize(("seen", "level", "text"), VERDICTS, ids=[text for _, _, text in VERDICTS])
def test_verdict(seen: Observation, level: str, text: str) -> None:
    verdict = overview(seen).verdict
    assert (verdict.level, verdict.text) == (level, text)


@pytest.mark.parametrize(
    ("status", "code", "severity", "summary"),
    [
        (DOWN, "member_unreachable", "warning", "c is unreachable"),
        (CORRUPT, "member_disabled", "warning", "c has damaged data"),
        ({"state": "Copied"}, "duplicate_member", "critical", "c runs on a copied data directory"),
        ({"duplicates": [node_id("c")]}, "duplicate_member", "critical", "A second process claims to be c"),
        ({"state": "Isolated", "leader": None}, "member_isolated", "warning", "c has no contact with the leader"),
        ({"state": "Replaying"}, "apply_lag", "warning", "c is replaying its log"),
        ({"state": "Lagging"}, "apply_lag", "warning", "c is catching up"),
        ({"applied_index": 3999}, "apply_lag", "warning", "c applies entries too slowly"),
        (LOW, "disk_low", "critical", "c is low on disk space"),
        (LOW | {"state": "Lagging"}, "disk_low", "critical", "c is low on disk space"),
        (BLOCKED, "member_impaired", "warning", "c has a hung disk"),
        ({"storage": STORAGE | {"healthy": False}}, "disk_low", "critical", "c has a full disk"),
        (
            {"storage": STORAGE | {"healthy": False, "failure": "the state file was deleted"}},
            *("storage_failed", "critical", "c has a storage failure"),
        ),
        (
            {"snapshot": {"index": 0, "term": 0, "size_bytes": 0, "digest": "", "failure": "no space"}},
            *("snapshot_failing", "warning", "c cannot take or fetch a snapshot"),
        ),
        (certificate(13), "certificate_expires", "warning", "c has a certificate that expires in 13 days"),
        (certificate(1), "certificate_expires", "critical", "c has a certificate that expires in 24 h"),
        (certificate(-1), "certificate_expires", "critical", "c has a certificate that has expired"),
    ],
)
def test_each_condition_is_one_problem_of_the_affected_member(
    status: dict[str, Any] | None, code: str, severity: str, summary: str
) -> None:
    result = overview(observe("abcde", c=status))
    assert [(one.code, one.severity, one.member, one.summary) for one in result.problems] == [
        (code, severity, node_id("c"), summary)
    ]
    assert {one.name: one.health for one in result.members if one.health != "healthy"} == {"c": severity}


def test_values_at_the_thresholds_are_not_problems() -> None:
    assert overview(observe(b={"applied_index": 4000}, c=certificate(14), views={"c": peer(4000)})).problems == []


@pytest.mark.parametrize("state", [state for state in State if state is not State.PARTICIPATING])
def test_voter_in_any_other_state_than_participating_degrades_the_cluster(state: State) -> None:
    result = overview(observe(c={"state": state}))
    assert (result.verdict.level, result.verdict.tolerated_failures) == ("warning", 0)
    assert result.problems[-1].code == "quorum_at_risk"


def test_commit_lag_uses_only_the_status_of_the_leader() -> None:
    result = overview(observe("abcd", b={"commit_index": 1, "applied_index": 1}, views={"c": peer(3000), "d": peer(0)}))
    assert [member.commit_lag for member in result.members] == [0, 0, 2000, None]
    assert [(problem.code, problem.member) for problem in result.problems] == [("commit_lag", node_id("c"))]


def test_leader_of_the_highest_term_replaces_a_deposed_leader() -> None:
    elected = {"term": 3, "leader": node_id("b")}
    result = overview(observe(b=elected | {"role": "leader"}, c=elected))
    assert (result.leader, result.term) == (node_id("b"), 3)
    assert [member.role for member in result.members] == ["deposed", "leader", "follower"]


def test_member_that_stepped_down_is_not_the_leader_although_followers_name_it() -> None:
    assert overview(observe(a={"role": "follower", "leader": None})).leader is None


def test_unreachable_member_keeps_its_last_report_with_its_age() -> None:
    seen = observe(leader=None)
    own, *others = seen.reports
    result = overview(
        replace(seen, reports=(own, *(replace(one, failure="timeout", age_seconds=42) for one in others)))
    )
    member = result.members[1]
    assert (member.state, member.role, member.version, member.report_age_seconds) == ("Unreachable", None, "0.8.0", 42)
    assert result.problems[1].detail.startswith("a cannot get the status of b: timeout. Its last report is 42 s old.")
    assert (result.leaderless_seconds, result.verdict.tolerated_failures) == (12.4, 0)


def test_frequent_elections_and_slow_commits_are_notices_until_they_are_old() -> None:
    def codes(age_ms: int, kinds: tuple[str, ...] = ("elected", "leader_lost")) -> list[tuple[str, str]]:
        events = [OverviewEvent(time_ms=NOW_MS - age_ms - n, kind=kind, text="") for n, kind in enumerate(kinds * 4)]
        rates = {"writes_per_second": 1, "commit_latency_ms": 1500, "commit_lag": 0, "apply_lag": 0}
        problems = find_problems(observe(), events, [OverviewSample(time_ms=NOW_MS - age_ms, **rates)])
        return [(problem.code, problem.severity) for problem in problems]

    assert codes(1000) == [("slow_commits", "notice"), ("leader_changes", "notice")]
    assert codes(600_001) == []
    assert codes(1000, ("elected",)) == [("slow_commits", "notice")], "transfers are planned"


def test_every_problem_refers_to_a_section_of_the_runbook() -> None:
    runbook = (Path(__file__).parents[4] / "docs/runbook.md").read_text()
    assert [problem.name for problem in CATALOG if f"\n### {problem.alert}\n" not in runbook] == []
    assert overview(observe(c=DOWN)).problems[0].runbook == "docs/runbook.md#oarlockmemberdown"


def test_problems_of_a_lost_quorum_name_the_remedy_and_the_addresses() -> None:
    no_leader, b, c = overview(observe(leader=None, b=DOWN, c=DOWN)).problems
    assert "Bring back the unavailable voters with their data" in no_leader.detail
    assert b.detail.endswith("Check the member at http://b.")
    assert c.detail.endswith("Check the member at http://c.")
    assert "Bring back" not in overview(observe(leader=None)).problems[0].detail


def test_blocked_member_cannot_help_to_elect_a_leader() -> None:
    verdict = overview(observe("abc", leader=None, b=DOWN, c=BLOCKED)).verdict
    assert verdict.text.endswith("2 of 3 voters are unavailable")
