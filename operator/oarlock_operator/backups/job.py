"""The Job of a backup: one pod with the operator's image, and no rights in Kubernetes at all. Pure.

* It has none of the labels by which a Service, a disruption budget or a StatefulSet finds members.
* It sees the cluster's token and whom its members trust, and no key.
* A second pod begins only when the first has ended. One on a Node that was only cut off could otherwise go on, and each
  delete what the other has just read back.
* A Job that has ended is deleted by Kubernetes after a while. Whoever missed its last words makes it again: the program
  finds what is stored.
"""

from __future__ import annotations

from typing import Any

from .. import names
from ..resources.secret import TOKEN
from ..world import Cluster
from .order import CLAIM, ORDER_VARIABLE, S3_SECRET, SECRETS, Order
from .view import Backup

USER = 65532
KEPT_SECONDS = 600
S3_KEYS = {"AWS_ACCESS_KEY_ID": False, "AWS_SECRET_ACCESS_KEY": False, "AWS_SESSION_TOKEN": True}  # whether optional


AS_MEMBERS = ("nodeSelector", "tolerations", "priorityClassName", "imagePullSecrets", "securityContext")
RESTORE_SECONDS = 24 * 3600


def job(backup: Backup, order: Order, image: str, cluster: Cluster | None) -> dict[str, Any]:
    """That takes a backup, or deletes what is stored. `cluster` may be gone."""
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
    _settle(made["spec"]["template"], cluster)
    return made


def restore_job(cluster: Cluster, order: Order, image: str, account: str | None) -> dict[str, Any]:
    """That begins a cluster with a backup."""
    made = _job(order, image, account)
    made["metadata"] |= {
        "name": names.restore_job(cluster.name),
        "namespace": cluster.namespace,
        "ownerReferences": [names.owner(cluster.name, cluster.uid)],
    }
    made["spec"] |= {"backoffLimit": 3, "activeDeadlineSeconds": RESTORE_SECONDS}
    _settle(made["spec"]["template"], cluster)
    return made


def _settle(template: dict[str, Any], cluster: Cluster | None) -> None:
    """What `spec.pod` says of where members may run, and of what is asked of every pod there, holds for this one."""
    if cluster is None or cluster.spec.pod is None:
        return
    asked = cluster.spec.pod.model_dump(mode="json", by_alias=True, exclude_none=True)
    meta, spec = template["metadata"], template["spec"]
    meta["labels"] = {**asked.get("labels", {}), **meta["labels"]}
    if asked.get("annotations"):
        meta["annotations"] = asked["annotations"]
    spec |= {field: asked[field] for field in AS_MEMBERS if asked.get(field)}
    if "containerSecurityContext" in asked:
        spec["containers"][0]["securityContext"] = asked["containerSecurityContext"]


def _job(order: Order, image: str, account: str | None) -> dict[str, Any]:
    labels = {
        "app.kubernetes.io/name": "oarlock-backup",
        "app.kubernetes.io/managed-by": names.MANAGER,
        names.BACKUP_OF_LABEL: order.cluster,
    }
    volumes, mounts, environment = _files(order)
    container = {
        "name": "backup",
        "image": image,
        "command": ["python3", "-m", "oarlock_operator.backups"],
        "env": [{"name": ORDER_VARIABLE, "value": order.model_dump_json(exclude_defaults=True)}, *environment],
        "ports": [{"name": "progress", "containerPort": names.PROGRESS_PORT, "protocol": "TCP"}],
        "resources": {"requests": {"cpu": "50m", "memory": "128Mi"}, "limits": {"memory": "512Mi"}},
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
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": USER,
            "runAsGroup": USER,
            "fsGroup": USER,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": {"type": "RuntimeDefault"},
        },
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


def _files(order: Order) -> tuple[list[Any], list[Any], list[Any]]:
    """Volumes, where they are mounted, and environment."""
    destination, cluster = order.destination, order.cluster
    volumes: list[dict[str, Any]] = [{"name": "tmp", "emptyDir": {}}]
    mounts: list[dict[str, Any]] = [{"name": "tmp", "mountPath": "/tmp"}]
    environment: list[dict[str, Any]] = []
    if order.action in ("take", "restore"):
        token = {"name": names.admin_secret(cluster), "items": [{"key": TOKEN, "path": "token"}]}
        trusted = {
            "name": names.certificate_secret(cluster),
            "items": [{"key": "ca.crt", "path": "ca.crt"}],
            "optional": True,
        }
        volumes.append({"name": "cluster", "projected": {"sources": [{"secret": token}, {"secret": trusted}]}})
        mounts.append({"name": "cluster", "mountPath": SECRETS, "readOnly": True})
    if destination.persistent_volume_claim is not None:
        claim = {"claimName": destination.persistent_volume_claim.claim_name}
        volumes.append({"name": "backups", "persistentVolumeClaim": claim})
        mounts.append({"name": "backups", "mountPath": CLAIM, "readOnly": order.action not in ("take", "delete")})
    if destination.s3 is not None and (secret := destination.s3.credentials_secret_name) is not None:
        environment = [
            {"name": key, "valueFrom": {"secretKeyRef": {"name": secret, "key": key, "optional": optional}}}
            for key, optional in S3_KEYS.items()
        ]
        authority = {"secretName": secret, "items": [{"key": "ca.crt", "path": "ca.crt"}], "optional": True}
        volumes.append({"name": "s3", "secret": authority})
        mounts.append({"name": "s3", "mountPath": S3_SECRET, "readOnly": True})
    return volumes, mounts, environment
