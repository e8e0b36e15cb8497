"""Computes the state's digest by adding up the digests of all rows."""

from hashlib import blake2b

DIGEST_BYTES = 16
_MODULUS = 1 << (8 * DIGEST_BYTES)


def digest(key: bytes, value: bytes) -> int:
    return int.from_bytes(
        blake2b(b"".join((len(key).to_bytes(2, "big"), key, value)), digest_size=DIGEST_BYTES).digest(), "big"
    )


def add_digests(first: int, second: int) -> int:
    return (first + second) % _MODULUS
