"""Leaves a cluster alone while its members run an old release, and upgrades it when it resumes with a new image.

A user hibernates the cluster, names the new image in `spec.image`, and resumes it. Each of the following steps is
derived from the observed state, so an operator may stop after any of them:

1. The cluster stays hibernated until its old Pods are gone (`diagnosis/old_release.py`).
2. The operator clears `status.rollout`, so that no rollback can start an old image on the upgraded data.
3. It clears `status.version`. The cluster then no longer counts as old, even if a member never responds again.
4. One write gives the StatefulSet both the new template and its replicas (`pod_templates.choose_to_write`).

If the new Pods cannot start, they are repaired like any others. See safety rule 34 (mixed versions).

Details of safety rule 34 (mixed versions):

* If a rolling update gives an old release to a member of a newer cluster, that update is rolled back.
"""

import json

from oarlock.cluster.releases import PREVIOUS_RELEASE
from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.version import __version__

from ...api.status import RolloutStatus
from ...diagnosis.diagnose import Diagnosis
from ...diagnosis.kept_image import find_current_image
from ...diagnosis.old_release import find_old_release, find_upgrade_image, is_stopped_for_upgrade
from ...state.observed import Cluster, ObservedState
from ..actions import Decision, Wait, WriteRollout

NEEDS_STOP = "UpgradeNeedsStop"

STARTING = Wait("Resuming", "All members are about to start with the new image.")
"""While this is the planner's decision, the status records no version."""


def wait_for_stop(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Stops the planner for an old cluster. A new or adopted cluster first gets its members, with its old template."""
    bootstrap, configuration = world.cluster.status.bootstrap, diagnosis.configuration
    is_forming = bootstrap is None or not bootstrap.cluster_id or (configuration and configuration.min_voters)
    if is_forming or not (release := find_old_release(world)):
        return None
    cluster = world.cluster
    jsonpath = """'{.status.conditions[?(@.type=="Progressing")].reason}'"""
    stop = (
        f"Take a backup first, because there is no rollback: `kubectl raft backup {cluster.name} -n "
        f"{cluster.namespace}`. Stop the members with `{_format_patch(cluster, hibernated=True)}`, and wait for them "
        f"with `kubectl -n {cluster.namespace} wait raft/{cluster.name} --for=jsonpath={jsonpath}=Hibernated "
        "--timeout=5m`."
    )
    lost = "The StatefulSet is missing. Make sure that you have a backup, because there is no rollback."
    return Wait(
        NEEDS_STOP,
        f"{_describe_gap(release)} The operator therefore changes neither the Pods nor the membership. "
        f"{stop if find_current_image(world) else lost} {_describe_start(world)} To avoid the stop, first upgrade the "
        f"members to {PREVIOUS_RELEASE} with the operator of that release, which can roll from any earlier release.",
        blocked=True,
    )


def prepare_upgrade(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns the next step for an old cluster that should resume with a new image."""
    if not is_stopped_for_upgrade(world):
        return None
    cluster, release = world.cluster, find_old_release(world)
    if _has_impossible_hold(cluster):
        return Wait(
            NEEDS_STOP,
            f"The members stay stopped, because the data of release {release} has a cluster version below "
            f"{OLDEST_SERVED_VERSION}, which release {__version__} cannot hold. To upgrade without a rollback, run "
            f"`{_format_patch(cluster, holdClusterVersion=None)}`. To resume with release {release} instead, set "
            "spec.image back to the image that the members ran.",
            blocked=True,
        )
    if world.pods:
        pods = ", ".join(pod.name for pod in world.pods)
        return Wait("Resuming", f"The members start with the new image when these Pods have terminated: {pods}.")
    if cluster.status.rollout not in (None, RolloutStatus()):
        why = "clearing the last good template, because this upgrade has no rollback"
        return WriteRollout(RolloutStatus(), cluster.resource_version, why)
    return STARTING


def advise_while_hibernated(world: ObservedState) -> str:
    """Returns sentences that explain how to upgrade a hibernated cluster if it is old, or else an empty string."""
    if not (release := find_old_release(world)):
        return ""
    return (
        f"{_describe_gap(release)} The cluster resumes with its old Pods unless spec.image names a different image. "
        f"Make sure that you have a backup first, because there is no rollback. {_describe_start(world)}"
    )


def _has_impossible_hold(cluster: Cluster) -> bool:
    """The operators that recorded no cluster version belong to releases with lower cluster versions."""
    return bool(cluster.spec.hold_cluster_version) and (cluster.status.cluster_version or 0) < OLDEST_SERVED_VERSION


def _describe_gap(release: str) -> str:
    return (
        f"The cluster runs release {release}, but a rolling upgrade to release {__version__} works only from "
        f"{PREVIOUS_RELEASE}."
    )


def _describe_start(world: ObservedState) -> str:
    """The operator's default image is not offered if it lacks the cluster's state machine, or is the old image."""
    cluster = world.cluster
    is_default_usable = cluster.status.machine_version is None and world.default_image != find_current_image(world)
    image = find_upgrade_image(world) or (world.default_image if is_default_usable else "")
    changes: dict[str, object] = {"image": image or "IMAGE", "hibernated": False}
    notes = [] if image else [f"Replace IMAGE with your image of release {__version__}."]
    if _has_impossible_hold(cluster):
        changes["holdClusterVersion"] = None
        notes.append(f"The command removes the hold, which needs cluster version {OLDEST_SERVED_VERSION}.")
    start = f"To upgrade, start all members with the new image: `{_format_patch(cluster, **changes)}`."
    return " ".join((start, *notes, "If Helm manages the cluster, change its values instead."))


def _format_patch(cluster: Cluster, **spec: object) -> str:
    patch = json.dumps({"spec": spec}, separators=(",", ":"))
    return f"kubectl -n {cluster.namespace} patch raft/{cluster.name} --type=merge -p '{patch}'"
