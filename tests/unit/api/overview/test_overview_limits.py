"""Tests the problems and the verdict that follow from the members' reports of the shared limits."""

from pathlib import Path
from typing import Any

import pytest
from tests.support.overview_observations import DOWN, observe, overview

from oarlock.cluster.shared_limits import BY_NAME, LEASES


def reporting(limit: int = 100_000, **used: int) -> dict[str, Any]:
    return {"limits": [{"name": name, "used": count, "limit": limit} for name, count in used.items()]}


@pytest.mark.parametrize(
    ("used", "level", "text"),
    [
        (79_999, "healthy", "Healthy: tolerates 1 failure"),
        (80_000, "warning", "Degraded: The cluster uses 80% of its limit on leases; tolerates 1 failure"),
        (98_999, "warning", "Degraded: The cluster uses 98% of its limit on leases; tolerates 1 failure"),
        (99_999, "critical", "At a limit: the cluster uses 99% of its limit on leases"),
        (100_000, "critical", "At a limit: the cluster uses 100% of its limit on leases"),
        (150_000, "critical", "At a limit: the cluster uses 100% of its limit on leases"),
    ],
)
def test_verdict_follows_the_usage(used: int, level: str, text: str) -> None:
    verdict = overview(observe(a=reporting(leases=used))).verdict
    assert (verdict.level, verdict.text) == (level, text)


def test_problem_has_the_figures_the_effect_and_the_remedy_of_its_limit() -> None:
    (problem,) = overview(observe(a=reporting(leases=90_000))).problems
    assert (problem.code, problem.severity, problem.member) == ("shared_limit", "warning", None)
    assert problem.detail == f"The usage is 90,000 of 100,000. At the limit, {LEASES.effect}."
    assert (problem.remedy, problem.runbook) == (LEASES.remedy, "docs/runbook.md#oarlocksharedlimit")


def test_each_limit_is_reported_once_with_its_highest_share() -> None:
    seen = observe(
        a=reporting(state_file_bytes=85_000, leases=81_000, tokens=5, roles=95_000),
        b=reporting(1000, state_file_bytes=900),
    )
    assert [problem.summary.removeprefix("The cluster uses ") for problem in overview(seen).problems] == [
        "95% of its limit on roles",
        "90% of its limit on bytes in the state file",
        "81% of its limit on leases",
    ]


def test_limit_of_a_newer_release_is_reported_by_its_name() -> None:
    (problem,) = overview(observe(a=reporting(widgets=80_000))).problems
    assert problem.summary == "The cluster uses 80% of its limit on widgets"


def test_status_of_an_earlier_release_reports_no_limit() -> None:
    seen = observe()
    assert not any("limits" in status.model_fields_set for status in seen.statuses.values())
    assert overview(seen).problems == []


def test_full_table_is_reported_beside_a_lost_member_but_does_not_hide_a_lost_quorum() -> None:
    full = reporting(leases=100_000)
    assert overview(observe(a=full, c=DOWN)).verdict.text.startswith("At a limit")
    assert overview(observe(a=full, b=DOWN, c=DOWN)).verdict.text.startswith("Losing the quorum")


def test_runbook_has_a_remedy_for_each_limit() -> None:
    runbook = (Path(__file__).parents[4] / "docs/runbook.md").read_text()
    assert [name for name in BY_NAME if f"* For `{name}`, " not in runbook] == []
