"""Checks `msgspec.Meta` constraints, both on arguments and on the values that are written to the state."""

import operator
import re
from collections.abc import Callable, Mapping
from typing import Any

from oarlock.codec import wire
from oarlock.codec.node import STORED, Mismatch, Mode, Node, Wrapper

CHECKS: dict[str, tuple[Callable[[Any, Any], Any], str]] = {
    "gt": (operator.gt, "> {}"),
    "ge": (operator.ge, ">= {}"),
    "lt": (operator.lt, "< {}"),
    "le": (operator.le, "<= {}"),
    "multiple_of": (lambda value, limit: value % limit == 0, "that is a multiple of {}"),
    "min_length": (lambda value, limit: len(value) >= limit, "of length >= {}"),
    "max_length": (lambda value, limit: len(value) <= limit, "of length <= {}"),
    "pattern": (lambda value, limit: re.search(limit, value), "matching regex {!r}"),
    "tz": (lambda value, limit: (value.tzinfo is not None) == limit, "that satisfies the time zone constraint tz={}"),
}


def limits_of(metadata: object) -> dict[str, Any]:
    """Returns the constraints of a `msgspec.Meta` or of an object from `annotated_types`."""
    return {name: limit for name in CHECKS if (limit := getattr(metadata, name, None)) is not None}


def violation(value: Any, limits: Mapping[str, Any]) -> str:
    """Returns a description of the first constraint that the value violates, or an empty string."""
    for name, limit in limits.items():
        check, description = CHECKS[name]
        try:
            holds = check(value, limit)
        except TypeError, AttributeError, ArithmeticError:
            holds = False
        if not holds:
            return description.format(limit)
    return ""


class Constrained(Wrapper):
    """The node for a type with `Annotated` metadata.

    `limits` holds its constraints, and `keywords` holds further JSON Schema keywords, such as a description.
    """

    def __init__(self, inner: Node, limits: dict[str, Any], keywords: dict[str, Any]) -> None:
        super().__init__(inner)
        self.limits, self.keywords = limits, keywords


class Limited(Constrained):
    """The node for a type that is annotated with `msgspec.Meta` constraints."""

    foreign = True  # pydantic ignores these constraints.

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        data = self.inner.write(value, depth, mode)
        if self.limits and not mode.json:
            is_converted = type(value) not in self.classes
            self._check(self.inner.read(wire.decode(wire.encode(data)), STORED) if is_converted else value)
        return data

    def read(self, data: Any, mode: Mode) -> Any:
        value = self.inner.read(data, mode)
        if mode.constraints:
            self._check(value)
        return value

    def _check(self, value: Any) -> None:
        if value is not None and (expected := violation(value, self.limits)):
            raise Mismatch(f"Expected `{self.name}` {expected}")
