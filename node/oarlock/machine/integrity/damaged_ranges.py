"""Finds the key ranges that the damaged pages of a state file can affect. See safety rule 51 (damage never spreads).

A damaged page has the range that its intact parent assigns to it. The range is extended by one intact leaf on each
side, because a deletion before the damage was known can have moved a boundary past a hidden key.

Damage that no single page explains gets a wider fence:

    a tree's counters or flags                        that tree
    a page of the free list                           all writes
    the main tree, the tree `_state`, a meta page     everything
    a page that is used twice, or lost                everything, because a write may have copied an outdated page
"""

import struct
from operator import lt
from pathlib import Path
from typing import Any

from lmdb.verify import VerifyError
from msgspec.structs import replace

from oarlock.base.unreadable_blocks import UnreadableBlock, read_at
from oarlock.machine.fence import TOTAL_FENCE, WHOLE_TREE, Fence, KeyRange
from oarlock.machine.file.meta_page import root_of
from oarlock.machine.integrity.page_check import WorkingFileVerifier
from oarlock.machine.state_records import STATE

MAX_RANGES = 64  # in one tree; the last range then grows instead
_CHILD = struct.Struct("=IH")  # the low and the high bits of a child's page number


def _tree_name(printed: str) -> str:
    """The verifier prints the name of a tree in hexadecimal, because LMDB ends it with a zero byte."""
    name = printed.removeprefix("main/")
    return bytes.fromhex(name)[:-1].decode(errors="replace") if name.endswith("00") else name


class _TreeRanges:
    """Receives the ranges of a tree's leaves and damaged pages, in key order."""

    def __init__(self) -> None:
        self.ranges: list[KeyRange] = []
        self._previous_low, self._follows_damage = b"", False

    def add(self, bounds: KeyRange, *, is_damaged: bool) -> None:
        if is_damaged or self._follows_damage:
            low = self._previous_low
            if self.ranges and (len(self.ranges) == MAX_RANGES or low <= (self.ranges[-1][1] or low)):
                low = self.ranges.pop()[0]
            self.ranges.append((low, bounds[1]))
        self._previous_low, self._follows_damage = bounds[0], is_damaged


class _Locator(WorkingFileVerifier):
    """Removes each problem that it can locate from `errors`."""

    reads_extents = True

    def __init__(self, path: Path, file: Any, meta_pages: bytes) -> None:
        super().__init__(path, file)
        self.meta_pages = meta_pages
        self.ranges: dict[str, list[KeyRange]] = {}
        self.is_free_list_damaged = self.has_shared_page = self.has_unreadable_block = False
        self._tree: _TreeRanges | None = None  # None in the free list and the main tree
        self._keys: list[bytes] = []  # of the page that was read last
        self._children: list[int] = []

    def _read_at(self, off: int, n: int) -> bytes:
        try:
            return super()._read_at(off, n)
        except UnreadableBlock as error:
            self.has_unreadable_block = True
            self.err(error.strerror)  # type: ignore[no-untyped-call]
            return bytes(n)

    def _take_errors(self, known: int) -> bool:
        has_errors = len(self.errors) > known
        del self.errors[known:]
        return has_errors

    def _verify_tree(self, name: str, db: Any, key_cmp: Any, dup_cmp: Any, is_free: bool) -> Any:
        known, tree = len(self.errors), _TreeRanges()
        self._tree = tree if name.startswith("main/") else None
        counts = super()._verify_tree(name, db, key_cmp, dup_cmp, is_free)
        if is_free:
            self.is_free_list_damaged = self._take_errors(known)
        elif name != "main" and (self._take_errors(known) or tree.ranges):
            self.ranges[_tree_name(name)] = tree.ranges or [WHOLE_TREE]
        return counts

    def _walk_page(self, ctx: Any, pgno: int, depth: int, bounds: KeyRange = WHOLE_TREE) -> None:
        """Unlike the verifier, this method does not follow the pointers of a damaged page."""
        known, tree, (low, high) = len(self.errors), self._tree, bounds
        self._keys, self._children = [], []
        super()._walk_page(ctx, pgno, depth)  # type: ignore[no-untyped-call]
        if tree is None:
            return
        keys, children = self._keys, self._children
        is_ordered = all(map(lt, keys, keys[1:], strict=False)) and all(
            low <= key and (not high or key < high) for key in keys
        )
        is_placed = bool(keys) and is_ordered and bool(children) == (depth < ctx["db"].depth)
        is_damaged = self._take_errors(known) or not is_placed
        if is_damaged or not children:
            tree.add(bounds, is_damaged=is_damaged)
            return
        for child, child_low, child_high in zip(children, (low, *keys), (*keys, high), strict=True):
            self._walk_page(ctx, child, depth + 1, (child_low, child_high))

    def _walk_branch(self, ctx: Any, pgno: int, buf: bytes, depth: int) -> None:
        if self._tree is None:
            super()._walk_branch(ctx, pgno, buf, depth)
        elif nodes := self._nodes(ctx, pgno, buf, is_leaf=False):
            self._keys = nodes[0][1:]  # LMDB ignores the key of the first child.
            for index in range(len(nodes[0])):
                low, high = _CHILD.unpack_from(buf, self._node_off(buf, 0, index))  # type: ignore[no-untyped-call]
                self._children.append(low | high << 32)

    def _walk_leaf(self, ctx: Any, pgno: int, buf: bytes) -> None:
        if self._tree is None:
            super()._walk_leaf(ctx, pgno, buf)
        elif self._pg_pgno(buf, 0) == pgno and (nodes := self._nodes(ctx, pgno, buf, is_leaf=True)):  # type: ignore[no-untyped-call]
            ctx["last_key"] = None  # The previous leaf may be the damaged one.
            super()._walk_leaf(ctx, pgno, buf)
            self._keys = nodes[0]

    def _mark_live(self, pgno: int, what: str) -> Any:
        self.has_shared_page |= pgno < self.next_pgno and bool(self.live[pgno])
        return super()._mark_live(pgno, what)  # type: ignore[no-untyped-call]

    def _check_cover(self) -> None:
        if self.ranges or self.is_free_list_damaged:  # The pages below a damaged page are not lost.
            self.free = bytearray(free or not live for live, free in zip(self.live, self.free, strict=True))
        super()._check_cover()


def find_fence(path: Path, meta_pages: bytes) -> Fence:
    """Returns the fence that an open state file needs. For `meta_pages`, see `page_problems`. Raises OSError."""
    with path.open("rb") as file:
        page_bytes = len(meta_pages) // 2
        try:
            stored = [read_at(file.fileno(), path, page_bytes, slot * page_bytes) for slot in (0, 1)]
        except UnreadableBlock:
            return replace(TOTAL_FENCE, has_unreadable_block=True)
        # A commit rewrites only a part of a meta page, so it would make a damaged one the current one.
        if page_bytes and not all(map(root_of, stored)):
            return TOTAL_FENCE
        locator = _Locator(path, file, meta_pages)
        return replace(_locate(locator), has_unreadable_block=locator.has_unreadable_block)


def _locate(locator: _Locator) -> Fence:
    try:
        has_other_problems = bool(locator.verify())  # type: ignore[no-untyped-call]
    except VerifyError, struct.error, IndexError, ValueError:  # ValueError: a tree has a page of the main tree.
        return TOTAL_FENCE
    if has_other_problems or locator.has_shared_page or STATE in locator.ranges:
        return TOTAL_FENCE
    return Fence(locator.ranges, is_read_only=locator.is_free_list_damaged)
