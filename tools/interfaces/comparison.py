"""Decides which differences between two lists of items can break a program. This module does no I/O."""

from __future__ import annotations

import json
from collections.abc import Iterator

from tools.interfaces.items import Attributes, Items, parent_of

LOWER_BOUNDS = ("minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties")
UPPER_BOUNDS = ("maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties")
_CHOICES = ("type", "enum")  # Without the attribute, every value is accepted.
_OFFERS = ("variables", "bases", "values")  # These lists may only grow.


def find_breaks(released: Items, current: Items) -> Iterator[str]:
    """Yields one line for each break. The parts of a removed item are not reported separately."""
    removed = released.keys() - current.keys()
    for name in sorted(released.keys() | current.keys()):
        if name in removed:
            if parent_of(name) not in removed:
                yield f"{name}: removed"
        elif name in released:
            yield from (f"{name}: {change}" for change in _narrowings(released[name], current[name]))
        elif current[name].get("required") and parent_of(name) in released:
            yield f"{name}: new and required"


def _narrowings(old: Attributes, new: Attributes) -> Iterator[str]:
    for key in sorted(old.keys() | new.keys()):
        if key == "rules":  # It cannot be decided here whether a different pattern or expression accepts more.
            yield from (f"new rule {rule}" for rule in new.get(key, ()) if rule not in old.get(key, ()))
        elif not _is_compatible(key, old, new):
            before, after = (json.dumps(side[key], sort_keys=True) if key in side else "unset" for side in (old, new))
            yield f"{key} changed from {before} to {after}"


def _is_compatible(key: str, old: Attributes, new: Attributes) -> bool:
    is_restriction = key in (*LOWER_BOUNDS, *UPPER_BOUNDS, *_CHOICES, "required")
    if key not in new:
        return is_restriction
    if key not in old:
        return not is_restriction
    if key in LOWER_BOUNDS:
        return bool(new[key] <= old[key])
    if key in UPPER_BOUNDS:
        return bool(new[key] >= old[key])
    if key == "type":
        return _includes_types(new[key], old[key])
    if key == "returns":
        return _includes_types(old[key], new[key])
    if key in ("enum", *_OFFERS):
        return all(value in new[key] for value in old[key])
    return bool(new[key] == old[key])


def _includes_types(wide: list[str], narrow: list[str]) -> bool:
    return all(kind in wide or (kind == "integer" and "number" in wide) for kind in narrow)
