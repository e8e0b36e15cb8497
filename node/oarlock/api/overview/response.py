"""Builds the response of `GET /v1/overview` from an observation of the cluster. The functions are pure."""

from __future__ import annotations

from collections.abc import Sequence

from oarlock.api.overview.observation import VOTING_STATES, MemberReport, Observation, apply_lag, certificate_expiry_ms
from oarlock.api.overview.problems import find_problems
from oarlock.api.overview.verdict import verdict_of
from oarlock.wire.admin_models import Role, State
from oarlock.wire.machine_summary import describe_machine
from oarlock.wire.overview_models import (
    Level,
    OverviewEvent,
    OverviewMachine,
    OverviewMember,
    OverviewProblem,
    OverviewResponse,
    OverviewSample,
)


def overview_response(
    observation: Observation, events: list[OverviewEvent], samples: list[OverviewSample]
) -> OverviewResponse:
    problems = find_problems(observation, events, samples)
    leaderless, machine = observation.leaderless_seconds, observation.machine
    return OverviewResponse(
        time_ms=observation.time_ms,
        seen_by=observation.own.node_id,
        cluster_id=observation.own.cluster_id,
        leader=observation.leader,
        term=max(status.term for status in observation.statuses.values()),
        leaderless_seconds=round(leaderless, 1) if leaderless is not None else None,
        verdict=verdict_of(observation, problems),
        problems=problems,
        members=[
            _member(observation, report, problems)
            for report in sorted(observation.reports, key=lambda member: (member.name, member.id))
        ],
        events=events,
        samples=samples,
        machine=OverviewMachine(**machine.model_dump(), text=describe_machine(machine)) if machine else None,
    )


def _member(observation: Observation, report: MemberReport, problems: Sequence[OverviewProblem]) -> OverviewMember:
    status, current = report.status, report.current
    missing = "Unreachable" if observation.is_unreachable(report.id) else "Unknown"
    return OverviewMember(
        id=report.id,
        name=report.name,
        client_url=report.client_url,
        voter=report.id in observation.voters,
        health=_health(report, problems),
        reachable=current is not None,
        role=_role(observation, report),
        state=current.state if current is not None else missing,
        commit_lag=observation.commit_lag(report.id),
        report_age_seconds=round(report.age_seconds, 1) if report.age_seconds is not None else None,
        version=status.version if status else None,
        term=status.term if status else None,
        commit_index=status.commit_index if status else None,
        apply_lag=apply_lag(status) if status else None,
        free_bytes=status.storage.free_bytes if status else None,
        certificate_expires_ms=certificate_expiry_ms(status) if status else None,
        class_version=(status.member_class_version or None) if status else None,
    )


def _health(report: MemberReport, problems: Sequence[OverviewProblem]) -> Level:
    severities = {problem.severity for problem in problems if problem.member == report.id}
    if "critical" in severities:
        return "critical"
    is_isolated = report.current is not None and report.current.state is State.ISOLATED
    return "warning" if "warning" in severities or is_isolated else "healthy"


def _role(observation: Observation, report: MemberReport) -> str | None:
    status = report.current
    if report.id == observation.leader:
        return "leader"
    if (
        any(learner.id == report.id for learner in observation.configuration.learners)
        and report.id not in observation.voters
    ):
        return "learner"
    if status is None or status.state not in (*VOTING_STATES, State.DRAINING):
        return None
    if status.role is Role.LEADER:
        return "deposed"  # The member has not learned yet that a different member leads a higher term.
    return "follower" if status.role is Role.FOLLOWER else "candidate"
