"""Maintains the record of the last good Pod template, which a rollback restores. This module is pure.

Invariants, from safety rule 63 (updates and outages):

* The record is written before the StatefulSet gets another template, whether or not the cluster has a leader.
* When an update finishes, its template replaces the record, so no rollback undoes a finished update.
* The record is dropped if its release may be unable to read the active cluster version. There is no rollback then.

Details of safety rule 63 (updates and outages):

* An operator of release 0.7 may have left an older record, which counts only while it is in use.
"""

from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.wire.admin_models import State

from ..api.spec import Resources
from ..api.status import RolloutStatus
from ..diagnosis.diagnose import Diagnosis, iter_statuses
from ..resources.statefulset import read_requested_image
from ..state.observed import ObservedState
from ..state.pod_status import find_member_container
from ..state.tls_stage import stage_of_template
from . import pod_templates
from .earlier_faults import has_stayed_ready

_NO_TEMPLATE = RolloutStatus().model_dump(
    include={"revision", "good_image", "good_resources", "good_hash", "good_tls_stage", "good_cluster_version"}
)


def choose(world: ObservedState, diagnosis: Diagnosis) -> RolloutStatus:
    """Returns `status.rollout` with the template that a rollback should restore, or without one if none is safe."""
    rollout = world.cluster.status.rollout or RolloutStatus()
    if not pod_templates.read_revision(world):
        return rollout
    is_replaced = pod_templates.choose_desired(world).hash not in (
        pod_templates.read_live_hash(world),
        rollout.good_hash,
    )
    if is_replaced and _is_live_template_good(world, diagnosis, rollout):
        return describe_live_template(world)
    if not _is_trusted(world, rollout):
        rollout = _describe_earlier_pods(world, rollout.model_copy(update=_NO_TEMPLATE))
    return _check_cluster_version(world, rollout)


def describe_live_template(world: ObservedState) -> RolloutStatus:
    """Returns a new record that has the StatefulSet's template as the last good one."""
    assert world.statefulset is not None
    template = world.statefulset["spec"]["template"]
    resources = find_member_container(template).get("resources")
    return RolloutStatus(
        revision=pod_templates.read_revision(world),
        good_image=read_requested_image(world.statefulset),
        good_resources=Resources.model_validate(resources) if resources else None,
        good_hash=pod_templates.read_live_hash(world),
        good_tls_stage=stage_of_template(template).value or None,
        good_cluster_version=_find_active_version(world),
    )


def _is_live_template_good(world: ObservedState, diagnosis: Diagnosis, rollout: RolloutStatus) -> bool:
    """Returns True if the members have run the StatefulSet's template, and no update to it is half finished."""
    live, revisions = pod_templates.read_live_hash(world), pod_templates.list_revisions(world.statefulset)
    users = [pod for pod in world.pods if pod.revision in revisions]
    is_proven = any(has_stayed_ready(world, pod) for pod in users)
    if len(users) == len(world.pods) and (is_proven or live == rollout.good_hash):
        return True
    operation = world.cluster.status.operation
    if operation is not None and (operation.type, operation.target) == ("RollingUpdate", live):
        return False
    responding = [seen.pod for seen, _ in iter_statuses(world)]
    running = [pod for pod in responding if diagnosis.leader is None or diagnosis.is_working(pod)]
    if _is_trusted(world, rollout):  # Another operation may have taken the record of an unfinished update.
        return is_proven and 2 * len(users) > len(world.pods) and all(pod in users for pod in running)
    # This is the first update. If all members are down, the status shows whether they have ever run.
    return any(pod in users for pod in running) if running else bool(world.cluster.status.version)


def _is_trusted(world: ObservedState, rollout: RolloutStatus) -> bool:
    """Returns False if the record is missing, or if it may belong to an update before the current one.

    An operator of 0.7 records no cluster version, and may have kept the record of a finished update. Such a record is
    trusted only while its template is in use, unless just a sick minority was left behind with that template.
    """
    if not rollout.good_hash or rollout.good_cluster_version is not None:
        return bool(rollout.good_hash)
    if len(world.pods) <= 1 or rollout.good_hash == pod_templates.read_live_hash(world):
        return True
    users = sum(pod.revision == rollout.revision for pod in world.pods)
    return users > 0 if world.cluster.status.operation is not None else 2 * users >= len(world.pods)


def _describe_earlier_pods(world: ObservedState, rollout: RolloutStatus) -> RolloutStatus:
    """Records the template of the Ready Pods, if the StatefulSet has lost that template before it was recorded.

    The template's hash is unknown, so the name of its revision takes the place of the hash.
    """
    ready = [(seen.pod, status) for seen, status in iter_statuses(world) if has_stayed_ready(world, seen.pod)]
    revisions = {pod.revision for pod, _ in ready}
    if len(revisions) != 1 or revisions <= pod_templates.list_revisions(world.statefulset):
        return rollout
    pod, status = ready[0]
    template = {"revision": pod.revision, "good_hash": pod.revision, "good_image": pod.image}
    limits = {"good_tls_stage": pod.tls_stage.value or None, "good_cluster_version": status.cluster_version}
    return rollout.model_copy(update=template | limits)


def _check_cluster_version(world: ObservedState, rollout: RolloutStatus) -> RolloutStatus:
    """After the cluster version has risen, the record stays only if a member with its template runs that version."""
    active = _find_active_version(world)
    statuses = [status for seen, status in iter_statuses(world) if seen.pod.revision == rollout.revision]
    if not rollout.good_hash or any(status.state is State.OUTDATED for status in statuses):
        return rollout.model_copy(update=_NO_TEMPLATE)
    if active <= (rollout.good_cluster_version or OLDEST_SERVED_VERSION):
        return rollout
    if any(status.cluster_version == active for status in statuses):
        return rollout.model_copy(update={"good_cluster_version": active})
    return rollout.model_copy(update=_NO_TEMPLATE)


def _find_active_version(world: ObservedState) -> int:
    """Returns the highest known cluster version, or the version that every supported release can read."""
    reported = (status.cluster_version or 0 for _, status in iter_statuses(world))
    return max(OLDEST_SERVED_VERSION, world.cluster.status.cluster_version or 0, *reported)
