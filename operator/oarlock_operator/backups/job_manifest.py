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
from .store_mounts import of_store

USER = 65532
CONTAINER = "backup"
KEPT_SECONDS = 600
RESTORE_SECONDS = 24 * 3600
RESOURCES = {"requests": {"cpu": "200m", "memory": "128Mi"}, "limits": {"cpu": "500m", "memory": "384Mi"}}
SECURITY: dict[str, Any] = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
IDS = {"runAsUser": USER, "runAsGroup": USER, "fsGroup": USER, "fsGroupChangePolicy": "OnRootMismatch"}

AS_IN_A_POD = ("nodeSelector", "tolerations", "affinity", "priorityClassName", "imagePullSecrets")
AS_MEMBERS = {
    *("labels", "annotations", "node_selector", "tolerations", "priority_class_name", "image_pull_secrets"),
    *("security_context", "container_security_context"),
}


def job(view: ObservedBackups, backup: Backup, order: JobOrder, image: str) -> dict[str, Any]:
    """Returns the Job that takes, finds or deletes a backup."""
    spec = backup.spec
    made = _job(order, image, spec.service_account_name)
    made["metadata"] |= {
        "name": names.backup_job(backup.name, order.action),
        "namespace": backup.namespace,
        "ownerReferences": [names.owner(backup.name, backup.uid) | {"kind": names.BACKUP_KIND}],
    }
    made["spec"] |= {
        "backoffLimit": spec.backoff_limit,
        "activeDeadlineSeconds": spec.active_deadline_seconds,
        "podReplacementPolicy": "Failed",
    }
    for meta in (made["metadata"], made["spec"]["template"]["metadata"]):
        meta["labels"] = {**meta["labels"], names.BACKUP_LABEL: backup.name}
    _settle(made, order, _asked(inherited(view, backup)) | _asked(spec.job))
    return made


def restore_job(cluster: Cluster, order: JobOrder, image: str, account: str | None) -> dict[str, Any]:
    """Returns the Job that bootstraps a cluster from a backup."""
    made = _job(order, image, account)
    made["metadata"] |= {
        "name": names.restore_job(cluster.name),
        "namespace": cluster.namespace,
        "ownerReferences": [names.owner(cluster.name, cluster.uid)],
    }
    made["spec"] |= {"backoffLimit": 3, "activeDeadlineSeconds": RESTORE_SECONDS}
    _settle(made, order, _asked(_cluster_settings(cluster)))
    return made


def inherited(view: ObservedBackups, backup: Backup) -> JobSettings:
    """Returns the Job settings that a RaftBackup inherits from its RaftCluster and its RaftBackupSchedule.

    The operator saves these settings in an annotation of the RaftBackup. If the cluster or the schedule is gone, the
    saved settings are used.
    """
    cluster = view.clusters.get(backup.spec.cluster.name)
    schedule = next((one for one in view.schedules if one.name == backup.schedule), None)
    asked = _asked(_cluster_settings(cluster) if cluster is not None else backup.remembered)
    if backup.schedule:
        asked |= _asked(schedule.spec.job if schedule is not None else backup.remembered)
    return JobSettings.model_validate(asked)


def _cluster_settings(cluster: Cluster) -> JobSettings:
    """Returns `spec.job`, with defaults from `spec.pod`.

    The Job inherits only the settings in `AS_MEMBERS`, which every Pod in a namespace usually needs.
    """
    pod = cluster.spec.pod
    shared = pod.model_dump(mode="json", by_alias=True, exclude_none=True, include=AS_MEMBERS) if pod else {}
    return JobSettings.model_validate(shared | _asked(cluster.spec.job))


def _asked(settings: JobSettings | None) -> dict[str, Any]:
    return settings.model_dump(mode="json", by_alias=True, exclude_none=True) if settings is not None else {}


def _settle(made: dict[str, Any], order: JobOrder, asked: dict[str, Any]) -> None:
    """Applies the Job settings to the manifest in place, and records their hash.

    The operator uses the hash to detect that the settings have changed. After such a change, the operator replaces a
    Job whose Pod is rejected or cannot start.
    """
    meta, spec = made["spec"]["template"]["metadata"], made["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    labels = {key: value for key, value in asked.get("labels", {}).items() if not key.startswith(f"{names.GROUP}/")}
    meta["labels"] = {**labels, **meta["labels"]}
    if asked.get("annotations"):
        meta["annotations"] = asked["annotations"]
    spec |= {field: asked[field] for field in AS_IN_A_POD if asked.get(field)}
    spec["securityContext"] = asked.get("securityContext", spec["securityContext"])
    container["securityContext"] = asked.get("containerSecurityContext", container["securityContext"])
    container["resources"] = asked.get("resources", container["resources"])
    if order.action == "restore" or (order.action == "take" and order.destination.s3 is not None):
        _provide_scratch(spec, asked.get("scratch", {}))
    ours = {one["name"] for one in container["env"]}
    container["env"] += [one for one in asked.get("env", ()) if one["name"] not in ours]
    digest = hashlib.sha256(json.dumps(asked, sort_keys=True).encode()).hexdigest()[:16]
    made["metadata"]["annotations"] = {names.JOB_ANNOTATION: digest}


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
    pod["volumes"] = [{"name": "tmp", **source} if one["name"] == "tmp" else one for one in pod["volumes"]]
    if scratch:
        container["env"].append({"name": SCRATCH_VARIABLE, "value": str(int(quantities.quantity(scratch["size"])))})


def _job(order: JobOrder, image: str, account: str | None) -> dict[str, Any]:
    labels = {
        "app.kubernetes.io/name": "oarlock-backup",
        "app.kubernetes.io/managed-by": names.MANAGER,
        names.BACKUP_OF_LABEL: order.cluster,
    }
    volumes, mounts, environment = _files(order)
    # The kubelet expands `$(NAME)` and `$$` in a variable, so each `$` is written as a JSON escape.
    told = order.model_dump_json(exclude_defaults=True).replace("$", r"\u0024")
    here = {"name": NAMESPACE_VARIABLE, "valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}}
    container = {
        "name": CONTAINER,
        "image": image,
        "command": ["python3", "-m", "oarlock_operator.backups"],
        "env": [{"name": ORDER_VARIABLE, "value": told}, here, *environment],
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
            "ttlSecondsAfterFinished": KEPT_SECONDS,
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }


def _files(order: JobOrder) -> tuple[list[Any], list[Any], list[Any]]:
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
    store_volumes, store_mounts, environment = of_store(destination, read_only=read_only)
    return volumes + store_volumes, mounts + store_mounts, environment
