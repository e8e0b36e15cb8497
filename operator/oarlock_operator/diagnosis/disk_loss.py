"""Determines which members have lost their disks, and on what evidence. This module is pure.

An unreachable member is never considered lost for that reason alone, because its Node may come back. A member's disk is
proven lost only in these cases:

* The member's Pod responds with a different node ID, and has empty or unusable data.
* The member reports that its data is damaged (Corrupt) or belongs to another cluster (Stale).
* The member runs on a different PVC than the one that it joined with. That PVC may be an old copy of the volume, which
  lacks the member's latest Raft vote.
* The member's PVC is being deleted or does not exist.
* Only one Node can use the member's volume, and that Node is deleted or out of service. In contrast, a network disk is
  not lost when its zone has no Nodes left, because the disk becomes usable again as soon as the zone gets a Node.
* A user has put the member's node ID in the annotation `oarlock.dev/replace`.

A quorum recovery needs stronger proof (see `permanently_gone`). Even after its PVC was deleted, a member may still be
running on an unreachable Node.

A member in the state Outdated is not lost. Its disk is intact, and it only needs a newer version of Oarlock.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from oarlock.wire.admin_models import State, StatusResponse

from .. import names
from ..state.observed import Manifest, ObservedState, Pod, Volume
from .storage_class import outlived

NODE_NAME = "metadata.name"
_OF_ONE_NODE = ("kubernetes.io/hostname", NODE_NAME)
_GONE = (State.IDLE, State.STALE, State.CORRUPT, State.REMOVED, State.COPIED)


@dataclass(frozen=True, slots=True)
class DiskLoss:
    """The evidence that a member's disk is lost.

    `why` is a clause that follows "its disk is lost: ". `given_up` is True if the member may still be running and
    participating. This can happen if its PVC is being deleted, or if a user has listed the member in the annotation
    `oarlock.dev/replace`.
    """

    why: str
    given_up: bool = False


def loss(world: ObservedState, node_id: str) -> DiskLoss | None:
    """Returns the evidence that this member's disk is lost, or None if there is no proof."""
    ordinal = world.ordinal(node_id)
    if ordinal is None:
        return None
    seen, volume = world.at(ordinal), world.volume(ordinal)
    status = seen.status if seen is not None else None
    if status is not None and status.node_id != node_id:
        gone = status.state in _GONE
        return DiskLoss(f"its Pod runs a different member, {status.node_id}, in state {status.state}") if gone else None
    if status is not None and (own := _own_word(status, volume)) is not None:
        return own
    if volume is not None and volume.terminating:
        return DiskLoss(f"its PVC {volume.name} is being deleted", given_up=seen is not None)
    if node_id in world.cluster.given_up:
        return DiskLoss(f"it is listed in the annotation {names.REPLACE_ANNOTATION}", given_up=status is not None)
    if status is not None:
        return None
    if volume is None:
        return DiskLoss(f"its PVC {names.claim(world.cluster.name, ordinal)} does not exist")
    stranded_ = stranded(world, seen.pod if seen is not None else None, volume)
    return DiskLoss(stranded_) if stranded_ else None


def permanently_gone(world: ObservedState, node_id: str) -> bool:
    """Returns True if this member can never run with its data again. A recovery may then proceed without the member.

    See safety rule 37 (quorum recovery). A member that still responds with this node ID is never considered gone. The
    recovery must freeze such a member instead of skipping it.
    """
    ordinal = world.ordinal(node_id)
    seen = world.at(ordinal) if ordinal is not None else None
    if seen is not None and seen.status is not None:
        return seen.status.node_id != node_id
    if node_id in world.cluster.given_up:
        return True
    volume = world.volume(ordinal) if ordinal is not None else None
    return volume is not None and bool(stranded(world, seen.pod if seen is not None else None, volume))


def _own_word(status: StatusResponse, volume: Volume | None) -> DiskLoss | None:
    if status.state in (State.CORRUPT, State.STALE):
        return DiskLoss(f"it is {status.state}: {status.reason}" if status.reason else f"it is {status.state}")
    moved = volume is not None and status.volume_uid is not None and status.volume_uid != volume.uid
    if moved and status.state is not State.OUTDATED:
        return DiskLoss("it runs on a different PVC than the one that it joined with")
    return None


def condemned(world: ObservedState, ordinal: int) -> str:
    """Returns a clause that explains why the PVC at this ordinal must be replaced, or an empty string.

    Call this only for ordinals that have no member in the confirmed configuration. If the member in this ordinal's Pod
    responds, the operator normally keeps the PVC and resets the member. The reset moves the old data to quarantine. The
    operator replaces the PVC of a responding member only if the PVC is terminating or needs a different storage class.
    """
    volume, seen = world.volume(ordinal), world.at(ordinal)
    if volume is None:
        return ""
    if volume.terminating:
        return f"PVC {volume.name} is being deleted"
    if outlived(world, volume):
        return f"PVC {volume.name} does not have storage class {world.cluster.spec.storage.storage_class_name}"
    if seen is not None and seen.status is not None:
        return ""
    # Compare the node ID in the PVC's annotation, so that the new, empty PVC at the same ordinal is not deleted too.
    if volume.member in world.cluster.given_up and world.ordinal(volume.member) == ordinal:
        return (
            f"PVC {volume.name} belongs to {volume.member}, which is listed in the annotation "
            f"{names.REPLACE_ANNOTATION}"
        )
    return stranded(world, seen.pod if seen is not None else None, volume)


def stranded(world: ObservedState, pod: Pod | None, volume: Volume) -> str:
    """Returns a clause that explains why no Node can use this volume, or an empty string if a Node still might."""
    hosts = world.around.hosts.get(volume.disk) if world.around is not None else None
    if hosts is None or any(not node.out_of_service for node in hosts):
        return ""
    where = f"Node {pod.node}" if pod is not None and pod.node else "its Node"
    return f"{where} is deleted or out of service, and no other Node can use PVC {volume.name}"


def only_host(disk: Manifest, nodes: Collection[str]) -> tuple[str, str] | None:
    """Returns the label and value that tie a PersistentVolume to one Node, or None if other Nodes might use the volume.

    The label comes from the volume's node affinity. The hostname label always identifies a single Node. However,
    storage drivers for local volumes use their own labels. Such a label counts as identifying a single Node if its
    value is in `nodes`, the names of the Nodes on which the volume has been used. A zone label never counts, even if
    the zone currently has only one Node.
    """
    required = disk.get("spec", {}).get("nodeAffinity", {}).get("required", {})
    terms = required.get("nodeSelectorTerms") or []
    if len(terms) != 1:  # A Node has to match only one of several terms.
        return None
    for one in (*(terms[0].get("matchFields") or []), *(terms[0].get("matchExpressions") or [])):
        values = one.get("values") or []
        if one["operator"] == "In" and len(values) == 1 and (one["key"] in _OF_ONE_NODE or values[0] in nodes):
            return one["key"], values[0]
    return None
