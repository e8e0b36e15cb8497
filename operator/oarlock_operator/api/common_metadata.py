"""Adds `spec.commonLabels` and `spec.commonAnnotations` to the metadata of an object. This module is pure.

* An object's own keys take precedence, so a common key never changes what a selector matches or what protects a volume.
* Without common keys, the metadata is unchanged, and so are the hashes of all manifests.
* Server-side apply cannot remove a key that an object was created with by other means. PVCs and Secrets therefore
  record their common keys in an annotation. Only that record is compared with the spec, so the operator does not
  compete with an admission policy that changes a value.
"""

import hashlib
import json

from .. import names
from .base import Manifest, ReadOnlyManifest

FIELDS = {"labels": "commonLabels", "annotations": "commonAnnotations"}


def is_reserved(key: str) -> bool:
    return key.startswith(f"{names.GROUP}/") or key in names.labels("") or key in names.UNPRUNED


def read_common(spec: ReadOnlyManifest) -> Manifest:
    """Returns the common `labels` and `annotations` of a spec in its JSON form. An empty part is omitted."""
    return {
        part: values
        for part, field in FIELDS.items()
        if (values := {key: value for key, value in (spec.get(field) or {}).items() if not is_reserved(key)})
    }


def with_common(meta: ReadOnlyManifest, common: ReadOnlyManifest) -> Manifest:
    return {**meta, **{part: {**values, **(meta.get(part) or {})} for part, values in common.items()}}


def with_record(common: Manifest) -> Manifest:
    """Returns the common metadata, together with the annotation that records it."""
    return with_common(common, {"annotations": {names.COMMON_ANNOTATION: _format_record(common)}}) if common else {}


def build_patch(meta: ReadOnlyManifest, common: Manifest) -> Manifest:
    """Returns a merge patch for the metadata of a PVC or a Secret. It is empty if the record is up to date."""
    record = (meta.get("annotations") or {}).get(names.COMMON_ANNOTATION, "")
    if record == _format_record(common):
        return {}
    removals: Manifest = {"labels": {}, "annotations": {names.COMMON_ANNOTATION: None}}
    for part, _, key in (entry.partition(":") for entry in record.split()):
        if part in FIELDS and not is_reserved(key):
            removals[part][key] = None
    return with_common(with_record(common), removals)


def update(meta: ReadOnlyManifest, common: Manifest) -> Manifest:
    """Returns the metadata with the result of `build_patch` applied."""
    return dict(meta) | {
        part: {key: value for key, value in {**(meta.get(part) or {}), **changes}.items() if value is not None}
        for part, changes in build_patch(meta, common).items()
    }


def _format_record(common: Manifest) -> str:
    keys = [f"{part}:{key}" for part in FIELDS for key in sorted(common.get(part, ()))]
    digest = hashlib.sha256(json.dumps(common, sort_keys=True).encode()).hexdigest()[:16]
    return " ".join((digest, *keys)) if keys else ""
