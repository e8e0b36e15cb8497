"""The last backup of a RaftCluster, for which its deletion waits (`spec.finalBackup`). Pure.

* A finalizer holds the RaftCluster, and only while the spec asks for it. Meanwhile the cluster is managed as before: it
  is mended, or resumes, and can then be backed up.
* A claim that goes with the RaftCluster gets its owner after the backup exists, and before the finalizer is taken away.
* Where nothing can be backed up any more, the claims stay, whatever the spec says.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta

from .. import names
from ..api.backup import BackupSpec, ClusterName
from ..api.destination import Destination
from ..api.status import FinalBackupStatus
from ..resources import pvc
from ..resources.common import owned
from ..state.observed import Cluster, Manifest
from .observed_state import Backup, DeletingCluster, ObservedBackups, beginning, moment
from .plan import BackupStep, Create

FIRST_WAIT, LONGEST_WAIT = timedelta(minutes=10), timedelta(hours=6)  # after a failure; it doubles with each


@dataclass(frozen=True, slots=True)
class HoldCluster:
    """It stays until it has had its last backup."""

    cluster: Cluster


@dataclass(frozen=True, slots=True)
class OwnClaim:
    """Kubernetes deletes this claim with the RaftCluster; or, without an owner in the manifest, does not."""

    manifest: Manifest
    manager: str


@dataclass(frozen=True, slots=True)
class LetGo:
    """`warning`: what people are told, where there is no backup and they may think that there is one."""

    cluster: Cluster
    warning: str = ""


@dataclass(frozen=True, slots=True)
class Drop:
    """Delete the RaftBackup. What it has stored stays, and is no backup: that needs no storage that answers."""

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
    if not ending.pods:
        stay = "Its pods were gone before its last backup was taken. The volume claims are kept, with their data."
        return _give_up(made) or next(_owners(view, cluster, names.MANAGER), None) or LetGo(cluster, stay)
    return _outdated(made, cluster) or _take(made, cluster, now)


def status(view: ObservedBackups, cluster: Cluster) -> FinalBackupStatus | None:
    """None where nothing is waited for."""
    if not cluster.deleting or not held(cluster) or cluster.spec.last_backup_to is None:
        return None
    made = _made(view, cluster)
    last = next((one for one in made if one.succeeded is not False), made[-1] if made else None)
    without = "To delete the RaftCluster without it, set spec.finalBackup to None."
    if last is None and (why := view.rejections.get(f"RaftBackup/{order(cluster)['metadata']['name']}")):
        return FinalBackupStatus(
            reason="JobStalled", message=f"Kubernetes refuses to create the final backup: {why.rstrip('.')}. {without}"
        )
    if last is None:
        return FinalBackupStatus(reason="Waiting", message="The last backup is about to begin.")
    said = last.message("Succeeded") or "It is about to begin."
    if last.succeeded:
        return FinalBackupStatus(reason="Verified", message=f"RaftBackup {last.name}: {said}", name=last.name)
    if last.succeeded is False:
        at = f"{_next(made):%Y-%m-%dT%H:%M:%SZ}"
        again = f"The next one begins at {at}, or when you delete this one."
        return FinalBackupStatus(
            reason="Failed", message=f"RaftBackup {last.name} has failed: {said} {again} {without}", name=last.name
        )
    reason = "JobStalled" if last.message("Stalled") else "Waiting"
    if cluster.spec.hibernated:
        said = "The cluster hibernates: it is taken once spec.hibernated is false."
    return FinalBackupStatus(
        reason="Hibernated" if cluster.spec.hibernated else reason,
        message=f"The RaftCluster is deleted once its last backup exists. RaftBackup {last.name}: {said} {without}",
        name=last.name,
    )


def _made(view: ObservedBackups, cluster: Cluster) -> list[Backup]:
    """In the order in which they were begun."""
    mine = [one for one in view.backups if one.last_of == cluster.uid and not one.deleting]
    return sorted(mine, key=lambda one: (one.created, one.name))


def _verified(made: list[Backup]) -> bool:
    return any(one.succeeded for one in made)


def _empty(cluster: Cluster, ending: DeletingCluster) -> bool:
    """Was there never anything in it? Nobody was chosen to begin, or the backup that it was to begin with is not in."""
    if any(volume.member and not volume.terminating for volume in ending.volumes):
        return False  # The RaftCluster was re-created without its status, and has not adopted its volumes yet.
    latch, restore = cluster.status.bootstrap, cluster.status.restore
    return latch is None or (beginning(cluster) is not None and (restore is None or restore.reason != "Restored"))


def _give_up(made: list[Backup]) -> Drop | None:
    """What is still under way would begin anew with the next RaftCluster of this name."""
    return next((Drop(one) for one in made if one.succeeded is None), None)


def _owners(view: ObservedBackups, cluster: Cluster, manager: str) -> Iterator[OwnClaim]:
    """Of claims that have an owner and shall have none, or the other way round."""
    goes = cluster.spec.storage.retention.when_deleted == "Delete" and cluster.spec.last_backup_to is None
    for volume in view.endings[cluster.name].volumes:
        if not pvc.ours(cluster, volume) or volume.terminating or owned(volume.manifest, cluster) == goes:
            continue
        manifest = pvc.marked(cluster, volume)
        if goes:  # by a manager of its own: the loop of the cluster may just write this claim, too, as it was before
            meta = {key: volume.manifest["metadata"][key] for key in ("name", "namespace", "uid")}
            meta["ownerReferences"] = [names.owner(cluster.name, cluster.uid, controller=False)]
            manifest = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta}
        if manifest is not None:
            yield OwnClaim(manifest, manager)


def _next(made: list[Backup]) -> datetime:
    """When it is tried again, after all of these have failed."""
    ended = moment(made[-1].status.completion_time) or made[-1].created
    return ended + min(LONGEST_WAIT, FIRST_WAIT * (1 << min(len(made) - 1, 10)))


def _outdated(made: list[Backup], cluster: Cluster) -> Drop | None:
    """Replaces a stalled backup after its destination or ServiceAccount was corrected in the RaftCluster."""
    wanted = BackupSpec.model_validate(order(cluster)["spec"])
    stalled = (one for one in made if one.succeeded is None and one.message("Stalled"))
    return next((Drop(one) for one in stalled if one.spec.model_copy(update={"job": None}) != wanted), None)


def _take(made: list[Backup], cluster: Cluster, now: datetime) -> BackupStep | None:
    if any(one.succeeded is None for one in made) or (made and now < _next(made)):
        return None
    return Create(order(cluster, made[-1].uid if made else ""))


def order(cluster: Cluster, before: str = "") -> Manifest:
    """The RaftBackup. Its name follows from the one that failed before it: two operators begin the same."""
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
