"""Defines `Page`, and the cursors with which a caller continues to read an index.

A cursor is the key of an index entry without the index's prefix, followed by a checksum, in URL-safe base64. The
checksum covers the prefix too, so it detects both a truncated cursor and the cursor of a different index.
"""

import base64
import zlib
from contextlib import suppress
from dataclasses import dataclass

from oarlock.errors import Rejected

_CHECKSUM_BYTES = 4


@dataclass(frozen=True)
class Page[K, V]:
    """One page of the rows of an index, as returned by `Index.page`. A query can return it as `Page[int, Job]`."""

    items: list[tuple[K, V]]
    """The table's `(key, value)` pairs."""
    cursor: str | None
    """The value of `after` that selects the next page, or None if this page is the last."""


def encode_cursor(prefix: bytes, entry: bytes) -> str:
    checksum = zlib.crc32(entry).to_bytes(_CHECKSUM_BYTES, "big")
    return base64.urlsafe_b64encode(entry[len(prefix) :] + checksum).decode().rstrip("=")


def decode_cursor(prefix: bytes, cursor: str, max_bytes: int) -> bytes:
    """Returns the key of the entry that a cursor names. Raises Rejected if the cursor is not from this index."""
    if not isinstance(cursor, str):
        raise TypeError(f"`after` must be the cursor of a page or None, not {type(cursor).__name__}")
    with suppress(ValueError):
        entry = prefix + base64.urlsafe_b64decode(cursor + "==")[:-_CHECKSUM_BYTES]
        if len(entry) <= max_bytes and encode_cursor(prefix, entry) == cursor:
            return entry
    reason = "the cursor is damaged or belongs to a different index; pass the previous page's cursor unchanged"
    raise Rejected(reason, code="invalid_page")
