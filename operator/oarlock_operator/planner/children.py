"""Plans the writes that bring the child objects to their desired state.

This module is pure, and `controller/act.py` performs the writes.

An object is applied only if it differs from its desired manifest, so an idle cluster causes no writes. A live object
matches if it contains every desired field and carries the hash of the desired manifest. Extra fields are ignored,
because the API server adds defaults. If a field is removed from the manifest, it looks like one more extra field, so
the hash is needed to detect the removal. `resources/mutations.py` allows for the changes of admission policies, and
`prerequisites.py` decides what has to wait for a step that fails.

An object that does not belong to this RaftCluster may already have the name that a child needs. The operator does not
change such an object, unless the object was left behind when a RaftCluster of the same name was deleted with
`--cascade=orphan`. An object counts as left behind if it has no owner and carries the hash annotation that the
operator writes. The operator adopts such an object.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from oarlock.wire.admin_models import State

from .. import names
from ..api.base import Manifest
from ..diagnosis import copies, quarantines
from ..diagnosis.diagnose import ClusterHealth, Diagnosis
from ..diagnosis.disk_loss import must_discard
from ..diagnosis.hibernation import is_resuming, list_ordinals, replicas_before
from ..diagnosis.kept_image import find_current_image
from ..diagnosis.old_release import find_old_release
from ..diagnosis.rotation import can_skip
from ..diagnosis.storage_class import has_different_class, has_unrecorded_substitute
from ..resources import admin_secret, mutations, network_policy, pdb, pvc, recorded_defaults, services, statefulset
from ..resources.certificates import build_ca_config_map
from ..resources.common import build_merge_patch, covers, explain_foreign, is_orphaned, is_owned
from ..state.observed import ObservedState, Pod, Volume
from . import pod_templates, secret_lifecycle
from .certificates import MakeCa, WriteCertificate, plan_step
from .disruption_budget import compute_budget
from .restored_field_ownership import TakeFields, take_over
from .rules.scale_up import find_joining_pods
from .rules.storage_class import find_start_obstacle
from .saved_field_managers import build_managers_patch
from .secret_lifecycle import ReplaceSecret, ReplaceToken
from .secure_defaults import MakeClientAdmin, WriteDefaults, plan_defaults
from .user_certificates import WriteUserCa, plan_ca


@dataclass(frozen=True, slots=True)
class Apply:
    """Apply a manifest. If `optional` is set, no action depends on the result, as with the expansion of a PVC."""

    manifest: Manifest
    optional: bool = False
    earlier: mutations.EarlierTemplate | None = field(default=None, compare=False)  # only for the StatefulSet


@dataclass(frozen=True, slots=True)
class PatchMetadata:
    """Change labels and annotations with a merge patch."""

    manifest: Manifest
    optional: bool = True  # as in `Apply`


@dataclass(frozen=True, slots=True)
class MakeSecret:
    """Create the admin Secret with a random token.

    The Secret is created rather than applied, so that two operators cannot overwrite each other's token.
    """


@dataclass(frozen=True, slots=True)
class DeleteChild:
    """Delete a child object. With `orphan`, a StatefulSet's Pods keep running, and the next StatefulSet adopts them."""

    manifest: Manifest
    orphan: bool = False
    optional: bool = False  # as in `Apply`
    replacement: Manifest | None = None  # The object is kept if Kubernetes would reject this replacement.


type ChildStep = (
    Apply
    | PatchMetadata
    | MakeSecret
    | DeleteChild
    | MakeCa
    | WriteCertificate
    | ReplaceToken
    | ReplaceSecret
    | TakeFields
    | WriteUserCa
    | WriteDefaults
    | MakeClientAdmin
)


def is_optional(step: ChildStep) -> bool:
    """Returns True if no action depends on this step, so that the action need not be planned again after it."""
    if isinstance(step, Apply | DeleteChild | TakeFields | PatchMetadata):
        return step.optional
    return isinstance(step, ReplaceSecret)


def find_target(world: ObservedState, step: ChildStep) -> tuple[str, str]:
    """Returns the kind and the name of the object that a step writes."""
    match step:
        case MakeSecret() | ReplaceToken():
            return "Secret", names.admin_secret(world.cluster.name)
        case MakeCa():
            return "Secret", names.ca_secret(world.cluster.name)
        case WriteCertificate():
            return "Secret", names.certificate_secret(world.cluster.name)
        case WriteUserCa():
            return "Secret", names.user_ca_secret(world.cluster.name)
        case MakeClientAdmin():
            return "Secret", names.client_admin(world.cluster.name)
        case _:
            return step.manifest["kind"], step.manifest["metadata"]["name"]


def describe_step(world: ObservedState, step: ChildStep) -> str:
    """Returns the subject of a sentence about the step, such as "Writing Service/db (spec.type)"."""
    key = "/".join(find_target(world, step))
    if isinstance(step, DeleteChild):
        return f"{'Re-creating' if step.replacement else 'Deleting'} {key}"
    objects = {f"PersistentVolumeClaim/{volume.name}": volume.manifest for volume in world.volumes}
    live, fields = (objects | list_live_children(world)).get(key), ""
    if live and isinstance(step, Apply | PatchMetadata | ReplaceSecret):
        fields = mutations.describe_changes(live, step.manifest)
    return f"Writing {key} ({fields})" if fields else f"Writing {key}"


def list_live_children(world: ObservedState) -> dict[str, Manifest]:
    """Returns the child objects by "Kind/name", including the archiver's Deployment."""
    archiver = world.archiver.live if world.archiver is not None else None
    return {**world.children, **({f"Deployment/{archiver['metadata']['name']}": archiver} if archiver else {})}


def list_name_conflicts(world: ObservedState) -> list[str]:
    """Returns "Kind/name" for each unrelated object that already uses a name that a child object needs."""
    copy = f"Secret/{names.admin_copy(world.cluster.name)}"  # The cluster works without this Secret.
    reserved = {f"Secret/{names.admin_secret(world.cluster.name)}"} if world.neighbor else set()
    taken = {
        key
        for key, live in world.children.items()
        if key != copy
        and (world.cluster.spec.has_network_policy or not key.startswith("NetworkPolicy/"))
        and not is_owned(live, world.cluster)
        and not is_orphaned(live, world.cluster)
        and not _was_recreated_by_user(world, key, live)
    }
    return sorted(taken | reserved)


def explain_name_conflicts(world: ObservedState) -> str:
    rename = "create this cluster under a different name"
    return " ".join(
        explain_foreign(key, world.children[key], world.cluster, rename)
        if key in world.children
        else f"{names.KIND} {world.neighbor} needs the name {key}. Therefore, {rename}."
        for key in list_name_conflicts(world)
    )


def _was_recreated_by_user(world: ObservedState, key: str, live: Manifest) -> bool:
    """Returns True if `live` is an admin Secret that a user has recreated by hand while Pods are running.

    Such a Secret has a usable token but no owner.
    """
    admin = key == f"Secret/{names.admin_secret(world.cluster.name)}"
    running = any(pod.started for pod in world.pods)
    return (
        admin
        and running
        and not live["metadata"].get("ownerReferences")
        and admin_secret.TOKEN in admin_secret.tokens_in(live)
    )


def plan_children(world: ObservedState, diagnosis: Diagnosis) -> list[ChildStep]:
    """Returns the steps for the child objects in order. The list is empty while the cluster is paused or being deleted.

    An unrelated object may already have the name of a child object. For a new cluster, such a conflict also makes the
    list empty. For an existing cluster, the other children are still reconciled, mainly to keep the PodDisruptionBudget
    up to date.
    """
    bootstrap = world.cluster.status.bootstrap
    new = not diagnosis.initialised and not (bootstrap is not None and bootstrap.cluster_id)
    if world.cluster.deleting or world.cluster.paused or (new and list_name_conflicts(world)):
        return []
    defaults = plan_defaults(world, diagnosis)
    return [defaults] if defaults else list(_plan_steps(world, diagnosis))


def _plan_steps(world: ObservedState, diagnosis: Diagnosis) -> Iterator[ChildStep]:
    cluster = world.cluster
    if (managers := build_managers_patch(cluster.raw_metadata)) is not None:
        yield TakeFields(managers, optional=True)
    if replacements := secret_lifecycle.replace_inherited_secrets(world, diagnosis):
        yield from replacements  # No Pod is created until the cluster has its own credentials.
        yield from _restart_copied_pods(world, world.pods)
        return
    budget = list(_plan_budget(world, diagnosis))
    if is_urgent := any(map(is_optional, budget)):  # A stricter budget must not wait for a step that may fail.
        yield from budget
    yield from list(_plan_secrets(world)) or secret_lifecycle.update_secret_metadata(
        world, diagnosis, names.admin_secret(cluster.name), like_volumes=False
    )
    certificate_steps = list(_plan_certificates(world, diagnosis))
    yield from certificate_steps
    yield from _plan_user_ca(world, diagnosis)
    # The kubelet can take a minute to deliver the administrator's Secret to a running Pod, and that Secret has the CA.
    awaits_ca = world.lacks_client_admin and not world.certified and bool(certificate_steps)
    if world.lacks_client_admin and not awaits_ca:
        yield MakeClientAdmin()
    resuming = is_resuming(world) and diagnosis.verdict is not ClusterHealth.HEALTHY
    hibernated_replicas = 0  # the number of replicas before hibernation
    if resuming or diagnosis.verdict is ClusterHealth.HIBERNATED:
        hibernated_replicas = diagnosis.replicas if diagnosis.confirmed else replicas_before(world)
    yield from _plan_network_policy(world)
    stages = {pod.tls_stage for pod in world.pods}
    desired = [
        services.build_peers_service(cluster),
        services.build_client_service(cluster, stages),
        *services.build_pod_services(cluster, list_ordinals(world), stages),
    ]
    others = list_name_conflicts(world)
    for manifest in desired:
        key = f"{manifest['kind']}/{manifest['metadata']['name']}"
        live = world.children.get(key)
        if key not in others and _needs_apply(live, manifest):
            yield from _apply_if_changed(services.reset_ip_families(manifest, live), live)
    if f"StatefulSet/{cluster.name}" not in others and not (awaits_ca and world.statefulset is None):
        yield from _plan_statefulset(world, diagnosis, hibernated_replicas)
    yield from _restart_copied_pods(world, copies.list_foreign_pods(world))
    yield from _delete_unused_services(world)
    yield from () if is_urgent else budget
    for volume in world.volumes:
        yield from _plan_claim(world, diagnosis, volume)
    yield from _recreate_statefulset(world, diagnosis)
    yield from _plan_archiver(world)


def _needs_apply(live: Manifest | None, manifest: Manifest) -> bool:
    return live is None or ("deletionTimestamp" not in live["metadata"] and not mutations.matches(live, manifest))


def _plan_statefulset(world: ObservedState, diagnosis: Diagnosis, hibernated_replicas: int) -> Iterator[ChildStep]:
    if find_old_release(world) and not find_current_image(world):
        return  # The old image is unknown, and the operator's default image would upgrade the data without a request.
    template, defaults = pod_templates.choose_to_write(world), recorded_defaults.read_defaults(world)
    manifest = statefulset.build_statefulset(
        world.cluster, diagnosis.replicas, template, world.statefulset, hibernated_replicas, defaults
    )
    live = world.children.get(f"StatefulSet/{world.cluster.name}")
    if _needs_apply(live, manifest):
        # This annotation is added after the comparison, so that an upgrade of the operator causes no write.
        image = pod_templates.find_requested_image(world, template)
        manifest["metadata"]["annotations"][names.IMAGE_ANNOTATION] = image
        yield from _apply_if_changed(manifest, live, earlier=pod_templates.find_earlier(world, template))


def _plan_archiver(world: ObservedState) -> Iterator[ChildStep]:
    """Yields the steps for the archiver's Deployment. They are optional, because the members do not depend on it."""
    archiver = world.archiver
    if archiver is None or (archiver.live is not None and "deletionTimestamp" in archiver.live["metadata"]):
        return
    if archiver.update is not None:
        if archiver.live is not None and (fields := take_over(archiver.live)) is not None:
            yield TakeFields(fields.manifest, optional=True)
        yield Apply(pin_uid(archiver.update, archiver.live), optional=True)
    elif archiver.live is not None and world.cluster.spec.archive is None:
        yield DeleteChild(archiver.live, optional=True)


def _plan_network_policy(world: ObservedState) -> Iterator[ChildStep]:
    """Yields the steps that write or delete the operator's NetworkPolicy.

    Kubernetes may reject a source in the spec. That error must not block the repairs of a running cluster, but a new
    cluster does not start without its policy.
    """
    cluster = world.cluster
    live = world.children.get(f"NetworkPolicy/{names.network_policy(cluster.name)}")
    if live is not None and not (is_owned(live, cluster) or is_orphaned(live, cluster)):
        return
    if live is not None and "deletionTimestamp" in live["metadata"]:
        return
    if cluster.spec.has_network_policy:
        manifest = network_policy.build_policy(cluster, world.operator_namespace)
        is_configured = cluster.spec.network_policy is not None
        # Users of earlier releases may have narrowed the default policy by hand. An upgrade must not open it again.
        must_be_exact = is_configured or (world.statefulset is None and not world.pods)
        if not mutations.matches(live, manifest) and (must_be_exact or not covers(live, manifest)):
            optional = is_configured and (live is not None or bool(world.pods))
            yield from _apply_if_changed(manifest, live, optional=optional)
    elif live is not None:
        yield DeleteChild(live, optional=True)


def _restart_copied_pods(world: ObservedState, pods: Iterable[Pod]) -> Iterator[ChildStep]:
    """Yields steps that delete the Pods of a copied cluster.

    A Pod is skipped while its init container is still running, because that container may be restoring the volume.
    """
    for pod in pods:
        if not (pod.terminating or pod.initializing):
            meta = {"name": pod.name, "namespace": world.cluster.namespace, "uid": pod.uid}
            yield DeleteChild({"apiVersion": "v1", "kind": "Pod", "metadata": meta})


def _delete_unused_services(world: ObservedState) -> Iterator[ChildStep]:
    """Yields steps that delete the per-Pod Services of removed Pods.

    If `spec.service.perPod` is unset, the steps delete all per-Pod Services.
    """
    desired = {
        service["metadata"]["name"] for service in services.build_pod_services(world.cluster, list_ordinals(world))
    }
    for key, live in world.children.items():
        kind, _, name = key.partition("/")
        of_pod = kind == "Service" and names.ordinal_of_pod(world.cluster.name, name) is not None
        if of_pod and name not in desired and "deletionTimestamp" not in live["metadata"]:
            yield DeleteChild(live)


def _plan_claim(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> Iterator[ChildStep]:
    """Yields steps that annotate a PVC with the node ID of its member, and that expand the PVC.

    The annotation is written before the member can store data. A PVC without the annotation has therefore never held
    data.
    """
    if (patch := pvc.build_common_patch(world.cluster, volume)) is not None:
        yield PatchMetadata(patch)  # It comes first, because a policy may reject any write without these labels.
    yield from _record_quarantines(world, volume)
    yield from _plan_discard(world, diagnosis, volume)
    joining_id = _find_joining_member(world, diagnosis, volume)
    member = joining_id or _find_member_on(world, diagnosis, volume)
    new = bool(joining_id) and world.never_held_data(volume)
    if (manifest := pvc.build_metadata_patch(world.cluster, volume, member, new=new)) is not None:
        yield Apply(manifest, optional=not joining_id)
    if has_different_class(world, volume) and _has_free_space(world, diagnosis, volume):
        return  # The PVC's class may not support expansion, and its replacement will have the requested size anyway.
    if _needs_expansion(world, diagnosis, volume) and (
        manifest := pvc.build_expansion_patch(world.cluster, volume, member, new=new)
    ):
        yield Apply(manifest, optional=True)


def _record_quarantines(world: ObservedState, volume: Volume) -> Iterator[ChildStep]:
    reported = quarantines.find_reported(world, volume)
    if reported not in (None, volume.quarantines) and pvc.is_managed(world.cluster, volume) and not volume.terminating:
        changes = {"annotations": {names.QUARANTINES_ANNOTATION: ",".join(reported or ()) or None}}
        yield PatchMetadata(build_merge_patch(volume.manifest, changes), optional=False)


def _plan_discard(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> Iterator[ChildStep]:
    """Records that a requested replacement needs a new volume, or that the request was withdrawn in time.

    The record precedes the removal, because a removed member writes nothing, and so no longer reports its slow disk.
    """
    if not diagnosis.confirmed or volume.member not in diagnosis.voters.members or volume.terminating:
        return
    is_discarded = must_discard(world, volume)
    if is_discarded != volume.is_discarded and pvc.is_managed(world.cluster, volume):
        changes = {"annotations": {names.DISCARD_ANNOTATION: volume.member if is_discarded else None}}
        yield PatchMetadata(build_merge_patch(volume.manifest, changes), optional=not is_discarded)


def _needs_expansion(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> bool:
    """Returns True if the volume should be expanded to the size in the spec.

    A volume that was retained after a scale-in is expanded only when it is used again.

    The volume of a member that is about to be removed is normally not expanded. The exception is a volume that is low
    on space, because a full disk could block the scale-in.
    """
    observation = world.member_at(volume.ordinal)
    short = observation is not None and observation.status is not None and observation.status.storage.low_on_space
    return volume.ordinal < diagnosis.target or short


def _has_free_space(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> bool:
    observation = world.member_at(volume.ordinal)
    if observation is None or observation.status is None or observation.status.node_id not in diagnosis.participating:
        return False
    return not observation.status.storage.low_on_space


def _find_joining_member(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> str:
    """Returns the node ID of the member that is about to bootstrap or join on this volume, or an empty string."""
    observation, bootstrap = world.member_at(volume.ordinal), world.cluster.status.bootstrap
    if observation is None or observation.status is None or observation.status.state is not State.IDLE:
        return ""
    first = bootstrap is not None and not bootstrap.cluster_id and bootstrap.node_id == observation.status.node_id
    added = diagnosis.confirmed and observation in find_joining_pods(world, diagnosis)[1]
    return observation.status.node_id if first or added else ""


def _plan_secrets(world: ObservedState) -> Iterator[ChildStep]:
    """Yields the steps for the admin Secret and its copy.

    A new token is never generated while Pods are running with the old token. Instead, the Secret is restored from its
    copy. If that is not possible, the status asks a user to recreate the Secret.
    """
    cluster = world.cluster
    live = world.children.get(f"Secret/{names.admin_secret(cluster.name)}")
    live_copy = world.children.get(f"Secret/{names.admin_copy(cluster.name)}")
    spare_tokens = admin_secret.tokens_in(live_copy) if admin_secret.is_copy(live_copy) else {}
    if live is None:
        if spare_tokens:
            yield Apply(admin_secret.build_secret(cluster, spare_tokens, admin_secret.request_of(live_copy)))
        elif not any(pod.started for pod in world.pods):
            yield MakeSecret()
        return
    tokens = admin_secret.tokens_in(live)
    if f"Secret/{names.admin_secret(cluster.name)}" in list_name_conflicts(world):
        return
    if spare_tokens and tokens.get(admin_secret.TOKEN) != world.token == spare_tokens.get(admin_secret.TOKEN):
        # The members accept the token in the copy, not the token in the admin Secret.
        yield Apply(pin_uid(admin_secret.build_secret(cluster, spare_tokens, admin_secret.request_of(live_copy)), live))
        return
    if admin_secret.TOKEN not in tokens:
        return
    if not is_owned(live, cluster):
        yield Apply(pin_uid(admin_secret.build_secret(cluster, tokens, admin_secret.request_of(live)), live))
    # The copy may hold the correct token, so it is overwritten only after every running member has responded.
    proven = all(seen.status or can_skip(world, seen) for seen in world.observations if seen.pod.started)
    if (
        proven
        and (live_copy is None or admin_secret.is_copy(live_copy))
        and not admin_secret.is_copy_current(world, live)
    ):
        yield Apply(pin_uid(admin_secret.build_copy(cluster, live), live_copy), optional=True)


def _plan_certificates(world: ObservedState, diagnosis: Diagnosis) -> Iterator[ChildStep]:
    others = list_name_conflicts(world)
    if any(f"Secret/{name(world.cluster.name)}" in others for name in (names.certificate_secret, names.ca_secret)):
        return
    if (step := plan_step(world)) is not None:
        yield step
    else:
        for name in (names.certificate_secret, names.ca_secret):
            yield from secret_lifecycle.update_secret_metadata(
                world, diagnosis, name(world.cluster.name), like_volumes=True
            )
    if world.certified and f"ConfigMap/{names.ca_config_map(world.cluster.name)}" not in others:
        manifest = build_ca_config_map(world.cluster, world.authorities)
        live = world.children.get(f"ConfigMap/{manifest['metadata']['name']}")
        if not mutations.matches(live, manifest):
            yield Apply(pin_uid(manifest, live), optional=True)


def _plan_user_ca(world: ObservedState, diagnosis: Diagnosis) -> Iterator[ChildStep]:
    if (step := plan_ca(world)) is not None:
        yield step
    else:
        name = names.user_ca_secret(world.cluster.name)
        yield from secret_lifecycle.update_secret_metadata(world, diagnosis, name, like_volumes=True)


def _recreate_statefulset(world: ObservedState, diagnosis: Diagnosis) -> Iterator[ChildStep]:
    """Yields a step that deletes the StatefulSet in order to replace its immutable PVC template. The Pods are kept.

    The new PVC template does not make the Pods outdated, because a StatefulSet revision covers only the Pod template.
    """
    live, cluster = world.statefulset, world.cluster
    # While a cluster awaits its final backup, the StatefulSet must stay. Without it, the cluster would not be managed.
    if cluster.awaits_final_backup or list_name_conflicts(world):
        return
    if live is None or "deletionTimestamp" in live["metadata"] or find_old_release(world):
        return
    template = pod_templates.render_spec(world)
    if pod_templates.read_live_hash(world) != template.hash:
        return
    has_old_metadata = statefulset.is_claim_metadata_outdated(cluster, live)
    if has_old_metadata and (records := _record_substitutes(world)):
        yield from records
        return
    is_urgent = has_old_metadata and _lacks_claim(world, diagnosis)
    if is_urgent or (statefulset.is_claim_template_outdated(cluster, live) and _is_at_rest(world, diagnosis)):
        defaults = recorded_defaults.read_defaults(world)
        replacement = statefulset.build_statefulset(cluster, diagnosis.replicas, template, None, defaults=defaults)
        yield DeleteChild(live, orphan=True, replacement=replacement)


def _record_substitutes(world: ObservedState) -> list[PatchMetadata]:
    """Returns the steps that keep a new StatefulSet from causing the replacement of PVCs whose class a policy chose."""
    changes = {"annotations": {names.SUBSTITUTE_ANNOTATION: world.cluster.spec.storage.storage_class_name}}
    volumes = (volume for volume in world.volumes if has_unrecorded_substitute(world, volume))
    return [PatchMetadata(build_merge_patch(volume.manifest, changes)) for volume in volumes if not volume.terminating]


def _lacks_claim(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if a PVC is missing, which a policy may reject until it has the common labels.

    The result is False if no member reports the membership, because only the StatefulSet then has the cluster's size.
    """
    bootstrap = world.cluster.status.bootstrap
    is_size_known = diagnosis.configuration is not None or bootstrap is None or not bootstrap.cluster_id
    return is_size_known and any(world.volume(ordinal) is None for ordinal in range(world.live_replicas or 0))


def _is_at_rest(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if every PVC has been expanded, and no Pod is about to change."""
    if not diagnosis.confirmed or find_start_obstacle(world, diagnosis) is not None:
        return False
    cluster = world.cluster
    needed = [volume for volume in world.volumes if _needs_expansion(world, diagnosis, volume)]
    growing = any(pvc.needs_expansion(cluster, volume) and not has_different_class(world, volume) for volume in needed)
    return not growing


def _plan_budget(world: ObservedState, diagnosis: Diagnosis) -> Iterator[ChildStep]:
    """Yields the steps for the PodDisruptionBudget.

    An admission policy may reject a budget that allows no eviction. That error must not block the repairs, so a
    stricter budget is optional unless members are about to join.
    """
    live = world.children.get(f"PodDisruptionBudget/{world.cluster.name}")
    if live is not None and f"PodDisruptionBudget/{world.cluster.name}" in list_name_conflicts(world):
        return
    is_hibernated = diagnosis.verdict is ClusterHealth.HIBERNATED  # A budget would then report missing Pods.
    if diagnosis.configuration is None and not is_hibernated:
        return
    current = pdb.read_min_available(live)
    available, exempt = (0, []) if is_hibernated else compute_budget(world, diagnosis, current + pdb.count_exempt(live))
    if available == 0:
        if live is not None:
            yield DeleteChild(live)
        return
    manifest = pdb.build_budget(world.cluster, available, exempt)
    if not mutations.matches(live, manifest):
        if live is not None and (available < current or exempt):  # A delayed write must not undo a stricter budget.
            manifest["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"]
        is_growing = diagnosis.confirmed and bool(find_joining_pods(world, diagnosis)[1])
        yield from _apply_if_changed(manifest, live, optional=0 < current < available and not is_growing)


def _apply_if_changed(
    manifest: Manifest,
    live: Manifest | None,
    *,
    optional: bool = False,
    earlier: mutations.EarlierTemplate | None = None,
) -> Iterator[ChildStep]:
    if live is not None and (fields := take_over(live)) is not None:
        yield fields
    yield Apply(pin_uid(manifest, live), optional, earlier)


def _find_member_on(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> str:
    """Returns the node ID of the member that runs on this exact PVC, or an empty string.

    The result is also empty if that member is not in the confirmed configuration (see `diagnosis/diagnose.py`).
    """
    observation = world.member_at(volume.ordinal)
    if not diagnosis.confirmed or diagnosis.configuration is None or observation is None or observation.status is None:
        return ""
    member = observation.status.node_id in diagnosis.configuration.member_ids
    return observation.status.node_id if member and observation.status.volume_uid == volume.uid else ""


def pin_uid(manifest: Manifest, live: Manifest | None) -> Manifest:
    """Adds the UID of the object `live` to the manifest, and returns the result.

    A write of that manifest fails if the object has been deleted and re-created since it was read.
    """
    uid = {} if live is None else {"uid": live["metadata"]["uid"]}
    return {**manifest, "metadata": {**manifest["metadata"], **uid}}
