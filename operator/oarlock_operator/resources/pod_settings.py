"""Applies `spec.pod` to the operator's Pod template.

An unset field leaves the template unchanged. Most fields add their values to those that the operator sets. If a field
replaces the operator's values instead, its description in the CRD says so.
"""

from __future__ import annotations

from ..api.base import Manifest
from ..api.pod import PodSettings

AS_IN_A_POD = (
    *("nodeSelector", "tolerations", "affinity", "priorityClassName", "serviceAccountName", "imagePullSecrets"),
)
"""The fields that are copied unchanged from `spec.pod` to the Pod spec."""
IDS = ("runAsUser", "runAsGroup", "fsGroup")


def settle(body: Manifest, settings: PodSettings) -> None:
    """Applies the settings to the Pod template `body`, in place."""
    asked = settings.model_dump(mode="json", by_alias=True, exclude_none=True)
    meta, spec = body["metadata"], body["spec"]
    (container,) = spec["containers"]
    meta["labels"] = {**asked.get("labels", {}), **meta["labels"]}
    meta["annotations"] = {**meta["annotations"], **asked.get("annotations", {})}
    spec |= {field: asked[field] for field in AS_IN_A_POD if asked.get(field)}
    if "serviceAccountName" in spec:
        # The API server copies `serviceAccountName` to the deprecated field `serviceAccount`. If only
        # `serviceAccountName` is removed, the API server copies the value back. The operator must own both fields, or
        # the ServiceAccount could never be unset.
        spec["serviceAccount"] = spec["serviceAccountName"]
    if "topologySpreadConstraints" in asked:
        (own,) = spec["topologySpreadConstraints"]
        constraints = [{"labelSelector": own["labelSelector"], **one} for one in asked["topologySpreadConstraints"]]
        spec["topologySpreadConstraints"] = constraints
    if "securityContext" in asked:
        spec["securityContext"] = asked["securityContext"]
    if "containerSecurityContext" in asked:
        container["securityContext"] = asked["containerSecurityContext"]
    container["env"] += asked.get("env", [])
    mounts = asked.get("volumeMounts", [])
    replaced = {mount["mountPath"] for mount in mounts} & {"/tmp"}  # Kubernetes rejects two mounts at one path.
    container["volumeMounts"] = [one for one in container["volumeMounts"] if one["mountPath"] not in replaced] + mounts
    spec["volumes"] += asked.get("volumes", [])


def without_ids(spec: Manifest) -> Manifest:
    """Returns a Pod spec without its user and group IDs, so that the platform can assign them."""
    kept = {key: value for key, value in spec.get("securityContext", {}).items() if key not in IDS}
    return {**spec, "securityContext": kept}
