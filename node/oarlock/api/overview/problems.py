"""Finds the problems in an observation of the cluster. The functions are pure.

Every problem is an entry of `oarlock.cluster.problems`. Unlike an alert, a problem is reported as soon as it is seen.
"""

from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final

from oarlock.api.overview.observation import MemberReport, Observation, apply_lag, certificate_expiry_ms
from oarlock.api.overview.wording import format_duration
from oarlock.cluster import problems
from oarlock.cluster.problems import Severity
from oarlock.cluster.releases import explain_skipped_release, is_before_previous_release
from oarlock.cluster.remedies import WITHOUT_QUORUM, is_negation, replace_command
from oarlock.cluster.request_limits import MIN_MEMORY_LIMIT_BYTES
from oarlock.wire.admin_models import State, StatusResponse
from oarlock.wire.facts import facts_of
from oarlock.wire.health_rules import (
    Symptom,
    examine_commits,
    examine_duplicates,
    examine_limits,
    examine_machine,
    examine_partial_failures,
    examine_storage,
    sentence,
)
from oarlock.wire.overview_models import OverviewEvent, OverviewProblem, OverviewSample
from oarlock.wire.voters import Standing

LAG_ENTRIES: Final = 1000
CERTIFICATE_WARNING_DAYS: Final = 14
CERTIFICATE_CRITICAL_DAYS: Final = 3
MAX_ELECTIONS: Final = 3
ELECTION_WINDOW_MS: Final = 600_000
SLOW_COMMIT_MS: Final = 1000
SLOW_COMMIT_WINDOW_MS: Final = 30_000

_SEVERITIES: Final = ("critical", "warning", "notice")
_NAMES: Final = [problem.name for problem in problems.CATALOG]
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
    symptoms = [*_quorum_problems(observation), *_notices(observation.time_ms, events, samples)]
    symptoms += [*_machine_problems(observation), *_open_cluster(observation)]
    for report in observation.reports:
        if (status := report.current) is None:
            symptoms.append(_missing_status(observation, report))
        else:
            symptoms += [*_state_problems(observation, status), *_resource_problems(observation.time_ms, status)]
            symptoms += _unknown_variables(status)
    symptoms += examine_limits(observation.statuses.values())
    symptoms += examine_duplicates(observation.statuses.values())
    symptoms += examine_partial_failures(observation.statuses.values())
    explained = {symptom.member for symptom in symptoms if symptom.severity != "notice"}
    symptoms += _uncounted_voters(observation, explained)
    symptoms.sort(key=lambda found: (_SEVERITIES.index(found.severity), _NAMES.index(found.problem.name)))
    return [_describe(symptom, is_in_pod=bool(observation.own.pod_uid)) for symptom in symptoms]


def _describe(symptom: Symptom, *, is_in_pod: bool) -> OverviewProblem:
    problem = symptom.problem
    return OverviewProblem(
        code=problem.name,
        severity=symptom.severity,
        member=symptom.member,
        summary=symptom.summary,
        detail=symptom.detail or problem.cause,
        runbook=problem.runbook,
        remedy=problem.on_kubernetes if is_in_pod else problem.on_hosts,
    )


def _quorum_problems(observation: Observation) -> Iterator[Symptom]:
    if not observation.voters:
        return
    if observation.needs_recovery and not observation.own.pod_uid:
        urls = ",".join(dict.fromkeys(url for _, url in observation.own.peer_urls()))
        gone = " ".join(f"--gone {report.id}" for report in observation.reports if report.empty_at is not None)
        remedy = f"If their data is permanently lost, run `oarlock cluster recover --peer {urls} {gone}`."
        detail = "Too many voters have lost their data, so the others cannot elect a leader."
        yield Symptom(replace(problems.NO_LEADER, on_hosts=remedy), None, "The cluster has no leader", detail)
    elif observation.leader is None:
        detail = "Writes and linearizable reads fail until a majority of the voters elects a leader."
        if observation.spare_voters < 0:
            detail += " Bring back the unavailable voters with their data, and the cluster resumes automatically."
        yield Symptom(problems.NO_LEADER, None, "The cluster has no leader", detail)
    elif stall := examine_commits(observation.leader_status, observation.statuses.values()):
        yield stall
    elif (
        observation.spare_voters <= 0
        and len(observation.voters) >= 3
        and not all(map(observation.is_available, observation.voters))
    ):
        yield Symptom(problems.QUORUM_AT_RISK, None, "One more failure would stop the cluster", "")


def _uncounted_voters(observation: Observation, explained: Container[str | None]) -> Iterator[Symptom]:
    """Reports each voter that lowers the fault tolerance without another problem, so that the verdict is consistent."""
    if observation.leader is None:
        return
    remedy = "This is normal for a moment after an election or a restart. Otherwise, check its network and its disk."
    problem = replace(problems.MEMBER_ISOLATED, on_hosts=remedy, on_kubernetes=remedy)
    for report in observation.reports:
        if report.id in observation.voters and report.id not in explained and not observation.is_available(report.id):
            reason = sentence(observation.standings.members[report.id].reason)
            yield Symptom(problem, report.id, f"{report.name} does not count toward the quorum", reason)


def _machine_problems(observation: Observation) -> Iterator[Symptom]:
    machine, leader = observation.machine, observation.leader_status
    if machine is None:
        return
    active = f"Class version {machine.active_version} stays active, and calls that need the new version are rejected."
    if leader is not None and machine.migration_failed:
        detail = f"{active} The log event migration_failed on {leader.name} has the cause."
        yield Symptom(problems.MIGRATION_FAILED, None, "The migration to the new class version has failed", detail)
    yield from examine_machine(leader or max(observation.statuses.values(), key=lambda status: status.applied_index))
    if machine.held_version:
        summary = f"The activation of class version {machine.held_version} is held"
        yield Symptom(problems.ACTIVATION_HELD, None, summary, active)


def _notices(now_ms: int, events: Sequence[OverviewEvent], samples: Sequence[OverviewSample]) -> Iterator[Symptom]:
    # A leadership transfer is an election that does not follow the loss of a leader.
    kinds = ("leader_lost", "transferred", "elected")
    changes = sorted((event.time_ms, event.kind) for event in events if event.kind in kinds)
    elections = sum(
        (before, kind) == ("leader_lost", "elected") and now_ms - time_ms <= ELECTION_WINDOW_MS
        for (_, before), (time_ms, kind) in pairwise(changes)
    )
    if elections > MAX_ELECTIONS:
        summary = f"The leader was lost {elections} times in the last {format_duration(ELECTION_WINDOW_MS / 1000)}"
        yield Symptom(problems.LEADER_CHANGES, None, summary, "")
    recent = [sample for sample in samples if now_ms - sample.time_ms <= SLOW_COMMIT_WINDOW_MS]
    slowest = max((sample.commit_latency_ms or 0 for sample in recent), default=0)
    if slowest > SLOW_COMMIT_MS:
        summary = f"Recent writes took {slowest / 1000:.1f} s to commit"
        yield Symptom(problems.SLOW_DISK, None, summary, "")


def _missing_status(observation: Observation, report: MemberReport) -> Symptom:
    cause = f"{observation.own.name} cannot get the status of {report.name}: {report.failure}."
    error = (observation.own.peer_errors or {}).get(report.id)
    if error is not None and error.cause == "lookup_failed":  # The request for the status may only have timed out.
        cause += f" Its name lookups for {report.name} keep failing."
    if report.empty_at is not None:
        if not observation.own.pod_uid and not observation.needs_recovery:
            cause += f" Replace it with `{replace_command(report.id, report.empty_at, observation.own.peer_url)}`."
            cause += f" {WITHOUT_QUORUM}." if observation.leader is None else ""
        return Symptom(problems.MEMBER_DATA_LOST, report.id, f"{report.name} has lost its data", cause)
    if observation.is_connected(report.id):
        detail = f"{cause} However, {report.name} still participates in replication."
        return Symptom(problems.STATUS_UNAVAILABLE, report.id, f"{report.name} does not report its status", detail)
    view = observation.leader_view(report.id)
    if view is not None and view.contact_age_seconds is not None:
        cause += f" It last responded to the leader {format_duration(view.contact_age_seconds)} ago."
    elif report.age_seconds is not None:  # This dates the last request, which only a viewer causes.
        cause += f" Its last report is {format_duration(report.age_seconds)} old."
    if report.client_url:
        cause += f" Check the member at {report.client_url}."
    return Symptom(problems.MEMBER_UNREACHABLE, report.id, f"{report.name} is unreachable", cause)


def _state_problems(observation: Observation, status: StatusResponse) -> Iterator[Symptom]:
    member, name, reason = status.node_id, status.name, sentence(status.reason)
    behind, view = observation.commit_lag(member) or 0, observation.leader_view(member)
    if view is not None and view.diverged:
        detail = "The member and the leader applied the same log, but can now return different results for a read."
        yield Symptom(problems.STATES_DIFFER, member, f"{name} has a different state than the leader", detail)
    if status.failed:
        yield Symptom(problems.MEMBER_DISABLED, member, f"{name} has failed", reason, "critical")
    elif is_before_previous_release(status.version):
        detail = sentence(explain_skipped_release(name, status.version))
        yield Symptom(
            problems.MEMBER_ISOLATED, member, f"{name} runs Oarlock {status.version}, which is too old", detail
        )
    elif status.state is State.COPIED:
        yield Symptom(problems.DUPLICATE_MEMBER, member, f"{name} runs on a copied data directory", reason)
    elif status.has_lost_data:
        yield Symptom(problems.MEMBER_DATA_LOST, member, f"{name} has lost its data", reason)
    elif status.state in _DISABLED:
        yield Symptom(problems.MEMBER_DISABLED, member, f"{name} {_DISABLED[status.state]}", reason)
    elif status.storage.integrity != "intact" or status.impairment:
        return  # The member's storage problem or impairment explains its state.
    elif status.state is State.ISOLATED:
        if observation.leader is not None:  # Without a leader, every voter is isolated.
            detail = "The member is running, but receives no heartbeats. Check the network between the members."
            yield Symptom(problems.MEMBER_ISOLATED, member, f"{name} has no contact with the leader", detail)
    elif member in observation.voters and observation.standings.members[member].standing is Standing.CUT_OFF:
        detail = "The member is running, but its replies do not arrive. Check the network between the members."
        yield Symptom(problems.MEMBER_ISOLATED, member, f"The leader receives nothing from {name}", detail)
    elif status.state is State.REPLAYING:
        yield Symptom(problems.APPLY_LAG, member, f"{name} is replaying its log", reason)
    elif status.state is State.LAGGING and member in observation.voters:  # A learner always has this state.
        if facts_of(status).can_store:  # Otherwise, its storage problem explains the lag.
            yield Symptom(problems.APPLY_LAG, member, f"{name} is catching up", reason)
    elif apply_lag(status) > LAG_ENTRIES:
        detail = f"{apply_lag(status):,} committed entries are not applied yet."
        yield Symptom(problems.APPLY_LAG, member, f"{name} applies entries too slowly", detail)
    elif behind > LAG_ENTRIES:
        detail = f"The member has not acknowledged {behind:,} committed entries."
        yield Symptom(problems.COMMIT_LAG, member, f"{name} is behind the leader", detail)


def _open_cluster(observation: Observation) -> Iterator[Symptom]:
    """Takes the replicated setting from this member, because a member of release 0.7.0 reports no opt-out."""
    own = observation.own
    if own.state is not State.PARTICIPATING or own.access_rights or own.auth_opted_out or own.is_embedded:
        return
    if not all(status.client_authorities for status in observation.statuses.values()):
        yield Symptom(problems.OPEN_CLUSTER, None, "The cluster serves clients without authentication", "")


def _unknown_variables(status: StatusResponse) -> Iterator[Symptom]:
    for variable, nearest in status.unknown_variables.items():
        summary = f"{status.name} ignores the unknown variable {variable}"
        opposite = ", which has the opposite meaning" if is_negation(variable, nearest) else ""
        detail = f"The nearest valid name is {nearest}{opposite}."
        yield Symptom(problems.UNKNOWN_VARIABLE, status.node_id, summary, detail)


def _resource_problems(now_ms: int, status: StatusResponse) -> Iterator[Symptom]:
    member, name, free = status.node_id, status.name, f"It has {status.storage.free_bytes >> 20:,} MiB free."
    for symptom in examine_storage(status):
        yield symptom._replace(detail=free) if symptom.problem is problems.DISK_FULL else symptom
    if status.snapshot is not None and status.snapshot.failure:
        detail = sentence(status.snapshot.failure)
        yield Symptom(problems.SNAPSHOT_FAILING, member, f"{name} cannot take or fetch a snapshot", detail)
    if status.memory_limit_bytes is not None and status.memory_limit_bytes < MIN_MEMORY_LIMIT_BYTES:
        summary = f"{name} has a memory limit of only {status.memory_limit_bytes >> 20} MiB"
        detail = f"With less than {MIN_MEMORY_LIMIT_BYTES >> 20} MiB, the kernel may kill the member under load."
        yield Symptom(problems.MEMORY_LIMIT_SMALL, member, summary, detail)
    expiry_ms = certificate_expiry_ms(status)
    if expiry_ms is not None and (seconds := (expiry_ms - now_ms) / 1000) < CERTIFICATE_WARNING_DAYS * 86_400:
        severity: Severity = "critical" if seconds < CERTIFICATE_CRITICAL_DAYS * 86_400 else "warning"
        when = f"expires in {format_duration(seconds)}" if seconds > 0 else "has expired"
        yield Symptom(problems.CERTIFICATE_EXPIRES, member, f"{name} has a certificate that {when}", "", severity)
