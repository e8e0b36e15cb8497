"""Plans the final backup, which is taken before a RaftCluster is deleted (`spec.finalBackup`). This module is pure.

* The RaftCluster has a finalizer only while its spec requires a final backup. While the deletion waits for that
  backup, the operator keeps managing the cluster. A broken or hibernated cluster can therefore still be repaired or
  resumed, so that the backup can be taken.
* The spec may ask for the PVCs to be deleted with the RaftCluster. In that case, the operator waits until the backup
  exists, and only then makes the RaftCluster the owner of the PVCs. After that, it removes the finalizer.
* If the final backup can no longer be taken, or is unchecked, the PVCs are kept regardless of the spec.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta

from oarlock.cluster.copy_time import copy_seconds

from .. import names
from ..api.backup import BackupSpec, ClusterName
from ..api.base import Manifest
from ..api.common_metadata import with_common
from ..api.status import FinalBackupStatus
from ..quantities import evaluate_quantity
from ..resources import pvc
from ..resources.common import is_owned
from ..state.observed import Cluster
from .observed_state import Backup, DeletingCluster, ObservedBackups, find_pending_restore, parse_timestamp
from .plan import BackupStep, CreateObject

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
class ReleaseCluster:
    """Remove the finalizer that keeps the RaftCluster until its final backup exists.

    `warning` is set if a user may be expecting a verified final backup, but none was taken. The operator posts
    the warning as an Event.
    """

    cluster: Cluster
    warning: str = ""


@dataclass(frozen=True, slots=True)
class DeleteBackup:
    """Delete an unfinished RaftBackup.

    Its partial files are left in the backup store, so that the deletion succeeds even if the store is unreachable.
    """

    backup: Backup


FinalStep = BackupStep | DeleteBackup | HoldCluster | OwnClaim | ReleaseCluster


def has_finalizer(cluster: Cluster) -> bool:
    return names.FINAL_FINALIZER in cluster.finalizers


def plan_step(view: ObservedBackups, cluster: Cluster, now: datetime) -> FinalStep | None:
    desired = cluster.spec.required_final_destination is not None
    if not cluster.deleting:
        if cluster.paused or desired == has_finalizer(cluster):
            return None
        return HoldCluster(cluster) if desired else ReleaseCluster(cluster)
    if not has_finalizer(cluster):
        return None
    backups, ending = _list_final_backups(view, cluster), view.deleting_clusters[cluster.name]
    if ending.orphaned:
        return _abandon_backup(backups) or ReleaseCluster(cluster)
    if not desired or _has_verified_backup(backups) or _never_had_data(cluster, ending):
        as_asked = cluster.with_spec(final_backup="None")
        return (
            _abandon_backup(backups)
            or next(_update_claim_owners(view, as_asked, names.FINAL_MANAGER), None)
            or ReleaseCluster(cluster)
        )
    if any(backup.unchecked for backup in backups):
        retention_note = (
            "The final backup is stored but could not be checked, so the cluster's PVCs and their data are kept."
        )
        return next(_update_claim_owners(view, cluster, names.MANAGER), None) or ReleaseCluster(cluster, retention_note)
    if not ending.pods:
        stay = "The cluster's Pods were deleted before its final backup was taken, so its PVCs and their data are kept."
        return (
            _abandon_backup(backups)
            or next(_update_claim_owners(view, cluster, names.MANAGER), None)
            or ReleaseCluster(cluster, stay)
        )
    return _delete_outdated_backup(backups, cluster) or _start_backup(backups, cluster, now)


def build_status(view: ObservedBackups, cluster: Cluster) -> FinalBackupStatus | None:
    """Returns the status of the final backup, or None if no deletion is waiting for one."""
    if not cluster.deleting or not has_finalizer(cluster) or cluster.spec.required_final_destination is None:
        return None
    backups = _list_final_backups(view, cluster)
    last = next((backup for backup in backups if backup.succeeded is not False), backups[-1] if backups else None)
    without = "To delete the RaftCluster without a final backup, set spec.finalBackup to None."
    if last is None and (why := view.rejections.get(f"RaftBackup/{build_final_backup(cluster)['metadata']['name']}")):
        return FinalBackupStatus(
            reason="JobStalled", message=f"Kubernetes rejected the final RaftBackup: {why.rstrip('.')}. {without}"
        )
    if last is None:
        return FinalBackupStatus(reason="Waiting", message="The final backup is about to start.")
    message = last.message("Succeeded") or "The backup is about to start."
    if last.unchecked:
        return FinalBackupStatus(reason="Unchecked", message=f"RaftBackup {last.name}: {message}", name=last.name)
    if last.succeeded:
        return FinalBackupStatus(reason="Verified", message=f"RaftBackup {last.name}: {message}", name=last.name)
    if last.succeeded is False:
        at = f"{_compute_retry_time(backups):%Y-%m-%dT%H:%M:%SZ}"
        again = f"The next attempt starts at {at}, or as soon as you delete the failed RaftBackup."
        return FinalBackupStatus(
            reason="Failed",
            message=f"RaftBackup {last.name} did not succeed. {message} {again} {without}",
            name=last.name,
        )
    reason = "JobStalled" if last.message("Stalled") else "Waiting"
    if cluster.spec.hibernated:
        message = "The cluster is hibernated, so the backup will be taken once spec.hibernated is false."
    return FinalBackupStatus(
        reason="Hibernated" if cluster.spec.hibernated else reason,
        message=(
            f"The RaftCluster will be deleted once its final backup exists. RaftBackup {last.name}: {message} {without}"
        ),
        name=last.name,
    )


def _list_final_backups(view: ObservedBackups, cluster: Cluster) -> list[Backup]:
    """Returns the cluster's final RaftBackups, oldest first."""
    backups = [backup for backup in view.backups if backup.final_of_cluster == cluster.uid and not backup.deleting]
    return sorted(backups, key=lambda backup: (backup.created, backup.name))


def _has_verified_backup(backups: list[Backup]) -> bool:
    return any(backup.verified for backup in backups)


def _never_had_data(cluster: Cluster, ending: DeletingCluster) -> bool:
    """Returns True if the cluster never had data, because its bootstrap never started or its restore never finished."""
    if any(volume.member and not volume.terminating for volume in ending.volumes):
        return False  # The RaftCluster was re-created without its status, and has not adopted its volumes yet.
    bootstrap, restore = cluster.status.bootstrap, cluster.status.restore
    return bootstrap is None or (
        find_pending_restore(cluster) is not None and (restore is None or restore.reason != "Restored")
    )


def _abandon_backup(backups: list[Backup]) -> DeleteBackup | None:
    """Returns a step that deletes an unfinished final RaftBackup, if there is one.

    If that RaftBackup were kept, it would start again as soon as a RaftCluster with the same name is created.
    """
    return next((DeleteBackup(backup) for backup in backups if backup.succeeded is None), None)


def _update_claim_owners(view: ObservedBackups, cluster: Cluster, manager: str) -> Iterator[OwnClaim]:
    """Yields a step for each PVC whose owner reference must be added or removed."""
    deletes_claims = (
        cluster.spec.storage.retention.when_deleted == "Delete" and cluster.spec.required_final_destination is None
    )
    for volume in view.deleting_clusters[cluster.name].volumes:
        if (
            not pvc.is_managed(cluster, volume)
            or volume.terminating
            or is_owned(volume.manifest, cluster) == deletes_claims
        ):
            continue
        manifest = pvc.build_metadata_patch(cluster, volume)
        # This uses a separate field manager, because the cluster's reconciler may apply the old PVC manifest.
        if deletes_claims:
            meta = {key: volume.manifest["metadata"][key] for key in ("name", "namespace", "uid")}
            meta["ownerReferences"] = [names.owner(cluster.name, cluster.uid, controller=False)]
            manifest = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta}
        if manifest is not None:
            yield OwnClaim(manifest, manager)


def _compute_retry_time(backups: list[Backup]) -> datetime:
    """Returns when to retry the final backup. `backups` holds the earlier attempts, which must all have failed."""
    ended = parse_timestamp(backups[-1].status.completion_time) or backups[-1].created
    return ended + min(LONGEST_WAIT, FIRST_WAIT * (1 << min(len(backups) - 1, 10)))


def _delete_outdated_backup(backups: list[Backup], cluster: Cluster) -> DeleteBackup | None:
    """Returns a step that deletes a stalled final RaftBackup, so that a corrected RaftBackup can replace it.

    This applies after a user has changed the destination or the ServiceAccount in the RaftCluster.
    """
    desired = BackupSpec.model_validate(build_final_backup(cluster)["spec"])
    stalled = (backup for backup in backups if backup.succeeded is None and backup.message("Stalled"))
    return next(
        (DeleteBackup(backup) for backup in stalled if backup.spec.model_copy(update={"job": None}) != desired), None
    )


def _start_backup(backups: list[Backup], cluster: Cluster, now: datetime) -> BackupStep | None:
    if any(backup.succeeded is None for backup in backups) or (backups and now < _compute_retry_time(backups)):
        return None
    return CreateObject(build_final_backup(cluster, backups[-1].uid if backups else ""))


def _choose_deadline_seconds(cluster: Cluster) -> int:
    """Returns between an hour and a week. A state that can be copied takes at most half of its volume."""
    seconds = copy_seconds(int(evaluate_quantity(cluster.spec.storage.size)) // 2)
    return min(max(3600, int(seconds)), 7 * 24 * 3600)


def build_final_backup(cluster: Cluster, before: str = "") -> Manifest:
    """Returns the manifest of the final RaftBackup.

    The name is derived from the RaftCluster's UID and from `before`, the UID of the last failed attempt. Two operators
    therefore choose the same name, and only one RaftBackup is created.
    """
    desired = cluster.spec.required_final_destination
    assert desired is not None
    part = hashlib.sha256(f"{cluster.uid} {before}".encode()).hexdigest()[:6]
    spec = BackupSpec(
        cluster=ClusterName(name=cluster.name),
        destination=desired.as_destination(),
        service_account_name=desired.service_account_name,
        active_deadline_seconds=_choose_deadline_seconds(cluster),
    )
    meta = {
        "name": names.final_backup(cluster.name, part),
        "namespace": cluster.namespace,
        "labels": {"app.kubernetes.io/managed-by": names.MANAGER, names.FINAL_LABEL: cluster.uid},
    }
    return {
        "apiVersion": names.API_VERSION,
        "kind": names.BACKUP_KIND,
        "metadata": with_common(meta, cluster.spec.common_metadata),
        "spec": spec.model_dump(mode="json", by_alias=True, exclude_none=True),
    }
