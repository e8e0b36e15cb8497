"""Compares a value with the schema of the active class version, and finds the fields that this version omits."""

import functools
import json
from typing import Any, NamedTuple

from oarlock.codec import wire
from oarlock.codec.evolution.schemas import Alternative, Schema, alternatives_of
from oarlock.codec.json_schema import LENGTH_SUFFIXES, NUMBER_KEYWORDS, definition_name
from oarlock.codec.node import Mismatch, Mode, Node, Wrapper, core_of
from oarlock.codec.types.containers import Collection, Dict, FixedTuple
from oarlock.codec.types.limits import violation
from oarlock.codec.types.records import Field, Fielded, Record
from oarlock.codec.types.removal import is_removed, stored_part
from oarlock.codec.types.scalars import Binary, Constants, constant_of
from oarlock.codec.types.unions import Union, identifies_itself
from oarlock.codec.wire import MAX_DEPTH

_CHECK_EVERY_ELEMENT = Mode()


_parse = functools.lru_cache(maxsize=256)(json.loads)


class Misfit(ValueError):
    """A value cannot be converted to the form of a schema without losing data. The message is the field's name."""


class Added(NamedTuple):
    """A field of the object `owner` that the schema lacks."""

    owner: Any
    field: Field
    item: Any
    holds_default: bool

    def plain(self) -> Any:
        try:
            return self.field.node.write(self.item, MAX_DEPTH, _CHECK_EVERY_ELEMENT)
        except Mismatch:  # A default need not have the declared type.
            return None


class Fitting:
    """Compares one value with a schema. The value is a Python object, as `Node.read` returns it.

    The constructor raises Misfit if the schema does not allow the value, even without the fields that the schema lacks.
    `omitted` has those fields, for `Mode.omitted`. `added` lists them too, except for the fields that are removed.
    """

    def __init__(self, node: Node, value: Any, schema: str) -> None:
        root: Schema = _parse(schema)
        self._definitions = root.get("$defs", {})
        self.omitted: dict[tuple[Node, int], list[str]] = {}
        self.added: list[Added] = []
        self._failed_field = ""
        if not self.fits(node, value, root):
            raise Misfit(self._failed_field)

    def fits(self, node: Node, value: Any, schema: Schema) -> bool:
        if value is None and schema.get("default", ...) is None:
            return True
        rank = 0
        while isinstance(node, (Wrapper, Union)):
            if isinstance(node, Wrapper):
                value, node = node.unwrap(value), node.inner
            else:
                node, _, rank = node.choose(value, MAX_DEPTH, _CHECK_EVERY_ELEMENT)
        groups, is_ranked = alternatives_of(schema, self._definitions)
        if groups is None:
            return node.kinds == wire.KINDS
        kind = wire.kind_of(constant_of(value)) if isinstance(node, Constants) else min(node.kinds)
        group = groups.get(kind, []) if node.kinds != wire.KINDS else []
        if rank:
            group = group[rank : rank + 1] if is_ranked else []
        elif not identifies_itself(node):
            group = group[:1]
        return any(self._fits_alternative(node, value, alternative) for alternative in group)

    def _fits_alternative(self, node: Node, value: Any, alternative: Alternative) -> bool:
        schema = alternative.schema
        if "enum" in schema:
            return _is_known_constant(node, value, schema["enum"])
        if isinstance(node, Fielded):
            return self._fits_record(node, value, stored_part(schema))
        if isinstance(node, FixedTuple):
            items = schema.get("prefixItems", [])
            return len(items) == len(value) and all(map(self.fits, node.items, value, items, strict=False))
        if violation(value, _limits(node, schema)):
            return False
        if isinstance(node, Collection):
            items = schema.get("items", {})
            return "prefixItems" not in schema and all(self.fits(node.item, element, items) for element in value)
        if isinstance(node, Dict):
            values = schema.get("additionalProperties", {})
            return "properties" not in schema and all(
                self._fits_key(node.key, key, schema) and self.fits(node.value, element, values)
                for key, element in value.items()
            )
        node_schema = getattr(node, "schema", {})
        is_same_format = "format" not in node_schema or node_schema["format"] == schema.get("format")
        return is_same_format and all(
            node_schema.get(name) == schema.get(name) for name in ("contentEncoding", "x-python")
        )

    def _fits_key(self, node: Node, key: Any, schema: Schema) -> bool:
        if "x-keys" in schema:
            return self.fits(node, key, schema["x-keys"])
        if "propertyNames" in schema:
            return self.fits(node, key, {"type": "string", **schema["propertyNames"]})
        # The schema omits the type of the keys, so a class is found by its name.
        node = core_of(node)
        if isinstance(node, Union):
            alternative, _, rank = node.choose(key, MAX_DEPTH, _CHECK_EVERY_ELEMENT)
            return not rank and self._fits_key(alternative, key, {})
        if isinstance(node, FixedTuple):
            return all(self._fits_key(item_node, part, {}) for item_node, part in zip(node.items, key, strict=True))
        if isinstance(node, Collection):
            return all(self._fits_key(node.item, part, {}) for part in key)
        name = definition_name(node)
        return name not in self._definitions or self.fits(node, key, {"$ref": name})

    def _fits_record(self, node: Fielded, value: Any, schema: Schema) -> bool:
        if node.as_array != ("prefixItems" in schema) or not (node.as_array or "properties" in schema):
            return False
        keys = [*([node.tag_field] if node.tag_field else []), *(field.key for field in node.fields)]
        old_fields = dict(zip(keys, schema["prefixItems"], strict=False)) if node.as_array else schema["properties"]
        if node.tag_field is not None and old_fields.get(node.tag_field, {}).get("enum") != [node.tag]:
            return False
        if getattr(value, "__pydantic_extra__", None) and not schema.get("x-extra"):
            return False
        values = node.values_of(value)
        present = {node.tag_field, *(field.key for field in node.fields if field.name in values)}
        if missing := [key for key in schema.get("required", []) if key not in present]:
            self._failed_field = missing[0]
            return False
        for field in node.fields:
            if field.name in values and not self._fits_field(node, value, field, values, old_fields):
                self._failed_field = field.name
                return False
        return True

    def _fits_field(self, node: Fielded, owner: Any, field: Field, values: dict[str, Any], old_schema: Schema) -> bool:
        item = values[field.name]
        if field.key not in old_schema:
            self.omitted.setdefault((node, id(owner)), []).append(field.key)
            if is_removed(field):
                return True
            self.added.append(Added(owner, field, item, field.holds_default(item, values)))
            return isinstance(node, Record) and not field.required
        if field.node.classes and type(item) not in field.node.classes and field.holds_default(item, values):
            return True  # A default that does not have the declared type is not stored.
        return self.fits(field.node, item, old_schema[field.key])


def _is_known_constant(node: Node, value: Any, constants: list[Any]) -> bool:
    data = constant_of(value)
    if isinstance(node, Constants) and node.is_flag:
        return not data & ~functools.reduce(int.__or__, constants, 0)
    return any(type(constant) is type(data) and constant == data for constant in constants)


def _limits(node: Node, schema: Schema) -> dict[str, Any]:
    """Converts the constraints in a JSON schema, such as a maximum length, to their `msgspec.Meta` form.

    During a rolling update, a written value must also satisfy the constraints of the older class version. A member that
    runs the older version would otherwise fail when it rewrites the row.
    """
    limits = {name: schema[keyword] for name, keyword in NUMBER_KEYWORDS.items() if keyword in schema}
    for bound in ("min", "max"):
        keyword = bound + LENGTH_SUFFIXES.get(schema["type"], "")
        if keyword in schema and not (isinstance(node, Binary) and bound == "min"):
            limits[f"{bound}_length"] = schema[keyword] * 3 // 4 if isinstance(node, Binary) else schema[keyword]
    return limits | ({"pattern": schema["pattern"]} if "pattern" in schema else {})
