"""Checks the pages of an LMDB file with py-lmdb's verifier, corrects one of the verifier's rules, and adds two.

If a large value shrinks in the transaction that wrote it, LMDB keeps all of its overflow pages, even in a compact copy.
The verifier reports that as damage. Its findings cannot simply be filtered, because it then also miscounts the pages,
and stops after 200 findings. This module therefore overrides private methods.

The added rules are that no tree has flags, and that the nodes of a page fill its end without a gap or an overlap. The
second rule fails after any change to the page's record count, or to the position or the size of a node.

The verifier needs two bytes of memory for each page, and eight more for each free page.

Details of safety rule 50 (record checks):

* Reads cannot detect a damaged page, so results can be wrong until the page check finds it. A lost write can leave a
  valid structure, which is never fenced. Only the scrub's sums reveal it, and a later write can hide it permanently. A
  damaged free list can make LMDB overwrite other records.
* Detecting such damage on every read may cost at most 5% of a read or put, which rules out three designs. LMDB's page
  checksums are not in py-lmdb, need a slow chunked map, and would be invalidated by earlier releases. Checking a page
  on first use repeats each search in Python, and misses later damage. Links between neighbors double the writes, and
  miss outdated pages.
"""

import struct
import sys
from collections.abc import Callable
from operator import lt
from pathlib import Path
from typing import Any, BinaryIO

from lmdb.verify import F_BIGDATA, P_OVERFLOW, _Verifier

from oarlock.base.unreadable_blocks import read_at

_READ_BYTES = 1 << 20
_NODE = struct.Struct("=IHH")  # the size of the data, the flags and the size of the key
_NODE_BYTES = _NODE.size
_HEADER = struct.Struct("=20xHH")  # the size of the node pointers, and the start of the nodes after the header
_EXTENT = struct.Struct("=QQQ")  # the first page, the transaction ID and the number of pages
_OVERFLOW_HEADER = struct.Struct("=QQxxHI")  # the page's number, transaction ID and flags, and the number of pages


def _packed_nodes(page: bytes, *, is_leaf: bool) -> tuple[list[bytes], list[int]] | None:
    """Returns the keys of a page and the indexes of its nodes with flags, or None if the nodes are not packed."""
    pointer_bytes, first = _HEADER.unpack_from(page)
    body, read_node = page[_HEADER.size :], _NODE.unpack_from
    keys: list[bytes] = []
    flagged, ends = [], []
    try:
        starts = struct.unpack_from(f"={pointer_bytes // 2}H", body)
        for start in starts:
            size, flags, key_size = read_node(body, start)
            key = start + _NODE_BYTES
            if not is_leaf:
                size = 0
            elif flags:
                flagged.append(len(keys))
                size = _EXTENT.size if flags & F_BIGDATA else size
            keys.append(body[key : key + key_size])
            ends.append(key + key_size + key_size % 2 + size + size % 2)
    except struct.error:
        return None
    is_packed = pointer_bytes <= first and sorted((*starts, len(body))) == sorted((first, *ends))
    return (keys, flagged) if is_packed and not pointer_bytes % 2 else None


class _Stopped(Exception):
    """The check has used up its time."""


class _PageVerifier(_Verifier):
    def __init__(self, path: Path, file: BinaryIO, should_stop: Callable[[], bool] | None = None) -> None:
        super().__init__(file, path.stat().st_size)  # type: ignore[no-untyped-call]
        self._path, self._handle, self._should_stop = path, file.fileno(), should_stop
        self.meta_pages = b""  # If these are set, they replace the start of the file.

    def _read_at(self, off: int, n: int) -> bytes:
        if self._should_stop is not None and self._should_stop():
            raise _Stopped
        if off < len(self.meta_pages):
            return self.meta_pages[off : off + n]
        return read_at(self._handle, self._path, n, off)

    def _verify_tree(self, name: str, db: Any, key_cmp: Any, dup_cmp: Any, is_free: bool) -> Any:
        if db.flags and not is_free:
            self.err(f"{name} DB has the flags {db.flags:#x}")  # type: ignore[no-untyped-call]
        return super()._verify_tree(name, db, key_cmp, dup_cmp, is_free)  # type: ignore[no-untyped-call]

    def _nodes(self, ctx: Any, pgno: int, buf: bytes, *, is_leaf: bool) -> tuple[list[bytes], list[int]] | None:
        if self.hdrsz != _HEADER.size:  # A file of LMDB 0.9 is rejected when it is opened.
            return None
        if (nodes := _packed_nodes(buf, is_leaf=is_leaf)) is None:
            self.err(f"{ctx['name']} DB: the nodes of page {pgno} do not match its header")  # type: ignore[no-untyped-call]
        return nodes

    def _walk_branch(self, ctx: Any, pgno: int, buf: bytes, depth: int) -> None:
        self._nodes(ctx, pgno, buf, is_leaf=False)
        super()._walk_branch(ctx, pgno, buf, depth)  # type: ignore[no-untyped-call]

    def _walk_leaf(self, ctx: Any, pgno: int, buf: bytes) -> None:
        """Accepts the ordinary nodes of an intact page together, which is several times faster than the verifier."""
        keys, flagged = self._nodes(ctx, pgno, buf, is_leaf=True) or ([], [])
        is_ordered = bool(keys) and all(map(lt, (ctx["last_key"] or b"", *keys), keys, strict=False))
        if not is_ordered or ctx["is_free"]:
            super()._walk_leaf(ctx, pgno, buf)  # type: ignore[no-untyped-call]
            return
        ctx["entries"] += len(keys) - len(flagged)
        ctx["last_key"] = keys[-1]
        starts = memoryview(buf)[_HEADER.size :].cast("H")
        for index in flagged:
            start = _HEADER.size + starts[index]
            size, flags, key_size = _NODE.unpack_from(buf, start)
            data_start = start + _NODE_BYTES + key_size + key_size % 2
            if flags == F_BIGDATA and self._accept_extent(ctx, buf, data_start, size):
                continue
            self._leaf_value(ctx, pgno, index, buf, start, flags, key_size, size, keys[index])  # type: ignore[no-untyped-call]

    def _accept_extent(self, ctx: Any, buf: bytes, offset: int, size: int) -> bool:
        """Counts a value that has exactly one overflow page, if that page is intact. Otherwise returns False.

        Unlike the verifier, this method reads only the page's header.
        """
        page, _, count = _EXTENT.unpack_from(buf, offset)
        page_bytes, start = self.psize, page * self.psize
        is_inside = 2 <= page < self.next_pgno and start + page_bytes <= self.filesize
        if count != 1 or size > page_bytes - _HEADER.size or not is_inside or self.live[page]:
            return False
        header = self._read_at(start, _HEADER.size).ljust(_HEADER.size, b"\0")
        number, transaction, flags, count = _OVERFLOW_HEADER.unpack(header)
        if number != page or flags != P_OVERFLOW or count != 1 or transaction > self.meta.txnid:
            return False
        self.live[page] = 1
        ctx["overflow"] += 1
        ctx["entries"] += 1
        return True

    def _bigdata(self, ctx: Any, pgno: int, i: int, buf: bytes, doff: int, dsize: int, want_bytes: bool) -> Any:
        """Checks a value of `dsize` bytes as if it filled its extent. An extent that is too small is still an error."""
        capacity = 0
        if self.eng["has_txnid"] and doff + _EXTENT.size <= self.psize:
            capacity = _EXTENT.unpack_from(buf, doff)[2] * self.psize - self.hdrsz
        size = max(dsize, capacity)
        value = super()._bigdata(ctx, pgno, i, buf, doff, size, want_bytes)  # type: ignore[no-untyped-call]
        return None if value is None else value[:dsize]


class WorkingFileVerifier(_PageVerifier):
    """Checks a member's state file, which, unlike a compact copy, has a free list and may have restored meta pages."""

    free_list_only = False
    reads_extents = False  # whether overflow pages are read even in an open file

    def _accept_extent(self, ctx: Any, buf: bytes, offset: int, size: int) -> bool:
        is_read = self.reads_extents or not self.meta_pages  # See `_bigdata`.
        return is_read and super()._accept_extent(ctx, buf, offset, size)

    def _bigdata(self, ctx: Any, pgno: int, i: int, buf: bytes, doff: int, dsize: int, want_bytes: bool) -> Any:
        """In an open file, counts the pages of a value without reading them, so that the transaction stays short.

        Otherwise, it reads all of them, because an unreadable page would kill a process that has mapped the file.
        """
        if not want_bytes and doff + _EXTENT.size <= self.psize:
            first, _, count = _EXTENT.unpack_from(buf, doff)
            if dsize <= count * self.psize - self.hdrsz and first + count <= self.next_pgno:
                if self.meta_pages and not self.reads_extents:
                    for page in range(first, first + count):
                        self._mark_live(page, ctx["name"])  # type: ignore[no-untyped-call]
                    ctx["overflow"] += count
                    return None
                end = (first + count) * self.psize
                for start in range((first + 1) * self.psize, end, _READ_BYTES):
                    self._read_at(start, min(_READ_BYTES, end - start))
        return super()._bigdata(ctx, pgno, i, buf, doff, dsize, want_bytes)

    def _verify_tree(self, name: str, db: Any, key_cmp: Any, dup_cmp: Any, is_free: bool) -> Any:
        if self.free_list_only and not is_free:
            return 0, 0
        return super()._verify_tree(name, db, key_cmp, dup_cmp, is_free)

    def _check_cover(self) -> None:
        if not self.free_list_only:
            super()._check_cover()  # type: ignore[no-untyped-call]

    def load_metas(self) -> None:
        super().load_metas()  # type: ignore[no-untyped-call]
        self.errors.clear()  # These findings concern the numbering of the meta pages, which every start rewrites.

    def _decode_idl(self, txnid: int, data: bytes) -> None:
        """Checks a record of the free list. LMDB may reserve more space for a record than it then fills."""
        used = 8 * (1 + int.from_bytes(data[:8], sys.byteorder))
        super()._decode_idl(txnid, data[:used])  # type: ignore[no-untyped-call]


def page_problems(
    path: Path,
    meta_pages: bytes | None = None,
    *,
    free_list_only: bool = False,
    should_stop: Callable[[], bool] | None = None,
) -> list[str]:
    """Returns the structural problems of the file. Raises OSError, or VerifyError if it is not an LMDB file.

    Pass `meta_pages` for a member's state file. If the file is closed, they may be empty. Otherwise, they are the first
    two pages as they were at the start of a read transaction, which must stay open during the check.

    If `should_stop` returns True before any problem has been found, this function raises TimeoutError.
    """
    with path.open("rb") as file:
        kind = _PageVerifier if meta_pages is None else WorkingFileVerifier
        verifier = kind(path, file, should_stop)
        if isinstance(verifier, WorkingFileVerifier) and meta_pages:
            verifier.meta_pages, verifier.free_list_only = meta_pages, free_list_only
        try:
            verifier.verify()  # type: ignore[no-untyped-call]
        except _Stopped:
            if not verifier.errors:
                raise TimeoutError("the page check has reached its time limit") from None
    return list(verifier.errors)
