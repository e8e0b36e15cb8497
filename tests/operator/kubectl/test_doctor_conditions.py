"""The doctor never finds nothing while a condition reports a fault, and its remedies fit the cause."""

import json
import re
from dataclasses import replace
from typing import Any

import pytest
from tests.operator.kubectl.support import GOOD, STALE, changed, condition, dependent, drawn, having, stamp
from tests.support import manual
from typer.testing import CliRunner

from oarlock_kubectl import app as commands
from oarlock_kubectl.doctor.report import examine
from oarlock_kubectl.kubectl import Kubectl, KubectlResult
from oarlock_kubectl.observe import DEPENDENTS, _read_dependents
from oarlock_kubectl.observed_state import ObservedCluster
from oarlock_operator import names

HEALTHY_REASONS = {"Idle", "Paused", "Hibernated"}


def codes(seen: ObservedCluster) -> list[str]:
    return [one.code for one in examine(seen)]


def documented(section: str, status: str) -> set[str]:
    """Returns the reasons that a section of the condition reference lists with this status."""
    text = manual.sections(manual.page("reference/conditions.md"))[section]
    rows = [line.split("|")[1] for line in text.splitlines() if line.startswith(f"| {status} ")]
    assert rows
    return {reason for row in rows for reason in re.findall("`([A-Za-z]+)`", row)} - HEALTHY_REASONS


@pytest.mark.parametrize(
    ("type_", "status"),
    [("Available", "False"), ("Available", "Unknown"), ("Progressing", "False"), ("Degraded", "True")],
)
def test_every_documented_fault_of_a_cluster_is_a_finding(type_: str, status: str) -> None:
    for reason in documented(type_, status):
        assert codes(changed(status={"conditions": [condition(type_, status, reason)]})) == [reason]


@pytest.mark.parametrize(
    ("status", "reason", "warns"),
    [
        ("False", "Open", True),
        ("False", "Plaintext", True),
        ("False", "OptedOut", False),
        ("False", "Securing", False),
        ("True", "Secured", False),
        ("Unknown", "NoLeaderYet", False),
    ],
)
def test_unprotected_cluster_gets_a_warning_that_does_not_fail_the_doctor(
    status: str, reason: str, warns: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = changed(status={"conditions": [*GOOD, condition("Secure", status, reason)]})
    monkeypatch.setattr(commands, "connect", lambda *_: None)
    monkeypatch.setattr(commands, "observe_cluster", lambda *_, **__: seen)
    text, data = (CliRunner().invoke(commands.app, ["doctor", *options]) for options in ([], ["-o", "json"]))
    assert (text.exit_code, data.exit_code) == (0, 0)
    assert ("warning: demo serves clients" in text.stdout) == ("secure-an-existing-cluster" in text.stdout) == warns
    report = json.loads(data.stdout)
    assert (report["findings"], [one["code"] for one in report["warnings"]]) == ([], [reason] * warns)
    assert f"Secure {status} {reason}" in drawn(seen)


@pytest.mark.parametrize(
    ("section", "kind", "type_"), [("RaftBackup", "RaftBackup", "Succeeded"), ("RaftUser", "RaftUser", "Ready")]
)
def test_every_documented_fault_of_a_backup_or_user_is_a_finding(section: str, kind: str, type_: str) -> None:
    for reason in documented(section, "False"):
        (found,) = examine(having(dependent(kind, (type_, "False", reason), age=120)))
        assert reason in found.why


@pytest.mark.parametrize("reason", ["RestoreFailed", "CannotReplace", "RecoveryBlocked"])
def test_a_wait_that_needs_a_person_is_a_finding_immediately(reason: str) -> None:
    assert codes(changed(status={"conditions": [condition("Progressing", "True", reason)]})) == [reason]


def test_an_error_is_found_during_hibernation_and_without_a_lease() -> None:
    conditions = [condition("Available", "False", "Hibernated"), condition("Progressing", "False", "ReconcileError")]
    seen = changed(status={"conditions": conditions})
    assert codes(seen) == ["ReconcileError"]
    assert codes(replace(seen, **STALE)) == ["NoOperator", "ReconcileError"]


def operation(type_: str) -> dict[str, Any]:
    return {"operation": {"type": type_, "target": "5", "step": "", "startedTime": stamp(900)}}


@pytest.mark.parametrize(
    ("progress", "status", "remedy"),
    [
        ({"waitingFor": ["demo-2"]}, operation("ScaleOut"), "describe pod demo-2"),
        ({}, {**operation("ScaleOut"), "replicas": 1}, "scale raft/demo --replicas=1"),
        ({}, {**operation("RollingUpdate"), "rollout": {"goodImage": "a:1"}}, '"image": "a:1"'),
        ({"stuckReason": "RecoveryBlocked"}, {}, "--cancel"),
        ({"repeatsStep": True}, {}, "mutatingwebhookconfigurations"),
    ],
)
def test_a_stuck_operation_has_a_remedy(progress: dict[str, Any], status: dict[str, Any], remedy: str) -> None:
    stuck = {**condition("Progressing", "False", "Stuck"), "message": "Any text."}
    (found,) = examine(changed(spec={"image": "a:2"}, status={**status, "progress": progress, "conditions": [stuck]}))
    assert found.why == "Any text."
    assert any(remedy in command for command in found.commands), found.commands


def test_the_message_of_a_condition_selects_no_remedy() -> None:
    def commands(message: str) -> tuple[str, ...]:
        stuck = {**condition("Progressing", "False", "Stuck"), "message": message}
        (found,) = examine(changed(status={"conditions": [stuck]}))
        return found.commands

    assert commands("X. RecoveryBlocked: demo-2 has no lasting effect; correct the spec or revert it") == commands("")


def test_a_scheduled_failure_is_over_once_the_same_schedule_succeeds() -> None:
    def backup(status: str, age: float, schedule: str = "nightly") -> Any:
        return dependent("RaftBackup", ("Succeeded", status, "X"), age=age, labels={names.SCHEDULE_LABEL: schedule})

    assert codes(having(backup("False", 200), backup("True", 100))) == []
    assert codes(having(backup("False", 100), backup("True", 200))) == ["BackupFailed"]
    assert codes(having(backup("False", 200), backup("True", 100, "weekly"))) == ["BackupFailed"]


def test_normal_states_and_other_clusters_are_not_findings() -> None:
    fine = having(
        dependent("RaftBackup", ("Succeeded", "Unknown", "Running"), age=600),
        dependent("RaftBackup", ("Succeeded", "True", "Verified"), ("Owned", "False", "X"), age=600),
        dependent("RaftBackup", ("Succeeded", "False", "StorageFailed"), cluster="another"),
        dependent("RaftBackupSchedule", ("Ready", "False", "Suspended")),
        dependent("RaftUser", ("Ready", "False", "TokenPending"), age=5),
        dependent("RaftUser", age=5),
    )
    assert codes(fine) == []


def test_objects_that_no_operator_has_seen_are_findings() -> None:
    unseen = having(*(dependent(kind, age=120) for kind in ("RaftBackupSchedule", "RaftBackup", "RaftUser")))
    assert codes(unseen) == ["ScheduleNotReady", "BackupStalled", "UserNotReady"]


def test_a_missing_definition_hides_only_its_own_kind() -> None:
    class WithoutUsers(Kubectl):
        def run(self, *arguments: str, **_: Any) -> KubectlResult:
            if names.USER_PLURAL in arguments[-1]:
                return KubectlResult(1, "", 'error: the server doesn\'t have a resource type "raftusers"')
            return KubectlResult(0, '{"items": [{}]}', "")

    assert len(_read_dependents(WithoutUsers(), DEPENDENTS).items) == 2


def test_every_documented_stall_of_a_backup_is_a_finding_immediately() -> None:
    for reason in documented("RaftBackup", "True") - {"Verified", "Scheduled"}:
        stalled = dependent("RaftBackup", ("Succeeded", "Unknown", "Running"), ("Stalled", "True", reason))
        assert codes(having(stalled)) == ["BackupStalled"]


def test_the_status_command_shows_the_last_backup() -> None:
    last = {"name": "nightly-1", "time": stamp(3 * 3600), "location": "s3://bucket/a"}
    assert "last backup: nightly-1, 3 h ago" in drawn(changed(status={"lastBackup": last}))


def test_authentication_that_was_left_enabled_is_found_once_and_beside_other_problems() -> None:
    for reason, others in (("AuthLeftEnabled", []), ("SharedNode", ["SharedNode"])):
        seen = changed(status={"authLeftEnabled": True, "conditions": [condition("Degraded", "True", reason)]})
        assert codes(seen) == ["AuthLeftEnabled", *others]
        assert "set spec.auth.enabled to false" in examine(seen)[0].why


def test_summary_conditions_do_not_repeat_a_finding() -> None:
    repeated = [condition(type_, "True", "RolledBack") for type_ in ("Degraded", "Stalled")]
    conditions = [condition("Progressing", "False", "RolledBack"), *repeated]
    assert codes(changed(status={"conditions": conditions})) == ["RolledBack"]
    assert codes(changed(status={"conditions": [condition("Reconciling", "True", "UpdatingTLS")]})) == []
    assert codes(changed(status={"conditions": [condition("Stalled", "True", "UpdatingTLS")]})) == ["UpdatingTLS"]
    failed = dependent("RaftBackup", ("Succeeded", "False", "Killed"), ("Stalled", "True", "Killed"))
    assert codes(having(failed)) == ["BackupFailed"]


def test_conditions_that_replace_ready_are_understood() -> None:
    (finding,) = examine(having(dependent("RaftBackupSchedule", ("Degraded", "True", "BackupFailed"))))
    assert "BackupFailed" in finding.why
    assert codes(having(dependent("RaftUser", ("Reconciling", "False", "ClusterPaused"), age=120))) == []


@pytest.mark.parametrize(
    ("status", "reason", "is_reported"),
    [("True", "UpToDate", False), ("False", "Starting", False), ("False", "NotOwner", True)],
)
def test_status_and_doctor_show_the_archive(status: str, reason: str, is_reported: bool) -> None:
    archive = {"location": "s3://backups", "earliestTime": "A", "latestTime": "B", "gaps": 2}
    observed = changed(
        spec={"archive": {"destination": {"s3": {"bucket": "backups"}}}},
        status={"archive": archive, "conditions": [*GOOD, condition("Archiving", status, reason)]},
    )
    assert "archive: s3://backups, restorable from A to B, gaps: 2" in drawn(observed)
    assert [finding.code for finding in examine(observed)] == ["ArchiverFailing"] * is_reported
