"""Encodes keys, revisions and values for the store's LMDB trees (safety rule 22, store layout). It performs no I/O.

    keys       escape(key) ~revision   ->  flags  create_revision  version  digest  [lease]  [change record]
    revisions  revision                ->  flags  length of key  key  value             one record per version
    trail      cluster time (ms)       ->  revision                                     see retention.py
    kv         "head", "swept"         ->  see metadata.py and compaction.py
    lease...   see leases.py

The first two trees take half the space of a tree of latest values beside a history log.

From cluster version 5 on, `machine/records.py` adds a checksum to each record, and splits large records into pages.
Each new record in `keys` then also ends with a change record, which has the time and the caller of that version (see
`machine/change_records.py`). The change record has no flag, because the size of the record shows whether it is present.

A packed revision has twelve bytes: eight for the store's revision, and four for a sub-revision, which orders the
changes within one revision. In `keys`, the bits of the packed revision are inverted (written `~revision`), so that the
newest version of a key sorts first. A single seek therefore finds the newest version. A seek to `escape(key) ~r` finds
the version that was current at revision r.

`escape` preserves the order of keys, and ensures that no escaped key is a prefix of another. The encoding is based on
the memcomparable format of MyRocks. The key is split into groups of eight bytes, and the last group is padded with
zeros. Each group is followed by a marker byte: 8 if another group follows, or else the number of key bytes in the
group.

    "ab"        ->  61 62 00 00 00 00 00 00 02
    "abcdefgh"  ->  61 62 63 64 65 66 67 68 08  00 00 00 00 00 00 00 00 00
"""

import struct
from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import Final

MAX_KEY_BYTES = 1536
"""The maximum size of a key. See safety rule 23 (key size).

After escaping and with its revision appended, such a key takes 1,749 of the 1,978 bytes that LMDB allows.
"""
MAX_VALUE_BYTES = 1536 * 1024
"""The maximum size of a value below cluster version 5. Later versions allow `CEILING_REQUEST_BYTES`."""

REVISION_BYTES = 12
ESCAPED: Final = slice(-REVISION_BYTES)
"""The escaped key within an LMDB key of the `keys` tree. Building a slice costs as much as applying it."""
POSITION: Final = slice(-REVISION_BYTES, None)
"""The inverted revision within such a key."""
DIGEST_BYTES = 16
DIGEST_MODULUS: Final = 1 << (8 * DIGEST_BYTES)

TOMBSTONE = 1
"""The flag that marks a record as a tombstone, which represents the deletion of a key."""
LEASED = 2
"""A flag that is set if the record contains a lease ID (cluster version 2). All other flag bits are 0."""

META = struct.Struct(f">BQQ{DIGEST_BYTES}s")
"""The layout of a record in the `keys` tree: flags, create_revision, version (from 1), and the record's digest."""
TOMBSTONE_META = META.pack(TOMBSTONE, 0, 0, bytes(DIGEST_BYTES))
LAST_SUB: Final = (1 << 32) - 1

_GROUP = 8
_LEASE = slice(META.size, META.size + 8)
_MORE = b"\x08"
_MARKED_GROUPS = tuple(struct.Struct("8sx" * count) for count in range(32))  # Each drops the markers.
_REVISION = struct.Struct(">QI")
_ALL_ONES = (1 << 64) - 1
_SUB_ONES = (1 << 32) - 1
_RECORD = struct.Struct(">BH")
RECORD_HEADER_BYTES: Final = _RECORD.size
_DIGESTED = struct.Struct(">QIQQH")
DIGESTED_POSITION = slice(REVISION_BYTES)
DIGESTED_RECORD = slice(_DIGESTED.size - 2, None)  # From the key's length on, the digest's input equals the record.
_UNSALTED = blake2b(digest_size=DIGEST_BYTES)
DIGESTED_NUMBERS = slice(REVISION_BYTES, _DIGESTED.size - 2)  # create_revision and version, as in META
pack_digested, new_hasher = _DIGESTED.pack, _UNSALTED.copy

INVERSE = bytes(range(255, -1, -1))
"""A table for `bytes.translate` that inverts every bit."""

AFTER_KEY = b"\xff" * (REVISION_BYTES + 1)
"""`escape(key) + AFTER_KEY` sorts after every version of the key and before the next key."""


_LAYOUTS: dict[int, tuple[struct.Struct, bytes]] = {}  # the results of `_layout` for keys below 256 bytes


def _layout(size: int) -> tuple[struct.Struct, bytes]:
    """Returns the groups of a key of this size, and the padding and the marker that follow its last group."""
    full, rest = divmod(size, _GROUP)
    layout = struct.Struct("8s" * full + f"{rest}s"), bytes(_GROUP - rest) + bytes((rest,))
    if size < 256:
        _LAYOUTS[size] = layout
    return layout


def escape(key: bytes) -> bytes:
    groups, end = _LAYOUTS.get(len(key)) or _layout(len(key))
    return _MORE.join(groups.unpack(key)) + end


def unescape(escaped: bytes) -> bytes:
    """Reverses `escape`. The input is not validated."""
    count = len(escaped) // (_GROUP + 1)
    groups = _MARKED_GROUPS[count] if count < len(_MARKED_GROUPS) else struct.Struct("8sx" * count)
    return b"".join(groups.unpack_from(escaped))[: (count - 1) * _GROUP + escaped[-1]]


def prefix_end(prefix: bytes) -> bytes | None:
    """Returns the smallest key that is greater than all keys with this prefix, or None if there is no such key."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


def pack_revision(main: int, sub: int = 0) -> bytes:
    return _REVISION.pack(main, sub)


def invert_revision(main: int, sub: int = 0) -> bytes:
    return _REVISION.pack(_ALL_ONES - main, _SUB_ONES - sub)


def end_of(main: int) -> bytes:
    """Returns the position just after all changes of revision `main`, as a packed revision with inverted bits.

    To find the version of a key that was current at `main`, append these bytes to the escaped key and seek to the
    result.
    """
    return _REVISION.pack(_ALL_ONES - main, 0)


def pack_revisions(main: int, sub: int, count: int) -> tuple[list[bytes], list[bytes]]:
    """Returns the packed and the inverted revisions of `count` consecutive changes, starting at sub-revision `sub`."""
    head, inverted_head = main.to_bytes(8, "big"), (_ALL_ONES - main).to_bytes(8, "big")
    first = _SUB_ONES - sub
    return (
        [head + number.to_bytes(4, "big") for number in range(sub, sub + count)],
        [inverted_head + number.to_bytes(4, "big") for number in range(first, first - count, -1)],
    )


unpack_revision: Final[Callable[[bytes], tuple[int, int]]] = _REVISION.unpack
"""Returns the revision and the sub-revision."""


def lease_of(meta: bytes) -> int:
    """Returns the lease ID from a record in the `keys` tree, or 0 if the version has no lease."""
    return int.from_bytes(meta[_LEASE], "big") if meta[0] & LEASED else 0


def change_record_of(meta: bytes) -> bytes:
    """Returns the change record from a record in the `keys` tree. It is empty if the version was stored without one."""
    return meta[_LEASE.stop if meta[0] & LEASED else META.size :]


def pack_meta(create_revision: int, version: int, digest: bytes, lease: int) -> bytes:
    if lease:
        return META.pack(LEASED, create_revision, version, digest) + lease.to_bytes(8, "big")
    return META.pack(0, create_revision, version, digest)


def inverted(packed: bytes) -> bytes:
    """Converts a packed revision into an inverted one, or the reverse."""
    return packed.translate(INVERSE)


def revision_of(keys_key: bytes) -> int:
    """Returns the revision from an LMDB key of the `keys` tree."""
    main: int = _REVISION.unpack_from(keys_key, -REVISION_BYTES)[0]
    return _ALL_ONES - main


def pack_record(flags: int, key: bytes, value: bytes) -> bytes:
    return _RECORD.pack(flags, len(key)) + key + value


def pack_tombstones(keys: Iterable[bytes]) -> list[bytes]:
    """Returns a tombstone record for each key, for the `revisions` tree."""
    head = _RECORD.pack
    return [head(TOMBSTONE, len(key)) + key for key in keys]


def record_key(record: bytes) -> tuple[int, bytes]:
    """Returns the flags and the key of a record, without copying its value."""
    flags, size = _RECORD.unpack_from(record)
    return flags, record[RECORD_HEADER_BYTES : RECORD_HEADER_BYTES + size]


def record_value(record: bytes, key: bytes) -> bytes:
    return record[_RECORD.size + len(key) :]


def version_digest(
    revision: int, create_revision: int, version: int, key: bytes, value: bytes, sub: int = 0, lease: int = 0
) -> bytes:
    """Returns the digest of one key version. The state hash includes the sum of the digests of all current versions."""
    data = _DIGESTED.pack(revision, sub, create_revision, version, len(key)) + key + value
    if lease:
        return blake2b(data, digest_size=DIGEST_BYTES, salt=lease.to_bytes(8, "big")).digest()
    digest = _UNSALTED.copy()  # Copying is faster than calling the constructor, which parses keyword arguments.
    digest.update(data)
    return digest.digest()


def matches_digest(position: bytes, key: bytes, meta: bytes, record: bytes) -> bool:
    """Returns True if the two records of a version agree with each other and with their `version_digest`.

    The records already contain the digest's input in packed form, so nothing is unpacked.
    """
    if not record.startswith(_RECORD.pack(meta[0] & TOMBSTONE, len(key)) + key):
        return False
    if meta[0] & TOMBSTONE:
        return len(record) == _RECORD.size + len(key)
    digest = blake2b(digest_size=DIGEST_BYTES, salt=meta[_LEASE]) if meta[0] else _UNSALTED.copy()
    digest.update(position + meta[1 : META.size - DIGEST_BYTES] + record[1:])
    return digest.digest() == meta[META.size - DIGEST_BYTES : META.size]
