"""Builds the metadata that all child objects share, and compares live objects with their desired manifests.

Each manifest carries its own hash as an annotation. If a field is removed from the manifest, the hash changes, so the
operator knows that it must apply the manifest again. Comparing only the manifest's fields with the live object would
not detect the removal.
"""

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from .. import names
from ..api.base import Manifest
from ..api.common_metadata import with_common, with_record
from ..quantities import evaluate_quantity
from ..state.observed import Cluster


def build_child(
    cluster: Cluster, api: str, kind: str, name: str, annotations: Mapping[str, str] | None = None, **body: Any
) -> Manifest:
    """Returns the manifest of a child object, with the cluster's labels, an owner reference and the hash annotation."""
    manifest: Manifest = {
        "apiVersion": api,
        "kind": kind,
        "metadata": {
            "name": name,
            "namespace": cluster.namespace,
            "labels": names.labels(cluster.name),
            "ownerReferences": [names.owner(cluster.name, cluster.uid)],
            "annotations": {**names.UNPRUNED, **(annotations or {})},
        },
        **body,
    }
    common = cluster.spec.common_metadata
    manifest["metadata"] = with_common(manifest["metadata"], with_record(common) if kind == "Secret" else common)
    return annotate_hash(manifest)


def build_merge_patch(live: Manifest, changes: Manifest) -> Manifest:
    """Returns a merge patch with these changes of the metadata. It fails if the object has been re-created."""
    meta = {key: live["metadata"][key] for key in ("name", "namespace", "uid")}
    return {"apiVersion": live["apiVersion"], "kind": live["kind"], "metadata": meta | changes}


def compute_hash(value: Any) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True, separators=(",", ":")).encode()).hexdigest()[:16]


def annotate_hash(manifest: Manifest) -> Manifest:
    """Adds the manifest's hash as an annotation, in place, and returns the manifest."""
    mark = {names.DESIRED_ANNOTATION: compute_hash(manifest)}
    manifest["metadata"]["annotations"] = manifest["metadata"].get("annotations", {}) | mark
    return manifest


def is_orphaned(manifest: Manifest, cluster: Cluster) -> bool:
    """Returns True if this object was created by an operator and has no owner, as after `--cascade=orphan`."""
    meta = manifest["metadata"]
    is_own = (meta.get("labels") or {}).get(names.CLUSTER_LABEL, cluster.name) == cluster.name
    return is_own and not meta.get("ownerReferences") and names.DESIRED_ANNOTATION in meta.get("annotations", {})


def explain_foreign(key: str, manifest: Manifest, cluster: Cluster, alternative: str) -> str:
    """Says whose object has a name that `cluster` needs, and what to do.

    `key` is "Kind/name", and `alternative` is an imperative clause. The advice to delete the object is given only if
    nothing claims it.
    """
    meta, (kind, _, name) = manifest["metadata"], key.partition("/")
    owners = [f"{owner['kind']} {owner['name']}" for owner in meta.get("ownerReferences") or ()]
    if labeled := (meta.get("labels") or {}).get(names.CLUSTER_LABEL):
        owners.append(f"{names.KIND} {labeled}")
    if others := [owner for owner in owners if owner != f"{names.KIND} {cluster.name}"]:
        return f"{key} belongs to {others[0]}, so do not delete it. Instead, {alternative}."
    return (
        f"{key} already exists and belongs to something else. Either {alternative}, or, if nothing uses that object, "
        f"run: kubectl delete -n {cluster.namespace} {kind.lower()} {name}"
    )


def is_owned(manifest: Manifest, cluster: Cluster) -> bool:
    """Returns True if this RaftCluster owns the object. An earlier RaftCluster with the same name does not count."""
    return any(reference["uid"] == cluster.uid for reference in manifest["metadata"].get("ownerReferences", []))


def deletes_volumes(cluster: Cluster) -> bool:
    """Returns True if the volumes are deleted with the RaftCluster.

    Returns False if the spec requests a final backup, because the volumes must be kept until that backup exists.
    """
    return cluster.spec.storage.retention.when_deleted == "Delete" and cluster.spec.required_final_destination is None


def covers(live: Any, desired: Any) -> bool:
    """Returns True if the live object contains everything in `desired`.

    Extra keys are ignored, because the API server adds defaults. If a wanted value is empty, 0 or false, its key may be
    missing, because the API server omits many such values. Lists must match item by item.
    """
    if isinstance(desired, dict):
        return isinstance(live, dict) and all(
            covers(live.get(key), value) or (not value and key not in live) for key, value in desired.items()
        )
    if isinstance(desired, list):
        return isinstance(live, list) and len(live) == len(desired) and all(map(covers, live, desired, strict=False))
    return bool(live == desired) or _same_quantity(live, desired)


def _same_quantity(live: Any, desired: Any) -> bool:
    """Compares two values as quantities, because the API server normalizes them, for example `0.5` to `500m`."""
    if not isinstance(live, str | int) or not isinstance(desired, str | int | float) or isinstance(live, bool):
        return False
    try:
        return evaluate_quantity(live) == evaluate_quantity(str(desired))
    except ValueError:
        return False
