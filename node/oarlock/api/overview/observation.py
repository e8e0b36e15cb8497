"""Defines what one member knows about its cluster at one instant, and derives the leader and the quorum from it.

This module does no I/O.
"""

from dataclasses import dataclass
from datetime import datetime
from functools import cached_property

from oarlock.cluster.quorum_size import spare_voters
from oarlock.wire.admin_models import ConfigurationModel, PeerModel, Role, StatusResponse, name_of
from oarlock.wire.facts import facts_of
from oarlock.wire.machine_summary import MachineSummary, summarize_machine
from oarlock.wire.voters import Standing, Voters, assess_voters


@dataclass(frozen=True, slots=True)
class MemberReport:
    """The last status that a member returned. `failure` is the reason why the latest status request failed."""

    id: str
    client_url: str
    status: StatusResponse | None
    age_seconds: float | None
    failure: str | None = None
    empty_at: str | None = None  # the peer URL of an Idle member that has this member's name and address

    @property
    def name(self) -> str:
        return name_of(self.id)

    @property
    def current(self) -> StatusResponse | None:
        """The status, or None if the member did not respond to the latest request."""
        return self.status if self.failure is None else None


@dataclass(frozen=True)
class Observation:
    """The reports of all configured members. `reports` always includes the observing member, whose status is `own`.

    A follower counts as connected to the leader if the two were in contact within the last `contact_seconds`, which is
    half of the election timeout.
    """

    time_ms: int
    own: StatusResponse
    reports: tuple[MemberReport, ...]
    contact_seconds: float

    @cached_property
    def statuses(self) -> dict[str, StatusResponse]:
        """The statuses of the members that responded, by node ID."""
        return {report.id: report.current for report in self.reports if report.current is not None}

    @cached_property
    def machine(self) -> MachineSummary | None:
        return summarize_machine(self.statuses.values())

    @property
    def configuration(self) -> ConfigurationModel:
        return self.own.configuration or ConfigurationModel(id="", committed=False)

    @cached_property
    def voters(self) -> frozenset[str]:
        return frozenset(self.configuration.voter_ids)

    @cached_property
    def leader(self) -> str | None:
        """The leader that the members report. If they disagree, the report with the highest term counts.

        The result is None if no member reports a leader, or if the reported leader has since stepped down.
        """
        claims = [(status.term, status.leader) for status in self.statuses.values() if status.leader]
        if not claims:
            return None
        term, leader = max(claims)
        own_view = self.statuses.get(leader)
        if own_view is not None and own_view.term >= term and own_view.role is not Role.LEADER:
            return None
        return leader

    @property
    def leader_status(self) -> StatusResponse | None:
        status = self.statuses.get(self.leader or "")
        return status if status is not None and status.role is Role.LEADER else None

    @property
    def leaderless_seconds(self) -> float | None:
        """How long the cluster has had no leader. Each responding member reports this time, and the shortest is used.

        The result is None if the cluster has a leader, or if none of the responding members has had a leader yet.
        """
        if self.leader is not None:
            return None
        activities = [status.activity for status in self.statuses.values() if status.activity is not None]
        return min(
            (activity.leaderless_seconds for activity in activities if activity.leaderless_seconds is not None),
            default=None,
        )

    def leader_view(self, member: str) -> PeerModel | None:
        """Returns the replication status that the leader reports for `member`, or None if it is not available."""
        return self.leader_status.peers.get(member) if self.leader_status is not None else None

    def commit_lag(self, member: str) -> int | None:
        """Returns how many committed entries the member has not acknowledged.

        The commit index and the member's match index both come from the leader's status. Comparing the statuses of two
        members would show a false lag, because those statuses are fetched at different times.
        """
        leader, view = self.leader_status, self.leader_view(member)
        if leader is not None and member == leader.node_id:
            return 0
        if leader is None or view is None or not view.match_index:  # A new leader starts with a match index of 0.
            return None
        return max(0, leader.commit_index - view.match_index)

    def is_connected(self, member: str) -> bool:
        """Returns True if `member` has recently sent a Raft message that one of its peers received."""
        if member == self.leader:
            ages = [status.leader_contact_age_seconds for status in self.statuses.values() if status.leader == member]
        else:
            view = self.leader_view(member)
            ages = [view.contact_age_seconds] if view is not None else []
        return any(age is not None and age <= self.contact_seconds for age in ages)

    def is_unreachable(self, member: str) -> bool:
        return member not in self.statuses and not self.is_connected(member)

    @cached_property
    def standings(self) -> Voters:
        return assess_voters(self.configuration, self.statuses, self.leader, 4 * self.contact_seconds)

    def is_available(self, member: str) -> bool:
        """Returns whether the member counts toward the quorum.

        A member without a status counts while its peers hear it. While the cluster has no leader, a member counts if
        it is able to vote.
        """
        status, standing = self.statuses.get(member), self.standings.members[member].standing
        if status is None:
            return standing is not Standing.IMPAIRED and self.is_connected(member)
        return facts_of(status).can_vote if self.leader is None else standing is Standing.WORKING

    @cached_property
    def spare_voters(self) -> int:
        """How many more voters can fail without losing the quorum. The number is negative if the quorum is lost."""
        return self.standings.count_spare(list(filter(self.is_available, self.voters)))

    @cached_property
    def needs_recovery(self) -> bool:
        """Whether so many voters have lost their data that the others can never elect a leader."""
        lost = {report.id for report in self.reports if report.empty_at is not None}
        return self.leader is None and any(
            spare_voters(len(half), available=sum(m.id not in lost for m in half)) < 0
            for half in self.configuration.halves
        )


def apply_lag(status: StatusResponse) -> int:
    return max(0, status.commit_index - status.applied_index)


def certificate_expiry_ms(status: StatusResponse) -> int | None:
    if status.certificate is None:
        return None
    try:
        return int(datetime.fromisoformat(status.certificate.expires_at).timestamp() * 1000)
    except ValueError:
        return None
