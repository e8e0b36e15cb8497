"""Reads the records of a damaged LMDB file without LMDB, and tells where records may be missing.

    page    number  transaction  padding  flags  size of the pointers  start of the nodes | pointers | ... | nodes
    node    size of the data, or the child's page number  flags  size of the key | key | data, or an extent

The *main page* lists the named trees of one transaction. A *stray* record is in a page that those trees do not reach,
either because a page above it is damaged, or because the page is free. A stray can be outdated or belong to any tree.

Invariants:
* No content of the file causes an error or an endless walk.
* If the structure of a tree shows that records may be missing, the tree has a gap that covers their keys.
"""

import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from oarlock.machine.file import meta_page
from oarlock.machine.file.meta_page import Root
from oarlock.machine.state_records import STATE

type Read = Callable[[int, int], bytes]
"""Takes a length and an offset, and returns that part of the file."""
type OnRecord = Callable[[str, bytes, bytes], bool]
"""Takes the name of a tree, a key and its data. Returns False if the record is damaged."""

_PAGE = struct.Struct("=QQxxHHH")
_NODE = struct.Struct("=IHH")
_EXTENT = struct.Struct("=Q16x")
_TREE = struct.Struct("=32xQQ")  # the number of records, and the root page
_BRANCH, _LEAF = 1, 2
_OVERFLOW_NODE, _TREE_NODE = 1, 2
_NO_ROOT = (1 << 64) - 1
_MAX_DEPTH = 32
_MAX_TREES = 32
_CONVINCING_PAGES = 64  # A few matches could be a coincidence in the stored values.


class Gap(NamedTuple):
    """A range of LMDB keys in which a tree may have lost records. If `high` is None, the range has no end."""

    low: bytes = b""
    high: bytes | None = None


class _Node(NamedTuple):
    size: int
    flags: int
    key: bytes
    data: bytes


class _Page(NamedTuple):
    number: int
    transaction: int
    flags: int
    nodes: list[_Node]
    is_packed: bool  # The nodes fill the end of the page exactly, so none is missing.


@dataclass(slots=True)
class _Walk:
    name: str
    transaction: int
    on_record: OnRecord
    gaps: list[Gap] = field(default_factory=list)
    visited: set[int] = field(default_factory=set)
    records: int = 0


def _find_page_bytes(read: Read, file_bytes: int) -> int:
    """Returns the size at which the most pages carry their own numbers. The file may come from a different host."""
    matches = dict.fromkeys(meta_page.PAGE_SIZES, 0)
    step = meta_page.PAGE_SIZES[0]
    for offset in range(step, file_bytes, step):
        number = _PAGE.unpack(read(_PAGE.size, offset).ljust(_PAGE.size, b"\0"))[0]
        if number and not offset % number and (size := offset // number) in matches:
            matches[size] += 1
            if matches[size] == _CONVINCING_PAGES:
                break
    return max(matches, key=matches.__getitem__)


class PageReader:
    """Reads one file. `problems` describes the damaged pages that `read_trees` has found."""

    def __init__(self, read: Read, file_bytes: int, page_bytes: int = 0) -> None:
        """Without `page_bytes`, the page size comes from the file's first meta page, or else from its other pages."""
        self._read, self._file_bytes = read, file_bytes
        first = meta_page.root_of(read(meta_page.PAGE_SIZES[0], 0))
        self._page_bytes = page_bytes or (first.page_bytes if first is not None else _find_page_bytes(read, file_bytes))
        self._pages = range(2, file_bytes // self._page_bytes)
        self._intact = bytearray(self._pages.stop)
        self.problems: list[str] = []

    def roots(self, *, only_named: bool = False) -> Iterator[Root]:
        """Yields the readable main pages: first those that the meta pages name, and then all others, newest first."""
        metas = (meta_page.root_of(self._read(self._page_bytes, slot * self._page_bytes)) for slot in (0, 1))
        named = {root.page for root in metas if root is not None}
        for numbers in (named, (number for number in self._pages if number not in named))[: 1 if only_named else 2]:
            pages = {number: self._page(number) for number in numbers if self._is_main_page(number)}
            roots = [Root(page.transaction, number, self._page_bytes) for number, page in pages.items() if page]
            yield from sorted(roots, reverse=True)

    def read_trees(self, root: Root | None, on_record: OnRecord, only: str = "") -> dict[str, list[Gap]]:
        """Passes the records of all trees, or of the tree `only`, to `on_record`. Returns the gaps of each tree."""
        main = self._page(root.page) if root is not None else None
        if root is None or main is None or main.flags != _LEAF or not main.is_packed:
            self.problems.append("the page that lists the trees is damaged")
        if root is None or main is None or main.transaction > root.transaction:
            return {}
        gaps = {}
        for node in [node for node in main.nodes if len(node.data) == _TREE.size and node.key[:-1]][:_MAX_TREES]:
            walk = _Walk(node.key[:-1].decode(errors="replace"), root.transaction, on_record)
            if only and walk.name != only:
                continue
            records, first = _TREE.unpack(node.data)
            if first != _NO_ROOT:
                self._walk(walk, first, Gap(), 0)
            if walk.records != records and not walk.gaps:
                self._lose(walk, Gap(), f"it has {walk.records} records instead of {records}")
            gaps[walk.name] = walk.gaps
        return gaps

    def strays(self) -> Iterator[tuple[bytes, bytes]]:
        """Yields the key and the data of everything that looks like a record outside the intact pages of the trees."""
        for number in self._pages:
            page = None if self._intact[number] else self._page(number)
            if page is not None and page.flags & _LEAF and (page.number == number or page.is_packed):
                searched = page if page.is_packed else self._page(number, ignores_count=True) or page
                yield from ((node.key, self._data_of(node)) for node in searched.nodes)

    def _walk(self, walk: _Walk, number: int, bounds: Gap, depth: int) -> None:
        page = self._page(number)
        if page is None or page.flags not in (_BRANCH, _LEAF) or (page.number ^ number).bit_count() > 1:
            return self._lose(walk, bounds, f"page {number} is missing or unreadable")
        if number in walk.visited or depth > _MAX_DEPTH or page.transaction > walk.transaction:
            return self._lose(walk, bounds, f"page {number} does not belong at its place")
        walk.visited.add(number)
        known_gaps = len(walk.gaps)
        if not page.is_packed or page.number != number:
            self._lose(walk, bounds, f"page {number} has a damaged header or node")
        if page.flags == _BRANCH:
            limits = (bounds.low, *(node.key for node in page.nodes[1:]), bounds.high)
            for at, node in enumerate(page.nodes):
                self._walk(walk, node.size | node.flags << 32, Gap(limits[at] or b"", limits[at + 1]), depth + 1)
            return None
        walk.records += len(page.nodes)
        keys = []
        for node in page.nodes:
            if walk.on_record(walk.name, node.key, self._data_of(node)):
                keys.append(node.key)
        if len(keys) < len(page.nodes):
            walk.gaps.append(bounds)
        is_within = not keys or (bounds.low <= keys[0] and (bounds.high is None or keys[-1] < bounds.high))
        if not is_within or keys != sorted(set(keys)):  # The bounds themselves may be wrong.
            self._lose(walk, Gap(), f"the keys of page {number} are out of order")
        self._intact[number] = len(walk.gaps) == known_gaps
        return None

    def _lose(self, walk: _Walk, gap: Gap, problem: str) -> None:
        walk.gaps.append(gap)
        self.problems.append(f"in the tree {walk.name!r}, {problem}")

    def _is_main_page(self, number: int) -> bool:
        if number not in self._pages or STATE.encode() not in self._read(self._page_bytes, number * self._page_bytes):
            return False
        page = self._page(number)
        nodes = page.nodes if page is not None and (page.number, page.flags) == (number, _LEAF) else ()
        return any((node.flags, node.key[:-1]) == (_TREE_NODE, STATE.encode()) for node in nodes)

    def _page(self, number: int, *, ignores_count: bool = False) -> _Page | None:
        data = self._read(self._page_bytes, number * self._page_bytes) if number in self._pages else b""
        if len(data) < self._page_bytes:
            return None
        own_number, transaction, flags, pointer_bytes, first = _PAGE.unpack_from(data)
        body, nodes, used = data[_PAGE.size :], [], 0
        pointers = memoryview(body)[: len(body) if ignores_count else pointer_bytes & ~1].cast("H")
        for start in dict.fromkeys(pointers) if flags & (_BRANCH | _LEAF) else ():
            if start + _NODE.size <= len(body):
                size, node_flags, key_bytes = _NODE.unpack_from(body, start)
                stored = 0 if flags == _BRANCH else _EXTENT.size if node_flags & _OVERFLOW_NODE else size
                key, value = start + _NODE.size, start + _NODE.size + key_bytes + key_bytes % 2
                if value + stored <= len(body):
                    nodes.append(_Node(size, node_flags, body[key : key + key_bytes], body[value : value + stored]))
                    used += value + stored + stored % 2 - start
        return _Page(own_number, transaction, flags, nodes, len(nodes) == len(pointers) and first + used == len(body))

    def _data_of(self, node: _Node) -> bytes:
        if not node.flags & _OVERFLOW_NODE or len(node.data) != _EXTENT.size:
            return node.data
        offset = _EXTENT.unpack(node.data)[0] * self._page_bytes + _PAGE.size
        return self._read(node.size, offset) if offset + node.size <= self._file_bytes else b""
