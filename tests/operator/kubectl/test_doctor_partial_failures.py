"""Checks `doctor` with impaired members, and with Pods in which it cannot execute anything."""

import threading
from dataclasses import replace
from unittest.mock import Mock

import pytest
from tests.operator.builders import NAME, member_status
from tests.operator.kubectl.support import HEALTHY, THREE, changed, condition

from oarlock.cli.output import CommandError
from oarlock.wire.admin_models import State
from oarlock_kubectl import observe
from oarlock_kubectl.doctor.report import examine
from oarlock_kubectl.render import summarize_cluster

TIMED_OUT = dict.fromkeys(HEALTHY.statuses, "kubectl exec timed out")
UNHEALTHY = changed(status={"conditions": [condition("Degraded", "True", "MembersUnhealthy")]})


def test_impaired_voter_is_named_once_and_adds_no_fault_tolerance() -> None:
    hung = member_status(2, THREE, 0, state=State.LAGGING, impairment="disk_hung")
    observed = replace(UNHEALTHY, statuses={**HEALTHY.statuses, hung.name: hung})
    assert [finding.what for finding in examine(observed)] == [f"{NAME}-2 has a hung disk."]
    assert summarize_cluster(observed)["failures_tolerated"] == 0


def test_operator_findings_come_first_if_no_member_can_be_queried() -> None:
    conditions = [condition("Available", "False", "CommitStalled"), condition("Degraded", "True", "CommitStalled")]
    stall, note = examine(replace(changed(status={"conditions": conditions}), statuses={}, query_errors=TIMED_OUT))
    assert (stall.code, note.code) == ("CommitStalled", "NotAsked")
    assert "relies on the operator" in note.what


def test_operator_finding_is_kept_if_one_member_cannot_be_queried() -> None:
    statuses = {pod: status for pod, status in HEALTHY.statuses.items() if pod != f"{NAME}-2"}
    findings = examine(replace(UNHEALTHY, statuses=statuses, query_errors={f"{NAME}-2": "kubectl exec timed out"}))
    assert [finding.code for finding in findings] == ["MemberAway", "MembersUnhealthy"]


def test_hanging_queries_overlap(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(observe, "FIRST_QUERY_SECONDS", 0.01)
    all_started = threading.Barrier(3)

    def hang(*_: str, seconds: float) -> None:
        all_started.wait(seconds)
        raise CommandError("kubectl exec timed out", reason="no_answer")

    statuses, errors = observe.query_members(Mock(extra_seconds=0, member=hang), HEALTHY.pods, 10)
    assert (statuses, errors.keys()) == ({}, TIMED_OUT.keys())


@pytest.mark.parametrize("is_permitted", [True, False])
def test_complete_or_forbidden_query_is_not_repeated(is_permitted: bool) -> None:
    output = {pod: status.model_dump(mode="json") for pod, status in HEALTHY.statuses.items()}
    member = Mock(side_effect=[output if is_permitted else CommandError("no", reason="forbidden")])
    statuses, _ = observe.query_members(Mock(extra_seconds=0, member=member), HEALTHY.pods, 10)
    assert (len(statuses), member.call_count) == (3 * is_permitted, 1)
