"""Defines `Table` and `Value`, through which commands and queries access the state of a custom state machine.

The LMDB key of a row is `<field name> 0x00 <encoded key>`. A `Value` is stored as a row with an empty encoded key.
"""

import functools
import json
import typing
from collections.abc import Iterator, MutableMapping
from typing import Any, overload

from oarlock.codec import Codec, exact_schema_of, schema_of
from oarlock.codec.legacy.fallback import LegacyFallbackCodec
from oarlock.typed.keys import key_codec
from oarlock.typed.keys.key_prefixes import prefix_checker
from oarlock.typed.rows.buffer import ABSENT, RowCodec, Rows
from oarlock.typed.rows.source import end_of_table

type Prefix = str | bytes | tuple[Any, ...]


class Table[K, V](MutableMapping[K, V]):
    """A replicated, durable mapping that is sorted by key. Declare it as an annotation in a `Machine`:

        accounts: Table[str, int]

    A table starts empty, and supports the operations of a `MutableMapping`, such as `table[key]`, `del`, `in`, `len`
    and `pop`. Only commands and migrations can change it. A command may also modify a value in place, as in
    `self.carts[who].append(x)`. The modified value is written when the command succeeds.

    Keys can be `str`, `bytes`, `int`, `float`, `Decimal`, `Enum`, `UUID`, `date`, `datetime` with a time zone, or
    tuples of these. A key of the wrong type raises `TypeError`. An encoded key and the table's name together can have
    up to 1,800 bytes, and writing a longer key raises `Rejected` with the code `key_too_long`.

    Keys can also be `bool`. `Enum` keys are sorted by value. Keys are normalized, so `Decimal("1.50")` is returned as
    `Decimal("1.5")`, and a `datetime` is returned in UTC.

    Values can have these types, and any union of them, nested up to 100 levels deep:

    * `None`, `bool`, `int`, `float`, `str`, `bytes`, `Decimal`, `UUID`, `date`, `time`, `datetime`, `timedelta`, `Enum`
      and `Literal`.
    * `list`, `tuple`, `set`, `frozenset`, `dict`, `defaultdict`, `deque` and `Counter`.
    * Dataclasses, pydantic models, msgspec Structs, attrs classes, `NamedTuple` and `TypedDict`.
    * `Any`, which holds built-in types, but no instances of your own classes.

    The values are checked when the command returns. The command fails if a value does not have the declared type, or if
    storing it and reading it back would give a different value.
    """

    __slots__ = ("_codec", "_field", "_rows")

    def __init__(self, *arguments: object, **named: object) -> None:
        raise TypeError("declare a table with an annotation and without a value, as in `totals: Table[str, int]`")

    def _attach(self, field: TableField, rows: Rows) -> None:
        self._field, self._rows = field, rows
        self._codec = field.legacy_codec if rows.legacy else field.codec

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
    def get[D](self, key: K, default: D, /) -> V | D: ...
    def get(self, key: K, default: object = None, /) -> object:
        """Returns the value for `key`, or `default` if the table has no such row."""
        value = self._find(key)
        return default if value is ABSENT else value

    def _find(self, key: K) -> Any:
        try:
            return self._rows.get(self._key(key), self._codec)
        except key_codec.KeyTooLong:
            return ABSENT

    def _key(self, key: object) -> bytes:
        return self._field.key(key, legacy=self._rows.legacy)

    def __setitem__(self, key: K, value: V) -> None:
        self._rows.put(self._field.prefix, self._key(key), value, self._codec)

    def __delitem__(self, key: K) -> None:
        if key not in self:
            raise KeyError(key)
        self._rows.put(self._field.prefix, self._key(key), ABSENT, self._codec)

    def __contains__(self, key: object) -> bool:
        try:
            return self._rows.has(self._key(key))
        except key_codec.KeyTooLong:
            return False

    def __len__(self) -> int:
        return self._rows.length(self._field.prefix)

    def __iter__(self) -> Iterator[K]:
        return self._keys(reverse=False)

    def __reversed__(self) -> Iterator[K]:
        self._reject_in_legacy_call("'Table' object is not reversible")
        return self._keys(reverse=True)

    def _reject_in_legacy_call(self, message: str) -> None:
        """Raises TypeError if the running command is limited to the features of release 0.2.0.

        This method is called by the table operations that did not exist in release 0.2.0. A command from before cluster
        version 3 that used such an operation failed on that release. When the command is replayed, it must fail with
        the same error.
        """
        if self._rows.is_legacy_class:
            raise TypeError(message)

    def _edge_item(self, method: str, prefix: Prefix | None, start: K | None, stop: K | None) -> tuple[K, V] | None:
        for name, argument in (("prefix", prefix), ("start", start), ("stop", stop)):
            if argument is not None:
                self._reject_in_legacy_call(f"Table.{method}() got an unexpected keyword argument {name!r}")
        return next(self._items(prefix, start, stop, 1, reverse=method == "last"), None)

    def _keys(self, *, reverse: bool) -> Iterator[K]:
        field = self._field
        for row_key in keys_between(self._rows, field.prefix, end_of_table(field.prefix), None, reverse=reverse):
            yield field.decode_key(row_key[len(field.prefix) :])

    def __repr__(self) -> str:
        return f"<Table {self._field.name} with {len(self)} rows>"

    def items(  # type: ignore[override]  # unlike Mapping.items, it can select a range
        self,
        *,
        prefix: Prefix | None = None,
        start: K | None = None,
        stop: K | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[K, V]]:
        """Yields `(key, value)` pairs in ascending key order. Rows may be changed or deleted during the iteration.

        * `prefix`: yields only the keys that start with this string, these bytes, or these tuple elements. A
          prefix of the wrong type raises `TypeError`.
        * `start`: the lowest key to include.
        * `stop`: the key at which to stop, which is not included.
        * `limit`: the maximum number of rows.
        * `reverse`: yields the same range in descending order.
        """
        if reverse:
            self._reject_in_legacy_call("Table.items() got an unexpected keyword argument 'reverse'")
        return self._items(prefix, start, stop, limit, reverse=reverse)

    def _items(
        self, prefix: Prefix | None, start: K | None, stop: K | None, limit: int | None, *, reverse: bool
    ) -> Iterator[tuple[K, V]]:
        field, rows = self._field, self._rows
        if rows.legacy and isinstance(prefix, tuple) and not key_codec.is_legacy(prefix):
            raise key_codec.legacy_error(prefix)
        low, high = range_of(field.prefix, prefix)
        if prefix is not None and not rows.legacy:  # A replayed call must give the same result as in release 0.2.0.
            field.check_prefix(prefix)
        if start is not None:
            low = max(low, self._key(start))
        if stop is not None:
            high = min(high, self._key(stop))
        for row_key in keys_between(rows, low, high, limit, reverse=reverse):
            yield field.decode_key(row_key[len(field.prefix) :]), rows.get(row_key, self._codec)

    def first(
        self, *, prefix: Prefix | None = None, start: K | None = None, stop: K | None = None
    ) -> tuple[K, V] | None:
        """Returns the `(key, value)` pair with the lowest key, or None. The arguments select a range, as in `items`."""
        return self._edge_item("first", prefix, start, stop)

    def last(
        self, *, prefix: Prefix | None = None, start: K | None = None, stop: K | None = None
    ) -> tuple[K, V] | None:
        """Returns the `(key, value)` pair with the highest key, or None. The arguments select a range, as in
        `items`."""
        return self._edge_item("last", prefix, start, stop)

    def clear(self) -> None:
        """Deletes all rows. The running time is proportional to the number of rows."""
        for key in self:
            del self[key]


def range_of(table: bytes, prefix: Prefix | None) -> tuple[bytes, bytes]:
    """Returns the half-open range of a table's row keys that start with `prefix`."""
    return (table, end_of_table(table)) if prefix is None else key_codec.between(table, prefix)


def keys_between(rows: Rows, low: bytes, high: bytes, limit: int | None, *, reverse: bool) -> Iterator[bytes]:
    """Yields the row keys from `low` up to, but not including, `high`.

    Each key is looked up only when it is requested, so the caller may change rows during the iteration.
    """
    count = 0
    while limit is None or count < limit:
        row_key = rows.last(low, high) if reverse else rows.first(low, high)
        if row_key is None:
            return
        yield row_key
        low, high = (low, row_key) if reverse else (row_key + b"\0", high)
        count += 1


class Value[T]:
    """A single replicated, durable value. Declare it in a `Machine`, with its type and its initial value:

        transfers: Value[int] = Value(0)

    Read it with `get`, and change it with `set`. Truth tests and `==` use the current value. Assigning to the
    attribute raises `AttributeError`. A `Value` supports the same types as the values of a `Table`. The initial value
    must stay the same in later versions of the class.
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
        if self._rows.legacy:
            return typing.cast(T, self._rows.get(field.prefix, field.legacy_codec, field.legacy_default))
        return typing.cast(T, self._rows.get(field.prefix, field.codec, field.default))

    def set(self, value: T) -> None:
        """Replaces the value. The change is stored only if the command succeeds.

        Raises `TypeError` outside of a command or a migration.
        """
        field = self._field
        self._rows.put(field.prefix, field.prefix, value, field.legacy_codec if self._rows.legacy else field.codec)

    def __bool__(self) -> bool:
        return bool(self.get()) if self._stands_for_value else True

    def __eq__(self, other: object) -> bool:
        if not self._stands_for_value:
            return NotImplemented
        return bool(self.get() == (other.get() if isinstance(other, Value) and other._stands_for_value else other))

    __hash__ = object.__hash__

    @property
    def _stands_for_value(self) -> bool:
        return hasattr(self, "_rows") and not self._rows.legacy

    def __repr__(self) -> str:
        return f"<Value {self._field.name}: {self.get()!r}>" if hasattr(self, "_field") else f"Value({self.default!r})"


def _reject_operator(value: Value[Any], other: object) -> Any:
    """Explains a mistake such as `self.count += 1`. A legacy call can store Python's own message in its result."""
    if not value._stands_for_value:
        return NotImplemented
    name = f"self.{value._field.name}"
    raise TypeError(f"{name} is a Value: read it with {name}.get(), and change it with {name}.set(...)")


# These methods are not in the class body, so that a type checker still reports the mistake.
for _operator in ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow", "and", "or", "xor", "lshift", "rshift"):
    setattr(Value, f"__{_operator}__", _reject_operator)
    setattr(Value, f"__r{_operator}__", _reject_operator)
for _operator in ("lt", "le", "gt", "ge"):
    setattr(Value, f"__{_operator}__", _reject_operator)


class Field:
    """The descriptor for a declared table or value.

    `in_mixin` is True if the class that declares it is not a subclass of `Machine`.
    """

    schema: str
    exact_schema: str
    """A more detailed form of `schema`. It distinguishes types that release 0.2.0 could not tell apart."""
    is_removed = False
    """True if the whole table or value is declared as `Removed`."""

    def __init__(self, name: str, value_type: Any, *, in_mixin: bool) -> None:
        """Raises TypeError for types that cannot be stored."""
        self.name, self._in_mixin = name, in_mixin
        self.prefix = name.encode() + b"\0"
        self.codec: Codec[Any] = Codec(value_type, name)
        self.is_legacy = self.codec.legacy is not self.codec  # whether release 0.2.0 supports the type
        fallback = LegacyFallbackCodec(self.codec.encode, self.codec.decode, mutable=self.codec.mutable)
        self.legacy_codec: RowCodec = self.codec.legacy if self.is_legacy else fallback

    def __get__(self, machine: Any, owner: type) -> Any:
        """Creates the `Table` or `Value` of an instance on first access."""
        if machine is None:
            return self
        if self._in_mixin and machine._rows.legacy:  # Release 0.2.0 saw only the declarations of Machine classes.
            for base in owner.__mro__:
                if isinstance(declared := vars(base).get("_own", {}).get(self.name), Field):
                    return declared.__get__(machine, owner)
            raise AttributeError(f"{owner.__name__!r} object has no attribute {self.name!r}")
        rows: Rows = machine._rows
        if rows.unusable and self.name in rows.unusable:
            raise rows.unusable[self.name]()
        bound = machine.__dict__[self.name] = self._bind(rows)
        return bound

    def _bind(self, rows: Rows) -> object:
        raise NotImplementedError


class TableField(Field):
    def __init__(self, name: str, declared: Any, *, in_mixin: bool = False) -> None:
        key_type, value_type = typing.get_args(declared) or (Any, Any)
        self._fits = key_codec.checker(key_type)
        self._prefix_fits = prefix_checker(key_type)
        super().__init__(name, value_type, in_mixin=in_mixin)
        self.schema = json.dumps({"keys": json.loads(schema_of(key_type)), "values": json.loads(self.codec.schema)})
        keys, values = json.loads(exact_schema_of(key_type)), json.loads(exact_schema_of(value_type))
        self.exact_schema = json.dumps({"keys": keys, "values": values})
        self.decode_key = key_codec.decoder(key_type)
        self._key_type = key_type

    def key(self, key: object, *, legacy: bool = False) -> bytes:
        """Returns the LMDB key of a row, which is the table's prefix followed by the encoded `key`.

        Raises an error if `key` has the wrong type or is too long. A command can catch that error and put the message
        into its stored result. If `legacy` is True, the messages must therefore keep the wording of release 0.2.0.
        """
        if not self._fits(key):
            type_name = type(key).__name__ if legacy else _type_name(key)
            raise TypeError(f"{self.name} has keys of type {format_type(self._key_type)}, not {type_name}")
        if legacy and not key_codec.is_legacy(key):
            raise key_codec.legacy_error(key)
        row_key = self.prefix + key_codec.encode(key)
        if len(row_key) > key_codec.MAX_BYTES:
            raise key_codec.KeyTooLong(
                f"a key of {self.name} has at most {key_codec.MAX_BYTES - len(self.prefix)} bytes"
            )
        return row_key

    def check_prefix(self, prefix: Prefix) -> None:
        """Raises TypeError if no key of the declared type can start with a prefix of this type."""
        if not self._prefix_fits(prefix):
            needs_tuple = self._prefix_fits((prefix,))
            remedy = "pass a tuple, as in prefix=(value,)" if needs_tuple else "pass the leading part of a key"
            raise TypeError(
                f"{self.name} has keys of type {format_type(self._key_type)}, which cannot start with a prefix of type"
                f" {_type_name(prefix)}; {remedy}"
            )

    def key_fits(self, row: bytes, schema: str) -> bool:
        """Returns True if an older version of the class can decode the LMDB key `row`.

        `schema` describes the table's key type in that older version.
        """
        return self.key_type_codec.fits(self.decode_key(row[len(self.prefix) :]), schema)

    @functools.cached_property
    def key_type_codec(self) -> Codec[Any]:
        return Codec(self._key_type, self.name)

    def _bind(self, rows: Rows) -> object:
        table: Table[Any, Any] = object.__new__(Table)
        table._attach(self, rows)
        return table


class ValueField(Field):
    def __init__(self, name: str, declared: Any, default: object, *, in_mixin: bool = False) -> None:
        """Raises TypeError if the type cannot be stored, and ValueError or a msgspec error if `default` does not have
        that type."""
        (value_type,) = typing.get_args(declared) or (Any,)
        super().__init__(name, value_type, in_mixin=in_mixin)
        self.legacy_default = self.legacy_codec.encode(default)
        try:
            self.default = self.codec.encode(default)
        except ValueError:  # Release 0.2.0 converted such a default to the declared type.
            self.default = self.codec.encode(self.codec.decode(self.legacy_default))
        first = self.legacy_default if self.is_legacy else self.codec.canonical(default)
        self.schema = json.dumps({"first": first.hex(), "value": json.loads(self.codec.schema)})
        self.exact_schema = json.dumps({"first": first.hex(), "value": json.loads(exact_schema_of(value_type))})

    def _bind(self, rows: Rows) -> object:
        value: Value[Any] = Value(None)
        value._field, value._rows = self, rows
        return value


def _type_name(key: object) -> str:
    if type(key) is tuple:
        return f"tuple[{', '.join(type(element).__name__ for element in key) or '()'}]"
    return type(key).__name__


def format_type(declared: Any) -> str:
    """Formats a type for an error message, in the way that a user would write it."""
    return declared.__name__ if isinstance(declared, type) and not typing.get_args(declared) else str(declared)
