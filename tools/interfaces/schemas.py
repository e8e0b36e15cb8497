"""Converts a JSON Schema to one item for each field.

The alternatives of a union are merged, so a field exists if any of them has it, and is required if all require it.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from tools.interfaces.comparison import LOWER_BOUNDS, UPPER_BOUNDS
from tools.interfaces.items import Attributes, Item, present

Schema: TypeAlias = dict[str, Any]

_RULES = ("pattern", "format", "multipleOf", "uniqueItems", "propertyNames", "allOf", "not", "if", "then", "else")
_KEPT = ("default", "x-kubernetes-preserve-unknown-fields", "x-kubernetes-list-type", "x-kubernetes-list-map-keys")


@dataclass(frozen=True)
class SchemaReader:
    """`definitions` resolves references. A response may gain required fields, but its fields may not gain types."""

    definitions: Mapping[str, Schema] = field(default_factory=dict)
    is_response: bool = False

    def items(self, name: str, *schemas: Schema, required: bool = False, above: tuple[Any, ...] = ()) -> Iterator[Item]:
        """Describes a value that matches one of `schemas`. `above` has the enclosing schemas, to end a recursion."""
        options = [option for schema in schemas for option in self._alternatives(schema)]
        yield name, _output(options, required) if self.is_response else _input(options, required)
        if options in above:
            return
        above = (*above, options)
        objects = [one for one in options if "properties" in one or "required" in one]
        for key in sorted({key for one in objects for key in (*one.get("properties", ()), *one.get("required", ()))}):
            children = [one["properties"][key] for one in objects if key in one.get("properties", ())] or [{}]
            always = all(key in one.get("required", ()) for one in objects)
            yield from self.items(f"{name}.{key}", *children, required=always, above=above)
        for keyword, suffix in (("items", "[]"), ("additionalProperties", ".*")):
            if children := [one[keyword] for one in options if isinstance(one.get(keyword), dict)]:
                yield from self.items(name + suffix, *children, above=above)

    def _alternatives(self, schema: Schema) -> list[Schema]:
        shared = {key: value for key, value in schema.items() if key not in ("$ref", "anyOf", "oneOf")}
        if "$ref" in schema:
            return self._alternatives(self.definitions[schema["$ref"].rpartition("/")[2]] | shared)
        if union := schema.get("anyOf") or schema.get("oneOf"):
            return [shared | option for part in union for option in self._alternatives(part)]
        return [schema | {"enum": [schema["const"]]} if "const" in schema else schema]


def _output(options: list[Schema], required: bool) -> Attributes:
    return present(returns=_union(options, "type"), values=_union(_not_null(options), "enum"), always=required)


def _input(options: list[Schema], required: bool) -> Attributes:
    attributes = {key: option[key] for option in options for key in _KEPT if key in option}
    for key in (*LOWER_BOUNDS, *UPPER_BOUNDS):
        types = [option.get("type") for option in options if key in option]
        bounds: list[Any] = [option.get(key) for option in options if option.get("type") in types]
        if bounds and None not in bounds:
            attributes[key] = min(bounds) if key in LOWER_BOUNDS else max(bounds)
    return attributes | present(
        type=_union(options, "type"),
        enum=_union(_not_null(options), "enum"),
        required=required and "default" not in attributes,
        rules=sorted({rule for option in options for rule in _rules(option)}),
    )


def _rules(schema: Schema) -> Iterator[str]:
    yield from (f"{key} {_text(schema[key])}" for key in _RULES if key in schema)
    yield from (validation["rule"] for validation in schema.get("x-kubernetes-validations", ()))
    if schema.get("additionalProperties") is False:
        yield "no unknown fields"


def _text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, sort_keys=True)


def _not_null(options: list[Schema]) -> list[Schema]:
    return [option for option in options if option.get("type") != "null"]


def _union(options: list[Schema], key: str) -> list[Any]:
    """Returns the values of a keyword in all alternatives, or an empty list if one of them is unrestricted."""
    if any(key not in option for option in options):
        return []
    lists = [option[key] if isinstance(option[key], list) else [option[key]] for option in options]
    return sorted({value for values in lists for value in values}, key=str)
