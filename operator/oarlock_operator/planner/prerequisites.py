"""Decides what has to wait while a child object cannot be written. This module is pure.

| Object | What waits for it |
|---|---|
| The defaults, the Secrets and the NetworkPolicy of a new cluster, and the Secrets and Pods of a copy | Everything. |
| The annotation of a PVC | The bootstrap, and adding members. |
| The annotation that discards a PVC | The removal of its member. |
| The annotation that records a PVC's quarantines | The removal of its member in a scale-in. |
| A higher `minAvailable` in the budget | Adding members. |
| A missing headless Service | The bootstrap, adding members, and disruptions. |
| A missing StatefulSet, or a missing Secret that the Pods mount | The bootstrap, and disruptions. |
| A Pod template that someone has edited | Rolling updates. |
| More replicas in the StatefulSet | The bootstrap, and a quorum recovery. |

A disruption removes a Pod, a volume or a working member, which could not be replaced without the object.
"""

from collections.abc import Sequence

from .. import names
from ..api.base import Manifest
from ..diagnosis.diagnose import Diagnosis
from ..resources import pdb
from ..resources.common import covers
from ..resources.recorded_defaults import is_new
from ..state.observed import ObservedState
from . import pod_templates
from .actions import (
    Bootstrap,
    Configure,
    Decision,
    DeleteVolume,
    Recover,
    RemovePod,
    StartDrain,
    WriteBootstrap,
    WriteOperation,
    WriteRollout,
    WriteTokens,
)
from .certificates import WriteCertificate
from .children import Apply, ChildStep, DeleteChild, PatchMetadata, find_target, is_optional
from .restored_field_ownership import TakeFields
from .secret_lifecycle import replace_inherited_secrets
from .secure_defaults import MakeClientAdmin, WriteDefaults


def blocks_everything(world: ObservedState, diagnosis: Diagnosis, step: ChildStep) -> bool:
    """Returns True if no later step and no action may run after this step has failed."""
    kind, name = find_target(world, step)
    if kind == "NetworkPolicy" and not isinstance(step, DeleteChild):
        return not world.pods and (world.statefulset is None or f"{kind}/{name}" not in world.children)
    if isinstance(step, MakeClientAdmin):  # The members do not need this Secret to serve existing data.
        return is_new(world)
    if kind == "Secret" and not is_optional(step):
        return (world.statefulset is None and not world.pods) or bool(replace_inherited_secrets(world, diagnosis))
    return kind == "Pod" or isinstance(step, WriteDefaults)


def blocks_step(world: ObservedState, failed: ChildStep, later: ChildStep) -> bool:
    """Returns True if the step `later` must be skipped, because the earlier step `failed` has failed."""
    target, later_target = find_target(world, failed), find_target(world, later)
    if isinstance(failed, TakeFields) and target == later_target:
        return True
    # The members keep their budget if they cannot be stopped for a hibernation.
    return world.cluster.spec.hibernated and (target[0], later_target[0]) == ("StatefulSet", "PodDisruptionBudget")


def blocks_action(world: ObservedState, diagnosis: Diagnosis, steps: Sequence[ChildStep], action: Decision) -> bool:
    """Returns True if the action needs the result of one of these steps."""
    return any(
        blocks_everything(world, diagnosis, step) or _needs(world, diagnosis, step, action)
        for step in steps
        if not is_optional(step)
    )


def _needs(world: ObservedState, diagnosis: Diagnosis, step: ChildStep, action: Decision) -> bool:
    kind, name = find_target(world, step)
    live = world.children.get(f"{kind}/{name}")
    bootstraps, adds = isinstance(action, Bootstrap), _adds_members(diagnosis, action)
    match kind:
        case "PersistentVolumeClaim" if isinstance(step, PatchMetadata):
            return isinstance(action, Configure) and _needs_annotation(world, diagnosis, step.manifest, action)
        case "PersistentVolumeClaim":
            return bootstraps or adds
        case "PodDisruptionBudget" if isinstance(step, Apply):
            return adds and pdb.read_min_available(live) < pdb.read_min_available(step.manifest)
        case "Service" if live is None and name == names.peers_service(world.cluster.name):
            return bootstraps or adds or _disrupts(diagnosis, action)
        case "StatefulSet":
            return _needs_statefulset(world, diagnosis, action)
        case "Secret":
            return bootstraps or _needs_secret(world, diagnosis, step, action)
    return False


def _needs_annotation(world: ObservedState, diagnosis: Diagnosis, patch: Manifest, change: Configure) -> bool:
    meta, staying = patch["metadata"], _list_members(change)
    if node_id := meta["annotations"].get(names.DISCARD_ANNOTATION):
        return node_id not in staying
    ordinal = names.ordinal_of_claim(world.cluster.name, meta["name"]) or 0
    return ordinal >= diagnosis.target and ordinal not in map(world.ordinal, staying)


def _needs_statefulset(world: ObservedState, diagnosis: Diagnosis, action: Decision) -> bool:
    replicas = world.live_replicas or 0
    if isinstance(action, Bootstrap | WriteBootstrap | Recover):
        return replicas < diagnosis.replicas
    if world.statefulset is None:
        return _disrupts(diagnosis, action)
    if any(replicas <= pod.ordinal < diagnosis.replicas for pod in world.pods):  # Kubernetes is deleting a needed Pod.
        return _disrupts(diagnosis, action) or _adds_members(diagnosis, action)
    return _is_part_of_update(world, action) and pod_templates.was_edited(world)


def _needs_secret(world: ObservedState, diagnosis: Diagnosis, step: ChildStep, action: Decision) -> bool:
    _, name = find_target(world, step)
    if isinstance(action, WriteTokens):
        return name == names.admin_secret(world.cluster.name)
    live = world.children.get(f"Secret/{name}")
    has_wrong_token = isinstance(step, Apply) and not covers((live or {}).get("data"), step.manifest["data"])
    lacks_certificate = isinstance(step, WriteCertificate) and not world.certified
    if live is not None and not has_wrong_token and not lacks_certificate:
        return False
    if _is_part_of_update(world, action):
        return _mounts(pod_templates.choose_desired(world).body, name)
    return _disrupts(diagnosis, action) and _mounts(pod_templates.choose_to_write(world).body, name)


def _mounts(template: Manifest, secret: str) -> bool:
    return any(volume.get("secret", {}).get("secretName") == secret for volume in template["spec"]["volumes"])


def _adds_members(diagnosis: Diagnosis, action: Decision) -> bool:
    if not isinstance(action, Configure) or diagnosis.configuration is None:
        return False
    return not _list_members(action) <= set(diagnosis.configuration.member_ids)


def _disrupts(diagnosis: Diagnosis, action: Decision) -> bool:
    if isinstance(action, Configure):
        return not diagnosis.participating <= _list_members(action)
    return isinstance(action, RemovePod | DeleteVolume | StartDrain)


def _list_members(change: Configure) -> set[str]:
    return {member.id for member in (*change.voters, *change.learners)}


def _is_part_of_update(world: ObservedState, action: Decision) -> bool:
    if isinstance(action, RemovePod):
        volume = world.volume(action.pod.ordinal)
        return volume is None or not volume.terminating
    if isinstance(action, WriteOperation):
        return action.operation is not None and action.operation.type == "RollingUpdate"
    return isinstance(action, WriteRollout)
