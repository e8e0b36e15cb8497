"""Produces a bbolt database from sorted entries, as a stream of pages. It performs no I/O.

The meta pages at the start of the file contain the ID of the root page and the size of the file. These values are known
only after all entries have been processed. The caller therefore makes two passes over the same entries, first with
`measure` and then with `pages`. This way, the file can be written sequentially, without a temporary file.

Invariants:
* Memory use does not depend on the number of entries, because only one unfinished page per level of a tree is kept.
* Every branch page has at least two children, because bbolt panics when it rebalances a page without siblings.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Final, NamedTuple

from oarlock.etcd_snapshot import layout

PAGE_BYTES: Final = 4096
_MAX_UNUSED_SHARE: Final = 8  # A leaf grows by overflow pages while more than 1/8 of it would stay unused.
_ELEMENT_BYTES: Final = layout.LEAF_ELEMENT.size
_MIN_CHILDREN: Final = 2
_FREELIST_PAGE_ID: Final = 2
_FIRST_TREE_PAGE_ID: Final = 3

type Entry = tuple[bytes, bytes]
type Buckets = Mapping[bytes, Iterable[Entry]]
"""The keys and values of each bucket, in key order. A key must not be empty."""


class Shape(NamedTuple):
    """The ID of the root page and the number of pages, which bbolt stores in the meta pages at the start of the
    file."""

    root: int
    pages: int

    @property
    def size_bytes(self) -> int:
        return self.pages * PAGE_BYTES


def measure(buckets: Buckets, tree_pages: list[bytes] | None = None) -> Shape:
    """Adds the pages that follow `first_pages` to `tree_pages`, if that is given. No second pass is then needed."""
    builder = _Builder()
    for page in builder.database(buckets):
        if tree_pages is not None:
            tree_pages.append(page)
    return builder.shape


def first_pages(shape: Shape) -> list[bytes]:
    return [_meta_page(0, shape), _meta_page(1, shape), _page(_FREELIST_PAGE_ID, layout.FREELIST_PAGE, 0, [])]


def pages(buckets: Buckets, shape: Shape) -> Iterator[bytes]:
    """Yields the whole database. `shape` must be the result of `measure` for the same entries."""
    yield from first_pages(shape)
    builder = _Builder()
    yield from builder.database(buckets)
    if builder.shape != shape:
        raise AssertionError(f"the database was measured as {shape}, but written as {builder.shape}")


class _Child(NamedTuple):
    first_key: bytes
    page_id: int


class _Builder:
    """Builds B+ trees from the leaves upward, and numbers the pages in the order in which it yields them."""

    def __init__(self) -> None:
        self._next_id = _FIRST_TREE_PAGE_ID
        self._root = 0  # the root of the most recently completed tree

    @property
    def shape(self) -> Shape:
        return Shape(self._root, self._next_id)

    def database(self, buckets: Buckets) -> Iterator[bytes]:
        headers = []
        for name in sorted(buckets):
            yield from self._write_tree(buckets[name], 0)
            headers.append((name, layout.BUCKET_HEADER.pack(self._root, 0)))
        yield from self._write_tree(headers, layout.BUCKET_FLAG)

    def _write_tree(self, entries: Iterable[Entry], flags: int) -> Iterator[bytes]:
        levels: list[_Level] = []
        for leaf in _leaves(entries):
            page = _leaf_page(self._next_id, leaf, flags)
            yield from self._add_page(levels, 0, leaf[0][0] if leaf else b"", page)
        depth = 0
        while depth < len(levels) - 1 or len(levels[depth].children) > 1:
            children = levels[depth].children
            yield from self._add_page(levels, depth + 1, children[0].first_key, _branch_page(self._next_id, children))
            depth += 1
        self._root = levels[depth].children[0].page_id

    def _add_page(self, levels: list[_Level], depth: int, first_key: bytes, page: bytes) -> Iterator[bytes]:
        """Yields `page`, and then any branch pages that have become full. `page` must have the next unused page ID."""
        if depth == len(levels):
            levels.append(_Level())
        full = levels[depth].add(_Child(first_key, self._next_id))
        self._next_id += len(page) // PAGE_BYTES
        yield page
        if full:
            yield from self._add_page(levels, depth + 1, full[0].first_key, _branch_page(self._next_id, full))


class _Level:
    """Collects the pages of one tree level until they are assigned to a parent page."""

    def __init__(self) -> None:
        self.children: list[_Child] = []
        self._size_bytes = layout.PAGE_HEADER.size

    def add(self, child: _Child) -> list[_Child]:
        """Adds a page that has no parent yet.

        Once there are enough such pages to fill a branch page, this method removes them from this level of the tree
        and returns them. Until then, it returns an empty list.

        The last few pages stay in the level. They ensure that the next branch page has at least the minimum number of
        children.
        """
        self.children.append(child)
        self._size_bytes += _branch_bytes(child)
        if self._size_bytes <= PAGE_BYTES or len(self.children) < 2 * _MIN_CHILDREN:
            return []
        full, self.children = self.children[:-_MIN_CHILDREN], self.children[-_MIN_CHILDREN:]
        self._size_bytes = layout.PAGE_HEADER.size + sum(map(_branch_bytes, self.children))
        return full


def _branch_bytes(child: _Child) -> int:
    return layout.BRANCH_ELEMENT.size + len(child.first_key)


def _leaves(entries: Iterable[Entry]) -> Iterator[list[Entry]]:
    """Groups the entries into leaves. An empty bucket has one empty leaf."""
    leaf: list[Entry] = []
    used, previous = layout.PAGE_HEADER.size, b""
    for key, value in entries:
        if key <= previous:
            raise ValueError(f"the key {key!r} does not sort after {previous!r}")
        size, unused = _ELEMENT_BYTES + len(key) + len(value), -used % PAGE_BYTES
        if size > unused and unused * _MAX_UNUSED_SHARE <= used + unused:
            yield leaf
            leaf, used = [], layout.PAGE_HEADER.size
        leaf.append((key, value))
        used, previous = used + size, key
    yield leaf


def _leaf_page(page_id: int, entries: list[Entry], flags: int) -> bytes:
    elements, pack = [], layout.LEAF_ELEMENT.pack
    offset = len(entries) * _ELEMENT_BYTES
    for key, value in entries:
        elements.append(pack(flags, offset, len(key), len(value)))
        offset += len(key) + len(value) - _ELEMENT_BYTES
    return _page(page_id, layout.LEAF_PAGE, len(entries), [b"".join(chain(elements, *entries))])


def _branch_page(page_id: int, children: list[_Child]) -> bytes:
    elements = []
    offset = len(children) * layout.BRANCH_ELEMENT.size
    for key, child_id in children:
        elements.append(layout.BRANCH_ELEMENT.pack(offset, len(key), child_id))
        offset += len(key) - layout.BRANCH_ELEMENT.size
    return _page(page_id, layout.BRANCH_PAGE, len(children), elements + [key for key, _ in children])


def _meta_page(page_id: int, shape: Shape) -> bytes:
    """Returns meta page 0 or 1.

    bbolt expects an even transaction ID in meta page 0, and an odd one in meta page 1. The page ID is therefore also
    used as the transaction ID.
    """
    record = layout.META.pack(
        layout.MAGIC, layout.FORMAT_VERSION, PAGE_BYTES, 0, shape.root, 0, _FREELIST_PAGE_ID, shape.pages, page_id
    )
    return _page(page_id, layout.META_PAGE, 0, [record, layout.META_CHECKSUM.pack(layout.meta_checksum(record))])


def _page(page_id: int, kind: int, count: int, parts: list[bytes]) -> bytes:
    """Returns a page together with its overflow pages."""
    size = layout.PAGE_HEADER.size + sum(map(len, parts))
    header = layout.PAGE_HEADER.pack(page_id, kind, count, (size - 1) // PAGE_BYTES)
    return b"".join([header, *parts, bytes(-size % PAGE_BYTES)])
