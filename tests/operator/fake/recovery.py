"""Implements the fake members' part of rule 37 (quorum recovery).

tests/simulation/scenarios/recoveries.py tests the real implementation.
"""

from typing import TYPE_CHECKING

from tests.operator import oracles
from tests.operator.fake.raft import Disk, Group

from oarlock.wire import admin_models
from oarlock.wire.admin_models import MemberModel
from oarlock_operator import names
from oarlock_operator.admin_client import MemberError
from oarlock_operator.api.base import Manifest
from oarlock_operator.state.tls_stage import stage_of_template

if TYPE_CHECKING:
    from tests.operator.fake.cluster import Sim


def freeze(sim: Sim, disk: Disk, request: admin_models.FreezeRequest) -> admin_models.FrozenResponse:
    group = _group(sim, disk, request.cluster_id)
    if disk.node_id in group.tombstones:
        raise MemberError("its cluster has removed this member", "removed", 409)
    before = disk.frozen == request.request_id
    disk.survivor = (request.survivor if before else None) or disk.survivor
    disk.frozen = request.request_id
    if group.leader == disk.node_id:
        group.leader = ""
    earlier = [model for index, model in group.history if index <= disk.log]
    return admin_models.FrozenResponse(
        node_id=disk.node_id,
        cluster_id=disk.cluster_id,
        before=before,
        survivor=disk.survivor or None,
        last_term=0 if disk.corrupt else 1,
        last_index=0 if disk.corrupt else disk.log,
        configurations=[] if disk.corrupt else [*earlier[-1:], group.model_at(disk.log)],
        failure="damaged" if disk.corrupt else None,
        revision_options=True,
    )


def unfreeze(disk: Disk, request: admin_models.UnfreezeRequest) -> None:
    if disk.frozen not in ("", request.request_id):
        raise MemberError("another request froze it", "frozen_by_another", 409)
    disk.frozen = ""


def recover(sim: Sim, pod: Manifest, disk: Disk, request: admin_models.RecoverRequest) -> admin_models.RecoverResponse:
    if disk.frozen != request.request_id:
        raise MemberError("another request froze it", "not_frozen", 409)
    if disk.survivor != disk.node_id:
        raise MemberError("a different member was chosen as the survivor", "not_chosen", 409)
    old = sim.groups[disk.cluster_id]
    oracles.check_recovery(sim, disk, old)
    name = pod["metadata"]["name"]
    cluster_key = (
        pod["metadata"]["labels"][names.CLUSTER_LABEL],
        pod["metadata"]["namespace"],
        name,
        stage_of_template(pod).scheme,
    )
    disk.node_id = sim.incarnation(names.ordinal_of_pod(oracles.NAME, name) or 0)
    disk.cluster_id = f"{request.cluster_id}+{sim.rng.getrandbits(64):016x}"
    disk.recovered_from, disk.frozen, disk.survivor = old.cluster_id, "", ""
    disk.copied_from = ""
    disk.quarantined += 1
    disk.log += 1
    seed = MemberModel(
        id=disk.node_id, peer_url=names.peer_url(*cluster_key), client_url=names.client_url(*cluster_key)
    )
    new = Group(disk.cluster_id, [seed], leader=disk.node_id, index=disk.log, position=(1, disk.log))
    old.successor = new.cluster_id
    sim.groups = {new.cluster_id: new, **sim.groups}
    return admin_models.RecoverResponse(cluster_id=new.cluster_id, node_id=disk.node_id, quarantine="quarantine-1")


def reset(sim: Sim, pod: Manifest, disk: Disk, request: admin_models.ResetRequest) -> admin_models.ResetResponse:
    if disk.node_id != request.node_id:
        raise MemberError("another identity", "wrong_node", 409)
    if not disk.frozen or request.recovered_as is None:
        raise MemberError("is a member still", "still_a_member", 409)
    oracles.check_reset_after_recovery(sim, disk, request.recovered_as)
    disk.node_id = sim.incarnation(names.ordinal_of_pod(oracles.NAME, pod["metadata"]["name"]) or 0)
    disk.cluster_id = disk.frozen = disk.survivor = disk.copied_from = ""
    disk.corrupt, disk.log, disk.snapshot = False, 0, None
    disk.quarantined += 1
    return admin_models.ResetResponse(node_id=disk.node_id, quarantine=f"quarantine-{disk.quarantined}")


def _group(sim: Sim, disk: Disk, cluster_id: str) -> Group:
    if not disk.cluster_id:
        raise MemberError("this member belongs to no cluster", "idle", 409)
    if disk.cluster_id != cluster_id:
        raise MemberError(f"this member belongs to the cluster {disk.cluster_id}", "wrong_cluster", 409)
    return sim.groups[cluster_id]
