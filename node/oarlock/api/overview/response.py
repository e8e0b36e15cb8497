"""Builds the response of `GET /v1/overview` from an observation of the cluster. The functions are pure."""

from collections.abc import Sequence
from typing import Final

from oarlock.api.overview.observation import MemberReport, Observation, apply_lag, certificate_expiry_ms
from oarlock.api.overview.problems import find_problems
from oarlock.api.overview.wording import format_duration, pluralize
from oarlock.wire.admin_models import Role, State
from oarlock.wire.facts import facts_of
from oarlock.wire.machine_summary import describe_machine
from oarlock.wire.overview_models import (
    Level,
    OverviewEvent,
    OverviewMachine,
    OverviewMember,
    OverviewProblem,
    OverviewResponse,
    OverviewSample,
    Verdict,
)

ELECTION_SECONDS: Final = 10.0  # An election that takes longer than this is reported as failing.


def overview_response(
    observation: Observation,
    events: list[OverviewEvent],
    samples: list[OverviewSample],
    history: Sequence[OverviewSample] = (),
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
        verdict=_verdict_of(observation, problems),
        problems=problems,
        members=[
            _member(observation, report, problems)
            for report in sorted(observation.reports, key=lambda member: (member.name, member.id))
        ],
        events=events,
        samples=samples,
        history=list(history),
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
    if status is None or status.failed or not (facts_of(status).can_vote or status.state is State.DRAINING):
        return None
    if status.role is Role.LEADER:
        return "deposed"  # The member has not learned yet that a different member leads a higher term.
    return "follower" if status.role is Role.FOLLOWER else "candidate"


def _verdict_of(observation: Observation, problems: Sequence[OverviewProblem]) -> Verdict:
    """Returns a one-sentence summary of the cluster's health. `problems` must be sorted by severity.

    The verdict's `level` is `critical` only if the cluster cannot accept writes, if it has reached a shared limit, if
    its members may return different data, or if the cluster's status is unknown.
    """
    # The verdict describes the quorum itself, so it does not repeat that problem.
    relevant = [problem for problem in problems if problem.severity != "notice" and problem.code != "quorum_at_risk"]
    level, text = _assess(observation, relevant)
    commits = observation.leader and not any(problem.code == "commit_stalled" for problem in problems)
    return Verdict(level=level, text=text, tolerated_failures=max(0, observation.spare_voters) if commits else 0)


def _assess(observation: Observation, problems: Sequence[OverviewProblem]) -> tuple[Level, str]:
    if observation.own.state is State.REMOVED:  # The member no longer learns of membership changes.
        return "warning", f"Removed: {observation.own.name} no longer belongs to the cluster; ask a current member"
    if not observation.voters:
        if (known := observation.own.known_cluster) is not None:
            why = "has lost its data and must be replaced in" if known.lost_node_id else "has not joined"
            return "warning", f"Not a member: {observation.own.name} {why} the cluster {known.cluster_id}"
        if observation.own.state is State.IDLE:
            return "warning", f"No cluster: {observation.own.name} is waiting to be bootstrapped or added to a cluster"
        return (
            "critical",
            f"Cluster status unknown: {observation.own.name} is {observation.own.state} and knows no other members",
        )
    if observation.leader is None:
        seconds = observation.leaderless_seconds
        since = f" for {format_duration(seconds)}" if seconds is not None and seconds >= 1 else ""
        return "critical", f"No leader{since}: {_explain_missing_leader(observation)}"
    voters, configuration = len(observation.voters), observation.configuration
    if (
        observation.standings.count_spare([id_ for id_ in observation.voters if not observation.is_unreachable(id_)])
        < 0
    ):
        return "critical", f"Losing the quorum: {_missing_voters(observation)}"
    if min_voters := configuration.min_voters:
        return "warning", f"Forming: writes are rejected until the cluster has {pluralize(min_voters, 'voter')}"
    new_voters = {voter.id for voter in configuration.voters}  # The leader considers only their space.
    low = sum(status.storage.low_on_space for member, status in observation.statuses.items() if member in new_voters)
    if 2 * low >= len(new_voters):
        return "critical", f"Rejecting puts: {_format_share(low, len(new_voters))} low on disk space"
    if stalled := [problem for problem in problems if problem.code == "commit_stalled"]:
        return "critical", f"Stalled: {stalled[0].summary.replace('The', 'the', 1)}"
    if differing := [problem for problem in problems if problem.code == "states_differ"]:
        return "critical", f"Inconsistent: {differing[0].summary}"
    if full := [problem for problem in problems if (problem.code, problem.severity) == ("shared_limit", "critical")]:
        return "critical", f"At a limit: {full[0].summary.replace('The', 'the', 1)}"
    spare = max(0, observation.spare_voters)
    tolerance = f"tolerates {pluralize(spare, 'failure')}" if spare else "tolerates no failures"
    if problems:
        more = f" (and {pluralize(len(problems) - 1, 'more problem')})" if len(problems) > 1 else ""
        return "warning", f"Degraded: {problems[0].summary}{more}; {tolerance}"
    return "healthy", f"Healthy: {tolerance}" + ("" if spare else f" with {pluralize(voters, 'voter')}")


def _explain_missing_leader(observation: Observation) -> str:
    if observation.spare_voters < 0:
        return _missing_voters(observation)
    if (observation.leaderless_seconds or 0) < ELECTION_SECONDS:
        return "an election is in progress"
    return "a majority of the voters is running, but elections fail"


def _missing_voters(observation: Observation) -> str:
    missing = [voter for voter in observation.voters if not observation.is_available(voter)]
    condition = "unreachable" if all(map(observation.is_unreachable, missing)) else "unavailable"
    return f"{_format_share(len(missing), len(observation.voters))} {condition}"


def _format_share(count: int, voters: int) -> str:
    return f"{count} of {pluralize(voters, 'voter')} {'is' if count == 1 else 'are'}"
