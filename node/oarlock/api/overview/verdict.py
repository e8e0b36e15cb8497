"""Summarizes an observation of the cluster in one sentence. The functions are pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from oarlock.api.overview.observation import Observation
from oarlock.api.overview.wording import format_duration, pluralize
from oarlock.quorum_size import spare_voters
from oarlock.wire.admin_models import State
from oarlock.wire.overview_models import Level, OverviewProblem, Verdict

ELECTION_SECONDS: Final = 10.0  # An election that takes longer than this is reported as failing.


def verdict_of(observation: Observation, problems: Sequence[OverviewProblem]) -> Verdict:
    """Returns a one-sentence summary of the cluster's health. `problems` must be sorted by severity.

    The verdict's `level` is `critical` only if the cluster cannot accept writes, if its members may return different
    data, or if the cluster's status is unknown.
    """
    # The verdict describes the quorum itself, so it does not repeat that problem.
    relevant = [problem for problem in problems if problem.severity != "notice" and problem.code != "quorum_at_risk"]
    level, text = _assess(observation, relevant)
    return Verdict(
        level=level, text=text, tolerated_failures=max(0, observation.spare_voters) if observation.leader else 0
    )


def _assess(observation: Observation, problems: Sequence[OverviewProblem]) -> tuple[Level, str]:
    if observation.own.state is State.REMOVED:  # The member no longer learns of membership changes.
        return "warning", f"Removed: {observation.own.name} no longer belongs to the cluster; ask a current member"
    if not observation.voters:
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
    voters = len(observation.voters)
    if spare_voters(voters, available=voters - sum(map(observation.is_unreachable, observation.voters))) < 0:
        return "critical", f"Losing the quorum: {_missing_voters(observation)}"
    if min_voters := observation.configuration.min_voters:
        return "warning", f"Forming: writes are rejected until the cluster has {pluralize(min_voters, 'voter')}"
    low = sum(
        status.storage.low_on_space for member, status in observation.statuses.items() if member in observation.voters
    )
    if 2 * low >= voters:
        return "critical", f"Rejecting puts: {_format_share(low, voters)} low on disk space"
    if differing := [problem for problem in problems if problem.code == "states_differ"]:
        return "critical", f"Inconsistent: {differing[0].summary}"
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
