"""Applies `spec.pod` to the operator's Pod template.

An unset field leaves the template unchanged. Most fields add their values to those that the operator sets. If a field
replaces the operator's values instead, its description in the CRD says so.
"""

from typing import Any

from ..api.base import Manifest
from ..api.pod import PodSettings

POD_SPEC_FIELDS = (
    *("nodeSelector", "tolerations", "affinity", "priorityClassName", "serviceAccountName", "imagePullSecrets"),
)
"""The fields that are copied unchanged from `spec.pod` to the Pod spec."""
IDS = ("runAsUser", "runAsGroup", "fsGroup")


def apply_pod_settings(body: Manifest, settings: PodSettings) -> None:
    """Applies the settings to the Pod template `body`, in place."""
    overrides = settings.model_dump(mode="json", by_alias=True, exclude_none=True)
    meta, spec = body["metadata"], body["spec"]
    (container,) = spec["containers"]
    meta["labels"] = {**overrides.get("labels", {}), **meta["labels"]}
    meta["annotations"] = {**meta["annotations"], **overrides.get("annotations", {})}
    spec |= {field: overrides[field] for field in POD_SPEC_FIELDS if overrides.get(field)}
    if "serviceAccountName" in spec:
        # The API server copies `serviceAccountName` to the deprecated field `serviceAccount`. If only
        # `serviceAccountName` is removed, the API server copies the value back. The operator must own both fields, or
        # the ServiceAccount could never be unset.
        spec["serviceAccount"] = spec["serviceAccountName"]
    if "topologySpreadConstraints" in overrides:
        (own,) = spec["topologySpreadConstraints"]
        constraints = [
            {"labelSelector": own["labelSelector"], **constraint}
            for constraint in overrides["topologySpreadConstraints"]
        ]
        spec["topologySpreadConstraints"] = constraints
    if "securityContext" in overrides:
        spec["securityContext"] = overrides["securityContext"]
    if "containerSecurityContext" in overrides:
        container["securityContext"] = overrides["containerSecurityContext"]
    container["env"] += overrides.get("env", [])
    mounts = overrides.get("volumeMounts", [])
    replaced = {mount["mountPath"] for mount in mounts} & {"/tmp"}  # Kubernetes rejects two mounts at one path.
    container["volumeMounts"] = [
        mount for mount in container["volumeMounts"] if mount["mountPath"] not in replaced
    ] + mounts
    spec["volumes"] += overrides.get("volumes", [])
    if sidecars := overrides.get("extraContainers"):
        spec["containers"] += map(_omit_unset_fields, sidecars)
        meta["annotations"].setdefault("kubectl.kubernetes.io/default-container", container["name"])


def _omit_unset_fields(value: Any, field: str = "") -> Any:
    """Omits the zero values that the API server replaces with defaults. The live template would never match them."""
    if isinstance(value, list):
        return [_omit_unset_fields(item) for item in value]
    if not isinstance(value, dict):
        return value
    unset: tuple[object, ...] = (None, "", 0, {}) if field.endswith("Probe") else (None, "")
    return {key: _omit_unset_fields(item, key) for key, item in value.items() if item not in unset}


def without_ids(spec: Manifest) -> Manifest:
    """Returns a Pod spec without its user and group IDs, so that the platform can assign them."""
    context = {key: value for key, value in spec.get("securityContext", {}).items() if key not in IDS}
    return {**spec, "securityContext": context}
