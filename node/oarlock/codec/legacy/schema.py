"""Describes types as JSON schemas and compares those schemas, exactly as release 0.2.0 did.

Members of different releases compare their schemas, so the text of a schema must not change.
"""

import json
from typing import Any, NamedTuple

import msgspec

_DOCUMENTATION = ("title", "description", "examples")  # These keywords do not affect compatibility


def schema_of(declared: Any) -> str:
    """Returns a type's canonical schema, without documentation. Raises TypeError if msgspec does not support it."""
    return canonical_text(msgspec.json.schema(declared))


def canonical_text(schema: dict[str, Any]) -> str:
    """Returns a schema as JSON with sorted keys and without documentation."""
    return json.dumps(_strip_documentation(schema), sort_keys=True, default=str)


def _strip_documentation(schema: Any) -> Any:
    if isinstance(schema, dict):
        # A property or a type may itself have a name such as "title", and must not be removed as documentation.
        stripped = {
            key: {name: _strip_documentation(part) for name, part in value.items()}
            if key in ("properties", "$defs")
            else _strip_documentation(value)
            for key, value in schema.items()
            if key not in _DOCUMENTATION or not isinstance(value, (str, list))
        }
        if isinstance(stripped.get("default"), list):  # The default may be a set, whose order is arbitrary.
            stripped["default"] = sorted(
                stripped["default"], key=lambda part: json.dumps(part, sort_keys=True, default=str)
            )
        return stripped
    return [_strip_documentation(part) for part in schema] if isinstance(schema, list) else schema


def only_adds_fields(old: str, new: str) -> bool:
    """Returns True if `new` equals `old`, or only adds optional fields to it.

    The names of types are ignored. A schema that cannot be parsed counts as incompatible.
    """
    if old == new:
        return True
    try:
        return _extends(json.loads(old), json.loads(new), _Types({}, {}, set()))
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        return False


def is_same(first: str, second: str) -> bool:
    return only_adds_fields(first, second) and only_adds_fields(second, first)


def parameters(schema: str) -> frozenset[str]:
    """Returns the parameter names in the schema of a command."""
    parsed = json.loads(schema)
    definition = parsed.get("$defs", {}).get(parsed.get("$ref", "").rpartition("/")[2], parsed)
    return frozenset(definition.get("properties", {}))


class _Types(NamedTuple):
    """The state of a comparison between two schemas.

    `old` and `new` hold the type definitions that `$ref` can point to in each schema. `seen` holds the pairs of
    definitions that have already been visited.
    """

    old: dict[str, Any]
    new: dict[str, Any]
    seen: set[tuple[str, str]]


def _without_empty_default(schema: dict[str, Any]) -> dict[str, Any]:
    """Omits the result of a factory such as `list`, which release 0.7.0 stored only if it ran with msgspec 0.23."""
    return {key: value for key, value in schema.items() if key != "default" or value not in ([], {})}


def _extends(old: Any, new: Any, types: _Types) -> bool:
    if isinstance(old, dict) and isinstance(new, dict):
        if "$defs" in old or "$defs" in new:
            types = _Types(old.pop("$defs", {}), new.pop("$defs", {}), types.seen)
        if "$ref" in old and "$ref" in new:
            pair = old["$ref"].rpartition("/")[2], new["$ref"].rpartition("/")[2]
            if pair in types.seen:
                return True
            types.seen.add(pair)
            return _extends(types.old[pair[0]], types.new[pair[1]], types)
        if "default" not in old or "default" not in new:
            old, new = _without_empty_default(old), _without_empty_default(new)
        if old.keys() - new.keys() or new.keys() - old.keys() - {"properties"}:
            return False
        for key, before in old.items():
            after = new[key]
            if key == "properties":
                fits = before.keys() <= after.keys() and all(
                    _extends(part, after[n], types) for n, part in before.items()
                )
            else:
                fits = _extends(before, after, types)
            if not fits:
                return False
        return True
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(_extends(part, other, types) for part, other in zip(old, new, strict=True))
    return bool(old == new)
