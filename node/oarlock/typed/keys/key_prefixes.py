"""Decides whether a prefix has a type with which it can select keys of a table, and likewise for an index key.

The check compares encodings instead of classes. The value of an Enum member is therefore as good as the member, and all
numbers are interchangeable.
"""

import enum
import types
import typing
from collections.abc import Callable
from datetime import date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

# The classes in each group share an encoding. A datetime is also a date, so it must come first.
_GROUPS = ((str,), (bytes,), (int, float, Decimal), (tuple,), (UUID,), (datetime,), (date,), (type(None),))


def prefix_checker(declared: Any) -> Callable[[Any], bool]:
    """Returns a function that tests a prefix. `declared` must be a type that `key_codec.checker` accepts."""
    return _checker(declared, is_prefix=True)


def key_checker(declared: Any, *, is_bound: bool) -> Callable[[Any], bool]:
    """Returns a function that tests a complete key, or else a `start` or a `stop`.

    A tuple that is a bound may have any length, and may contain None, which sorts after all other values.
    """
    check = _checker(declared, is_bound=is_bound)
    return lambda value: value is None or check(_stored(value))


def _checker(declared: Any, *, is_prefix: bool = False, is_bound: bool = False) -> Callable[[Any], bool]:
    if declared is Any:
        return lambda value: True
    if isinstance(declared, typing.NewType):
        return _checker(declared.__supertype__, is_prefix=is_prefix, is_bound=is_bound)
    origin, arguments = typing.get_origin(declared), typing.get_args(declared)
    if origin in (typing.Union, types.UnionType):
        alternatives = [_checker(part, is_prefix=is_prefix, is_bound=is_bound) for part in arguments]
        return lambda value: any(check(value) for check in alternatives)
    if origin is tuple:
        checks = [_checker(part, is_bound=is_bound) for part in arguments if part is not Ellipsis]
        if Ellipsis in arguments:
            return lambda value: isinstance(value, tuple) and all(checks[0](_stored(part)) for part in value)
        return lambda value: (
            isinstance(value, tuple)
            and (is_bound or (len(value) <= len(checks) if is_prefix else len(value) == len(checks)))
            and all(check(_stored(part)) for check, part in zip(checks, value, strict=False))
        )
    cls: type = type(None) if declared is None else declared
    groups = {_group(type(_stored(member))) for member in cls} if issubclass(cls, enum.Enum) else {_group(cls)}
    return lambda value: _group(type(value)) in groups or (is_bound and value is None)


def _stored(value: object) -> object:
    return _stored(value.value) if isinstance(value, enum.Enum) else value


def _group(cls: type) -> tuple[type, ...] | None:
    return next((group for group in _GROUPS if issubclass(cls, group)), None)
