"""Builds the Jobs that take, find, delete and restore backups. This module is pure.

Each Job runs one Pod with the operator's image and without any Kubernetes permissions.

* The Pod has none of the labels that Services, PodDisruptionBudgets and StatefulSets use to select members.
* The Pod can read the cluster token and CA certificate, but no private key.
* A backup's replacement Pod starts only after the previous Pod has terminated, because a Pod on an unreachable Node
  may still be running. If two Pods ran at the same time, each could delete the files that the other Pod has just
  verified.
* Kubernetes deletes a finished Job after a while. If the operator has missed the result, it creates the Job again. The
  new Job then finds the backup that is already stored.
"""

import hashlib
import json
from typing import Any

from ... import names, quantities
from ...api.common_metadata import read_common, with_common
from ...api.job import InheritedSettings
from ...state.observed import Cluster
from ..job_protocol import ORDER_VARIABLE, SCRATCH_VARIABLE, JobOrder
from ..observed_state import Backup, ObservedBackups
from . import pod as job_pod
from .pod import cluster_settings, dump_settings

FINISHED_TTL_SECONDS = 600
RESTORE_SECONDS = 24 * 3600


def build_backup_job(view: ObservedBackups, backup: Backup, order: JobOrder, image: str) -> dict[str, Any]:
    """Returns the Job that takes, finds or deletes a backup."""
    spec = backup.spec
    manifest = _build_job(order, image, spec.service_account_name)
    manifest["metadata"] |= {
        "name": names.backup_job(backup.name, order.action),
        "namespace": backup.namespace,
        "ownerReferences": [names.owner(backup.name, backup.uid) | {"kind": names.BACKUP_KIND}],
    }
    manifest["spec"] |= {
        "backoffLimit": spec.backoff_limit,
        "activeDeadlineSeconds": spec.active_deadline_seconds,
        "podReplacementPolicy": "Failed",
    }
    for meta in (manifest["metadata"], manifest["spec"]["template"]["metadata"]):
        meta["labels"] = {**meta["labels"], names.BACKUP_LABEL: backup.name}
    _apply_settings(manifest, order, dump_settings(inherit_settings(view, backup)) | dump_settings(spec.job))
    return manifest


def build_restore_job(cluster: Cluster, order: JobOrder, image: str, account: str | None) -> dict[str, Any]:
    """Returns the Job that bootstraps a cluster from a backup."""
    manifest = _build_job(order, image, account)
    manifest["metadata"] |= {
        "name": names.restore_job(cluster.name),
        "namespace": cluster.namespace,
        "ownerReferences": [names.owner(cluster.name, cluster.uid)],
    }
    manifest["spec"] |= {"backoffLimit": 3, "activeDeadlineSeconds": RESTORE_SECONDS}
    _apply_settings(manifest, order, dump_settings(cluster_settings(cluster.spec)))
    manifest["metadata"]["annotations"][names.ACCOUNT_ANNOTATION] = account or ""
    return manifest


def inherit_settings(view: ObservedBackups, backup: Backup) -> InheritedSettings:
    """Returns the Job settings that a RaftBackup inherits from its RaftCluster and its RaftBackupSchedule.

    The operator saves these settings in an annotation of the RaftBackup. If the cluster or the schedule is gone, the
    saved settings are used.
    """
    cluster = view.clusters.get(backup.spec.cluster.name)
    schedule = next((schedule for schedule in view.schedules if schedule.name == backup.schedule), None)
    job_settings = dump_settings(cluster_settings(cluster.spec) if cluster is not None else backup.remembered)
    if backup.schedule:
        job_settings |= dump_settings(schedule.spec.job if schedule is not None else backup.remembered)
    if cluster is not None:
        job_settings |= job_pod.dump_common(cluster.spec)
    return InheritedSettings.model_validate(job_settings)


def _apply_settings(manifest: dict[str, Any], order: JobOrder, job_settings: dict[str, Any]) -> None:
    """Applies the Job settings to the manifest in place, and records their hash.

    The operator uses the hash to detect that the settings have changed. After such a change, the operator replaces a
    Job whose Pod is rejected or cannot start.
    """
    is_remote = order.destination.persistent_volume_claim is None
    with_scratch = order.action == "restore" or (order.action == "take" and is_remote)
    job_pod.apply_settings(manifest["spec"]["template"], job_settings, with_scratch=with_scratch)
    if with_scratch and "scratch" in job_settings:
        size_bytes = int(quantities.evaluate_quantity(job_settings["scratch"]["size"]))
        (container,) = manifest["spec"]["template"]["spec"]["containers"]
        container["env"].append({"name": SCRATCH_VARIABLE, "value": str(size_bytes)})
    digest = hashlib.sha256(json.dumps(job_settings, sort_keys=True).encode()).hexdigest()[:16]
    manifest["metadata"]["annotations"] = {names.JOB_ANNOTATION: digest}
    manifest["metadata"] = with_common(manifest["metadata"], read_common(job_settings))


def _build_job(order: JobOrder, image: str, account: str | None) -> dict[str, Any]:
    read_only = order.action not in ("take", "delete")
    template = job_pod.build_template(order.cluster, order.destination, image, account, read_only=read_only)
    (container,) = template["spec"]["containers"]
    order_json = job_pod.escape_json(order.model_dump_json(exclude_defaults=True))
    container |= {
        "command": ["python3", "-m", "oarlock_operator.backups"],
        "env": [{"name": ORDER_VARIABLE, "value": order_json}, *container["env"]],
        "ports": [{"name": "progress", "containerPort": names.PROGRESS_PORT, "protocol": "TCP"}],
    }
    if order.action in ("take", "restore"):
        job_pod.mount_cluster_secrets(template["spec"], order.cluster)
    if order.target is not None:
        job_pod.prepare_archive_reader(template["spec"], order.destination, order.target)
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"labels": template["metadata"]["labels"]},
        "spec": {"ttlSecondsAfterFinished": FINISHED_TTL_SECONDS, "template": template},
    }
