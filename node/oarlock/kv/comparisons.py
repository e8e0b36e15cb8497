"""Evaluates the comparisons of a transaction on data that the caller has already read. This module performs no I/O.

All comparisons on one prefix share a single scan. Each chunk of the scan is reduced to the distinct values of the
compared fields, so an additional comparison costs a few operations per chunk rather than per key.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, TypeAlias

from oarlock.kv.commands import Compare, Operator, Target

Field: TypeAlias = int | bytes


class Column(NamedTuple):
    """The distinct values of one field in a chunk of keys. There is at least one value, and all have the same type."""

    values: frozenset[Any]
    least: Any
    greatest: Any


def column(values: Iterable[Field]) -> Column:
    distinct: frozenset[Any] = frozenset(values)
    return Column(distinct, min(distinct), max(distinct))


def grouped(compares: Sequence[Compare]) -> list[list[Compare]]:
    """Groups the distinct comparisons by the keys that they read."""
    groups: dict[tuple[bytes, bool], list[Compare]] = {}
    for compare in dict.fromkeys(compares):
        groups.setdefault((compare.key, compare.prefix), []).append(compare)
    return list(groups.values())


def holds_for_all(compare: Compare, found: Column) -> bool:
    operand: Any = compare.operand
    if compare.operator == Operator.IN:
        return isinstance(operand, tuple) and found.values.issubset(operand)
    if type(found.least) is not type(operand):
        return False
    match compare.operator:
        case Operator.EQ:
            return bool(found.least == operand == found.greatest)
        case Operator.NE:
            return operand not in found.values
        case Operator.GT:
            return bool(found.least > operand)
        case Operator.LT:
            return bool(found.greatest < operand)
    return False


def holds_for_absent(compare: Compare) -> bool:
    """Evaluates a comparison for a missing key, whose numeric fields are 0 and which has no value."""
    return compare.target != Target.VALUE and holds_for_all(compare, column([0]))
