"""Runs the checks of `kubectl raft doctor`, and lists the most serious findings first. This module is pure."""

from collections.abc import Callable, Iterator

from oarlock.cluster.problems import CATALOG, COMMIT_STALLED, LEADER_UNREACHABLE
from oarlock_kubectl.doctor import (
    backup_and_user_checks,
    eviction_checks,
    member_checks,
    object_checks,
    operator_checks,
    zone_checks,
)
from oarlock_kubectl.doctor.finding import SECURING_GUIDE, Finding, format_kubectl
from oarlock_kubectl.doctor.remedies import read_progress, suggest_remedies
from oarlock_kubectl.observed_state import ObservedCluster
from oarlock_operator.api.archive import ARCHIVING
from oarlock_operator.api.status import BLOCKED_BY_DISK, PLANNED_RESTART, PROCESS_BLOCKED, Condition

Check = Callable[[ObservedCluster], Iterator[Finding]]

CHECKS: tuple[Check, ...] = (
    member_checks.check_duplicates,
    member_checks.check_restored,
    member_checks.check_unreachable_leader,
    object_checks.check_nodes,
    object_checks.check_crashes,
    member_checks.check_partial_failures,
    member_checks.check_quorum,
    member_checks.check_states,
    member_checks.check_contact,
    member_checks.check_disks,
    member_checks.check_class_version,
    member_checks.check_machine,
    operator_checks.check_presence,
    operator_checks.check_duplicates,
    operator_checks.check_definition,
    operator_checks.check_pause,
    operator_checks.check_replacement_request,
    object_checks.check_pods,
    object_checks.check_terminating_pods,
    object_checks.check_claims,
    eviction_checks.check_drains,
    member_checks.check_certificates,
    object_checks.check_clocks,
    zone_checks.check_zones,
    operator_checks.check_kept_image,
    backup_and_user_checks.check_auth,
)

CHECKS_WITHOUT_MEMBERS: tuple[Check, ...] = (
    operator_checks.check_presence,
    operator_checks.check_duplicates,
    operator_checks.check_definition,
    operator_checks.check_pause,
    object_checks.check_terminating_pods,
)
"""The checks that apply to a hibernated cluster, or to a copied cluster before `kubectl raft detach`."""

DEPENDENT_CHECKS: tuple[Check, ...] = (
    backup_and_user_checks.check_archive,
    backup_and_user_checks.check_schedules,
    backup_and_user_checks.check_backups,
    backup_and_user_checks.check_users,
)

NEEDS_HELP = (
    *("RestoreFailed", "RecoveryBlocked", "CannotReplace"),
    *("WaitingForMembers", "PodCreationBlocked", "EvictionRefused"),
)
"""If the Progressing condition has one of these reasons, a user must act, even though the condition is True."""

UNPROTECTED = {"Open": "serves clients that have no credential", "Plaintext": "serves clients without TLS"}
"""Describes the reasons of the condition Secure for a protection that is missing although nobody has opted out."""

FINDINGS_BY_REASON: dict[str, tuple[str, ...]] = {
    **{reason: problem.findings for problem in CATALOG for reason in problem.reasons},
    **{reason: (reason,) for reason in ("AuthLeftEnabled", "VolumesRestored", "DataLost", "QuorumLost")},
    "MembersUnhealthy": ("MemberAway", "MemberImpaired", "NodeNotReady", "OutOfMemory", "MemberCrashed"),
    "MembersRestarted": ("OutOfMemory", "MemberCrashed"),
    "PodsNotReady": ("NodeNotReady",),
    "PodCreationBlocked": ("VolumeTerminating",),
    "EvictionRefused": ("EvictionBlocked",),
    **dict.fromkeys(("WaitingForPods", "AwaitingBootstrap"), ("PodNotRunning", "OutOfMemory", "MemberCrashed")),
}
"""Maps a condition's reason to the codes of the findings that explain the same problem in more detail."""


def examine(observed: ObservedCluster) -> list[Finding]:
    """Returns every problem that can be detected in the state that was read."""
    if copy := list(member_checks.check_copied(observed)):
        return [*copy, *(finding for check in CHECKS_WITHOUT_MEMBERS for finding in check(observed))]
    findings = [
        finding
        for check in (CHECKS_WITHOUT_MEMBERS if _is_hibernated(observed) else CHECKS)
        for finding in check(observed)
    ]
    if observed.managed and (degraded := observed.condition("Degraded")) and degraded.reason == PLANNED_RESTART:
        findings = [finding for finding in findings if finding.code not in ("MemberAway", "PodNotRunning")]
    codes = {finding.code for finding in findings}
    blocked = {member.pod for member in observed.status.members if member.fault in (BLOCKED_BY_DISK, PROCESS_BLOCKED)}
    if observed.query_errors.keys() - blocked:  # The operator may know why a member did not respond here.
        codes -= {"MemberAway", "QuorumUncertain"}
    findings += _check_conditions(observed, codes)
    findings.sort(key=lambda finding: finding.code == "NotAsked")
    return [*findings, *(finding for check in DEPENDENT_CHECKS for finding in check(observed))]


def list_warnings(observed: ObservedCluster) -> list[Finding]:
    """Returns the findings that do not affect the exit code, so that scripts still pass for an open cluster."""
    condition = observed.condition("Secure")
    if condition is None or condition.reason not in UNPROTECTED:
        return []
    what = f"{observed.name} {UNPROTECTED[condition.reason]}."
    edit = format_kubectl(observed, f"edit raft/{observed.name}  # or change the Helm values")
    return [Finding(condition.reason, what, condition.message, (edit,), SECURING_GUIDE)]


def _is_hibernated(observed: ObservedCluster) -> bool:
    condition = observed.condition("Available")
    return condition is not None and condition.reason == "Hibernated"


def _check_conditions(observed: ObservedCluster, reported_codes: set[str]) -> Iterator[Finding]:
    """Yields a finding for each RaftCluster condition that reports a problem.

    `reported_codes` holds the codes of the findings so far. A condition is skipped if one of those findings explains
    the same problem.
    """
    failed = any(
        condition.type == "Progressing" and condition.reason == "ReconcileError"
        for condition in observed.status.conditions
    )
    for condition in observed.status.conditions:
        if failed and condition.type == "Available" and condition.reason == "ReconcileError":
            continue  # Its message only refers to the Progressing condition.
        if _repeats_another(condition, observed.status.conditions):
            continue
        # The operator can report this without the Lease.
        current = observed.managed or condition.reason == "ReconcileError"
        is_new = _reports_problem(condition) and reported_codes.isdisjoint(FINDINGS_BY_REASON.get(condition.reason, ()))
        # No other finding names the request that waits for a fault.
        if current and (is_new or read_progress(observed, condition).waits_for_fault):
            section = "reconciling-and-stalled" if condition.type == "Stalled" else condition.type.lower()
            what = f"{condition.type} is {condition.status}: {condition.reason}"
            yield Finding(
                condition.reason,
                what,
                condition.message,
                suggest_remedies(observed, condition),
                f"docs/reference/conditions.md#{section}",
            )


def _repeats_another(condition: Condition, conditions: tuple[Condition, ...]) -> bool:
    """Returns True if the condition only summarizes a problem that a different condition reports."""
    if condition.type == "Stalled":
        sources: tuple[str, ...] = ("Available", "Progressing", "Degraded")
    elif condition.type == "Degraded" and condition.reason in ("RolledBack", "MigrationFailed"):
        sources = ("Progressing",)
    elif condition.type == "Degraded" and condition.reason in (*COMMIT_STALLED.reasons, *LEADER_UNREACHABLE.reasons):
        sources = ("Available",)
    else:
        return False
    return any(
        other.type in sources and (other.reason == condition.reason or other.message == condition.message)
        for other in conditions
    )


def _reports_problem(condition: Condition) -> bool:
    if condition.type == "Available":
        return condition.status != "True" and condition.reason != "Hibernated"
    if condition.type == "Progressing":
        return condition.reason in NEEDS_HELP or (
            condition.status == "False" and condition.reason not in ("Idle", "Paused", "Hibernated")
        )
    return condition.status == "True" and condition.type not in ("Reconciling", "Secure", ARCHIVING)
