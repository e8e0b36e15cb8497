"""Decides from two canonical schemas whether a new version of a type can read the data of an old version.

The schemas of release 0.2.0 do not distinguish `str`, `datetime` and `time`, or a list from a tuple. They also omit
the type of a dict's keys and the values of default factories. Exact schemas (see `json_schema.py`) include all of this
information, except for the values of default factories.
"""

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

from oarlock.codec import wire
from oarlock.codec.types.removal import count_removed, stored_part

Schema = dict[str, Any]

_MALFORMED = (ValueError, LookupError, TypeError, AttributeError, RecursionError)
_IDENTIFYING = ("type", "format", "contentEncoding", "uniqueItems", "x-python", "x-class")
_LOWER = ("minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties")
_UPPER = ("maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties")
_EXACT = ("pattern", "multipleOf", "x-minimum", "x-exclusiveMinimum", "x-maximum", "x-exclusiveMaximum", "x-multipleOf")


class Alternative(NamedTuple):
    """One of the types that a schema allows.

    `is_defined` is True if the schema refers to the type with `$ref`, as it does for an Enum but not for a Literal.
    """

    name: str
    schema: Schema
    is_defined: bool

    def constants(self, kind: str) -> list[Any]:
        return [constant for constant in self.schema["enum"] if wire.kind_of(constant) == kind]


class Alternatives(NamedTuple):
    """The types that a schema allows, grouped by JSON type, such as string or object. `groups` is None for `Any`."""

    groups: dict[str, list[Alternative]] | None
    is_ranked: bool


def alternatives_of(schema: Schema, definitions: Schema) -> Alternatives:
    groups: dict[str, list[Alternative]] = {}
    for alternative in _flatten_alternatives(schema, definitions, ""):
        if "enum" in alternative.schema:
            kinds = list(dict.fromkeys(map(wire.kind_of, alternative.schema["enum"])))
        elif "type" in alternative.schema:
            kinds = [alternative.schema["type"]]
        else:
            return Alternatives(None, False)
        for kind in kinds:
            groups.setdefault(kind, []).append(alternative)
    return Alternatives(groups, "x-alternatives" in _resolve_reference(schema, definitions))


def _resolve_reference(schema: Schema, definitions: Schema) -> Schema:
    target: Schema = definitions[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema
    return target


def _flatten_alternatives(schema: Schema, definitions: Schema, label: str) -> Iterator[Alternative]:
    target = _resolve_reference(schema, definitions)
    if "anyOf" in target:
        labels = target.get("x-alternatives", [""] * len(target["anyOf"]))
        for alternative, name in zip(target["anyOf"], labels, strict=True):
            yield from _flatten_alternatives(alternative, definitions, name)
    elif "$ref" in schema:
        yield Alternative(schema["$ref"].rpartition("/")[2], target, True)
    else:
        yield Alternative(label or ("str" if _is_plain_string(schema) else ""), schema, False)


def _is_plain_string(schema: Schema) -> bool:
    return schema.get("type") == "string" and not any(keyword in schema for keyword in _IDENTIFYING[1:])


def can_read(old: str, new: str) -> bool:
    """Returns True if a class with the schema `new` reads everything that a class with the schema `old` has stored.

    The arguments are the schemas of a table, of a `Value`, or of a bare type. Two schemas of a `Value` are
    incompatible if their initial values differ. A schema that cannot be parsed also counts as incompatible.
    """
    try:
        return old == new or all(
            comparison.reads(before, after) for comparison, before, after in _comparisons(old, new)
        )
    except _MALFORMED:
        return False


def same_defaults(old: str, new: str) -> bool:
    """Returns True if every default in the schema `old` is also the default in the schema `new`."""
    try:
        return old == new or all(
            comparison.keeps_defaults(before, after) for comparison, before, after in _comparisons(old, new)
        )
    except _MALFORMED:
        return False


def missing_fields(old: str, new: str) -> list[str]:
    """Returns the stored fields of the schema `old` that the schema `new` lacks, each as `Class.field`.

    The result is only for error messages, because it omits the fields of renamed classes.
    """
    try:
        return sorted(
            {
                f"{name}.{field}"
                for comparison, _, _ in _comparisons(old, new)
                for name in comparison.old.keys() & comparison.new.keys()
                for field in stored_part(comparison.old[name]).get("properties", {})
                if field not in comparison.new[name].get("properties", {})
            }
        )
    except _MALFORMED:
        return []


def _comparisons(old: str, new: str) -> Iterator[tuple[_Comparison, Schema, Schema]]:
    """Yields the pairs of old and new types to compare, such as the old and the new key type of a table.

    Raises ValueError if one schema describes a table and the other a `Value`, or if their initial values differ.
    """
    before, after = json.loads(old), json.loads(new)
    parts = [part for part in ("keys", "values", "value") if part in before]
    if parts != [part for part in ("keys", "values", "value") if part in after]:
        raise ValueError("a table cannot become a value")
    # A version that removes a field of a `Value` also stores the value, so its initial value is no longer used.
    if before.get("first") != after.get("first") and not count_removed(old):
        raise ValueError("the initial value differs")
    for old_part, new_part in [(before[part], after[part]) for part in parts] or [(before, after)]:
        comparison = _Comparison(old_part.get("$defs", {}), new_part.get("$defs", {}))
        yield comparison, old_part, new_part
        renamed = [{"$ref": name} for name in _key_types(new_part) if name not in comparison.old]
        for name in _key_types(old_part):
            yield comparison, {"$ref": name}, {"$ref": name} if name in comparison.new else {"anyOf": renamed}


def _key_types(schema: Schema) -> list[str]:
    """Returns the names of the classes that are used only as dict keys.

    They are found by looking for the entries in the schema's `$defs` to which no `$ref` points.
    """
    text = json.dumps(schema)
    return [name for name in schema.get("$defs", {}) if f'/{name}"' not in text]


class _Comparison:
    def __init__(self, old: Schema, new: Schema) -> None:
        self.old, self.new = old, new
        self._assumed: set[tuple[str, str]] = set()

    def reads(self, old: Schema, new: Schema) -> bool:
        before, after = alternatives_of(old, self.old), alternatives_of(new, self.new)
        if before.groups is None or after.groups is None:
            return before.groups is after.groups
        pair = old.get("$ref", ""), new.get("$ref", "")
        if all(pair):
            if pair in self._assumed:
                return True
            self._assumed.add(pair)
        if before.is_ranked and not after.is_ranked:
            return False
        return all(
            self._reads_group(kind, group, after.groups.get(kind, []), after.is_ranked)
            for kind, group in before.groups.items()
        )

    def _reads_group(self, kind: str, old: list[Alternative], new: list[Alternative], by_position: bool) -> bool:
        if not by_position:
            return all(self._is_read(kind, alternative, new) for alternative in old)
        names = [alternative.name for alternative in new]
        return len(old) <= len(new) and all(
            self._is_read(kind, alternative, [other]) and not _has_moved(alternative, other, names)
            for alternative, other in zip(old, new, strict=False)
        )

    def _is_read(self, kind: str, old: Alternative, new: list[Alternative]) -> bool:
        if "enum" in old.schema:
            return all(
                any(_has_constant(old, alternative, value) for alternative in new) for value in old.constants(kind)
            )
        for alternative in new:
            assumed = set(self._assumed)
            if "enum" not in alternative.schema and self._reads_one(old, alternative):
                return True
            self._assumed = assumed
        return False

    def _reads_one(self, before: Alternative, after: Alternative) -> bool:
        old, new = stored_part(before.schema), after.schema
        if before.is_defined and after.is_defined:
            if (before.name, after.name) in self._assumed:
                return True
            self._assumed.add((before.name, after.name))
        if any(old.get(keyword) != new.get(keyword) for keyword in _IDENTIFYING) or not _is_looser(old, new):
            return False
        if "properties" in old or "properties" in new:
            return self._reads_record(old, new)
        if "prefixItems" in old or "prefixItems" in new:
            items, others = old.get("prefixItems"), new.get("prefixItems")
            if items is None or others is None:
                return False
            return len(items) <= len(others) and all(map(self.reads, items, others, strict=False))
        if not _is_looser(old.get("propertyNames", {}), new.get("propertyNames", {})):
            return False
        if "x-keys" in old and not ("x-keys" in new and self.reads(old["x-keys"], new["x-keys"])):
            return False
        keyword = {"array": "items", "object": "additionalProperties"}.get(old["type"])
        return keyword is None or self.reads(old.get(keyword, {}), new.get(keyword, {}))

    def _reads_record(self, old: Schema, new: Schema) -> bool:
        if "properties" not in old or "properties" not in new or (old.get("x-extra") and not new.get("x-extra")):
            return False
        before, after = old["properties"], new["properties"]
        if not before.keys() <= after.keys() or not set(new["required"]) <= set(old["required"]):
            return False
        return all(self.reads(field, after[name]) for name, field in before.items())

    def keeps_defaults(self, old: Schema, new: Schema) -> bool:
        if "default" in old and ("default" not in new or not _is_same_default(old["default"], new["default"])):
            return False
        before, after = alternatives_of(old, self.old).groups or {}, alternatives_of(new, self.new).groups or {}
        for kind, group in before.items():
            others = after.get(kind, [])
            for position, alternative in enumerate(group):
                other = (
                    next((o for o in others if o.name == alternative.name), None) if alternative.is_defined else None
                )
                other = other or (others[position] if position < len(others) else None)
                if other is not None and not self._keeps_parts(alternative, other):
                    return False
        return True

    def _keeps_parts(self, before: Alternative, after: Alternative) -> bool:
        if before.is_defined:
            if (before.name, after.name) in self._assumed:
                return True
            self._assumed.add((before.name, after.name))
        old, new = stored_part(before.schema), after.schema
        pairs = list(zip(old.get("prefixItems", []), new.get("prefixItems", []), strict=False))
        pairs += [(part, new.get("properties", {}).get(name)) for name, part in old.get("properties", {}).items()]
        pairs += [(old.get(keyword), new.get(keyword)) for keyword in ("items", "additionalProperties", "x-keys")]
        return all(self.keeps_defaults(part, other) for part, other in pairs if type(part) is type(other) is dict)


def _has_moved(old: Alternative, new: Alternative, names: list[str]) -> bool:
    """Returns True if a union's alternatives seem to have been reordered.

    `old` and `new` are the alternatives at the same position in the old and the new union. Positions are counted among
    the alternatives of one JSON type, and `names` lists the names of those alternatives in the new union. A class that
    was only renamed does not count as reordered.
    """
    if not old.name or old.name == new.name:
        return False
    return old.name in names or (_is_plain_string(old.schema) and old.name != "str")


def _has_constant(old: Alternative, new: Alternative, value: Any) -> bool:
    if "enum" in new.schema:
        return old.is_defined == new.is_defined and value in new.constants(wire.kind_of(value))
    is_primitive = not any(keyword in new.schema for keyword in _IDENTIFYING[1:]) and _is_looser({}, new.schema)
    return not old.is_defined and is_primitive


def _is_looser(old: Schema, new: Schema) -> bool:
    """Returns True if the constraints of `new` allow every value that the constraints of `old` allow."""
    return (
        all(keyword in old and new[keyword] <= old[keyword] for keyword in _LOWER if keyword in new)
        and all(keyword in old and new[keyword] >= old[keyword] for keyword in _UPPER if keyword in new)
        and all(new[keyword] == old.get(keyword) for keyword in _EXACT if keyword in new)
    )


def _is_same_default(old: Any, new: Any) -> bool:
    return json.dumps(old, sort_keys=True) == json.dumps(new, sort_keys=True)
