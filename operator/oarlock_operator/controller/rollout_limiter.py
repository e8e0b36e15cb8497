"""Limits how many of an operator's clusters can be in a rolling update at the same time.

* An update occupies a slot until it finishes, stalls or is paused.
* After that, an update whose image may be bad still counts, but only for clusters that would move to the same image. A
  bad image therefore reaches no more clusters than there are slots, and delays no other change.
* An update that repairs a cluster, or that continues after a stall, needs no free slot. It still counts for others.
* A claim is derived from the RaftCluster's status and its Pods, so a restarted operator arrives at the same claims.
"""

from dataclasses import dataclass, replace

from ..api.base import Manifest
from ..api.status import OperationStatus
from ..diagnosis.diagnose import Diagnosis, list_diverged
from ..planner import pod_templates
from ..planner.rules.rolling_update import ROLLING
from ..resources.statefulset import read_requested_image
from ..state.observed import ObservedState
from ..state.pod_status import find_member_container
from ..status.kstatus import STALLED, find_condition


@dataclass(frozen=True, slots=True)
class Claim:
    """One cluster's update, which counts toward the limit."""

    cluster: str  # NAMESPACE/NAME
    image: str = ""  # the image that the update introduces, if any
    is_active: bool = True  # If this is False, the claim counts only for updates to `image`.

    def __str__(self) -> str:
        return self.cluster if self.is_active else f"{self.cluster} (its update to this image failed or is paused)"


class RolloutLimiter:
    """The claims of all clusters by UID, which all reconcile loops share.

    No lock is needed, because a caller checks for a free slot and takes it without an `await` in between.
    """

    def __init__(self, limit: int):
        self._limit = limit
        self._claims: dict[str, Claim] = {}

    def list_blockers(self, uid: str, image: str = "") -> tuple[str, ...]:
        """Describes the clusters that this cluster must wait for. `image` is the image that it would introduce."""
        counted = sorted(
            str(claim)
            for holder, claim in self._claims.items()
            if holder != uid and (claim.is_active or (image and claim.image == image))
        )
        return tuple(counted) if len(counted) >= self._limit else ()

    def update(self, world: ObservedState, diagnosis: Diagnosis) -> tuple[str, ...]:
        """Records the cluster's claim, and describes the clusters that it must wait for before it starts an update."""
        cluster = world.cluster
        if (claim := _find_claim(world, diagnosis)) is not None:
            self.hold(cluster.uid, claim)
        else:
            self.release(cluster.uid)
        if is_rolling_update(cluster.status.operation) or len(self._claims) < self._limit:
            return ()
        return self.list_blockers(cluster.uid, "" if pod_templates.has_failed(world) else find_new_image(world))

    def hold(self, uid: str, claim: Claim) -> None:
        self._claims[uid] = claim

    def deactivate(self, uid: str) -> None:
        """Frees the slot of a cluster that cannot be observed. Its image may still be bad."""
        if uid in self._claims:
            self._claims[uid] = replace(self._claims[uid], is_active=False)

    def release(self, uid: str) -> None:
        self._claims.pop(uid, None)


def is_rolling_update(operation: OperationStatus | None) -> bool:
    return operation is not None and operation.type == ROLLING


def assume_claim(raw: Manifest, default_image: str) -> Claim | None:
    """Returns the largest claim that a RaftCluster can have. It applies until the cluster's first reconcile."""
    meta, spec, status = raw["metadata"], raw.get("spec", {}), raw.get("status", {})
    is_rolling = (status.get("operation") or {}).get("type") == ROLLING
    if spec.get("hibernated") or not (is_rolling or (status.get("rollout") or {}).get("failedHash")):
        return None
    return Claim(f"{meta['namespace']}/{meta['name']}", spec.get("image") or default_image, is_active=is_rolling)


def find_new_image(world: ObservedState) -> str:
    """Returns the member image that the spec requests, or an empty string if the cluster ran it before this update."""
    status = world.cluster.status
    image = str(find_member_container(pod_templates.render_spec(world).body)["image"])
    if is_rolling_update(status.operation) or world.statefulset is None:
        before = status.rollout.good_image if status.rollout is not None else ""
    else:
        before = read_requested_image(world.statefulset)
    return "" if image == before else image


def _find_claim(world: ObservedState, diagnosis: Diagnosis) -> Claim | None:
    """A paused update counts for its image, because a user may have paused it to stop that image."""
    cluster = world.cluster
    if cluster.spec.hibernated or cluster.deleting:
        return None
    is_rolling = is_rolling_update(cluster.status.operation)
    if is_rolling and not cluster.paused and not _is_stalled(world):
        return Claim(cluster.scope, find_new_image(world))
    if _has_failed_on_a_node(world) or (is_rolling and (cluster.paused or _has_unexplained_fault(world, diagnosis))):
        return Claim(cluster.scope, find_new_image(world), is_active=False)
    return None


def _is_stalled(world: ObservedState) -> bool:
    stalled = find_condition(world.cluster.status.conditions, STALLED)
    return stalled is not None and (stalled.status, stalled.observed_generation) == ("True", world.cluster.generation)


def _has_failed_on_a_node(world: ObservedState) -> bool:
    """Returns True if the spec's template was rolled back, unless its Pod was never scheduled."""
    rollout = world.cluster.status.rollout
    return rollout is not None and pod_templates.has_failed(world) and "is not scheduled" not in rollout.failed_reason


def _has_unexplained_fault(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if the new template is in use, and a member fails although its Node works.

    That member need not be updated itself, because a bad image can also harm its peers. Its fault counts until its Pod
    has been Ready for `spec.minReadySeconds`.
    """
    nodes = world.surroundings.nodes if world.surroundings is not None else ()
    lost = {node.name for node in nodes if not node.is_ready}
    placed = [seen for seen in world.observations if seen.pod.node and seen.pod.node not in lost]
    if all(pod_templates.is_updated(world, seen.pod) is False for seen in placed):
        return False
    return bool(list_diverged(diagnosis)) or any(
        not seen.pod.ready
        or world.now - seen.pod.ready_since < world.cluster.spec.min_ready_seconds
        or seen.status is None
        or seen.status.node_id not in diagnosis.participating
        or (seen.pod.crash is not None and pod_templates.is_updated(world, seen.pod))
        for seen in placed
    )
