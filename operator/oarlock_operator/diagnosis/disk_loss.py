"""Determines which members have lost their disks, and on what evidence. This module is pure.

`state/disk_evidence.py` defines what counts as proof.

A quorum recovery needs stronger proof (see `is_permanently_gone`). Even after its PVC was deleted, a member may still
be running on an unreachable Node.
"""

from collections.abc import Collection

from oarlock.wire.admin_models import State
from oarlock.wire.facts import facts_of
from oarlock.wire.health_rules import has_slow_disk

from .. import names
from ..api.base import Manifest
from ..state.disk_evidence import DiskEvidence, DiskLoss, prove_disk_loss
from ..state.observed import MemberObservation, ObservedState, Pod, Volume
from .pod_diagnostics import find_unready_node, is_locked_out
from .storage_class import needs_new_class

NODE_NAME = "metadata.name"
_SINGLE_NODE_KEYS = ("kubernetes.io/hostname", NODE_NAME)


def find_disk_loss(world: ObservedState, node_id: str) -> DiskLoss | None:
    """Returns the evidence that this member's disk is lost, or None if there is no proof."""
    ordinal = world.ordinal(node_id)
    if ordinal is None:
        return None
    observation, volume = world.member_at(ordinal), world.volume(ordinal)
    evidence = DiskEvidence(
        node_id=node_id,
        status=observation.status if observation is not None else None,
        pod_missing=observation is None,
        claim_name=names.claim(world.cluster.name, ordinal),
        claim_uid=volume.uid if volume is not None else None,
        claim_missing=volume is None,
        claim_terminating=volume is not None and volume.terminating,
        declared_lost=node_id in world.cluster.given_up,
        why_stranded=explain_stranded(world, observation.pod if observation is not None else None, volume)
        if volume is not None
        else "",
    )
    return prove_disk_loss(evidence)


def is_permanently_gone(world: ObservedState, node_id: str) -> bool:
    """Returns True if this member can never run with its data again. A recovery may then proceed without the member.

    See safety rule 37 (quorum recovery). A member that still responds with this node ID is never considered gone. The
    recovery must freeze such a member instead of skipping it.
    """
    ordinal = world.ordinal(node_id)
    observation = world.member_at(ordinal) if ordinal is not None else None
    if observation is not None and observation.status is not None:
        return observation.status.node_id != node_id
    if node_id in world.cluster.given_up:
        return True
    volume = world.volume(ordinal) if ordinal is not None else None
    return volume is not None and bool(
        explain_stranded(world, observation.pod if observation is not None else None, volume)
    )


def explain_replacement(world: ObservedState, ordinal: int) -> str:
    """Returns a clause that explains why the PVC at this ordinal must be replaced, or an empty string.

    Call this only for ordinals that have no member in the confirmed configuration. If the member in this ordinal's Pod
    responds, the operator normally keeps the PVC and resets the member. The reset moves the old data to quarantine. The
    operator replaces the PVC of a responding member only if the PVC is terminating, is discarded, or needs a different
    storage class.
    """
    volume, observation = world.volume(ordinal), world.member_at(ordinal)
    if volume is None:
        return ""
    if volume.terminating:
        return f"PVC {volume.name} is being deleted"
    if needs_new_class(world, volume):
        return f"PVC {volume.name} does not have storage class {world.cluster.spec.storage.storage_class_name}"
    if volume.is_discarded:
        return f"PVC {volume.name} was unusable or slow when the replacement of {volume.member} was requested"
    if observation is not None and observation.status is not None:
        # A member cannot be reset before it has started.
        is_stuck = observation.status.state is State.REPLAYING and observation.pod.is_overdue(world.now)
        if not (is_stuck and is_replacement_requested(world, volume)):
            return ""
    if is_replacement_requested(world, volume):
        return (
            f"PVC {volume.name} belongs to {volume.member}, which is listed in the annotation "
            f"{names.REPLACE_ANNOTATION}"
        )
    return explain_stranded(world, observation.pod if observation is not None else None, volume)


def is_replacement_requested(world: ObservedState, volume: Volume) -> bool:
    """Compares the node ID in the PVC's annotation, because the request outlives the PVC that it applies to."""
    is_listed = volume.member in world.cluster.given_up and world.ordinal(volume.member) == volume.ordinal
    return is_listed or volume.is_discarded


def must_discard(world: ObservedState, volume: Volume) -> bool:
    """Returns True if the replacement of the volume's member is requested, and its successor needs a new volume."""
    seen = world.member_at(volume.ordinal)
    if volume.member not in world.cluster.given_up:
        return False
    if volume.is_discarded or seen is None:
        return volume.is_discarded
    is_on_dead_node = seen.status is None and bool(find_unready_node(world, volume.ordinal))
    return has_bad_disk(seen) or is_on_dead_node or is_locked_out(world, seen)


def has_bad_disk(seen: MemberObservation) -> bool:
    """Returns True if the member's disk is slow, hung or failing. A full disk does not count."""
    if seen.status is None:
        return seen.is_blocked and not seen.pod.ready
    has_failed = facts_of(seen.status).disk == "failed"
    return has_failed or has_slow_disk(seen.status)


def explain_stranded(world: ObservedState, pod: Pod | None, volume: Volume) -> str:
    """Returns a clause that explains why no Node can use this volume, or an empty string if a Node still might."""
    hosts = world.surroundings.hosts.get(volume.disk) if world.surroundings is not None else None
    if hosts is None or any(not node.out_of_service for node in hosts):
        return ""
    where = f"Node {pod.node}" if pod is not None and pod.node else "its Node"
    return f"{where} is deleted or out of service, and no other Node can use PVC {volume.name}"


def find_only_host(disk: Manifest, nodes: Collection[str]) -> tuple[str, str] | None:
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
    for requirement in (*(terms[0].get("matchFields") or []), *(terms[0].get("matchExpressions") or [])):
        values = requirement.get("values") or []
        if (
            requirement["operator"] == "In"
            and len(values) == 1
            and (requirement["key"] in _SINGLE_NODE_KEYS or values[0] in nodes)
        ):
            return requirement["key"], values[0]
    return None
