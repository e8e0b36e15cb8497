"""Builds the Pods that use a store: those of the Jobs, of an archiver and of a rehearsal. This module is pure.

The Pods run the operator's image without any Kubernetes permissions. Functions that take a Pod change it in place.
"""

import hashlib
from typing import Any

from ... import names
from ...api.archive import RestoreTarget
from ...api.base import Manifest
from ...api.common_metadata import read_common, with_common
from ...api.destination import Destination
from ...api.job import InheritedSettings, JobSettings
from ...api.spec import Spec
from ..job_protocol import EPHEMERAL_VARIABLE, IDENTITY, NAMESPACE_VARIABLE, SECRETS
from .store_mounts import build_store_labels, build_store_mounts

USER = 65532
CONTAINER = "backup"
RESOURCES = {"requests": {"cpu": "200m", "memory": "128Mi"}, "limits": {"cpu": "500m", "memory": "384Mi"}}
SECURITY: dict[str, Any] = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
IDS = {"runAsUser": USER, "runAsGroup": USER, "fsGroup": USER, "fsGroupChangePolicy": "OnRootMismatch"}

POD_SPEC_FIELDS = ("nodeSelector", "tolerations", "affinity", "priorityClassName", "imagePullSecrets")
INHERITED_FIELDS = {
    *("labels", "annotations", "node_selector", "tolerations", "priority_class_name", "image_pull_secrets"),
    *("security_context", "container_security_context"),
}


def build_template(
    cluster: str, destination: Destination, image: str, account: str | None, *, read_only: bool = False
) -> Manifest:
    """Returns a Pod template with a temporary directory and access to the store, but without a command."""
    labels = {
        "app.kubernetes.io/name": "oarlock-backup",
        "app.kubernetes.io/managed-by": names.MANAGER,
        names.BACKUP_OF_LABEL: cluster,
        **build_store_labels(destination),
    }
    volumes, mounts, environment = build_store_mounts(destination, read_only=read_only)
    namespace_variable = {"name": NAMESPACE_VARIABLE, "valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}}
    container = {
        "name": CONTAINER,
        "image": image,
        "env": [namespace_variable, *environment],
        "resources": RESOURCES,
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "volumeMounts": mounts,
    }
    pod: Manifest = {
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
    mount_tmp(pod)
    return {"metadata": {"labels": labels}, "spec": pod}


def escape_json(text: str) -> str:
    """Writes each `$` as a JSON escape, because the kubelet expands `$(NAME)` and `$$` in variables and arguments."""
    return text.replace("$", r"\u0024")


def mount_tmp(pod: Manifest) -> None:
    pod["volumes"].insert(0, {"name": "tmp", "emptyDir": {}})
    pod["containers"][0]["volumeMounts"].insert(0, {"name": "tmp", "mountPath": "/tmp"})


def mount_cluster_secrets(pod: Manifest, cluster: str, *, with_client_token: bool = False) -> None:
    """Mounts the cluster token and CA certificate, but no private key."""
    secrets: list[Manifest] = [
        {"name": names.admin_secret(cluster), "items": [{"key": "token", "path": "token"}]},
        {"name": names.certificate_secret(cluster), "items": [{"key": "ca.crt", "path": "ca.crt"}], "optional": True},
    ]
    if with_client_token:
        items = [{"key": "token", "path": "client-token"}]
        secrets.append({"name": names.client_admin(cluster), "items": items, "optional": True})
    pod["volumes"].append({"name": "cluster", "projected": {"sources": [{"secret": secret} for secret in secrets]}})
    pod["containers"][0]["volumeMounts"].append({"name": "cluster", "mountPath": SECRETS, "readOnly": True})


def claim_labels(destination: Destination) -> dict[str, str]:
    """Returns the label of the archivers that use this PVC. A PVC's name may be too long for a label."""
    claim = destination.persistent_volume_claim
    return {names.ARCHIVE_CLAIM_LABEL: hashlib.sha256(claim.claim_name.encode()).hexdigest()[:16]} if claim else {}


def prepare_archive_reader(pod: Manifest, destination: Destination, target: RestoreTarget | None) -> None:
    """Mounts the private keys, and prefers the archiver's Node, to which a ReadWriteOnce volume is attached."""
    if labels := claim_labels(destination):
        term = {"labelSelector": {"matchLabels": labels}, "topologyKey": "kubernetes.io/hostname"}
        preferred = [{"weight": 100, "podAffinityTerm": term}]
        pod["affinity"] = {"podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}}
    if target is not None and target.identity_secret_name:
        # The volume is optional, so that a missing Secret causes an error instead of a Pod that never starts.
        pod["volumes"].append(
            {"name": "identity", "secret": {"secretName": target.identity_secret_name, "optional": True}}
        )
        pod["containers"][0]["volumeMounts"].append({"name": "identity", "mountPath": IDENTITY, "readOnly": True})


def cluster_settings(spec: Spec) -> InheritedSettings:
    """Returns `spec.job`, with defaults from `spec.pod`, and with the common labels and annotations.

    The Job inherits only the settings in `INHERITED_FIELDS`, which every Pod in a namespace usually needs.
    """
    pod = spec.pod
    shared = pod.model_dump(mode="json", by_alias=True, exclude_none=True, include=INHERITED_FIELDS) if pod else {}
    return InheritedSettings.model_validate(shared | dump_settings(spec.job) | dump_common(spec))


def dump_common(spec: Spec) -> dict[str, Any]:
    return spec.model_dump(by_alias=True, include={"common_labels", "common_annotations"})


def dump_settings(settings: JobSettings | None) -> dict[str, Any]:
    return settings.model_dump(mode="json", by_alias=True, exclude_none=True) if settings is not None else {}


def apply_settings(template: Manifest, job_settings: dict[str, Any], *, with_scratch: bool) -> None:
    """Applies the Job settings to a Pod or a Pod template."""
    meta, spec = template["metadata"], template["spec"]
    (container,) = spec["containers"]
    labels = {
        key: value for key, value in job_settings.get("labels", {}).items() if not key.startswith(f"{names.GROUP}/")
    }
    meta["labels"] = {**labels, **meta["labels"]}
    if job_settings.get("annotations"):
        meta["annotations"] = job_settings["annotations"]
    common = read_common(job_settings)
    meta |= with_common(meta, common)
    spec |= {field: job_settings[field] for field in POD_SPEC_FIELDS if job_settings.get(field)}
    spec["securityContext"] = job_settings.get("securityContext", spec["securityContext"])
    container["securityContext"] = job_settings.get("containerSecurityContext", container["securityContext"])
    container["resources"] = job_settings.get("resources", container["resources"])
    if with_scratch:
        _provide_scratch(spec, job_settings.get("scratch", {}), common)
    reserved_names = {variable["name"] for variable in container["env"]}
    container["env"] += [variable for variable in job_settings.get("env", ()) if variable["name"] not in reserved_names]


def _provide_scratch(pod: dict[str, Any], scratch: dict[str, Any], common: Manifest) -> None:
    """Sets the volume of the Pod's temporary directory, and passes the Pod's storage limit to the program.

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
        source = {"ephemeral": {"volumeClaimTemplate": {"spec": claim, **({"metadata": common} if common else {})}}}
    else:  # This reference also reveals a limit that comes from a LimitRange.
        limit = {"resourceFieldRef": {"resource": "limits.ephemeral-storage"}}
        container["env"].append({"name": EPHEMERAL_VARIABLE, "valueFrom": limit})
    pod["volumes"] = [{"name": "tmp", **source} if volume["name"] == "tmp" else volume for volume in pod["volumes"]]
