"""Keeps a restore from creating a second cluster beside one that still works (safety rule 16, cluster ID binding).

A restore has no override, so only a leader with a quorum prevents it. A cluster that does not respond counts as lost.
"""

import contextlib
import time
from collections.abc import Mapping

from oarlock.admin_client.client import AdminClient
from oarlock.cli.output import CommandError
from oarlock.cluster.quorum_size import spare_voters
from oarlock.errors import CallError
from oarlock.wire.admin_models import StatusResponse

LEADER_SECONDS = 3.0  # The lost member may have been the leader, so this time includes an election.


def check_no_running_cluster(admin: AdminClient, members: Mapping[str, StatusResponse]) -> None:
    """Raises CommandError if one of the members knows of a cluster that still has a leader."""
    asked: set[tuple[str, str]] = set()
    for url, status in members.items():
        known = status.known_cluster
        # The operator restores only when no volume holds a cluster.
        if known is None or status.pod_uid or (known.cluster_id, known.peer_url) in asked:
            continue
        asked.add((known.cluster_id, known.peer_url))
        if leader_url := _working_leader(AdminClient([known.peer_url], admin.client, LEADER_SECONDS), known.cluster_id):
            raise CommandError(
                f"nothing was restored, because the cluster {known.cluster_id} still has a leader at {leader_url}, and"
                f" clients could use both clusters. {url} reports: {status.reason}. To abandon the running cluster and"
                " its newer data instead, stop all its members before the restore. To restore a separate copy, use"
                " members with a different cluster token",
                reason="cluster_exists",
            )


def _working_leader(admin: AdminClient, cluster_id: str) -> str | None:
    """Returns the URL of the leader once a quorum has responded to it during this call.

    The role alone is not proof, because a leader keeps it for some time after it has lost its quorum. A joint
    configuration needs a majority of both the old and the new voters.
    """
    started_at = time.monotonic()
    with contextlib.suppress(CallError):
        while True:
            elapsed_seconds = time.monotonic() - started_at
            url, leader = admin.leader()
            if leader.cluster_id != cluster_id or leader.configuration is None:
                break
            ages = {node_id: peer.contact_age_seconds for node_id, peer in leader.peers.items()} | {leader.node_id: 0.0}
            responded = {node_id for node_id, age in ages.items() if age is not None and age <= elapsed_seconds}
            halves = leader.configuration.halves
            if all(spare_voters(len(half), available=sum(m.id in responded for m in half)) >= 0 for half in halves):
                return url
            if not admin.pause():
                break
    return None
