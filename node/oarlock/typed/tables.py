"""The state of a user's machine as its commands see it: tables and single values.

A row's key in the tree is `<name of the field> 0x00 <encoded key>`; a `Value` is the row with an empty key.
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
    """Rows in the order of their keys: a dict that is replicated and durable. Declare it in a `Machine`:

        accounts: Table[str, int]

    A value that a command changes in place (`self.carts[who].append(x)`) is written when the command succeeds.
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

    def items(  # type: ignore[override]  # as of a dict, and of a part of it
        self,
        *,
        prefix: str | bytes | tuple[Any, ...] | None = None,
        start: K | None = None,
        stop: K | None = None,
        limit: int | None = None,
    ) -> Iterator[tuple[K, V]]:
        """Rows in the order of their keys: those whose key begins with `prefix`, from `start` on, before `stop`, and at
        most `limit`. Rows may be changed and deleted meanwhile."""
        field, rows = self._field, self._rows
        for key, whole in self._range(prefix, start, stop, limit):
            yield key, rows.get(whole, field.codec)

    def first(self) -> tuple[K, V] | None:
        """The row with the lowest key; None if there is none."""
        for item in self.items(limit=1):
            return item
        return None

    def last(self) -> tuple[K, V] | None:
        """The row with the highest key; None if there is none."""
        field = self._field
        whole = self._rows.previous(key_codec.after(field.prefix), field.prefix)
        if whole is None:
            return None
        return key_codec.decode(whole[len(field.prefix) :]), self._rows.get(whole, field.codec)

    def clear(self) -> None:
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
    """One replicated value. Declare it in a `Machine`, with what it is at first:

    transfers: Value[int] = Value(0)
    """

    __slots__ = ("_field", "_rows", "default")

    def __init__(self, default: T) -> None:
        self.default = default
        self._field: ValueField
        self._rows: Rows

    def get(self) -> T:
        field = self._field
        return typing.cast(T, self._rows.get(field.prefix, field.codec, field.default))

    def set(self, value: T) -> None:
        field = self._field
        self._rows.put(field.prefix, field.prefix, value, field.codec)

    def __repr__(self) -> str:
        return f"<Value {self._field.name}: {self.get()!r}>" if hasattr(self, "_field") else f"Value({self.default!r})"


class TableField:
    """A declared table. As a descriptor it makes the table of an instance when that is first asked for."""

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
    """A declared value, in the same way."""

    def __init__(self, name: str, declared: Any, default: object) -> None:
        """Raises TypeError, or what msgspec raises, for a type that cannot be stored or a default that does not fit."""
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
    """A type as its user wrote it."""
    return declared.__name__ if isinstance(declared, type) and not typing.get_args(declared) else str(declared)
