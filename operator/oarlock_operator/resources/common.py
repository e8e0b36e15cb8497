"""What all children share: labels, the owner, and the mark by which a field we stop sending is noticed."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from .. import names
from ..quantities import quantity
from ..state.observed import Cluster, Manifest


def child(
    cluster: Cluster, api: str, kind: str, name: str, annotations: Mapping[str, str] | None = None, **body: Any
) -> Manifest:
    """A complete manifest of a child of this cluster, with the hash of itself as an annotation."""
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
    return marked(manifest)


def marked(manifest: Manifest) -> Manifest:
    """With the hash of itself as one more annotation."""
    text = json.dumps(manifest, sort_keys=True, separators=(",", ":"))
    mark = {names.DESIRED_ANNOTATION: hashlib.sha256(text.encode()).hexdigest()[:16]}
    manifest["metadata"]["annotations"] = manifest["metadata"].get("annotations", {}) | mark
    return manifest


def orphaned(manifest: Manifest, cluster: Cluster) -> bool:
    """Made by an operator for a RaftCluster of this name that was deleted with `--cascade=orphan`, and now nobody's?"""
    meta = manifest["metadata"]
    return not meta.get("ownerReferences") and names.DESIRED_ANNOTATION in meta.get("annotations", {})


def owned(manifest: Manifest, cluster: Cluster) -> bool:
    """Is this live object a child of this very RaftCluster (and not of an earlier one of the same name)?"""
    return any(reference["uid"] == cluster.uid for reference in manifest["metadata"].get("ownerReferences", []))


def deletes_volumes(cluster: Cluster) -> bool:
    """Returns True if the volumes are deleted with the RaftCluster. With `finalBackup`, that is decided later."""
    return cluster.spec.storage.retention.when_deleted == "Delete" and cluster.spec.last_backup_to is None


def covers(live: Any, wanted: Any) -> bool:
    """Is all that is wanted in the live object? Extra keys are the API server's, which also leaves out much of what is
    empty, 0 or false; lists must match item by item."""
    if isinstance(wanted, dict):
        return isinstance(live, dict) and all(
            covers(live.get(key), value) or (not value and key not in live) for key, value in wanted.items()
        )
    if isinstance(wanted, list):
        return isinstance(live, list) and len(live) == len(wanted) and all(map(covers, live, wanted))
    return bool(live == wanted) or _same_quantity(live, wanted)


def _same_quantity(live: Any, wanted: Any) -> bool:
    """`0.5` is stored as `500m`."""
    if not isinstance(live, str | int) or not isinstance(wanted, str | int) or isinstance(live, bool):
        return False
    try:
        return quantity(live) == quantity(wanted)
    except ValueError:
        return False
