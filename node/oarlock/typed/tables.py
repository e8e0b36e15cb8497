"""Defines `Table` and `Value`, through which commands and queries access the state of a custom state machine.

The LMDB key of a row is `<field name> 0x00 <encoded key>`. A `Value` is stored as a row with an empty encoded key.
"""

from __future__ import annotations

import json
import typing
from collections.abc import Callable, Iterator, MutableMapping
from typing import Any, Generic, TypeVar, overload

import lmdb

from oarlock.typed import key_codec
from oarlock.typed.row_buffer import ABSENT, Rows
from oarlock.typed.schema import schema_of
from oarlock.typed.value_codec import Codec

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")
D = TypeVar("D")


class Table(MutableMapping[K, V]):
    """A replicated, durable mapping that is sorted by key. Declare it as an annotation in a `Machine`:

        accounts: Table[str, int]

    A table starts empty, and supports the operations of a `MutableMapping`, such as `table[key]`, `del`, `in`, `len`
    and `pop`. Only commands and migrations can change it. A command may also modify a value in place, as in
    `self.carts[who].append(x)`. The modified value is written when the command succeeds.

    Keys can be `str`, `bytes`, `int`, `UUID`, `datetime` with a time zone, or tuples of these. A key of the wrong type
    raises `TypeError`. An encoded key and the table's name together can have up to 1,800 bytes, and writing a longer
    key raises `Rejected` with the code `key_too_long`.

    Values can have any type that msgspec supports, and can be nested up to 100 levels deep. They are checked against
    the declared type when the command returns.
    """

    __slots__ = ("_field", "_length", "_rows")

    def __init__(self, field: TableField, rows: Rows, length: Callable[[bytes], int]) -> None:
        self._field, self._rows, self._length = field, rows, length

    def __getitem__(self, key: K) -> V:
        value = self._find(key)
        if value is ABSENT:
            raise KeyError(key)
        return typing.cast(V, value)

    @overload
    def get(self, key: K, default: None = None, /) -> V | None: ...
    @overload
    def get(self, key: K, default: V, /) -> V: ...
    @overload
    def get(self, key: K, default: D, /) -> V | D: ...
    def get(self, key: K, default: object = None, /) -> object:
        """Returns the value for `key`, or `default` if the table has no such row."""
        value = self._find(key)
        return default if value is ABSENT else value

    def _find(self, key: K) -> Any:
        try:
            return self._rows.get(self._field.key(key), self._field.codec)
        except key_codec.KeyTooLong:
            return ABSENT

    def __setitem__(self, key: K, value: V) -> None:
        field = self._field
        self._rows.put(field.prefix, field.key(key), value, field.codec)

    def __delitem__(self, key: K) -> None:
        if key not in self:
            raise KeyError(key)
        field = self._field
        self._rows.put(field.prefix, field.key(key), ABSENT, field.codec)

    def __contains__(self, key: object) -> bool:
        try:
            return self._rows.has(self._field.key(key))
        except key_codec.KeyTooLong:
            return False

    def __len__(self) -> int:
        try:
            return self._length(self._field.prefix) + self._rows.grown(self._field.prefix)
        except lmdb.Error as error:
            raise self._rows.failed(error) from None

    def __iter__(self) -> Iterator[K]:
        for key, _ in self._range(None, None, None, None):
            yield key

    def __repr__(self) -> str:
        return f"<Table {self._field.name} with {len(self)} rows>"

    def items(  # type: ignore[override]  # unlike Mapping.items, it can select a range
        self,
        *,
        prefix: str | bytes | tuple[Any, ...] | None = None,
        start: K | None = None,
        stop: K | None = None,
        limit: int | None = None,
    ) -> Iterator[tuple[K, V]]:
        """Yields `(key, value)` pairs in ascending key order. Rows may be changed or deleted during the iteration.

        * `prefix`: yields only the keys that start with this string, these bytes, or these tuple elements.
        * `start`: the lowest key to include.
        * `stop`: the key at which to stop, which is not included.
        * `limit`: the maximum number of rows.
        """
        field, rows = self._field, self._rows
        for key, whole in self._range(prefix, start, stop, limit):
            yield key, rows.get(whole, field.codec)

    def first(self) -> tuple[K, V] | None:
        """Returns the `(key, value)` pair with the lowest key, or None if the table is empty."""
        for item in self.items(limit=1):
            return item
        return None

    def last(self) -> tuple[K, V] | None:
        """Returns the `(key, value)` pair with the highest key, or None if the table is empty."""
        field = self._field
        whole = self._rows.previous(key_codec.after(field.prefix), field.prefix)
        if whole is None:
            return None
        return key_codec.decode(whole[len(field.prefix) :]), self._rows.get(whole, field.codec)

    def clear(self) -> None:
        """Deletes all rows. The running time is proportional to the number of rows."""
        for key in self:
            del self[key]

    def _range(self, prefix: Any, start: K | None, stop: K | None, limit: int | None) -> Iterator[tuple[K, bytes]]:
        field, rows = self._field, self._rows
        low, high = (
            (field.prefix, key_codec.after(field.prefix)) if prefix is None else key_codec.between(field.prefix, prefix)
        )
        if start is not None:
            low = max(low, field.key(start))
        if stop is not None:
            high = min(high, field.key(stop))
        count = 0
        while limit is None or count < limit:
            whole = rows.next(low, high)
            if whole is None:
                return
            yield key_codec.decode(whole[len(field.prefix) :]), whole
            low = whole + b"\0"
            count += 1


class Value(Generic[T]):
    """A single replicated, durable value. Declare it in a `Machine`, with its type and its initial value:

        transfers: Value[int] = Value(0)

    Read it with `get`, and change it with `set`. Assigning to the attribute raises `AttributeError`. A `Value` supports
    the same types as the values of a `Table`. The initial value must stay the same in later versions of the class.
    """

    __slots__ = ("_field", "_rows", "default")

    def __init__(self, default: T) -> None:
        self.default = default
        self._field: ValueField
        self._rows: Rows

    def get(self) -> T:
        """Returns the current value, or the initial value if it has never been set.

        If a command modifies the returned object in place, the change is written when the command succeeds.
        """
        field = self._field
        return typing.cast(T, self._rows.get(field.prefix, field.codec, field.default))

    def set(self, value: T) -> None:
        """Replaces the value when the command succeeds. Raises `TypeError` outside of a command or a migration."""
        field = self._field
        self._rows.put(field.prefix, field.prefix, value, field.codec)

    def __repr__(self) -> str:
        return f"<Value {self._field.name}: {self.get()!r}>" if hasattr(self, "_field") else f"Value({self.default!r})"


class TableField:
    """The descriptor for a declared table. It creates the `Table` of an instance on first access."""

    def __init__(self, name: str, declared: Any) -> None:
        """Raises TypeError for types that cannot be stored."""
        key_type, value_type = typing.get_args(declared) or (Any, Any)
        self.name, self.declared = name, declared
        self.prefix = name.encode() + b"\0"
        self.codec: Codec[Any] = Codec(value_type)
        self.schema = json.dumps({"keys": json.loads(schema_of(key_type)), "values": json.loads(schema_of(value_type))})
        self._fits = key_codec.checker(key_type)
        self._key_type = key_type

    def key(self, key: object) -> bytes:
        if not self._fits(key):
            raise TypeError(f"{self.name} has keys of type {show(self._key_type)}, not {type(key).__name__}")
        whole = self.prefix + key_codec.encode(key)
        if len(whole) > key_codec.MAX_BYTES:
            raise key_codec.KeyTooLong(
                f"a key of {self.name} has at most {key_codec.MAX_BYTES - len(self.prefix)} bytes"
            )
        return whole

    def __get__(self, machine: Any, owner: type) -> Any:
        if machine is None:
            return self
        table: Table[Any, Any] = Table(self, machine._rows, machine._length)
        machine.__dict__[self.name] = table
        return table


class ValueField:
    """The descriptor for a declared value. It creates the `Value` of an instance on first access."""

    def __init__(self, name: str, declared: Any, default: object) -> None:
        """Raises TypeError or a msgspec error if the type cannot be stored, or the default does not have that type."""
        (value_type,) = typing.get_args(declared) or (Any,)
        self.name, self.declared = name, declared
        self.prefix = name.encode() + b"\0"
        self.codec: Codec[Any] = Codec(value_type)
        self.default = self.codec.encode(default)
        self.schema = json.dumps({"first": self.default.hex(), "value": json.loads(schema_of(value_type))})

    def __get__(self, machine: Any, owner: type) -> Any:
        if machine is None:
            return self
        value: Value[Any] = Value(None)
        value._field, value._rows = self, machine._rows
        machine.__dict__[self.name] = value
        return value


def show(declared: Any) -> str:
    """Formats a type for an error message, in the way that a user would write it."""
    return declared.__name__ if isinstance(declared, type) and not typing.get_args(declared) else str(declared)
