"""Compares the overview's figures and the check before a removal with a reference, for all small clusters."""

from itertools import combinations_with_replacement, product
from typing import Any

import pytest
from tests.support.overview_observations import DOWN, STORAGE, node_id, observe, overview, peer
from tests.support.raft.reference_quorum import Shape, shapes, subsets

from oarlock.admin_client.catching_up import wait_for_remaining_voters
from oarlock.api.overview.observation import Observation
from oarlock.errors import CallError
from oarlock.wire.admin_models import StatusResponse
from oarlock.wire.health_rules import rejects_puts

SIZES = [3, pytest.param(5, marks=pytest.mark.long)]
CONDITIONS = {
    "working": {},
    "down": DOWN,
    "hidden": DOWN,  # Only the leader reaches this member.
    "corrupt": {"state": "Corrupt"},
    "behind": {"state": "Lagging", "applied_index": 4999},
    "failed disk": {"storage": STORAGE | {"healthy": False}},
    "damaged": {"storage": STORAGE | {"integrity": "damaged"}},
    "low on space": {"storage": STORAGE | {"low_on_space": True}},
}


def observed(shape: Shape, conditions: dict[str, str], leader: str | None = "a") -> Observation:
    changes: dict[str, Any] = {name: {"state": "Participating"} for name in shape.outgoing}
    for name, condition in conditions.items():
        changes[name] = None if CONDITIONS[condition] is DOWN else changes.get(name, {}) | CONDITIONS[condition]
    views = {name: peer(contact_age_seconds=0.0) for name in conditions if conditions[name] == "hidden"}
    return observe(**shape._asdict(), leader=leader, views=views, **changes)


def check_overview(shape: Shape, affected: str, condition: str) -> None:
    conditions, case = dict.fromkeys(affected, condition), (shape, affected, condition)
    rest = "".join(name for name in "a" + shape.others if name not in affected)
    present = rest + affected if condition in ("hidden", "low on space") else rest
    voters, tolerated = {*shape.voters, *shape.outgoing}, shape.tolerated_failures(present)
    response = overview(seen := observed(shape, conditions))
    assert response.verdict.tolerated_failures == max(0, tolerated), case
    is_at_risk = tolerated <= 0 and len(voters) >= 3 and not voters <= set(present)
    assert any(problem.code == "quorum_at_risk" for problem in response.problems) == is_at_risk, case
    if condition == "down":
        assert response.verdict.text.startswith("Losing the quorum") == (tolerated < 0), case
        leaderless = overview(observed(shape, conditions, leader=None)).verdict
        assert (leaderless.tolerated_failures, "unreachable" in leaderless.text) == (0, tolerated < 0), case
    if condition == "low on space":  # The leader counts only the new voters for this decision.
        is_rejecting = not Shape(shape.voters).is_quorum(rest)
        assert rejects_puts(seen.statuses.values(), [*map(node_id, shape.voters)]) == is_rejecting, case
        assert response.verdict.text.startswith("Rejecting puts") == is_rejecting, case


@pytest.mark.parametrize("condition", ["down", "hidden", "behind", "failed disk", "low on space"])
@pytest.mark.parametrize("size", SIZES)
def test_overview_counts_like_the_reference(condition: str, size: int) -> None:
    for shape in shapes(size):
        for affected in subsets(shape.others):
            check_overview(shape, affected, condition)


class StaticAdmin:
    """Imitates an AdminClient whose cluster never changes, and whose time has run out."""

    def __init__(self, seen: Observation) -> None:
        self._statuses = {f"http://{status.name}:2380": status for status in seen.statuses.values()}

    def leader(self) -> tuple[str, StatusResponse]:
        return "http://a:2380", self._statuses["http://a:2380"]

    def try_status(self, url: str, seconds: float) -> StatusResponse | None:
        return self._statuses.get(url)

    def pause(self) -> bool:
        return False


def expected_removal(voters: str, conditions: dict[str, str], leaving: str) -> list[str] | str:
    """Returns the voters that the removal must trust without a check, or "rejected"."""
    if leaving not in voters or conditions[leaving] in ("down", "hidden", "corrupt", "behind"):
        return []
    remaining = Shape(voters.replace(leaving, ""))
    usable = ("working", "damaged") if conditions[leaving] == "damaged" else ("working",)
    serving = "".join(name for name in remaining.voters if conditions[name] in usable)
    hidden = "".join(name for name in remaining.voters if conditions[name] == "hidden")
    if remaining.is_quorum(serving):
        return []
    return [*map(node_id, hidden)] if remaining.is_quorum(serving + hidden) else "rejected"


@pytest.mark.parametrize("voters", ["ab", "abc", "abcd", "abcde"])
def test_working_voter_is_removed_exactly_if_a_quorum_of_the_others_can_serve(voters: str) -> None:
    """Rule 13 (unique peer URLs and promotion)."""
    kinds = [condition for condition in CONDITIONS if condition != "low on space"]
    for own, others in product(("working", "damaged"), combinations_with_replacement(kinds, len(voters) - 1)):
        conditions = dict(zip(voters, (own, *others), strict=True))
        admin = StaticAdmin(observed(Shape(voters, "z"), conditions))
        for leaving in voters + "z":
            try:
                outcome = wait_for_remaining_voters(admin, node_id(leaving))
            except CallError:
                outcome = "rejected"
            assert outcome == expected_removal(voters, conditions, leaving), (conditions, leaving)


def test_difference_from_the_reference_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Shape, "is_quorum", lambda shape, present: "b" in present)
    with pytest.raises(AssertionError):
        check_overview(Shape("abc"), "", "down")
    with pytest.raises(AssertionError):
        test_working_voter_is_removed_exactly_if_a_quorum_of_the_others_can_serve("abc")
