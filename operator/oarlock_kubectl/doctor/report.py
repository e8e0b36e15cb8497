"""Runs the checks of `kubectl raft doctor`, and lists the most serious findings first. This module is pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from oarlock_kubectl.doctor import backup_and_user_checks, copy_checks, member_checks, object_checks, operator_checks
from oarlock_kubectl.doctor.finding import Finding
from oarlock_kubectl.doctor.remedies import remedies
from oarlock_kubectl.observed_state import ObservedCluster
from oarlock_operator.api.status import Condition

Check = Callable[[ObservedCluster], Iterator[Finding]]

CHECKS: tuple[Check, ...] = (
    copy_checks.duplicates,
    copy_checks.restored,
    member_checks.quorum,
    member_checks.states,
    member_checks.contact,
    member_checks.disks,
    member_checks.class_version,
    operator_checks.absent,
    operator_checks.definition,
    operator_checks.paused,
    object_checks.pods,
    object_checks.claims,
    object_checks.drains,
    member_checks.certificates,
    object_checks.clocks,
)

WITHOUT_MEMBERS: tuple[Check, ...] = (operator_checks.absent, operator_checks.definition, operator_checks.paused)
"""The checks that apply to a hibernated cluster, or to a copied cluster before `kubectl raft detach`."""

OF_DEPENDENTS: tuple[Check, ...] = (
    backup_and_user_checks.schedules,
    backup_and_user_checks.backups,
    backup_and_user_checks.users,
)

NEEDS_HELP = (
    *("RestoreFailed", "RecoveryBlocked", "CannotReplace"),
    *("WaitingForMembers", "PodCreationBlocked", "EvictionRefused"),
)
"""If the Progressing condition has one of these reasons, a user must act, even though the condition is True."""

TOLD_BY = {
    "DuplicateMember": "DuplicateMember",
    "VolumesRestored": "VolumesRestored",
    "DataLost": "DataLost",
    "QuorumLost": "QuorumLost",
    "QuorumUncertain": "QuorumUncertain",
    "NoLeader": "QuorumUncertain",
    "StatesDiffer": "StatesDiffer",
    "MembersUnhealthy": "MemberAway",
    "PodCreationBlocked": "VolumeTerminating",
    "CertificateExpires": "CertificateExpires",
    "EvictionRefused": "EvictionBlocked",
    "WaitingForPods": "PodNotRunning",
    "AwaitingBootstrap": "PodNotRunning",
}
"""Maps a condition's reason to the code of the finding that explains the same problem in more detail."""


def examine(seen: ObservedCluster) -> list[Finding]:
    """Returns every problem that can be detected in the state that was read."""
    if copy := list(copy_checks.copied(seen)):
        return [*copy, *(finding for check in WITHOUT_MEMBERS for finding in check(seen))]
    found = [finding for check in (WITHOUT_MEMBERS if _hibernates(seen) else CHECKS) for finding in check(seen)]
    found += _conditions(seen, {one.code for one in found})
    return [*found, *(finding for check in OF_DEPENDENTS for finding in check(seen))]


def _hibernates(seen: ObservedCluster) -> bool:
    told = seen.condition("Available")
    return told is not None and told.reason == "Hibernated"


def _conditions(seen: ObservedCluster, known: set[str]) -> Iterator[Finding]:
    """Yields a finding for each RaftCluster condition that reports a problem.

    `known` holds the codes of the findings so far. A condition is skipped if one of those findings explains the same
    problem.
    """
    failed = any(one.type == "Progressing" and one.reason == "ReconcileError" for one in seen.status.conditions)
    for one in seen.status.conditions:
        if failed and one.type == "Available" and one.reason == "ReconcileError":
            continue  # Its message only refers to the Progressing condition.
        current = seen.managed or one.reason == "ReconcileError"  # The operator can report this without the Lease.
        if current and _is_wrong(one) and TOLD_BY.get(one.reason, "") not in known:
            what = f"{one.type} is {one.status}: {one.reason}"
            yield Finding(
                one.reason, what, one.message, remedies(seen, one), f"docs/reference/conditions.md#{one.type.lower()}"
            )


def _is_wrong(one: Condition) -> bool:
    if one.type == "Available":
        return one.status != "True" and one.reason != "Hibernated"
    if one.type == "Progressing":
        return one.reason in NEEDS_HELP or (
            one.status == "False" and one.reason not in ("Idle", "Paused", "Hibernated")
        )
    return one.status == "True"
