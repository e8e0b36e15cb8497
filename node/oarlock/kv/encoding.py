"""How keys, revisions and values lie in the trees (rule 22). Pure: bytes in, bytes out.

    keys       escape(key) ~revision   ->  flags  create_revision  version  digest  [lease]   one for each version
    revisions  revision                ->  flags  length of key  key  value             the same, in order of time
    trail      cluster time (ms)       ->  revision                                     see retention.py
    kv         "head", "swept"         ->  see machine.py and compaction.py
    lease...   see leases.py

A revision is twelve bytes: the store's revision (8) and a number within it (4), for the changes that share a revision.
In `keys` its bits are inverted, so that a key's newest version comes first: one seek finds it, and a seek to
`escape(key) ~r` finds the version that was current at revision r.

`escape` keeps the order of keys and makes none a prefix of another's (after MyRocks' memcomparable format): groups of
eight bytes, each followed by a byte that says 8, there is more, or how many of the group, filled up with zeros, count.

    "ab"        ->  61 62 00 00 00 00 00 00 02
    "abcdefgh"  ->  61 62 63 64 65 66 67 68 08  00 00 00 00 00 00 00 00 00
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

MAX_KEY_BYTES = 1536
"""Escaped and with its revision, such a key takes 1,749 of the 1,978 bytes that LMDB allows (rule 23)."""
MAX_VALUE_BYTES = 1536 * 1024

REVISION_BYTES = 12
DIGEST_BYTES = 16
DIGEST_MODULUS: Final = 1 << (8 * DIGEST_BYTES)

TOMBSTONE = 1
"""Flag: the key was deleted here."""
LEASED = 2
"""Flag: the record ends with the number of a lease (cluster version 2). The other bits are 0."""

META = struct.Struct(f">BQQ{DIGEST_BYTES}s")
"""flags, create_revision, version (1 for the first since creation), digest of this version for the state hash."""
BURIED = META.pack(TOMBSTONE, 0, 0, bytes(DIGEST_BYTES))
LAST_SUB: Final = (1 << 32) - 1

_GROUP = 8
_ZERO = b"\0"
_MORE = b"\x08"
_COUNTS = tuple(bytes((n,)) for n in range(_GROUP))
_TWO_GROUPS = struct.Struct("8sB8sB")  # it cuts what is longer, and fills what is shorter with zeros
_REVISION = struct.Struct(">QI")
_ALL_ONES = (1 << 64) - 1
_SUB_ONES = (1 << 32) - 1
_RECORD = struct.Struct(">BH")
_DIGESTED = struct.Struct(">QIQQH")
_UNSALTED = blake2b(digest_size=DIGEST_BYTES)

INVERSE = bytes(range(255, -1, -1))
"""For `bytes.translate`: inverts every bit."""

AFTER_KEY = b"\xff" * (REVISION_BYTES + 1)
"""`escape(key) + AFTER_KEY` sorts after every version of the key and before the next key."""


def escape(key: bytes) -> bytes:
    size = len(key)
    if size < _GROUP:
        return key.ljust(_GROUP, _ZERO) + _COUNTS[size]
    if size < 2 * _GROUP:
        return _TWO_GROUPS.pack(key, _GROUP, key[_GROUP:], size - _GROUP)
    full = size & -_GROUP
    groups = [key[at : at + _GROUP] for at in range(0, full, _GROUP)]
    groups.append(key[full:].ljust(_GROUP, _ZERO))
    return _MORE.join(groups) + _COUNTS[size - full]


def unescape(escaped: bytes) -> bytes:
    """The inverse of `escape`, for what `escape` has made."""
    step = _GROUP + 1
    if len(escaped) == 2 * step:  # most keys have 8 to 15 bytes, or one group more or less
        return escaped[:_GROUP] + escaped[step : step + escaped[-1]]
    groups = [escaped[at : at + _GROUP] for at in range(0, len(escaped), step)]
    groups[-1] = groups[-1][: escaped[-1]]
    return b"".join(groups)


def prefix_end(prefix: bytes) -> bytes | None:
    """The smallest key that is greater than all keys with this prefix; None if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


def pack_revision(main: int, sub: int = 0) -> bytes:
    return _REVISION.pack(main, sub)


def invert_revision(main: int, sub: int = 0) -> bytes:
    return _REVISION.pack(_ALL_ONES - main, _SUB_ONES - sub)


def end_of(main: int) -> bytes:
    """Inverted, the place after all changes of this revision: a seek to it finds what was current then."""
    return _REVISION.pack(_ALL_ONES - main, 0)


def pack_revisions(main: int, sub: int, count: int) -> tuple[list[bytes], list[bytes]]:
    """Those of `count` changes from `sub` on, as they are and inverted: for many at once."""
    head, inverted_head = main.to_bytes(8, "big"), (_ALL_ONES - main).to_bytes(8, "big")
    first = _SUB_ONES - sub
    return (
        [head + number.to_bytes(4, "big") for number in range(sub, sub + count)],
        [inverted_head + number.to_bytes(4, "big") for number in range(first, first - count, -1)],
    )


def unpack_revision(packed: bytes) -> tuple[int, int]:
    """The store's revision, and the number within it."""
    main, sub = _REVISION.unpack(packed)
    return main, sub


def lease_of(meta: bytes) -> int:
    """Of a record in `keys` with the flag LEASED."""
    return int.from_bytes(meta[META.size :], "big")


def pack_meta(create_revision: int, version: int, digest: bytes, lease: int) -> bytes:
    if lease:
        return META.pack(LEASED, create_revision, version, digest) + lease.to_bytes(8, "big")
    return META.pack(0, create_revision, version, digest)


def inverted(packed: bytes) -> bytes:
    """Turns a packed revision into an inverted one, and back."""
    return packed.translate(INVERSE)


def revision_of(keys_key: bytes) -> int:
    """The revision in a key of the tree `keys`."""
    main: int = _REVISION.unpack_from(keys_key, -REVISION_BYTES)[0]
    return _ALL_ONES - main


def pack_record(flags: int, key: bytes, value: bytes) -> bytes:
    return _RECORD.pack(flags, len(key)) + key + value


def pack_tombs(keys: Iterable[bytes]) -> list[bytes]:
    """Records of deletions, for many at once."""
    head = _RECORD.pack
    return [head(TOMBSTONE, len(key)) + key for key in keys]


def record_key(record: bytes) -> tuple[int, bytes]:
    """flags, key: without copying the value"""
    flags, size = _RECORD.unpack_from(record)
    return flags, record[_RECORD.size : _RECORD.size + size]


def record_value(record: bytes, key: bytes) -> bytes:
    return record[_RECORD.size + len(key) :]


def version_digest(
    revision: int, create_revision: int, version: int, key: bytes, value: bytes, sub: int = 0, lease: int = 0
) -> bytes:
    """Of one version of one key, for the sum that is the state hash."""
    data = _DIGESTED.pack(revision, sub, create_revision, version, len(key)) + key + value
    if lease:
        return blake2b(data, digest_size=DIGEST_BYTES, salt=lease.to_bytes(8, "big")).digest()
    digest = _UNSALTED.copy()  # faster than a new one, whose keywords must be parsed
    digest.update(data)
    return digest.digest()
