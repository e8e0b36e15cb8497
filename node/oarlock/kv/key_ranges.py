"""Defines ranges of keys in the notation of etcd's API. This module performs no I/O.

A range is a pair `key`, `end`:

    end == ONE_KEY (b"")      only `key` itself
    end == NO_END (b"\\0")     every key that is greater than or equal to `key`
    any other end             the keys in [key, end), which is empty if end <= key

Keys are compared byte by byte. A bound may be longer than the longest key that the store accepts.
"""

from typing import Final

from oarlock.kv.encoding import AFTER_KEY, MAX_KEY_BYTES, escape, prefix_end

ONE_KEY: Final = b""
NO_END: Final = b"\0"

BOUND_BYTES: Final = MAX_KEY_BYTES + 1  # Further bytes of a bound cannot affect a comparison with a key.


def end_of_prefix(prefix: bytes) -> bytes:
    """Returns the `end` of the range that contains exactly the keys that start with `prefix`."""
    return prefix_end(prefix) or NO_END


def upper_bound(key: bytes, end: bytes) -> bytes | None:
    """Returns the exclusive upper bound of a range, or None if the range has no upper bound."""
    if end == ONE_KEY:
        return key + b"\0"
    return None if end == NO_END else end


def escaped_bounds(key: bytes, end: bytes) -> tuple[bytes, bytes | None]:
    """Returns the inclusive start and the exclusive end of a range in the `keys` tree. None means no upper bound."""
    start = escape(key[:BOUND_BYTES])
    if end == ONE_KEY:
        return start, start + AFTER_KEY
    return start, None if end == NO_END else escape(end[:BOUND_BYTES])


def covering_prefix(key: bytes, end: bytes) -> bytes:
    """Returns a prefix that every key in the range starts with.

    If the range consists of all keys with some prefix, the result is that prefix.
    """
    key, end = key[:BOUND_BYTES], end[:BOUND_BYTES]
    if end in (ONE_KEY, end_of_prefix(key)):
        return key
    if end == NO_END:
        return b""
    pairs = zip(key, end, strict=False)
    return key[: next((at for at, (low, high) in enumerate(pairs) if low != high), len(key))]
