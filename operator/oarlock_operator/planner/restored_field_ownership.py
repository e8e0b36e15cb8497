"""Makes the operator the field manager of a child object that a backup tool has restored. This module is pure.

Server-side apply removes a field only if no other manager owns that field. When a tool restores a StatefulSet, the tool
owns all of its fields. The operator could then never remove an environment variable or a volume mount. Labels and
annotations are not taken over, because the operator would then remove the labels and annotations that users added.
"""

from dataclasses import dataclass

from .. import names
from ..api.base import Manifest

SPEC = "f:spec"


@dataclass(frozen=True, slots=True)
class TakeFields:
    """Change the field managers of an object, with a merge patch of `metadata.managedFields`."""

    manifest: Manifest
    optional: bool = False  # If set, a failure is reported but does not block other steps.


def take_over(live: Manifest) -> TakeFields | None:
    """Returns the step that makes the operator the field manager of a restored object's spec.

    Returns None if the operator has applied this object before, or if no field manager owns the spec.
    """
    meta = live["metadata"]
    entries = meta.get("managedFields") or []
    creators = [entry for entry in entries if SPEC in entry.get("fieldsV1", {}) and not entry.get("subresource")]
    if not creators or any((entry["manager"], entry["operation"]) == (names.MANAGER, "Apply") for entry in entries):
        return None
    creator = min(creators, key=lambda entry: str(entry.get("time", "")))
    rest = {key: fields for key, fields in creator["fieldsV1"].items() if key != SPEC}
    operator_entry = {
        **creator,
        "manager": names.MANAGER,
        "operation": "Apply",
        "fieldsV1": {SPEC: creator["fieldsV1"][SPEC]},
    }
    changed = [
        operator_entry,
        *(entry for entry in entries if entry is not creator),
        *([{**creator, "fieldsV1": rest}] if rest else []),
    ]
    patch = {key: meta[key] for key in ("name", "namespace", "resourceVersion")} | {"managedFields": changed}
    return TakeFields({"apiVersion": live["apiVersion"], "kind": live["kind"], "metadata": patch})
