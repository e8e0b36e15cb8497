"""Evidence: whose disk is lost, and how that is known. Pure.

A member that does not answer is uncertain, never lost: its node may come back. Proof is one of these and nothing else:

* from its pod answers another identity that is empty or useless, or itself, saying that its data is damaged (Corrupt)
  or another cluster's (Stale);
* it runs on another volume claim than the one it was admitted on: an old copy may hold an old vote;
* its volume claim is being deleted, or is gone;
* its volume can be used on one single Node, and that Node is gone or out of service. A network disk of a zone without
  Nodes is none of these: it is there again with the next Node;
* a person says so, by the annotation `oarlock.dev/replace` with its node id.

To recover a lost quorum more is wanted (`permanently_gone`): a claim that is gone says nothing of a process on a Node
that nobody reaches.

Outdated is none of them: that disk is sound, and only waits for a newer version.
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
    """`why` completes "its disk is lost: ". `given_up`: it may still participate, on a disk that will not stay."""

    why: str
    given_up: bool = False


def loss(world: ObservedState, node_id: str) -> DiskLoss | None:
    """Why the disk of this member is lost; None while nothing proves it."""
    ordinal = world.ordinal(node_id)
    if ordinal is None:
        return None
    seen, volume = world.at(ordinal), world.volume(ordinal)
    status = seen.status if seen is not None else None
    if status is not None and status.node_id != node_id:
        gone = status.state in _GONE
        return DiskLoss(f"{status.node_id} answers in its place and is {status.state}") if gone else None
    if status is not None and (own := _own_word(status, volume)) is not None:
        return own
    if volume is not None and volume.terminating:
        return DiskLoss(f"its volume claim {volume.name} is being deleted", given_up=seen is not None)
    if node_id in world.cluster.given_up:
        return DiskLoss(f"the annotation {names.REPLACE_ANNOTATION} says so", given_up=status is not None)
    if status is not None:
        return None
    if volume is None:
        return DiskLoss(f"its volume claim {names.claim(world.cluster.name, ordinal)} is gone")
    stranded_ = stranded(world, seen.pod if seen is not None else None, volume)
    return DiskLoss(stranded_) if stranded_ else None


def permanently_gone(world: ObservedState, node_id: str) -> bool:
    """Will this member's data never run again, so that others may go on without it (rule 37)? Never of one that answers
    as itself: that one is frozen."""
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
        return DiskLoss("it has another volume claim than before")
    return None


def condemned(world: ObservedState, ordinal: int) -> str:
    """Why the volume of a place that no member holds is to be replaced by a new one; empty when it is not.

    A member that answers is reset instead, which keeps its data in quarantine; but not where the volume is to get
    another class. Ask only for ordinals that the confirmed configuration lacks.
    """
    volume, seen = world.volume(ordinal), world.at(ordinal)
    if volume is None:
        return ""
    if volume.terminating:
        return "is being deleted"
    if outlived(world, volume):
        return f"has another storage class than {world.cluster.spec.storage.storage_class_name}"
    if seen is not None and seen.status is not None:
        return ""
    # The claim says whose disk it holds; else a new, empty one would be condemned for the old one's sake.
    if volume.member in world.cluster.given_up and world.ordinal(volume.member) == ordinal:
        return f"holds the disk of {volume.member}, which the annotation {names.REPLACE_ANNOTATION} asks to replace"
    return stranded(world, seen.pod if seen is not None else None, volume)


def stranded(world: ObservedState, pod: Pod | None, volume: Volume) -> str:
    """Why no Node can use this volume any more; empty when one may, or when that cannot be known."""
    hosts = world.around.hosts.get(volume.disk) if world.around is not None else None
    if hosts is None or any(not node.out_of_service for node in hosts):
        return ""
    where = f"Node {pod.node}" if pod is not None and pod.node else "its Node"
    return f"{where} is gone or out of service, and no other can use the volume of {volume.name}"


def only_host(disk: Manifest, nodes: Collection[str]) -> tuple[str, str] | None:
    """Label and value by which a PersistentVolume names the one Node that can use it; None when others might.

    `nodes` are names of Nodes on which the volume was used. A host name is one Node's by definition. Drivers of local
    volumes have labels of their own: such a label names a Node where its value is the name of one. A zone names none,
    should it have a single Node today.
    """
    required = disk.get("spec", {}).get("nodeAffinity", {}).get("required", {})
    terms = required.get("nodeSelectorTerms") or []
    if len(terms) != 1:  # any of several is enough
        return None
    for one in (*(terms[0].get("matchFields") or []), *(terms[0].get("matchExpressions") or [])):
        values = one.get("values") or []
        if one["operator"] == "In" and len(values) == 1 and (one["key"] in _OF_ONE_NODE or values[0] in nodes):
            return one["key"], values[0]
    return None
