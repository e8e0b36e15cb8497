"""Distinguishes a value that a default factory such as `uuid4` has generated from a value that code has assigned.

The two look alike, and constructors call factories without Oarlock's involvement. The code is therefore run twice. An
assigned value is the same in both runs, and a generated value is not. For random values, see `assignments.py`.
"""

from typing import Any, NamedTuple

from oarlock.codec.types.records import Field


class Generated(NamedTuple):
    """A field with a default factory that was omitted from stored data. The values are plain data."""

    cls: type
    field: Field
    value: Any
    default: Any
    """The result of a later call of the factory."""

    @property
    def name(self) -> str:
        return self.field.name

    @property
    def is_default(self) -> bool:
        return bool(self.value == self.default)

    def was_assigned(self, repeated: Generated) -> bool:
        """Returns True if a part of the value is not from the factory. `repeated` is this field in the second run."""
        return _was_assigned(self.value, self.default, repeated.value, repeated.default)


def _was_assigned(first: Any, first_default: Any, second: Any, second_default: Any) -> bool:
    if first == first_default or second == second_default:
        return False
    if first == second or first_default == second_default:
        return True
    values = first, first_default, second, second_default
    if not all(type(value) in (dict, list, tuple) for value in values):
        return False
    parts = [list(value.values() if type(value) is dict else value) for value in values]
    return _was_assigned(*map(len, parts)) or any(map(_was_assigned, *parts, strict=False))
