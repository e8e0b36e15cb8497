"""Plans the final backup, which is taken before a RaftCluster is deleted (`spec.finalBackup`). This module is pure.

* The RaftCluster has a finalizer only while its spec requires a final backup. While the deletion waits for that
  backup, the operator keeps managing the cluster. A broken or hibernated cluster can therefore still be repaired or
  resumed, so that the backup can be taken.
* The spec may ask for the PVCs to be deleted with the RaftCluster. In that case, the operator waits until the backup
  exists, and only then makes the RaftCluster the owner of the PVCs. After that, it removes the finalizer.
* If the final backup can no longer be taken, or is unchecked, the PVCs are kept regardless of the spec.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta

from .. import names
from ..api.backup import BackupSpec, ClusterName
from ..api.base import Manifest
from ..api.destination import Destination
from ..api.status import FinalBackupStatus
from ..resources import pvc
from ..resources.common import owned
from ..state.observed import Cluster
from .observed_state import Backup, DeletingCluster, ObservedBackups, beginning, moment
from .plan import BackupStep, Create

FIRST_WAIT, LONGEST_WAIT = timedelta(minutes=10), timedelta(hours=6)  # The retry delay doubles after each failure.


@dataclass(frozen=True, slots=True)
class HoldCluster:
    """Add the finalizer that keeps the RaftCluster until its final backup exists."""

    cluster: Cluster


@dataclass(frozen=True, slots=True)
class OwnClaim:
    """Add or remove the owner reference that makes Kubernetes delete a PVC with the RaftCluster."""

    manifest: Manifest
    manager: str


@dataclass(frozen=True, slots=True)
class LetGo:
    """Remove the finalizer that keeps the RaftCluster until its final backup exists.

    `warning` is set if a user may be expecting a verified final backup, but none was taken. The operator posts
    the warning as an Event.
    """

    cluster: Cluster
    warning: str = ""


@dataclass(frozen=True, slots=True)
class Drop:
    """Delete an unfinished RaftBackup.

    Its partial files are left in the backup store, so that the deletion succeeds even if the store is unreachable.
    """

    backup: Backup


FinalStep = BackupStep | Drop | HoldCluster | OwnClaim | LetGo


def held(cluster: Cluster) -> bool:
    return names.FINAL_FINALIZER in cluster.finalizers


def step(view: ObservedBackups, cluster: Cluster, now: datetime) -> FinalStep | None:
    wanted = cluster.spec.last_backup_to is not None
    if not cluster.deleting:
        if cluster.paused or wanted == held(cluster):
            return None
        return HoldCluster(cluster) if wanted else LetGo(cluster)
    if not held(cluster):
        return None
    made, ending = _made(view, cluster), view.endings[cluster.name]
    if ending.orphaned:
        return _give_up(made) or LetGo(cluster)
    if not wanted or _verified(made) or _empty(cluster, ending):
        as_asked = cluster.with_spec(final_backup="None")
        return _give_up(made) or next(_owners(view, as_asked, names.FINAL_MANAGER), None) or LetGo(cluster)
    if any(one.unchecked for one in made):
        kept = "The final backup is stored but could not be checked, so the cluster's PVCs and their data are kept."
        return next(_owners(view, cluster, names.MANAGER), None) or LetGo(cluster, kept)
    if not ending.pods:
        stay = "The cluster's Pods were deleted before its final backup was taken, so its PVCs and their data are kept."
        return _give_up(made) or next(_owners(view, cluster, names.MANAGER), None) or LetGo(cluster, stay)
    return _outdated(made, cluster) or _take(made, cluster, now)


def status(view: ObservedBackups, cluster: Cluster) -> FinalBackupStatus | None:
    """Returns the status of the final backup, or None if no deletion is waiting for one."""
    if not cluster.deleting or not held(cluster) or cluster.spec.last_backup_to is None:
        return None
    made = _made(view, cluster)
    last = next((one for one in made if one.succeeded is not False), made[-1] if made else None)
    without = "To delete the RaftCluster without a final backup, set spec.finalBackup to None."
    if last is None and (why := view.rejections.get(f"RaftBackup/{order(cluster)['metadata']['name']}")):
        return FinalBackupStatus(
            reason="JobStalled", message=f"Kubernetes rejected the final RaftBackup: {why.rstrip('.')}. {without}"
        )
    if last is None:
        return FinalBackupStatus(reason="Waiting", message="The final backup is about to start.")
    said = last.message("Succeeded") or "The backup is about to start."
    if last.unchecked:
        return FinalBackupStatus(reason="Unchecked", message=f"RaftBackup {last.name}: {said}", name=last.name)
    if last.succeeded:
        return FinalBackupStatus(reason="Verified", message=f"RaftBackup {last.name}: {said}", name=last.name)
    if last.succeeded is False:
        at = f"{_next(made):%Y-%m-%dT%H:%M:%SZ}"
        again = f"The next attempt starts at {at}, or as soon as you delete the failed RaftBackup."
        return FinalBackupStatus(
            reason="Failed", message=f"RaftBackup {last.name} did not succeed. {said} {again} {without}", name=last.name
        )
    reason = "JobStalled" if last.message("Stalled") else "Waiting"
    if cluster.spec.hibernated:
        said = "The cluster is hibernated, so the backup will be taken once spec.hibernated is false."
    return FinalBackupStatus(
        reason="Hibernated" if cluster.spec.hibernated else reason,
        message=(
            f"The RaftCluster will be deleted once its final backup exists. RaftBackup {last.name}: {said} {without}"
        ),
        name=last.name,
    )


def _made(view: ObservedBackups, cluster: Cluster) -> list[Backup]:
    """Returns the cluster's final RaftBackups, oldest first."""
    mine = [one for one in view.backups if one.last_of == cluster.uid and not one.deleting]
    return sorted(mine, key=lambda one: (one.created, one.name))


def _verified(made: list[Backup]) -> bool:
    return any(one.verified for one in made)


def _empty(cluster: Cluster, ending: DeletingCluster) -> bool:
    """Returns True if the cluster never had data, because its bootstrap never started or its restore never finished."""
    if any(volume.member and not volume.terminating for volume in ending.volumes):
        return False  # The RaftCluster was re-created without its status, and has not adopted its volumes yet.
    latch, restore = cluster.status.bootstrap, cluster.status.restore
    return latch is None or (beginning(cluster) is not None and (restore is None or restore.reason != "Restored"))


def _give_up(made: list[Backup]) -> Drop | None:
    """Returns a step that deletes an unfinished final RaftBackup, if there is one.

    If that RaftBackup were kept, it would start again as soon as a RaftCluster with the same name is created.
    """
    return next((Drop(one) for one in made if one.succeeded is None), None)


def _owners(view: ObservedBackups, cluster: Cluster, manager: str) -> Iterator[OwnClaim]:
    """Yields a step for each PVC whose owner reference must be added or removed."""
    goes = cluster.spec.storage.retention.when_deleted == "Delete" and cluster.spec.last_backup_to is None
    for volume in view.endings[cluster.name].volumes:
        if not pvc.ours(cluster, volume) or volume.terminating or owned(volume.manifest, cluster) == goes:
            continue
        manifest = pvc.marked(cluster, volume)
        if goes:  # This uses a separate field manager, because the cluster's reconciler may apply the old PVC manifest.
            meta = {key: volume.manifest["metadata"][key] for key in ("name", "namespace", "uid")}
            meta["ownerReferences"] = [names.owner(cluster.name, cluster.uid, controller=False)]
            manifest = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta}
        if manifest is not None:
            yield OwnClaim(manifest, manager)


def _next(made: list[Backup]) -> datetime:
    """Returns when to retry the final backup. `made` holds the earlier attempts, which must all have failed."""
    ended = moment(made[-1].status.completion_time) or made[-1].created
    return ended + min(LONGEST_WAIT, FIRST_WAIT * (1 << min(len(made) - 1, 10)))


def _outdated(made: list[Backup], cluster: Cluster) -> Drop | None:
    """Returns a step that deletes a stalled final RaftBackup, so that a corrected RaftBackup can replace it.

    This applies after a user has changed the destination or the ServiceAccount in the RaftCluster.
    """
    wanted = BackupSpec.model_validate(order(cluster)["spec"])
    stalled = (one for one in made if one.succeeded is None and one.message("Stalled"))
    return next((Drop(one) for one in stalled if one.spec.model_copy(update={"job": None}) != wanted), None)


def _take(made: list[Backup], cluster: Cluster, now: datetime) -> BackupStep | None:
    if any(one.succeeded is None for one in made) or (made and now < _next(made)):
        return None
    return Create(order(cluster, made[-1].uid if made else ""))


def order(cluster: Cluster, before: str = "") -> Manifest:
    """Returns the manifest of the final RaftBackup.

    The name is derived from the RaftCluster's UID and from `before`, the UID of the last failed attempt. Two operators
    therefore choose the same name, and only one RaftBackup is created.
    """
    wanted = cluster.spec.last_backup_to
    assert wanted is not None
    part = hashlib.sha256(f"{cluster.uid} {before}".encode()).hexdigest()[:6]
    spec = BackupSpec(
        cluster=ClusterName(name=cluster.name),
        destination=Destination(persistent_volume_claim=wanted.persistent_volume_claim, s3=wanted.s3),
        service_account_name=wanted.service_account_name,
    )
    return {
        "apiVersion": names.API_VERSION,
        "kind": names.BACKUP_KIND,
        "metadata": {
            "name": names.final_backup(cluster.name, part),
            "namespace": cluster.namespace,
            "labels": {"app.kubernetes.io/managed-by": names.MANAGER, names.FINAL_LABEL: cluster.uid},
        },
        "spec": spec.model_dump(mode="json", by_alias=True, exclude_none=True),
    }
