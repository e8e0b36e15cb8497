"""Reads the tables, values and timers of a custom state machine as JSON, for administrators.

* Every function is read-only, and decodes at most about `PAGE_BYTES` of stored data.
* If this member's class cannot decode a row, for example during an upgrade, the row is shown as untyped data.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from oarlock.codec import Codec
from oarlock.codec.results import Results
from oarlock.codec.types.untyped import ANY
from oarlock.errors import Error
from oarlock.typed.definition import Machine
from oarlock.typed.keys import key_codec
from oarlock.typed.rows.source import FAILED_TIMERS, RowSource, scan
from oarlock.typed.tables import Field, TableField, ValueField
from oarlock.typed.timers import PERIODIC, TIMERS, Timer, decode_failed_timer, decode_timer, due_ms_of

MAX_VALUE_BYTES: Final = 64 << 10  # A larger value is omitted, because decoding it would block the event loop.
PAGE_BYTES: Final = 64 << 10

Json = dict[str, Any]

_UNTYPED: Final = Results("row", ANY, None)


class RowPage(NamedTuple):
    """A page of rows. `next_row` is the encoded key at which the next page starts, or None after the last page."""

    rows: list[Json]
    next_row: bytes | None
    total: int


def tables(cls: type[Machine], source: RowSource) -> list[Json]:
    """Describes the tables and values of a class, in the order of their declaration."""
    return [
        {"name": name, "kind": "table" if isinstance(field, TableField) else "value", "rows": _length(field, source)}
        for name, field in cls._fields.items()
    ]


def encoded_key(field: Field, text: bytes) -> bytes:
    """Returns the encoded form of a key that is given as JSON. Raises ValueError if the table cannot have that key."""
    if not isinstance(field, TableField):
        raise ValueError(f"{field.name} is a value, which has no keys")
    try:
        return field.key(_converter(field.key_type_codec, field).from_json(msgspec.json.decode(text)))[
            len(field.prefix) :
        ]
    except (TypeError, Error, RecursionError, msgspec.DecodeError) as error:
        raise ValueError(str(error)) from None


def rows(field: Field, source: RowSource, start: bytes, limit: int) -> RowPage:
    """Returns the rows of a table, starting at the encoded key `start`. A `Value` has one row, without a key."""
    values = _converter(field.codec, field)
    if isinstance(field, ValueField):
        return RowPage([_value_json("value", source.get(field.prefix) or field.default, values)], None, 1)
    assert isinstance(field, TableField)
    keys = _converter(field.key_type_codec, field)
    page, next_row = _read_page(source, field.prefix, start, limit)
    items = [{"key": _key_json(field, keys, key), **_value_json("value", data, values)} for key, data in page]
    return RowPage(items, next_row, _length(field, source))


def timers(cls: type[Machine], source: RowSource, now_ms: int, start: bytes, limit: int) -> RowPage:
    """Returns the pending timers in the order in which they are due. `now_ms` is the current cluster time."""
    page, next_row = _read_page(source, TIMERS, start, limit)
    items = []
    for row, data in page:
        timer = decode_timer(data)
        due = {"due_in_seconds": (due_ms_of(TIMERS + row) - now_ms) / 1000}
        items.append(_timer_json(cls, timer) | due)
    return RowPage(items, next_row, source.length(TIMERS))


def failed_timers(cls: type[Machine], source: RowSource, start: bytes, limit: int) -> RowPage:
    """Returns the failed timers in the order in which they failed."""
    page, next_row = _read_page(source, FAILED_TIMERS, start, limit)
    items = []
    for row, data in page:
        failure = decode_failed_timer(data)
        fields = {"id": int.from_bytes(row, "big"), "error": failure.error, "failed_at_ms": failure.wall_ms}
        items.append(_timer_json(cls, failure.timer) | fields)
    return RowPage(items, next_row, source.length(FAILED_TIMERS))


def _timer_json(cls: type[Machine], timer: Timer) -> Json:
    return {"command": timer.name, "key": timer.key, "attempts": timer.failures, **arguments_json(cls, timer)}


def periodic_commands(cls: type[Machine], source: RowSource, now_ms: int) -> Iterator[Json]:
    """Yields the name, the interval and the time until the next run of each periodic command.

    `due_in_seconds` is None until the leader has started to count the command's first interval.
    """
    for call in cls._commands.values():
        if call.every_ms:
            last = source.get(PERIODIC + call.name.encode())
            due = None if last is None else (int.from_bytes(last, "big") + call.every_ms - now_ms) / 1000
            yield {"command": call.name, "every_seconds": call.every_ms / 1000, "due_in_seconds": due}


def _length(field: Field, source: RowSource) -> int:
    return source.length(field.prefix) if isinstance(field, TableField) else 1


def _converter(codec: Codec[Any], field: Field) -> Results:
    return Results(field.name, codec.root, None)


def _read_page(
    source: RowSource, table: bytes, start: bytes, limit: int
) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
    """Returns one page of a table's rows as (encoded key, stored bytes) pairs, and the first key of the next page.

    That key is None if there are no more rows.
    """
    page: list[tuple[bytes, bytes]] = []
    size = 0
    for row, data in islice(scan(source, table, (table + start)[: key_codec.MAX_BYTES]), limit + 1):
        if len(page) == limit or size > PAGE_BYTES:
            return page, row[len(table) :]
        page.append((row[len(table) :], data))
        size += len(data)
    return page, None


def _key_json(field: TableField, keys: Results, encoded: bytes) -> msgspec.Raw:
    try:
        key = field.decode_key(encoded)
    except KeyError, TypeError, ValueError:
        key = key_codec.decode(encoded)
    return msgspec.Raw(keys.value_json(key))


def _value_json(name: str, data: bytes, converter: Results) -> Json:
    if len(data) > MAX_VALUE_BYTES:
        return {f"{name}_omitted": True, "size": len(data)}
    return {name: msgspec.Raw(converter.body_json(data)), "size": len(data)}


def arguments_json(cls: type[Machine], timer: Timer) -> Json:
    """Returns the fields that show a timer's arguments. Secrets are masked, even if the class lacks the command."""
    data = timer.arguments
    if (call := cls._commands.get(timer.name)) is not None and len(data) <= MAX_VALUE_BYTES:
        return {"arguments": msgspec.Raw(call.signature.masked_json(data)), "size": len(data)}
    return _value_json("arguments", data, _UNTYPED)
