"""Derives test values from the declarations in `Spec`, so that a new member setting is tested automatically."""

from typing import Any, Literal

from oarlock_operator.api.spec import USAGE, Spec
from oarlock_operator.crd import make_structural


def extreme_settings(limit: Literal["minimum", "maximum"]) -> dict[str, Any]:
    """Returns a spec in which every member setting is at one end of its range, and no switch has its default."""
    schemas = make_structural(Spec.model_json_schema(by_alias=True))["properties"]
    settings = {}
    for name, field in Spec.model_fields.items():
        if not USAGE[name].variable:
            continue
        schema = schemas[field.alias]
        if "enum" in schema:
            settings[field.alias] = schema["enum"][0 if limit == "minimum" else -1]
        else:
            settings[field.alias] = not USAGE[name].omit if schema.get("type") == "boolean" else schema[limit]
    return settings
