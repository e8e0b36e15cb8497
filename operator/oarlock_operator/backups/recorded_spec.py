"""The part of a RaftCluster's spec that a backup's manifest records, so that a restore does not need the RaftCluster.

The record holds the names of Secrets, but no secret. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from ..api.spec import Spec

FIELDS = ("replicas", "image", "storage", "resources", "pod", "tls", "auth", "snapshots", "minReadySeconds")
_SETTING = re.compile(r"OARLOCK_(?!.*(TOKEN|SECRET|PASSWORD|KEY))")


def record(spec: Spec) -> dict[str, Any]:
    """A literal value in `pod.env` may be a password, so only the values of the member's own settings are kept."""
    whole = spec.model_dump(mode="json", by_alias=True, exclude_none=True)
    kept = {field: whole[field] for field in FIELDS if field in whole}
    for variable in kept.get("pod", {}).get("env", ()):
        if variable.get("value") and not _SETTING.match(variable["name"]):
            variable["value"] = None
    return kept


def recall(recorded: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Returns a spec, and the names of the variables that it lacks because their values were not recorded."""
    spec = {field: recorded[field] for field in FIELDS if field in recorded}
    variables = spec.get("pod", {}).get("env", ())
    omitted = [one["name"] for one in variables if one.get("value", "") is None]
    if omitted:
        spec["pod"] = {**spec["pod"], "env": [one for one in variables if one["name"] not in omitted]}
    return spec, omitted
