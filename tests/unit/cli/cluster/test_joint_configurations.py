"""The commands include the outgoing voters of a joint configuration."""

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
from tests.unit.cli.support import FOUR, ONE, THREE, TWO, now

from oarlock.cli.cluster import auth, formation, running_cluster
from oarlock.cli.output import CommandError
from oarlock.wire.admin_models import MemberModel, PeerModel, StatusResponse

JOINT = now([ONE, TWO, FOUR], outgoing=[ONE, TWO, THREE])
# ONE and a second voter are a quorum only if that voter is in both halves.
with_second_voter = pytest.mark.parametrize("second", [TWO, THREE, FOUR], ids=["both", "old", "new"])


@pytest.mark.parametrize("confirmed", [True, False])
def test_authentication_change_waits_for_an_outgoing_voter(confirmed: bool) -> None:
    admin: Any = SimpleNamespace(
        configuration=lambda: JOINT,
        try_status=lambda url: StatusResponse.model_construct(access_rights=confirmed or url != THREE.peer_url),
        pause=lambda: False,
    )
    with nullcontext() if confirmed else pytest.raises(CommandError, match=f"confirmed by {THREE.id}:"):
        auth._wait_for_members(admin, enabled=True)


@with_second_voter
def test_leader_prevents_a_restore_only_with_both_majorities(second: MemberModel) -> None:
    peers = {second.id: PeerModel.model_construct(contact_age_seconds=0)}
    leader = StatusResponse.model_construct(cluster_id="c", node_id=ONE.id, configuration=JOINT, peers=peers)
    admin: Any = SimpleNamespace(leader=lambda: (ONE.peer_url, leader), pause=lambda: False)
    assert running_cluster._working_leader(admin, "c") == (ONE.peer_url if second is TWO else None)


@with_second_voter
def test_bootstrap_reports_the_loss_of_either_majority(second: MemberModel) -> None:
    members = {
        m.peer_url: StatusResponse.model_construct(cluster_id="c", configuration=JOINT)
        if m in (ONE, second)
        else StatusResponse.model_construct(cluster_id=None, configuration=None, node_id="new", peer_url=m.peer_url)
        for m in JOINT.members
    }
    with nullcontext() if second is TWO else pytest.raises(CommandError, match="has lost its quorum"):
        formation._check_quorum(members)
