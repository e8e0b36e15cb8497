"""Finds the problems in an observation of the cluster. The functions are pure.

Every problem refers to a section of docs/runbook.md. Unlike an alert, a problem is reported as soon as it is seen.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from oarlock.api.overview.observation import MemberReport, Observation, apply_lag, certificate_expiry_ms, name_of
from oarlock.api.overview.wording import format_duration, sentence
from oarlock.runtime.status import DISK_FULL
from oarlock.wire.admin_models import State, StatusResponse
from oarlock.wire.machine_summary import describe_failed_timers, describe_restriction
from oarlock.wire.overview_models import OverviewEvent, OverviewProblem, OverviewSample, Severity

LAG_ENTRIES: Final = 1000
CERTIFICATE_WARNING_DAYS: Final = 14
CERTIFICATE_CRITICAL_DAYS: Final = 3
MAX_ELECTIONS: Final = 3
ELECTION_WINDOW_MS: Final = 600_000
SLOW_COMMIT_MS: Final = 1000
SLOW_COMMIT_WINDOW_MS: Final = 30_000

RUNBOOK_SECTIONS: Final = {
    "no_leader": "OarlockNoLeader",
    "member_unreachable": "OarlockMemberDown",
    "member_disabled": "OarlockMemberDown",
    "member_isolated": "OarlockMemberDown",
    "states_differ": "OarlockStatesDiffer",
    "state_damaged": "OarlockStateDamaged",
    "repair_changed_results": "OarlockRepairChangedResults",
    "duplicate_member": "OarlockDuplicateMember",
    "disk_low": "OarlockDiskFillingUp",
    "certificate_expires": "OarlockCertificateExpires",
    "apply_lag": "OarlockApplyLag",
    "commit_lag": "OarlockCommitLag",
    "snapshot_failing": "OarlockSnapshotFailing",
    "status_unavailable": "OarlockMemberDown",
    "quorum_at_risk": "OarlockQuorumAtRisk",
    "migration_failed": "OarlockMigrationFailed",
    "tables_restricted": "OarlockTablesRestricted",
    "timers_failed": "OarlockTimersFailed",
    "activation_held": "OarlockActivationHeld",
    "slow_commits": "OarlockCommitLag",
    "leader_changes": "OarlockLeaderChanges",
}
"""The runbook section for each problem code. Problems of equal severity are listed in this order."""

_SEVERITIES: Final = ("critical", "warning", "notice")
_DISABLED: Final = {
    State.IDLE: "does not belong to a cluster",
    State.REMOVED: "was removed from the cluster",
    State.STALE: "has the data of a different cluster",
    State.CORRUPT: "has damaged data",
    State.OUTDATED: "needs a newer version",
    State.FROZEN: "is frozen for a quorum recovery",
    State.DRAINING: "is stopping",
}


def find_problems(
    observation: Observation, events: Sequence[OverviewEvent], samples: Sequence[OverviewSample]
) -> list[OverviewProblem]:
    """Returns the problems, with the most severe problem first."""
    problems = [*_quorum_problems(observation), *_notices(observation.time_ms, events, samples)]
    problems += _machine_problems(observation)
    for report in observation.reports:
        if (status := report.current) is None:
            problems.append(_missing_status(observation, report))
        else:
            problems += [*_state_problems(observation, status), *_resource_problems(observation.time_ms, status)]
    for duplicate in sorted({node_id for status in observation.statuses.values() for node_id in status.duplicates}):
        summary = f"A second process claims to be {name_of(duplicate)}"
        detail = "The members have rejected a process that runs on a copy of a data directory."
        problems.append(_problem("duplicate_member", "critical", duplicate, summary, detail))
    codes = list(RUNBOOK_SECTIONS)
    return sorted(problems, key=lambda problem: (_SEVERITIES.index(problem.severity), codes.index(problem.code)))


def _problem(code: str, severity: Severity, member: str | None, summary: str, detail: str) -> OverviewProblem:
    runbook = f"docs/runbook.md#{RUNBOOK_SECTIONS[code].lower()}"
    return OverviewProblem(code=code, severity=severity, member=member, summary=summary, detail=detail, runbook=runbook)


def _quorum_problems(observation: Observation) -> Iterator[OverviewProblem]:
    if not observation.voters:
        return
    if observation.leader is None:
        detail = "Writes and linearizable reads fail until a majority of the voters elects a leader."
        if observation.spare_voters < 0:
            detail += " Bring back the unavailable voters with their data, and the cluster resumes automatically."
        yield _problem("no_leader", "critical", None, "The cluster has no leader", detail)
    elif (
        observation.spare_voters <= 0
        and len(observation.voters) >= 3
        and not all(map(observation.is_available, observation.voters))
    ):
        detail = "Do not restart or update members until the unavailable voters are back."
        yield _problem("quorum_at_risk", "warning", None, "One more failure would stop the cluster", detail)


def _machine_problems(observation: Observation) -> Iterator[OverviewProblem]:
    machine, leader = observation.machine, observation.leader_status
    if machine is None:
        return
    active = f"Class version {machine.active_version} stays active, and calls that need the new version are rejected."
    if leader is not None and machine.migration_failed:
        detail = f"{active} The log event migration_failed on {leader.name} has the cause."
        yield _problem("migration_failed", "warning", None, "The migration to the new class version has failed", detail)
    if leader is not None and leader.restricted_tables:
        summary = f"The leader may reject writes to {', '.join(leader.restricted_tables)}"
        yield _problem("tables_restricted", "warning", None, summary, describe_restriction(leader.restricted_tables))
    if machine.failed_timers:
        detail = "A failed timer is kept until an administrator retries or discards it."
        yield _problem("timers_failed", "warning", None, describe_failed_timers(machine.failed_timers), detail)
    if machine.held_version:
        summary = f"The activation of class version {machine.held_version} is held"
        yield _problem("activation_held", "notice", None, summary, active)


def _notices(
    now_ms: int, events: Sequence[OverviewEvent], samples: Sequence[OverviewSample]
) -> Iterator[OverviewProblem]:
    elections = sum(event.kind == "elected" and now_ms - event.time_ms <= ELECTION_WINDOW_MS for event in events)
    if elections > MAX_ELECTIONS:
        summary = f"There were {elections} elections in the last {format_duration(ELECTION_WINDOW_MS / 1000)}"
        detail = "Unless members were restarted, the usual causes are disk stalls, packet loss and too little CPU."
        yield _problem("leader_changes", "notice", None, summary, detail)
    recent = [sample for sample in samples if now_ms - sample.time_ms <= SLOW_COMMIT_WINDOW_MS]
    slowest = max((sample.commit_latency_ms or 0 for sample in recent), default=0)
    if slowest > SLOW_COMMIT_MS:
        summary = f"Recent writes took {slowest / 1000:.1f} s to commit"
        yield _problem("slow_commits", "notice", None, summary, "The disks or the network of the voters are slow.")


def _missing_status(observation: Observation, report: MemberReport) -> OverviewProblem:
    cause = f"{observation.own.name} cannot get the status of {report.name}: {report.failure}."
    if observation.is_connected(report.id):
        detail = f"{cause} However, {report.name} still participates in replication."
        return _problem("status_unavailable", "warning", report.id, f"{report.name} does not report its status", detail)
    view = observation.leader_view(report.id)
    if report.age_seconds is not None:
        cause += f" Its last report is {format_duration(report.age_seconds)} old."
    elif view is not None and view.contact_age_seconds is not None:
        cause += f" It last responded to the leader {format_duration(view.contact_age_seconds)} ago."
    if report.client_url:
        cause += f" Check the member at {report.client_url}."
    return _problem("member_unreachable", "critical", report.id, f"{report.name} is unreachable", cause)


def _state_problems(observation: Observation, status: StatusResponse) -> Iterator[OverviewProblem]:
    member, name, reason = status.node_id, status.name, sentence(status.reason)
    behind, view = observation.commit_lag(member) or 0, observation.leader_view(member)
    if view is not None and view.diverged:
        detail = "The member and the leader applied the same log, but can now return different results for a read."
        yield _problem("states_differ", "critical", member, f"{name} has a different state than the leader", detail)
    if alarm := status.storage.repair_alarm:
        summary = f"A repair of {name} changed the results of writes"
        yield _problem("repair_changed_results", "critical", member, summary, sentence(alarm))
    if status.state is State.COPIED:
        yield _problem("duplicate_member", "critical", member, f"{name} runs on a copied data directory", reason)
    elif status.state in _DISABLED:
        yield _problem("member_disabled", "critical", member, f"{name} {_DISABLED[status.state]}", reason)
    elif status.storage.integrity != "intact":
        severity: Severity = "warning" if status.storage.integrity == "repairing" else "critical"
        yield _problem("state_damaged", severity, member, f"{name} has a damaged state", reason)
    elif status.state is State.ISOLATED:
        if observation.leader is not None:  # Without a leader, every voter is isolated.
            detail = "The member is running, but receives no heartbeats. Check the network between the members."
            yield _problem("member_isolated", "critical", member, f"{name} has no contact with the leader", detail)
    elif status.state is State.REPLAYING:
        yield _problem("apply_lag", "warning", member, f"{name} is replaying its log", reason)
    elif status.state is State.LAGGING and member in observation.voters:  # A learner always has this state.
        yield _problem("apply_lag", "warning", member, f"{name} is catching up", reason)
    elif apply_lag(status) > LAG_ENTRIES:
        detail = f"{apply_lag(status):,} committed entries are not applied yet."
        yield _problem("apply_lag", "warning", member, f"{name} applies entries too slowly", detail)
    elif behind > LAG_ENTRIES:
        detail = f"The member has not acknowledged {behind:,} committed entries."
        yield _problem("commit_lag", "warning", member, f"{name} is behind the leader", detail)


def _resource_problems(now_ms: int, status: StatusResponse) -> Iterator[OverviewProblem]:
    member, name, storage = status.node_id, status.name, status.storage
    # A disabled member also reports unhealthy storage, with the reason for its state.
    has_failed = not storage.healthy and status.state not in (*_DISABLED, State.COPIED)
    is_full = has_failed and storage.failure in (None, DISK_FULL)
    if has_failed and not is_full:
        detail = sentence(storage.failure or "")
        yield _problem("state_damaged", "critical", member, f"{name} has a storage failure", detail)
    if storage.low_on_space or is_full:
        summary = f"{name} has a full disk" if is_full else f"{name} is low on disk space"
        yield _problem("disk_low", "critical", member, summary, f"It has {storage.free_bytes >> 20:,} MiB free.")
    if status.snapshot is not None and status.snapshot.failure:
        detail = sentence(status.snapshot.failure)
        yield _problem("snapshot_failing", "warning", member, f"{name} cannot take or fetch a snapshot", detail)
    expiry_ms = certificate_expiry_ms(status)
    if expiry_ms is not None and (seconds := (expiry_ms - now_ms) / 1000) < CERTIFICATE_WARNING_DAYS * 86_400:
        severity: Severity = "critical" if seconds < CERTIFICATE_CRITICAL_DAYS * 86_400 else "warning"
        when = f"expires in {format_duration(seconds)}" if seconds > 0 else "has expired"
        detail = "Clients and other members cannot connect to a member whose certificate has expired."
        yield _problem("certificate_expires", severity, member, f"{name} has a certificate that {when}", detail)
