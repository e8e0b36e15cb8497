"""Reads every row with a class's types, and compares the indexes with the rows. One row is in memory at a time."""

from __future__ import annotations

from collections.abc import Iterator

from oarlock.cli.class_check.report import Problem
from oarlock.typed import Machine, key_codec
from oarlock.typed.indexes import IndexField
from oarlock.typed.rows.source import RowSource, scan
from oarlock.typed.tables import Field, TableField
from oarlock.typed.user_errors import describe


def check_rows(cls: type[Machine], source: RowSource) -> Iterator[Problem]:
    """Yields at most one problem for each table, value and index."""
    for field in cls._fields.values():
        if problem := _check_field(field, source):
            yield problem
            continue
        for index in cls._indexes.values():
            if index.table.name == field.name and (problem := _check_index(index, source)):
                yield problem


def _check_field(field: Field, source: RowSource) -> Problem | None:
    count, example = 0, ""
    for row, data in scan(source, field.prefix):
        try:
            if isinstance(field, TableField):
                field.decode_key(row[len(field.prefix) :])
            field.codec.encode(field.codec.decode(data))  # A command also encodes the rows that it only reads.
        except BaseException as error:  # The codec runs user code, such as `__post_init__`.
            count += 1
            example = example or f"{_row_name(field, row)}: {describe(error, str)}"
    if not count:
        return None
    detail = f"commands cannot read {count:,} of the rows of {field.name}; the first is {example}"
    return Problem("unreadable_rows", detail, field.name)


def _check_index(index: IndexField, source: RowSource) -> Problem | None:
    table, entries = index.table, 0
    mismatch = Problem("index_mismatch", str(index.mismatch()), table.name)
    for row, data in scan(source, table.prefix):
        try:
            entry = index.entry(row, table.codec.decode(data))
        except BaseException as error:
            detail = f"the function of the index {index.name} fails for {_row_name(table, row)}: {describe(error)}"
            return Problem("index_mismatch", detail, table.name)
        if entry is not None:
            entries += 1
            if source.get(entry) is None:
                return mismatch
    return None if entries == source.length(index.prefix) else mismatch


def _row_name(field: Field, row: bytes) -> str:
    if not isinstance(field, TableField):
        return field.name
    return f"{field.name}[{key_codec.decode(row[len(field.prefix) :])!r}]"
