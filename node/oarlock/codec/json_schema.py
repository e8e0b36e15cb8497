"""Generates JSON schemas from compiled types (graphs of `Node` objects).

The schemas have two uses. First, members compare the canonical schemas of their types. A canonical schema has the same
form as msgspec's schemas, so that it can be compared with a schema that release 0.2.0 recorded. Second, the OpenAPI
document uses a schema that also has documentation, aliases and pydantic's constraints.

The canonical schema has these additional keywords:

* `x-alternatives` names the alternatives of a union. It is present only if stored values refer to them by position.
* `x-python` names the Python class if the stored form does not identify it. For example, a deque is stored like a list,
  but a deque never compares equal to a list.
* `x-keys` describes the key type of a dict. It is present only for key types that release 0.2.0 did not support.
* `x-extra` marks a pydantic model that keeps unknown fields.

An exact schema extends a canonical schema with the details that the schemas of release 0.2.0 omit. It has `x-keys` for
every dict. It also has `x-class`, which names the Python class, for a datetime, a time and a variable-length tuple.
In the OpenAPI document, a datetime and a time have `x-class` too, because they have no `format` without a constraint.
"""

import datetime as dt
import inspect
import json
import math
import re
from collections import deque
from contextlib import suppress
from typing import Any

import msgspec

from oarlock.codec.compiler import compile_type, crashes_msgspec
from oarlock.codec.legacy import schema as legacy_schema
from oarlock.codec.node import RESPONSE, STORED, Mismatch, Mode, Node, Wrapper, core_of, walk
from oarlock.codec.types.containers import Collection, Dict, FixedTuple
from oarlock.codec.types.limits import Constrained, Limited
from oarlock.codec.types.records import MISSING, Field, Fielded
from oarlock.codec.types.scalars import NONE, STRING, Binary, Constants
from oarlock.codec.types.unions import Union
from oarlock.codec.types.untyped import ANY
from oarlock.codec.wire import MAX_DEPTH

Schema = dict[str, Any]

NUMBER_KEYWORDS = {
    "ge": "minimum",
    "gt": "exclusiveMinimum",
    "le": "maximum",
    "lt": "exclusiveMaximum",
    "multiple_of": "multipleOf",
}
LENGTH_SUFFIXES = {"string": "Length", "array": "Items", "object": "Properties"}


def schema_of(declared: Any) -> str:
    """Returns the canonical schema of a type. Raises TypeError if the type cannot be stored."""
    root = compile_type(declared, "the value")
    if not crashes_msgspec(walk(root)):
        with suppress(Exception):  # msgspec raises various exceptions for the types that it does not support.
            return legacy_schema.schema_of(declared)
    return canonical_schema(root)


def exact_schema_of(declared: Any) -> str:
    """Returns a type's schema, including details that release 0.2.0 omitted, such as the type of a dict's keys.

    Raises TypeError if the type cannot be stored.
    """
    return canonical_schema(compile_type(declared, "the value"), exact=True)


def canonical_schema(root: Node, *, exact: bool = False) -> str:
    generator = Generator("#/$defs/{name}", exact=exact)
    schema = generator.schema(root, STORED)
    return legacy_schema.canonical_text(schema | {"$defs": generator.definitions} if generator.definitions else schema)


def definition_name(node: Node) -> str:
    return re.sub(r"[^a-zA-Z0-9.\-_]", "_", node.name)


class Generator:
    """Generates JSON schemas from nodes, and collects the class definitions that they refer to in `definitions`.

    To get a schema for the OpenAPI document, pass a `mode` that has `json` set.
    """

    def __init__(self, reference_template: str, *, exact: bool = False) -> None:
        self._exact = exact
        self.definitions: dict[str, Schema] = {}
        self._template = reference_template
        self._names: list[tuple[Any, str]] = []

    def schema(self, node: Node, mode: Mode) -> Schema:
        if isinstance(node, Wrapper):
            return self._wrapper_schema(node, mode)
        if isinstance(node, Fielded):
            return self._reference(node, node.identity, mode)
        if isinstance(node, Constants):
            return self._reference(node, node.cls, mode) if node.cls else _literal(node)
        if isinstance(node, Union):
            return self._reference(node, node.identity, mode) if node.alias else self._union(node, mode)
        if isinstance(node, Collection):
            return self._collection(node, mode)
        if isinstance(node, FixedTuple):
            return _fixed_array_schema([self.schema(item, mode) for item in node.items])
        if isinstance(node, Dict):
            return self._dict(node, mode)
        return dict(getattr(node, "schema", {})) | _class_keyword(node, wanted=self._exact or mode.json)

    def _reference(self, node: Node, identity: Any, mode: Mode) -> Schema:
        is_result = mode.json and not mode.request and _differs_in_responses(node)
        name = next((name for known, name in self._names if known == (identity, is_result)), None)
        if name is None:
            name = base = definition_name(node) + ("Result" if is_result else "")
            while name in self.definitions:
                name = f"{base}_{len(self.definitions)}" if name == base else f"{name}_"
            self._names.append(((identity, is_result), name))
            self.definitions[name] = {}
            self.definitions[name] = self._definition(node, mode)
        return {"$ref": self._template.format(name=name)}

    def _definition(self, node: Node, mode: Mode) -> Schema:
        schema: Schema = {"title": node.name}
        # A dataclass without a docstring has a descriptor in its place.
        docstring = None if isinstance(node, Union) else vars(node.classes[0]).get("__doc__")
        text = inspect.cleandoc(docstring) if isinstance(docstring, str) else ""
        if text and not text.startswith((f"{node.classes[0].__name__}(", "An enumeration.", "dict()")):
            schema["description"] = text
        if isinstance(node, Union):
            return schema | self._union(node, mode)
        if isinstance(node, Constants):
            return schema | ({"type": "integer"} if node.is_flag and mode.json else _literal(node))
        assert isinstance(node, Fielded)
        return schema | self._record_schema(node, mode)

    def _record_schema(self, node: Fielded, mode: Mode) -> Schema:
        properties: Schema = {} if node.tag_field is None else {node.tag_field: {"enum": [node.tag]}}
        required = list(properties)
        for field in (*node.fields, *(node.computed if mode.json and not mode.request else ())):
            if (key := field.key_in(mode)) is not None:
                properties[key] = self._field(field, mode)
                required += [key] if field.required else []
        if node.as_array:
            limit = {"maxItems": len(properties)} if node.closed else {}
            return {"type": "array", "prefixItems": list(properties.values()), "minItems": len(required), **limit}
        schema: Schema = {"type": "object", "properties": properties, "required": required}
        if node.closed:
            schema["additionalProperties"] = False
        return schema | {"x-extra": True} if node.open and not mode.json else schema

    def _field(self, field: Field, mode: Mode) -> Schema:
        schema = self.schema(field.declared, mode)
        if field.description:
            schema["description"] = field.description
        if field.default is not MISSING and field.default is not msgspec.UNSET:
            if isinstance(field.default, float) and not math.isfinite(field.default) and not mode.json:
                return schema | {"default": field.default}
            # A model's own JSON is avoided, because it may depend on serializers, factories and pydantic's version.
            if not mode.json and _has_model(field.default):
                return schema
            for node in (field.node, ANY):
                try:
                    data = node.write(field.default, MAX_DEPTH, RESPONSE)
                except Mismatch:
                    continue
                return schema | {"default": json.loads(msgspec.json.encode(data))}
        return schema

    def _wrapper_schema(self, node: Wrapper, mode: Mode) -> Schema:
        schema = self.schema(node.inner, mode)
        if not isinstance(node, Constrained) or not (mode.json or isinstance(node, Limited)):
            return schema
        for target in schema.get("anyOf", [schema]):
            target.update(_keywords(node.limits, target.get("type"), core_of(node)))
        return {**schema, **msgspec.to_builtins(node.keywords, str_keys=True)}

    def _collection(self, node: Collection, mode: Mode) -> Schema:
        schema: Schema = {"type": "array"} | _class_keyword(node, wanted=self._exact)
        if node.item is not ANY:
            schema["items"] = self.schema(node.item, mode)
        if node.cls in (set, frozenset):
            schema["uniqueItems"] = True
        return schema | {"x-python": "deque"} if node.cls is deque else schema

    def _dict(self, node: Dict, mode: Mode) -> Schema:
        keys, values = self.schema(node.key, mode), self.schema(node.value, mode)
        if mode.json and node.always_pairs:
            return {"type": "array", "items": _fixed_array_schema([keys, values])}
        schema: Schema = {"type": "object"}
        if self._exact:
            schema["x-keys"] = keys
        elif core_of(node.key) is STRING and len(keys) > 1:
            schema["propertyNames"] = {name: part for name, part in keys.items() if name != "type"}
        elif not mode.json and any(not part.native and not part.hooked for part in walk(node.key)):
            schema["x-keys"] = keys
        return schema if node.value is ANY else schema | {"additionalProperties": values}

    def _union(self, node: Union, mode: Mode) -> Schema:
        if node.is_ranked:
            options = [self.schema(alternative, mode) for alternative in node.alternatives]
            return {"anyOf": options} if mode.json else {"anyOf": options, "x-alternatives": node.labels}
        structs = [core for alternative in node.alternatives if (core := _struct(alternative)) is not None]
        options = [
            self.schema(alternative, mode)
            for alternative in node.alternatives
            if alternative is not NONE and _struct(alternative) is None
        ]
        references = [self.schema(alternative, mode) for alternative in structs]
        if len(structs) > 1:
            mapping = {
                alternative.tag: reference["$ref"] for alternative, reference in zip(structs, references, strict=True)
            }
            discriminator = {"propertyName": structs[0].tag_field, "mapping": mapping}
            references = [{"anyOf": references, "discriminator": discriminator}]
        options += [*references, *([{"type": "null"}] if NONE in node.alternatives else [])]
        return options[0] if len(options) == 1 else {"anyOf": options}


def _struct(node: Node) -> Fielded | None:
    core = core_of(node)
    return core if isinstance(core, Fielded) and issubclass(core.cls, msgspec.Struct) and not core.as_array else None


def _class_keyword(node: Node, *, wanted: bool) -> Schema:
    cls = getattr(node, "cls", None)
    return {"x-class": cls.__name__} if wanted and cls in (dt.datetime, dt.time, tuple) else {}


def _literal(node: Constants) -> Schema:
    return {"enum": sorted(node.values, key=lambda value: (type(value).__name__, value))}


def _fixed_array_schema(items: list[Schema]) -> Schema:
    schema: Schema = {"type": "array", "minItems": len(items), "maxItems": len(items)}
    return schema | {"prefixItems": items, "items": False} if items else schema


def _keywords(limits: dict[str, Any], kind: str | None, core: Node) -> Schema:
    """Returns the keywords for the constraints that JSON Schema can express for the type `kind`."""
    keywords: Schema = {}
    for name, limit in limits.items():
        if name in NUMBER_KEYWORDS and kind in ("integer", "number") and isinstance(limit, (int, float)):
            keywords[NUMBER_KEYWORDS[name]] = limit
        elif name in NUMBER_KEYWORDS and kind == "string":
            keywords[f"x-{NUMBER_KEYWORDS[name]}"] = str(limit)
        elif name.endswith("_length") and kind in LENGTH_SUFFIXES:
            keywords[name[:3] + LENGTH_SUFFIXES[kind]] = 4 * ((limit + 2) // 3) if isinstance(core, Binary) else limit
        elif name == "pattern" and kind == "string":
            keywords["pattern"] = getattr(limit, "pattern", limit)
        elif name == "tz" and core.name == "time":
            keywords["format"] = "time" if limit else "partial-time"
        elif name == "tz" and limit:
            keywords["format"] = "date-time"
    return keywords


def _has_model(value: Any) -> bool:
    if isinstance(value, dict):
        return any(map(_has_model, value.values()))
    if isinstance(value, (list, tuple, set, frozenset, deque)):
        return any(map(_has_model, value))
    return hasattr(type(value), "__pydantic_fields__")


def _differs_in_responses(node: Node) -> bool:
    records = [part for part in walk(node) if isinstance(part, Fielded)]
    return any(
        part.computed or any(field.request_key != field.response_key for field in part.fields) for part in records
    )
