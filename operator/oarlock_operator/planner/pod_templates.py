"""Determines the desired Pod template, and which Pods already use it. This module is pure.

Invariants:

* A new template is written to the StatefulSet only after its rolling update has been recorded in `status.operation`.
  Until then, any recreated Pod gets the old template.
* Without a leader, the StatefulSet gets no template that is older than the outage, except for the last good one.
* If the template changes during hibernation, the change is postponed. The cluster resumes with its old template, and is
  then updated Pod by Pod.
* While the members run an old release, the desired template is the one that the StatefulSet has. It changes only in an
  upgrade with a stop (`rules/upgrade_with_stop.py`).
* If the first updated member fails to start, its template is marked as failed. To retry that template, a user must
  first change the spec to a different template, and then change it back.
* The StatefulSet's `updateRevision` is trusted only after the StatefulSet controller has observed the current
  generation.
* A Pod is never compared with a template, so an admission policy that changes Pods causes no restart.
"""

from .. import names
from ..api.base import Manifest
from ..diagnosis import client_ca
from ..diagnosis.copies import has_foreign_template
from ..diagnosis.hibernation import START_SECONDS, is_resuming
from ..diagnosis.kept_image import find_current_image, find_kept_image
from ..diagnosis.old_release import find_old_release
from ..diagnosis.outage import hash_request, predates_outage
from ..diagnosis.tls_migration import can_reach_peers, choose_stage
from ..resources import mutations, recorded_defaults
from ..resources.statefulset import Template, build_template, mounts_credentials, read_requested_image
from ..state.observed import ObservedState, Pod
from ..state.pod_status import find_member_container
from ..state.timing import describe_conflict, timing_of_pod, timing_of_spec
from ..state.tls_stage import TlsStage, stage_of_template
from . import certificates, user_certificates


def render_spec(world: ObservedState) -> Template:
    """Returns the template that the spec requests. Members of an old release keep their image."""
    kept = find_current_image(world) if find_old_release(world) else find_kept_image(world)
    cluster = world.cluster.with_spec(image=kept) if kept else world.cluster
    inputs = cluster, world.default_image, choose_stage(world), recorded_defaults.read_defaults(world)
    is_mounted = world.statefulset is not None and mounts_credentials(world.statefulset["spec"]["template"])
    template = build_template(*inputs, with_credentials=is_mounted)
    if template.hash == read_live_hash(world):
        return template
    return build_template(*inputs, with_credentials=_adds_credentials(world, build_template(*inputs), is_mounted))


def _adds_credentials(world: ObservedState, without: Template, is_mounted: bool) -> bool:
    """Returns True if the Pods should mount the administrator's Secret. `without` is their template without it.

    The mount is only a convenience, so it never causes a restart. An existing cluster gets it with its next update.
    """
    status = world.cluster.status
    if world.statefulset is None and world.pods:
        return any(pod.mounts_credentials for pod in world.pods)
    known = {read_live_hash(world), status.operation.target if status.operation else ""}
    known |= {status.rollout.good_hash, status.rollout.failed_hash} if status.rollout else set()
    return without.hash not in known and (is_mounted or world.cluster.spec.auth is not None)


def has_failed(world: ObservedState) -> bool:
    """Returns True if the spec's Pod template has failed in a rolling update, and a rollback is possible."""
    rollout = world.cluster.status.rollout
    return rollout is not None and bool(rollout.good_hash) and rollout.failed_hash == render_spec(world).hash


def is_suspended(world: ObservedState) -> bool:
    """Returns True if the last good template replaces the spec's template until the cluster has a leader."""
    rollout = world.cluster.status.rollout
    if rollout is None or not rollout.good_hash or not rollout.suspended_hash:
        return False
    return rollout.suspended_hash == hash_request(world)


def is_returning(world: ObservedState) -> bool:
    """Returns True if the desired template is the last good one."""
    rollout = world.cluster.status.rollout
    return rollout is not None and rollout.good_hash == choose_desired(world).hash


def is_held(world: ObservedState) -> bool:
    """Returns True if no Pod may get the desired template, because that template is no repair for the outage."""
    return predates_outage(world) and not is_returning(world)


def choose_desired(world: ObservedState) -> Template:
    """Returns the template that the spec requests, or the last good one if the update has failed or is suspended."""
    if find_old_release(world):
        return render_spec(world) if world.statefulset is None else _read_live_template(world.statefulset)
    if not has_failed(world) and not is_suspended(world):
        return render_spec(world)
    rollout = world.cluster.status.rollout
    assert rollout is not None
    return Template(rollout.good_hash, _find_last_good(world))


def choose_to_write(world: ObservedState) -> Template:
    """Returns the Pod template to write to the StatefulSet.

    An existing StatefulSet keeps its current template until `status.operation` records the rolling update to the
    desired template. A new StatefulSet gets the desired template immediately.
    """
    desired, live = choose_desired(world), world.statefulset
    if has_foreign_template(world):  # The template was copied from another namespace, and no Pod can run with it.
        return render_spec(world)
    if live is None or read_live_hash(world) == desired.hash or _starts_afresh(world):
        return desired
    return desired if is_recorded(world) and not _is_update_postponed(world) else _read_live_template(live)


def _starts_afresh(world: ObservedState) -> bool:
    """Returns True if a cluster resumes with `spec.image`, and has neither a Pod nor a recorded version to preserve."""
    return is_resuming(world) and bool(world.cluster.spec.image) and not world.pods and not world.cluster.status.version


def _read_live_template(live: Manifest) -> Template:
    return Template(_read_hash(live), _strip_creation_time(live["spec"]["template"]))


def find_requested_image(world: ObservedState, template: Template) -> str:
    """Returns the image of a result of `choose_to_write`, without the changes of admission policies."""
    rendered, rollout = render_spec(world), world.cluster.status.rollout
    if template.hash != rendered.hash:
        if world.statefulset is not None and template.hash == read_live_hash(world):
            return read_requested_image(world.statefulset)
        if rollout is not None:
            return rollout.good_image
    return str(find_member_container(rendered.body)["image"])


def find_earlier(world: ObservedState, template: Template) -> mutations.EarlierTemplate | None:
    """Returns how this template was stored before, if Pods that were created from it still exist."""
    live, rollout = world.statefulset or world.last_statefulset, world.cluster.status.rollout
    if live is None:
        return None
    if _read_hash(live) == template.hash and mutations.has_template(live, template.body):
        body, revision = live["spec"]["template"], _read_revision(live)
    elif rollout is not None and template.body == world.good_template:
        body, revision = template.body, rollout.revision
    else:
        return None
    used = (mutations.read_equivalent_revisions(live, body) | {revision}) & {pod.revision for pod in world.pods}
    return mutations.EarlierTemplate(body, used | {revision}) if used else None


def was_edited(world: ObservedState) -> bool:
    """Returns True if the StatefulSet had the desired template, but someone has changed it since."""
    live, template = world.statefulset, choose_to_write(world)
    return live is not None and _read_hash(live) == template.hash and not mutations.has_template(live, template.body)


def is_starting(world: ObservedState) -> bool:
    """Returns True while the operator waits for the Pods to start after hibernation.

    That is the case while no Pod exists, or while a Pod with an outdated template is at most `START_SECONDS` old.
    """
    young = any(world.now - pod.created <= START_SECONDS for pod in list_outdated(world))
    return is_resuming(world) and (young or not world.pods)


def _is_update_postponed(world: ObservedState) -> bool:
    return world.cluster.spec.hibernated or is_starting(world) or is_held(world)


def is_recorded(world: ObservedState) -> bool:
    """Returns True if `status.operation` records a rolling update to the desired template."""
    operation = world.cluster.status.operation
    return (
        operation is not None and operation.type == "RollingUpdate" and operation.target == choose_desired(world).hash
    )


def is_written(world: ObservedState) -> bool:
    """Returns True if the StatefulSet has the desired template."""
    return read_live_hash(world) == choose_desired(world).hash


def read_live_hash(world: ObservedState) -> str:
    """Returns the template hash in the StatefulSet's annotations, or an empty string if there is none."""
    return _read_hash(world.statefulset or {})


def _read_hash(live: Manifest) -> str:
    meta: Manifest = live.get("metadata", {})
    return str(meta.get("annotations", {}).get(names.TEMPLATE_ANNOTATION, ""))


def read_revision(world: ObservedState) -> str:
    """Returns the revision of the StatefulSet's template.

    The result is empty until the StatefulSet controller has processed the latest change.
    """
    return _read_revision(world.statefulset or {})


def list_revisions(live: Manifest | None) -> frozenset[str]:
    """Returns the revisions of the Pods that use the StatefulSet's template, or nothing if they are not known yet."""
    if live is None or not (revision := _read_revision(live)):
        return frozenset()
    return mutations.read_equivalent_revisions(live, live["spec"]["template"]) | {revision}


def _read_revision(live: Manifest) -> str:
    status = live.get("status", {})
    if status.get("observedGeneration", -1) < live.get("metadata", {}).get("generation", 0):
        return ""
    return str(status.get("updateRevision", ""))


def is_updated(world: ObservedState, pod: Pod) -> bool | None:
    """Returns whether the Pod was created from the desired template, or None if that is not known yet."""
    if not is_written(world):
        return False
    revisions = list_revisions(world.statefulset)
    return pod.revision in revisions if revisions else None


def list_outdated(world: ObservedState) -> list[Pod]:
    """Returns the Pods for which `is_updated` is False."""
    if not is_written(world):
        return list(world.pods)
    revisions = list_revisions(world.statefulset)
    return [pod for pod in world.pods if revisions and pod.revision not in revisions]


def find_obstacle(world: ObservedState) -> str:
    """Returns why members could not work with the spec's template even if Kubernetes accepts it, or an empty string."""
    running = [pod.timing for pod in world.pods]
    if world.statefulset is not None:  # A missing Pod may return with this template.
        running.append(timing_of_pod(world.statefulset["spec"]["template"]))
    return (
        client_ca.find_obstacle(world)
        or ("The members' certificate must be restored." if certificates.is_postponed(world) else "")
        or user_certificates.find_obstacle(world)
        or describe_conflict(timing_of_spec(world.cluster.spec), running)
    )


def explain_refusal(world: ObservedState) -> str:
    """Returns a message that explains why Kubernetes rejects the desired template, or an empty string."""
    if not world.refused:
        return ""
    if world.refused == find_obstacle(world):
        return f"{world.refused} Until then, no member is restarted."
    return (
        f"Kubernetes rejects the Pods that the spec describes, so no member is restarted: {world.refused.rstrip('.')}. "
        "Correct the spec or create the missing object. The operator checks again every 30 s."
    )


def uses_failed_template(world: ObservedState, pod: Pod) -> bool:
    """Returns True if a rolling update has failed and this outdated Pod still uses the failed template.

    A Pod is assumed to use the failed template unless it has the StatefulSet's last good revision.
    """
    rollout = world.cluster.status.rollout
    return rollout is not None and has_failed(world) and pod.revision != rollout.revision


def _find_last_good(world: ObservedState) -> Manifest:
    """Returns the last good template, from the StatefulSet or its ControllerRevision.

    If neither has a usable template, the function builds one with the last good image, resources and TLS stage.
    """
    rollout, live = world.cluster.status.rollout, world.statefulset
    assert rollout is not None
    if live is not None and read_live_hash(world) == rollout.good_hash:
        return _strip_creation_time(live["spec"]["template"])
    if world.good_template is not None and can_reach_peers(world, stage_of_template(world.good_template)):
        return world.good_template
    changes: dict[str, object] = {"image": rollout.good_image, "resources": rollout.good_resources}
    if world.cluster.status.held_class_version:  # A rollback must not activate the version that the user is leaving.
        changes["hold_class_version"] = True
    stage = TlsStage(rollout.good_tls_stage or "")
    inputs = (
        world.cluster.with_spec(**changes),
        world.default_image,
        stage if stage and can_reach_peers(world, stage) else choose_stage(world),
        recorded_defaults.read_defaults(world),
    )
    mounting = build_template(*inputs, with_credentials=True)
    return (mounting if mounting.hash == rollout.good_hash else build_template(*inputs)).body


def parse_revision(revision: Manifest) -> Manifest:
    """Returns the Pod template in a ControllerRevision, which stores it as a patch of the StatefulSet."""
    body = {key: value for key, value in revision["data"]["spec"]["template"].items() if key != "$patch"}
    return _strip_creation_time(body)


def _strip_creation_time(body: Manifest) -> Manifest:
    """Returns the template without `creationTimestamp`.

    Older API servers add this field, but do not allow a client to set it with server-side apply.
    """
    meta = {key: value for key, value in body.get("metadata", {}).items() if key != "creationTimestamp"}
    return {**body, "metadata": meta}
