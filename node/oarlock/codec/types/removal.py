"""Defines `Removed`, which declares that a version of a class removes a field, a parameter, a table or a `Value`.

A removed field is still declared, so the new class preserves its values until the activation, and a migration can read
them. The field's schema has the keyword REMOVED. Data in the form of that schema lacks the field.
"""

import typing
from typing import Annotated, Any, Final, TypeVar

import msgspec

from oarlock.codec.node import Node, Wrapper, walk
from oarlock.codec.types.containers import Collection, Dict
from oarlock.codec.types.limits import Limited
from oarlock.codec.types.records import Field, Fielded

T = TypeVar("T")

REMOVED: Final = "x-removed"
_MARK: Final = msgspec.Meta(extra_json_schema={REMOVED: True, "deprecated": True})

Removed = Annotated[T, _MARK]
"""Marks a field, a parameter, a table or a `Value` whose data is deleted when this version becomes active."""


def without_mark(declared: Any) -> tuple[Any, bool]:
    """Returns `T` and True for `Removed[T]`. Returns any other annotation with False."""
    if typing.get_origin(declared) is Annotated and _MARK in declared.__metadata__:
        return declared.__origin__, True
    return declared, False


def is_mark(node: Node) -> bool:
    return isinstance(node, Limited) and REMOVED in node.keywords


def _mark_of(node: Node) -> Node | None:
    if is_mark(node):
        return node
    return _mark_of(node.inner) if isinstance(node, Wrapper) else None


def is_removed(field: Field) -> bool:
    return _mark_of(field.declared) is not None


def field_labels(nodes: list[Node], *, removed: bool) -> set[str]:
    """Returns the stored names of the removed fields, or of all other fields. A position is named as in `Point[2]`."""
    return {
        f"{node.name}[{position}]" if node.as_array else field.key
        for node in nodes
        if isinstance(node, Fielded)
        for position, field in enumerate(node.fields)
        if is_removed(field) == removed
    }


def misuse(nodes: list[Node]) -> str:
    """Describes an invalid use of `Removed` in the nodes of one type, or returns an empty string."""
    marks = set(filter(is_mark, nodes))
    if not marks:
        return ""
    records = [node for node in nodes if isinstance(node, Fielded)]
    if marks - {_mark_of(field.declared) for record in records for field in record.fields}:
        return "`Removed` must enclose the whole type of a field, as in `note: Removed[str | None] = None`"
    for record in records:
        for position, field in enumerate(record.fields):
            if is_removed(field) and field.required:
                return f"`{record.name}.{field.name}` is removed, so give it a default, or `NotRequired` in a TypedDict"
            if is_removed(field) and record.as_array and not all(map(is_removed, record.fields[position:])):
                return f"`{record.name}` is stored by position, so only its last fields can be removed"
    keys = [node.key for node in nodes if isinstance(node, Dict)]
    keys += [node.item for node in nodes if isinstance(node, Collection) and node.cls in (set, frozenset)]
    if any(marks.intersection(walk(key)) for key in keys):
        return "dict keys and set elements cannot lose a field, because they could become equal; use a new table"
    return ""


def stored_part(schema: dict[str, Any]) -> dict[str, Any]:
    """Returns the schema of a record without its removed fields. Any other schema is returned unchanged."""
    if "properties" in schema:
        return schema | {"properties": {key: part for key, part in schema["properties"].items() if REMOVED not in part}}
    if "prefixItems" in schema:
        items = [part for part in schema["prefixItems"] if REMOVED not in part]
        return schema | {"prefixItems": items} | ({"maxItems": len(items)} if "maxItems" in schema else {})
    return schema


def count_removed(schema: str) -> int:
    """Returns the number of removed fields in the text of a schema."""
    return schema.count(f'"{REMOVED}": true')
