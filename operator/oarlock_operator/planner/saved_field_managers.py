"""Carries the field managers of a RaftCluster across a restore in place. This module is pure.

Server-side apply, which Helm 4 uses, removes a field only if the applier owned it. The creator of an object owns all of
its fields, whatever `managedFields` the request contains. `kubectl raft restore` therefore saves the managers in an
annotation, and the operator reinstates them. This also works if the command is interrupted.

Client-side apply records its fields in the last-applied annotation instead. `kubectl create` would overwrite that
annotation with the complete manifest, so the next apply would remove the fields of every other tool. The annotation is
therefore carried under a different key.
"""

import json

from pydantic import TypeAdapter, ValidationError

from .. import names
from ..api.base import Manifest, Model, ReadOnlyManifest

LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
CREATOR = "kubectl-create"
RESTORER = "kubectl-raft-restore"
"""The manager of `spec.bootstrap`. It also keeps `managedFields` from becoming empty, which would end the tracking."""


class _Entry(Model):
    manager: str
    operation: str = "Update"
    subresource: str | None = None
    time: str | None = None
    api_version: str = names.API_VERSION
    fields_type: str = "FieldsV1"
    fields_v1: dict[str, Manifest]


_ENTRIES = TypeAdapter(list[_Entry])


def save_managers(old: ReadOnlyManifest, new: ReadOnlyManifest) -> dict[str, str]:
    """Returns the annotations of `new`, including the managers of the fields that a restore keeps.

    `old` and `new` are the metadata of the two RaftClusters.
    """
    saved = []
    for entry in _merge_saved(old) or old.get("managedFields", ()):
        owned = entry.get("fieldsV1", {})
        spec = {key: fields for key, fields in owned.get("f:spec", {}).items() if key != "f:bootstrap"}
        meta: Manifest = {
            f"f:{part}": {
                key: {}
                for key in owned.get("f:metadata", {}).get(f"f:{part}", ())
                if key.removeprefix("f:") in new[part] or (key == "." and new[part])
            }
            for part in ("labels", "annotations")
        }
        if kept := _omit_empty({"f:metadata": _omit_empty(meta), "f:spec": spec}):
            saved.append({**entry, "fieldsV1": kept})
    annotations = {key: value for key, value in new["annotations"].items() if key != LAST_APPLIED}
    if applied := _read_last_applied(old):
        annotations[names.APPLIED_ANNOTATION] = applied
    if saved or applied:
        annotations[names.MANAGERS_ANNOTATION] = json.dumps(saved, separators=(",", ":"))
    return annotations


def _read_last_applied(meta: ReadOnlyManifest) -> str | None:
    annotations: dict[str, str] = meta.get("annotations") or {}
    return annotations.get(LAST_APPLIED) or annotations.get(names.APPLIED_ANNOTATION)


def build_managers_patch(meta: ReadOnlyManifest) -> Manifest | None:
    """Returns the merge patch that reinstates the saved managers and removes their annotations, if there are any."""
    if not (entries := _merge_saved(meta)):
        return None
    patch = {key: meta[key] for key in ("name", "namespace", "resourceVersion")}
    removed = dict.fromkeys((names.MANAGERS_ANNOTATION, names.APPLIED_ANNOTATION))
    patch |= {"managedFields": entries, "annotations": removed | {LAST_APPLIED: _read_last_applied(meta)}}
    return {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": patch}


def _merge_saved(meta: ReadOnlyManifest) -> list[Manifest]:
    """Returns `managedFields` with the saved managers in place of the creator, or an empty list if none are pending."""
    text, current = (meta.get("annotations") or {}).get(names.MANAGERS_ANNOTATION), meta.get("managedFields", ())
    others = [entry for entry in current if entry["manager"] != CREATOR]
    if not text or len(others) == len(current):  # A tool that applied the annotation would keep adding it again.
        return []
    try:
        saved = _ENTRIES.validate_json(text)
    except ValidationError:
        return []
    saved.append(_Entry(manager=RESTORER, fields_v1={"f:spec": {"f:bootstrap": {}}}))
    merged: dict[tuple[str | None, ...], Manifest] = {}
    for entry in (*_ENTRIES.dump_python(saved, by_alias=True, exclude_none=True), *others):
        identity = tuple(entry.get(key) for key in ("manager", "operation", "subresource"))
        merged[identity] = _unite(merged.get(identity, {}), entry)
    return list(merged.values())


def _unite(first: Manifest, second: Manifest) -> Manifest:
    """Merges two entries of a manager that has written to both the old and the new RaftCluster."""
    nested = (key for key, value in first.items() if isinstance(value, dict) and isinstance(second.get(key), dict))
    return first | second | {key: _unite(first[key], second[key]) for key in nested}


def _omit_empty(fields: Manifest) -> Manifest:
    return {key: value for key, value in fields.items() if value}
