"""Encodes values of the types that release 0.2.0 does not support. This module applies only before cluster version 3.

A new version of a class can add a field of such a type while some members still run the old class on release 0.2.0. All
members apply the same commands and compare their state hashes. A member with the new class must therefore encode a
value exactly as a member on release 0.2.0 would, whenever the legacy format can represent that value.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from oarlock.codec.legacy.encoding import pack


def encode_legacy_if_lossless(value: Any, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any]) -> bytes:
    """Returns the value in the format of release 0.2.0, or `encode(value)` if that format would lose information."""
    data = encode(value)
    with suppress(TypeError, ValueError, OverflowError):
        if encode(decode(old := pack(value))) == data or decode(old) == value:
            return old
    return data


class LegacyFallbackCodec:
    """Wraps the functions of a current codec, and uses its encoding only for values that need it."""

    def __init__(self, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any], *, mutable: bool) -> None:
        self._encode, self._decode, self.mutable = encode, decode, mutable

    def encode(self, value: Any, /) -> bytes:
        return encode_legacy_if_lossless(value, self._encode, self._decode)

    def decode(self, data: bytes, /) -> Any:
        return self._decode(data)
