"""Records a cluster's protections on its PVCs, and applies them where the spec omits a field. This module is pure.

`status.security` has the same settings, but it is deleted with the RaftCluster, whereas the PVCs live as long as the
data. If the records differ, because one of them could not be updated, the protections of all of them apply. A cluster
that an earlier operator has managed has no record, so its TLS settings are inferred. Its authentication needs no
record to stay enabled, because that is replicated state. See safety rule 64 (secure defaults).

Details of safety rule 64 (secure defaults):

* A record never holds an opt-out.
* If a RaftCluster is created on volumes of release 0.7 that have no record, only authentication survives its omissions,
  and TLS if the certificate's Secret remains. A client CA and the network sources are then unknown.
"""

import json
from dataclasses import replace

from .. import names
from ..api.security import Security, parse_records, select_protections
from ..api.spec import Tls
from ..state.observed import Cluster, ObservedState, Volume
from .common import is_orphaned, is_owned
from .statefulset import read_tls


def build_annotation(cluster: Cluster) -> dict[str, str]:
    protections = select_protections(Security.of(cluster.spec)).to_manifest()
    return {names.SECURITY_ANNOTATION: json.dumps(protections, sort_keys=True, separators=(",", ":"))}


def apply_records(world: ObservedState) -> ObservedState:
    """Returns the state with the effective spec. The settings in `status.security` have been applied already."""
    cluster, live, records = world.cluster, world.statefulset, _read_records(world)
    is_unrecorded = not records and cluster.status.security is None
    if is_unrecorded and live is not None and (is_owned(live, cluster) or is_orphaned(live, cluster)):
        records = [Security(tls=read_tls(live["spec"]["template"]))]
    for record in records:
        cluster = cluster.with_protections(record)
    return replace(world, cluster=cluster)


def is_tls_unknown(world: ObservedState) -> bool:
    """Returns True if the RaftCluster omits `spec.tls`, and was created again on volumes that have no record."""
    cluster = world.cluster
    if cluster.spec.tls is not None or cluster.status.security is not None or world.statefulset is not None:
        return False
    return any(volume.member for volume in _list_own_volumes(world)) and not _read_records(world)


def require_tls(world: ObservedState) -> ObservedState:
    return replace(world, cluster=world.cluster.with_protections(Security(tls=Tls())))


def _read_records(world: ObservedState) -> list[Security]:
    return parse_records(volume.manifest for volume in _list_own_volumes(world))


def _list_own_volumes(world: ObservedState) -> list[Volume]:
    """Omits the PVCs that are being deleted, and the leftovers that a running cluster has not adopted."""
    cluster, bootstrap = world.cluster, world.cluster.status.bootstrap
    may_adopt = bootstrap is None or bootstrap.adopted
    return [
        volume
        for volume in world.volumes
        if not (volume.terminating or volume.is_owned_by_predecessor(cluster))
        and (may_adopt or volume.cluster_uid == cluster.uid)
    ]
