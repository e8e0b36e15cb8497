"""Builds the Jobs that take, find, delete and restore backups. This module is pure.

Each Job runs one Pod with the operator's image and without any Kubernetes permissions.

* The Pod has none of the labels that Services, PodDisruptionBudgets and StatefulSets use to select members.
* The Pod can read the cluster's admin token and CA certificate, but no private key.
* A backup's replacement Pod starts only after the previous Pod has terminated, because a Pod on an unreachable Node
  may still be running. If two Pods ran at the same time, each could delete the files that the other Pod has just
  verified.
* Kubernetes deletes a finished Job after a while. If the operator has missed the result, it creates the Job again. The
  new Job then finds the backup that is already stored.
"""

from __future__ import annotations

import hashlib
import json
from typing import Any

from .. import names, quantities
from ..api.job import JobSettings
from ..resources.admin_secret import TOKEN
from ..state.observed import Cluster
from .job_protocol import EPHEMERAL_VARIABLE, NAMESPACE_VARIABLE, ORDER_VARIABLE, SCRATCH_VARIABLE, SECRETS, JobOrder
from .observed_state import Backup, ObservedBackups
from .store_mounts import build_store_mounts

USER = 65532
CONTAINER = "backup"
FINISHED_TTL_SECONDS = 600
RESTORE_SECONDS = 24 * 3600
RESOURCES = {"requests": {"cpu": "200m", "memory": "128Mi"}, "limits": {"cpu": "500m", "memory": "384Mi"}}
SECURITY: dict[str, Any] = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
IDS = {"runAsUser": USER, "runAsGroup": USER, "fsGroup": USER, "fsGroupChangePolicy": "OnRootMismatch"}

POD_SPEC_FIELDS = ("nodeSelector", "tolerations", "affinity", "priorityClassName", "imagePullSecrets")
INHERITED_FIELDS = {
    *("labels", "annotations", "node_selector", "tolerations", "priority_class_name", "image_pull_secrets"),
    *("security_context", "container_security_context"),
}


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
    _apply_settings(manifest, order, _dump_settings(inherit_settings(view, backup)) | _dump_settings(spec.job))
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
    _apply_settings(manifest, order, _dump_settings(_cluster_settings(cluster)))
    manifest["metadata"]["annotations"][names.ACCOUNT_ANNOTATION] = account or ""
    return manifest


def inherit_settings(view: ObservedBackups, backup: Backup) -> JobSettings:
    """Returns the Job settings that a RaftBackup inherits from its RaftCluster and its RaftBackupSchedule.

    The operator saves these settings in an annotation of the RaftBackup. If the cluster or the schedule is gone, the
    saved settings are used.
    """
    cluster = view.clusters.get(backup.spec.cluster.name)
    schedule = next((schedule for schedule in view.schedules if schedule.name == backup.schedule), None)
    job_settings = _dump_settings(_cluster_settings(cluster) if cluster is not None else backup.remembered)
    if backup.schedule:
        job_settings |= _dump_settings(schedule.spec.job if schedule is not None else backup.remembered)
    return JobSettings.model_validate(job_settings)


def _cluster_settings(cluster: Cluster) -> JobSettings:
    """Returns `spec.job`, with defaults from `spec.pod`.

    The Job inherits only the settings in `INHERITED_FIELDS`, which every Pod in a namespace usually needs.
    """
    pod = cluster.spec.pod
    shared = pod.model_dump(mode="json", by_alias=True, exclude_none=True, include=INHERITED_FIELDS) if pod else {}
    return JobSettings.model_validate(shared | _dump_settings(cluster.spec.job))


def _dump_settings(settings: JobSettings | None) -> dict[str, Any]:
    return settings.model_dump(mode="json", by_alias=True, exclude_none=True) if settings is not None else {}


def _apply_settings(manifest: dict[str, Any], order: JobOrder, job_settings: dict[str, Any]) -> None:
    """Applies the Job settings to the manifest in place, and records their hash.

    The operator uses the hash to detect that the settings have changed. After such a change, the operator replaces a
    Job whose Pod is rejected or cannot start.
    """
    meta, spec = manifest["spec"]["template"]["metadata"], manifest["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    labels = {
        key: value for key, value in job_settings.get("labels", {}).items() if not key.startswith(f"{names.GROUP}/")
    }
    meta["labels"] = {**labels, **meta["labels"]}
    if job_settings.get("annotations"):
        meta["annotations"] = job_settings["annotations"]
    spec |= {field: job_settings[field] for field in POD_SPEC_FIELDS if job_settings.get(field)}
    spec["securityContext"] = job_settings.get("securityContext", spec["securityContext"])
    container["securityContext"] = job_settings.get("containerSecurityContext", container["securityContext"])
    container["resources"] = job_settings.get("resources", container["resources"])
    if order.action == "restore" or (order.action == "take" and order.destination.s3 is not None):
        _provide_scratch(spec, job_settings.get("scratch", {}))
    reserved_names = {variable["name"] for variable in container["env"]}
    container["env"] += [variable for variable in job_settings.get("env", ()) if variable["name"] not in reserved_names]
    digest = hashlib.sha256(json.dumps(job_settings, sort_keys=True).encode()).hexdigest()[:16]
    manifest["metadata"]["annotations"] = {names.JOB_ANNOTATION: digest}


def _provide_scratch(pod: dict[str, Any], scratch: dict[str, Any]) -> None:
    """Sets the volume of the Pod's temporary directory, and passes the size of that volume to the program.

    The program must know the limits of an emptyDir in advance. A write beyond them succeeds, and the kubelet then
    evicts the Pod.
    """
    (container,) = pod["containers"]
    source: dict[str, Any] = {"emptyDir": {"sizeLimit": scratch["size"]} if scratch else {}}
    if "storageClassName" in scratch:
        claim = {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": scratch["storageClassName"],
            "resources": {"requests": {"storage": scratch["size"]}},
        }
        source = {"ephemeral": {"volumeClaimTemplate": {"spec": claim}}}
    else:  # This reference also reveals a limit that comes from a LimitRange.
        limit = {"resourceFieldRef": {"resource": "limits.ephemeral-storage"}}
        container["env"].append({"name": EPHEMERAL_VARIABLE, "valueFrom": limit})
    pod["volumes"] = [{"name": "tmp", **source} if volume["name"] == "tmp" else volume for volume in pod["volumes"]]
    if scratch:
        container["env"].append(
            {"name": SCRATCH_VARIABLE, "value": str(int(quantities.evaluate_quantity(scratch["size"])))}
        )


def _build_job(order: JobOrder, image: str, account: str | None) -> dict[str, Any]:
    labels = {
        "app.kubernetes.io/name": "oarlock-backup",
        "app.kubernetes.io/managed-by": names.MANAGER,
        names.BACKUP_OF_LABEL: order.cluster,
    }
    volumes, mounts, environment = _build_mounts(order)
    # The kubelet expands `$(NAME)` and `$$` in a variable, so each `$` is written as a JSON escape.
    order_json = order.model_dump_json(exclude_defaults=True).replace("$", r"\u0024")
    namespace_variable = {"name": NAMESPACE_VARIABLE, "valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}}
    container = {
        "name": CONTAINER,
        "image": image,
        "command": ["python3", "-m", "oarlock_operator.backups"],
        "env": [{"name": ORDER_VARIABLE, "value": order_json}, namespace_variable, *environment],
        "ports": [{"name": "progress", "containerPort": names.PROGRESS_PORT, "protocol": "TCP"}],
        "resources": RESOURCES,
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "volumeMounts": mounts,
    }
    pod: dict[str, Any] = {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 30,
        "securityContext": SECURITY | IDS,
        "containers": [container],
        "volumes": volumes,
    }
    if account is not None:
        pod["serviceAccountName"] = account
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"labels": labels},
        "spec": {
            "ttlSecondsAfterFinished": FINISHED_TTL_SECONDS,
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }


def _build_mounts(order: JobOrder) -> tuple[list[Any], list[Any], list[Any]]:
    """Returns the Pod's volumes, and the container's mounts and environment variables."""
    destination, cluster = order.destination, order.cluster
    volumes: list[dict[str, Any]] = [{"name": "tmp", "emptyDir": {}}]
    mounts: list[dict[str, Any]] = [{"name": "tmp", "mountPath": "/tmp"}]
    if order.action in ("take", "restore"):
        token = {"name": names.admin_secret(cluster), "items": [{"key": TOKEN, "path": "token"}]}
        trusted = {
            "name": names.certificate_secret(cluster),
            "items": [{"key": "ca.crt", "path": "ca.crt"}],
            "optional": True,
        }
        volumes.append({"name": "cluster", "projected": {"sources": [{"secret": token}, {"secret": trusted}]}})
        mounts.append({"name": "cluster", "mountPath": SECRETS, "readOnly": True})
    read_only = order.action not in ("take", "delete")
    store_volumes, store_mounts, environment = build_store_mounts(destination, read_only=read_only)
    return volumes + store_volumes, mounts + store_mounts, environment
