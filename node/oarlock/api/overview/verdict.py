"""Summarizes an observation of the cluster in one sentence. The functions are pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from oarlock.api.overview.observation import Observation
from oarlock.api.overview.wording import counted, duration
from oarlock.wire.admin_models import State
from oarlock.wire.overview_models import Level, OverviewProblem, Verdict

ELECTION_SECONDS: Final = 10.0  # An election that takes longer than this is reported as failing.


def verdict_of(seen: Observation, problems: Sequence[OverviewProblem]) -> Verdict:
    """Returns a one-sentence summary of the cluster's health. `problems` must be sorted by severity.

    The verdict's `level` is `critical` only if the cluster cannot accept writes, if its members may return different
    data, or if the cluster's status is unknown.
    """
    level, text = _assess(seen, [one for one in problems if one.severity != "notice" and one.member is not None])
    return Verdict(level=level, text=text, tolerated_failures=max(0, seen.spare_voters) if seen.leader else 0)


def _assess(seen: Observation, problems: Sequence[OverviewProblem]) -> tuple[Level, str]:
    if seen.own.state is State.REMOVED:  # The member no longer learns of membership changes.
        return "warning", f"Removed: {seen.own.name} no longer belongs to the cluster; ask a current member"
    if not seen.voters:
        if seen.own.state is State.IDLE:
            return "warning", f"No cluster: {seen.own.name} is waiting to be bootstrapped or added to a cluster"
        return "critical", f"Cluster status unknown: {seen.own.name} is {seen.own.state} and knows no other members"
    if seen.leader is None:
        seconds = seen.leaderless_seconds
        since = f" for {duration(seconds)}" if seconds is not None and seconds >= 1 else ""
        return "critical", f"No leader{since}: {_why_no_leader(seen)}"
    voters = len(seen.voters)
    if 2 * sum(map(seen.is_unreachable, seen.voters)) >= voters:
        return "critical", f"Losing the quorum: {_missing_voters(seen)}"
    if wanted := seen.configuration.min_voters:
        return "warning", f"Forming: writes are rejected until the cluster has {counted(wanted, 'voter')}"
    low = sum(status.storage.low_on_space for member, status in seen.statuses.items() if member in seen.voters)
    if 2 * low >= voters:
        return "critical", f"Rejecting puts: {_share(low, voters)} low on disk space"
    if differing := [problem for problem in problems if problem.code == "states_differ"]:
        return "critical", f"Inconsistent: {differing[0].summary}"
    spare = max(0, seen.spare_voters)
    tolerance = f"tolerates {counted(spare, 'failure')}" if spare else "tolerates no failures"
    if problems:
        more = f" (and {counted(len(problems) - 1, 'more problem')})" if len(problems) > 1 else ""
        return "warning", f"Degraded: {problems[0].summary}{more}; {tolerance}"
    return "healthy", f"Healthy: {tolerance}" + ("" if spare else f" with {counted(voters, 'voter')}")


def _why_no_leader(seen: Observation) -> str:
    if seen.spare_voters < 0:
        return _missing_voters(seen)
    if (seen.leaderless_seconds or 0) < ELECTION_SECONDS:
        return "an election is in progress"
    return "a majority of the voters is running, but elections fail"


def _missing_voters(seen: Observation) -> str:
    missing = [voter for voter in seen.voters if not seen.is_available(voter)]
    condition = "unreachable" if all(map(seen.is_unreachable, missing)) else "unavailable"
    return f"{_share(len(missing), len(seen.voters))} {condition}"


def _share(count: int, voters: int) -> str:
    return f"{count} of {counted(voters, 'voter')} {'is' if count == 1 else 'are'}"
