"""Records part of a RaftCluster's spec in a backup's manifest, so that a restore does not need the RaftCluster.

The record contains the names of Secrets, but no secret values. This module is pure.
"""

from collections.abc import Mapping
from copy import deepcopy
from typing import Any

from ..api.spec import RECORDED_FIELDS, Spec

_WITH_ENV = ("pod", "job")
_MACHINE = "OARLOCK_MACHINE"


def record_spec(spec: Spec) -> dict[str, Any]:
    """Returns the fields of a RaftCluster's spec that a backup's manifest records.

    Literal `env` values are omitted, because they may be passwords. The only exception is OARLOCK_MACHINE.
    """
    all_fields = spec.model_dump(mode="json", by_alias=True, exclude_none=True)
    recorded = {field: all_fields[field] for field in RECORDED_FIELDS if field in all_fields}
    for variable in (variable for section in _find_sections(recorded).values() for variable in section.get("env", ())):
        if variable.get("value") and variable["name"] != _MACHINE:
            variable["value"] = None
    return recorded


def rebuild_spec(recorded: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Rebuilds a RaftCluster's spec from the fields in a backup's manifest.

    Also returns the names of the environment variables whose values the manifest does not record.
    """
    spec = deepcopy({field: recorded[field] for field in RECORDED_FIELDS if field in recorded})
    if spec.get("archive", {}).get("encryptTo") == []:  # The archive may have been encrypted since the backup.
        del spec["archive"]["encryptTo"]
    omitted = []
    for path, section in _find_sections(spec).items():
        if variables := section.get("env"):
            section["env"] = [variable for variable in variables if variable.get("value", "") is not None]
            omitted += [f"{path}.env.{variable['name']}" for variable in variables if variable.get("value", "") is None]
    return spec, omitted


def _find_sections(spec: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Returns the parts of a spec that can have an `env` list, by path."""
    sidecars = spec.get("pod", {}).get("extraContainers", ())
    sections = {name: spec.get(name, {}) for name in _WITH_ENV}
    sections["archive.job"] = spec.get("archive", {}).get("job", {})
    return sections | {f"pod.extraContainers.{sidecar['name']}": sidecar for sidecar in sidecars}
