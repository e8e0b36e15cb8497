"""Builds the overview of a scripted cluster, as if every running member had responded."""

from oarlock.api.admin.status import member_status
from oarlock.api.overview.observation import MemberReport, Observation
from oarlock.api.overview.response import overview_response


def overview(cluster):
    statuses = [member_status(member.node) for member in cluster.members if member.up]
    reports = tuple(MemberReport(status.node_id, "", status, 0.0) for status in statuses)
    return overview_response(Observation(0, statuses[0], reports, 0.5), [], [])
