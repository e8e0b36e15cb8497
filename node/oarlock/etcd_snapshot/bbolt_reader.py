"""Reads the buckets of an etcd snapshot, without trusting the file.

Invariants:
* Whatever the file contains, a function either returns the requested data or raises UnusableSnapshot or OSError.
* A scan of a bucket never reads a page twice, and rejects records that overlap. The time for a scan is therefore at
  most proportional to the size of the file.
* A scan holds only one record in memory. It also holds the list of elements of each page on the path from the root to
  that record.
"""

import hashlib
import os
from collections.abc import Callable, Iterator
from typing import BinaryIO, Final, NamedTuple

from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.errors import DamagedSnapshot, UnusableSnapshot
from oarlock.etcd_snapshot.layout import BRANCH_ELEMENT, BUCKET_HEADER, LEAF_ELEMENT, META, META_CHECKSUM, PAGE_HEADER

MAX_DEPTH: Final = 64
MAX_RECORD_BYTES: Final = 64 << 20
MAX_BBOLT_KEY_BYTES: Final = 32768

_PAGE_SIZES: Final = frozenset(1 << bits for bits in range(9, 21))
_META_PAGES: Final = 2
_CHUNK_BYTES: Final = 1 << 20


class _Meta(NamedTuple):
    transaction: int
    page_bytes: int
    pages: int
    root: int


class _Node(NamedTuple):
    """A page with its overflow pages, or the page of an inline bucket. `start` and `end` are offsets in the file."""

    kind: int
    elements: int
    start: int
    end: int


class _Record(NamedTuple):
    key: bytes
    is_bucket: bool
    start: int  # the offset of the value in the file
    size: int


def is_bbolt(head: bytes) -> bool:
    """Returns True if a file that starts with these bytes is a bbolt database, in either byte order."""
    magic = head[PAGE_HEADER.size : PAGE_HEADER.size + 4]
    return magic in (layout.MAGIC.to_bytes(4, "little"), layout.MAGIC.to_bytes(4, "big"))


class SnapshotReader:
    """An open etcd snapshot. The constructor checks the meta pages and the size of the file."""

    def __init__(self, file: BinaryIO) -> None:
        self._handle = file.fileno()
        self.size = os.fstat(self._handle).st_size
        first = self._read_meta(0)
        second = self._read_meta(first.page_bytes)
        if second.page_bytes != first.page_bytes:
            raise DamagedSnapshot("its two meta pages have different page sizes")
        _, self._page_bytes, self._pages, self._root = max(first, second)
        self._check_size()

    def verify_checksum(self, on_progress: Callable[[int, int], None]) -> str:
        """Verifies the SHA-256 at the end of the file, and returns the SHA-256 of the whole file in hexadecimal.

        `on_progress` receives the number of bytes that have been read so far, and the total number of bytes to read.
        """
        digest, end = hashlib.sha256(), self.size - layout.SHA256_BYTES
        for start in range(0, end, _CHUNK_BYTES):
            on_progress(start, end)
            digest.update(self._read(start, min(_CHUNK_BYTES, end - start)))
        stored = self._read(end, layout.SHA256_BYTES)
        if stored != digest.digest():
            raise DamagedSnapshot("its content does not match the SHA-256 at its end")
        digest.update(stored)
        return digest.hexdigest()

    def has_bucket(self, name: bytes) -> bool:
        return self._find_bucket(name) is not None

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields the keys and values of a bucket in key order. A missing bucket is treated as empty."""
        bucket_record = self._find_bucket(bucket)
        for record in self._bucket_records(bucket_record) if bucket_record is not None else ():
            if record.is_bucket:
                raise DamagedSnapshot(f"the bucket {bucket.decode()} contains another bucket")
            if record.size > MAX_RECORD_BYTES:
                raise UnusableSnapshot(
                    f"the etcd snapshot has a record of {record.size} bytes, which is far beyond Oarlock's limits;"
                    " delete the largest keys in etcd, compact its history, and take a new snapshot"
                )
            yield record.key, self._read(record.start, record.size)

    def keys(self, bucket: bytes) -> Iterator[bytes]:
        """Like `items`, but does not read the values."""
        bucket_record = self._find_bucket(bucket)
        return (record.key for record in (self._bucket_records(bucket_record) if bucket_record is not None else ()))

    def get(self, bucket: bytes, key: bytes) -> bytes | None:
        """Returns the value of a key, or None if the key or the bucket is missing.

        This method scans the bucket, so use it only for small buckets.
        """
        return next((value for stored_key, value in self.items(bucket) if stored_key == key), None)

    def _read_meta(self, start: int) -> _Meta:
        data = self._read(start + PAGE_HEADER.size, META.size + META_CHECKSUM.size)
        magic, version, page_bytes, _, root, _, _, pages, transaction = META.unpack_from(data)
        if magic.to_bytes(4, "big") == layout.MAGIC.to_bytes(4, "little"):
            raise UnusableSnapshot(
                "the etcd snapshot comes from a big-endian host, which is not supported; copy the keys to an etcd on a"
                " little-endian host with `etcdctl make-mirror`, and take a snapshot there"
            )
        (checksum,) = META_CHECKSUM.unpack_from(data, META.size)
        if magic != layout.MAGIC or checksum != layout.meta_checksum(data[: META.size]):
            raise DamagedSnapshot("a meta page does not match its checksum")
        if version != layout.FORMAT_VERSION:
            raise UnusableSnapshot(f"the file has bbolt format {version}; use a snapshot of etcd 3.4 to 3.7")
        if page_bytes not in _PAGE_SIZES:
            raise DamagedSnapshot(f"its page size is {page_bytes} bytes")
        return _Meta(transaction, page_bytes, pages, root)

    def _check_size(self) -> None:
        needed = self._pages * self._page_bytes
        excess = self.size % self._page_bytes
        if self.size >= needed and not excess:
            raise UnusableSnapshot(
                "the file is an etcd database that lacks a snapshot's trailing SHA-256, such as a copy of"
                " member/snap/db; use `etcdctl snapshot save`. If this file is all that is left, add the checksum with"
                " `openssl dgst -sha256 -binary db | cat db - > etcd.snapshot`, and restore it without --keep-revision"
                " because it may lack the latest writes"
            )
        if self.size < needed + layout.SHA256_BYTES:
            raise DamagedSnapshot(f"it is truncated to {self.size} of {needed + layout.SHA256_BYTES} bytes")
        if excess != layout.SHA256_BYTES:
            raise DamagedSnapshot(f"it has {excess} bytes after its last page instead of a SHA-256")

    def _find_bucket(self, name: bytes) -> _Record | None:
        bucket_record = None
        for record in self._tree_records(self._root):  # The scan continues after a match, to check the order.
            if not record.is_bucket or record.size < BUCKET_HEADER.size:
                raise DamagedSnapshot("the list of buckets contains an invalid record")
            if record.key == name:
                bucket_record = record
        return bucket_record

    def _bucket_records(self, bucket: _Record) -> Iterator[_Record]:
        root, _ = BUCKET_HEADER.unpack(self._read(bucket.start, BUCKET_HEADER.size))
        if root:
            return self._tree_records(root)
        start, end = bucket.start + BUCKET_HEADER.size, bucket.start + bucket.size
        if start + PAGE_HEADER.size > end:
            raise DamagedSnapshot("an inline bucket is shorter than a page header")
        _, kind, elements, _ = PAGE_HEADER.unpack(self._read(start, PAGE_HEADER.size))
        if kind != layout.LEAF_PAGE:
            raise DamagedSnapshot("an inline bucket does not contain a leaf page")
        return _in_order(self._leaf_records(_Node(kind, elements, start, end)))

    def _tree_records(self, root: int) -> Iterator[_Record]:
        leaves = self._leaves(root, bytearray(self._pages), 1)
        return _in_order(record for leaf in leaves for record in self._leaf_records(leaf))

    def _leaves(self, page: int, visited: bytearray, depth: int) -> Iterator[_Node]:
        if depth > MAX_DEPTH:
            raise DamagedSnapshot(f"a tree is more than {MAX_DEPTH} pages deep")
        node = self._visit_page(page, visited)
        if node.kind == layout.LEAF_PAGE:
            yield node
        elif node.kind == layout.BRANCH_PAGE and node.elements:
            for _, _, child in BRANCH_ELEMENT.iter_unpack(self._read_elements(node, BRANCH_ELEMENT.size)):
                yield from self._leaves(child, visited, depth + 1)
        else:
            raise DamagedSnapshot(f"page {page} is neither a leaf nor a branch with children")

    def _visit_page(self, page: int, visited: bytearray) -> _Node:
        """Reads a page's header, and marks the page and its overflow pages as visited."""
        if not _META_PAGES <= page < self._pages:
            raise DamagedSnapshot(f"a tree refers to page {page}, which is not a data page of the file")
        start = page * self._page_bytes
        stored_id, kind, elements, overflow = PAGE_HEADER.unpack(self._read(start, PAGE_HEADER.size))
        after = page + 1 + overflow
        if stored_id != page:
            raise DamagedSnapshot(f"page {page} has the header of page {stored_id}")
        if after > self._pages:
            raise DamagedSnapshot(f"the overflow pages of page {page} extend beyond the end of the file")
        if visited.find(1, page, after) >= 0:
            raise DamagedSnapshot(f"a tree uses page {page} or its overflow pages twice")
        visited[page:after] = b"\1" * (after - page)
        return _Node(kind, elements, start, after * self._page_bytes)

    def _read_elements(self, node: _Node, element_bytes: int) -> bytes:
        start, size = node.start + PAGE_HEADER.size, node.elements * element_bytes
        if start + size > node.end:
            raise DamagedSnapshot(f"the page at offset {node.start} is too small for its {node.elements} elements")
        return self._read(start, size)

    def _leaf_records(self, node: _Node) -> Iterator[_Record]:
        table = self._read_elements(node, LEAF_ELEMENT.size)
        element = node.start + PAGE_HEADER.size
        used = element + len(table)
        for flags, offset, key_bytes, value_bytes in LEAF_ELEMENT.iter_unpack(table):
            start = element + offset
            end = start + key_bytes + value_bytes
            if start < used or end > node.end or not 0 < key_bytes <= MAX_BBOLT_KEY_BYTES:
                raise DamagedSnapshot(f"the element at offset {element} has an invalid position or length")
            key = self._read(start, key_bytes)
            yield _Record(key, bool(flags & layout.BUCKET_FLAG), start + key_bytes, value_bytes)
            element, used = element + LEAF_ELEMENT.size, end

    def _read(self, start: int, size: int) -> bytes:
        data = os.pread(self._handle, size, start)
        if len(data) != size:
            raise DamagedSnapshot(f"it is truncated before offset {start + size}")
        return data


def _in_order(records: Iterator[_Record]) -> Iterator[_Record]:
    previous = b""
    for record in records:
        if record.key <= previous:
            raise DamagedSnapshot(f"the keys around offset {record.start} are out of order")
        previous = record.key
        yield record
