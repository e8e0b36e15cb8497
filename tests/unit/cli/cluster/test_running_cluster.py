"""Only a leader with a quorum prevents a restore. Rule 16 (cluster ID binding)."""

from contextlib import nullcontext

import httpx
import pytest
from tests.unit.cli.support import ONE, THREE, TWO, now

from oarlock.admin_client.client import AdminClient
from oarlock.cli.cluster import running_cluster
from oarlock.cli.output import CommandError
from oarlock.errors import CallError
from oarlock.wire.admin_models import KnownClusterModel, PeerModel, Role, State, StatusResponse


@pytest.mark.parametrize("case", ["working", "stopped", "no leader", "no quorum", "other cluster", "Pod"])
def test_only_a_working_cluster_prevents_a_restore(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def status(_: AdminClient, url: str, seconds: float) -> StatusResponse:
        if case == "stopped":
            raise CallError("connection refused")
        return StatusResponse.model_construct(
            state=State.PARTICIPATING,
            role=Role.FOLLOWER if case == "no leader" else Role.LEADER,
            leader=None,
            node_id=TWO.id,
            peer_url=url,
            cluster_id="other" if case == "other cluster" else "old",
            configuration=now([ONE, TWO, THREE]),
            peers={THREE.id: PeerModel.model_construct(contact_age_seconds=60 if case == "no quorum" else 0)},
        )

    monkeypatch.setattr(running_cluster, "LEADER_SECONDS", 0.01)
    monkeypatch.setattr(AdminClient, "status", status)
    known = KnownClusterModel(cluster_id="old", peer_url=TWO.peer_url)
    idle = StatusResponse.model_construct(known_cluster=known, pod_uid="uid" if case == "Pod" else None)
    outcome = pytest.raises(CommandError, match="still has a leader") if case == "working" else nullcontext()
    with httpx.Client(transport=httpx.BaseTransport()) as http, outcome:
        running_cluster.check_no_running_cluster(AdminClient([], http, 1), {ONE.peer_url: idle})
