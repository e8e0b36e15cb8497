"""Evaluates the comparisons of a transaction on data that the caller has already read. This module performs no I/O.

All comparisons on one range share a single scan. Each chunk of the scan is first reduced to the distinct values of the
compared fields. An additional comparison then needs only a few operations per chunk, instead of one per key.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from oarlock.kv.commands import Compare, Operator, RangeCompare, Target
from oarlock.kv.leases.lease_ids import signed
from oarlock.kv.reads.query import KeyValue

type Field = int | bytes

_EQUAL: Final = int(Operator.EQ)


class Column(NamedTuple):
    """The distinct values of one field in a chunk of keys. There is at least one value, and all have the same type."""

    values: frozenset[Any]
    least: Any
    greatest: Any


def column(values: Iterable[Field]) -> Column:
    distinct: frozenset[Any] = frozenset(values)
    return Column(distinct, min(distinct), max(distinct))


def grouped[AnyCompare: Compare | RangeCompare](compares: Sequence[AnyCompare]) -> list[list[AnyCompare]]:
    """Groups the distinct comparisons by the keys that they read."""
    groups: dict[tuple[bytes, bytes], list[AnyCompare]] = {}
    for compare in dict.fromkeys(compares):
        groups.setdefault((compare.key, compare.end), []).append(compare)
    return list(groups.values())


def holds_for_all(compare: Compare | RangeCompare, fields: Column) -> bool:
    operand: Any = compare.operand
    if compare.operator == Operator.IN:
        return isinstance(operand, tuple) and fields.values.issubset(operand)
    if type(fields.least) is not type(operand):
        return False
    match compare.operator:
        case Operator.EQ:
            return bool(fields.least == operand == fields.greatest)
        case Operator.NE:
            return operand not in fields.values
        case Operator.GT:
            return bool(fields.least > operand)
        case Operator.LT:
            return bool(fields.greatest < operand)
    return False


def holds_for_number(compare: Compare | RangeCompare, number: int) -> bool:
    """Evaluates a comparison for a numeric field of one key."""
    if compare.operator == _EQUAL:
        return compare.operand == number
    return holds_for_all(compare, column([number]))


def holds_for_absent(compare: Compare | RangeCompare) -> bool:
    """Evaluates a comparison for a missing key, whose numeric fields are 0 and which has no value."""
    return compare.target != Target.VALUE and holds_for_all(compare, column([0]))


def holds_for_items(compare: RangeCompare, items: Sequence[KeyValue], *, signed_leases: bool = True) -> bool:
    """Returns True if the comparison holds for every key in `items`, which is one page of the compared range.

    Read-only transactions use this function, because they bypass the log and read the range page by page.

    An empty page satisfies every comparison. If the whole range is empty, use `holds_for_absent` instead.
    """
    read = (_SIGNED_FIELDS if signed_leases else _FIELDS).get(compare.target)
    return read is not None and (not items or holds_for_all(compare, column(map(read, items))))


_FIELDS: Final[dict[int, Callable[[KeyValue], Field]]] = {
    Target.VERSION: lambda item: item.version,
    Target.CREATE_REVISION: lambda item: item.create_revision,
    Target.MOD_REVISION: lambda item: item.mod_revision,
    Target.VALUE: lambda item: item.value,
    Target.LEASE: lambda item: item.lease,
}
_SIGNED_FIELDS: Final = _FIELDS | {Target.LEASE: lambda item: signed(item.lease)}
