"""Converts lease IDs, which are signed in etcd's API and unsigned in the store. Both have the same 64 bits."""

from typing import Final

_SIGN: Final = 1 << 63
_MODULUS: Final = 1 << 64


def unsigned(lease: int) -> int:
    return lease % _MODULUS


def signed(lease: int) -> int:
    return lease - _MODULUS if lease >= _SIGN else lease
