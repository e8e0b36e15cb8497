"""Reads the encoded rows of a `LocalMember`."""

from typing import Any

from oarlock.testing import LocalMember
from oarlock.typed.rows.stored import StoredRows


def stored_rows(member: LocalMember[Any]) -> dict[bytes, bytes]:
    """Returns all rows, including index entries and timers."""
    rows, low = {}, b"!"
    with member._environment.reader() as trees:
        source = StoredRows(trees)
        while (key := source.first(low, b"\xff")) is not None:
            rows[key], low = source.get(key) or b"", key + b"\0"
    return rows
