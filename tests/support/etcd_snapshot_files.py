"""Builds small etcd snapshots, including those that a real etcd writes only after a crash or on another platform.

Like bbolt, the builder stores a small bucket inline, and extends a page with overflow pages if its records need them.
It shares no code with Oarlock's export.
"""

import hashlib
import struct
from collections.abc import Iterable, Mapping

from oarlock.etcd_messages import mvccpb
from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.layout import revision_key

PAGE_BYTES = 512
LEAF_RECORDS = 3

Entry = tuple[bytes, bytes]


def put(revision: int, key: bytes, value: bytes = b"", *, sub: int = 0, **fields: int) -> Entry:
    fields = {"create_revision": revision, "mod_revision": revision, "version": 1, **fields}
    return revision_key(revision, sub), mvccpb.KeyValue(key=key, value=value, **fields).SerializeToString()


def delete(revision: int, key: bytes, *, sub: int = 0) -> Entry:
    return revision_key(revision, sub, tombstone=True), mvccpb.KeyValue(key=key).SerializeToString()


def lease(lease_id: int, ttl_seconds: int) -> Entry:
    return struct.pack(">q", lease_id), b"\x08" + _varint(lease_id % 2**64) + b"\x10" + _varint(ttl_seconds)


def etcd_snapshot(changes: Iterable[Entry], page_bytes: int = PAGE_BYTES, **others: Iterable[Entry]) -> bytes:
    """Returns a snapshot with these changes in its key bucket. Each keyword argument is another bucket."""
    named = {name.encode(): entries for name, entries in others.items()}
    return with_checksum(database({b"meta": [], b"key": changes, **named}, page_bytes))


def with_checksum(data: bytes | bytearray) -> bytes:
    return bytes(data) + hashlib.sha256(data).digest()


def database(buckets: Mapping[bytes, Iterable[Entry]], page_bytes: int = PAGE_BYTES) -> bytes:
    """Returns a bbolt file. The leaves of each large bucket precede its only branch page, and the root page is last."""
    data = bytearray(2 * page_bytes)

    def append(kind: int, count: int, body: bytes) -> int:
        page, size = len(data) // page_bytes, layout.PAGE_HEADER.size + len(body)
        data.extend(layout.PAGE_HEADER.pack(page, kind, count, (size - 1) // page_bytes) + body)
        data.extend(bytes(-size % page_bytes))
        return page

    headers = []
    for name in sorted(buckets):
        entries = sorted(buckets[name])
        if len(entries) <= LEAF_RECORDS:
            inline = layout.PAGE_HEADER.pack(0, layout.LEAF_PAGE, len(entries), 0) + _leaf(entries, 0)
            headers.append((name, layout.BUCKET_HEADER.pack(0, 0) + inline))
            continue
        groups = [entries[start : start + LEAF_RECORDS] for start in range(0, len(entries), LEAF_RECORDS)]
        children = [(group[0][0], append(layout.LEAF_PAGE, len(group), _leaf(group, 0))) for group in groups]
        branch = append(layout.BRANCH_PAGE, len(children), _branch(children))
        headers.append((name, layout.BUCKET_HEADER.pack(branch, 0)))
    root = append(layout.LEAF_PAGE, len(headers), _leaf(headers, layout.BUCKET_FLAG))
    for page in (0, 1):
        set_meta(data, page, root=root, transaction=page, page_bytes=page_bytes)
    return bytes(data)


def set_meta(data: bytearray, page: int, *, root: int, transaction: int, page_bytes: int = PAGE_BYTES) -> None:
    pages = len(data) // page_bytes
    record = layout.META.pack(layout.MAGIC, 2, page_bytes, 0, root, 0, layout.NO_FREELIST, pages, transaction)
    content = layout.PAGE_HEADER.pack(page, layout.META_PAGE, 0, 0) + record
    content += layout.META_CHECKSUM.pack(layout.meta_checksum(record))
    data[page * page_bytes : page * page_bytes + len(content)] = content


def _leaf(entries: list[Entry], flags: int) -> bytes:
    table, content = b"", b""
    for number, (key, value) in enumerate(entries):
        offset = (len(entries) - number) * layout.LEAF_ELEMENT.size + len(content)
        table += layout.LEAF_ELEMENT.pack(flags, offset, len(key), len(value))
        content += key + value
    return table + content


def _branch(children: list[tuple[bytes, int]]) -> bytes:
    table, content = bytearray(), bytearray()
    for number, (key, page) in enumerate(children):
        offset = (len(children) - number) * layout.BRANCH_ELEMENT.size + len(content)
        table += layout.BRANCH_ELEMENT.pack(offset, len(key), page)
        content += key
    return bytes(table + content)


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)
