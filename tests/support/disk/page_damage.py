"""Locates the pages of a state file, and damages their structure. See MDB_page, MDB_node and MDB_meta in mdb.c."""

import random
import struct
from collections import defaultdict
from collections.abc import Iterator
from mmap import PAGESIZE
from pathlib import Path
from typing import NamedTuple

FLAGS, RECORD_COUNT, POINTERS, NODE_HEADER = 18, 20, 24, 8
BRANCH, LEAF = 1, 2
OVERFLOW_NODE, TREE_NODE = 1, 2
_NODE = struct.Struct("=IHH")  # the size of the data or the child's page number, the flags, and the size of the key
_FREE_TREE, _MAIN_TREE, _TRANSACTION = 48, 96, 152  # offsets in a meta page
_ROOT, _NO_ROOT = 40, (1 << 64) - 1

# Each field has an offset and a size.
_HEADER = {"number": (0, 8), "transaction": (8, 8), "padding": (16, 2), "flags": (FLAGS, 2)}
_BOUNDS = {"record count": (RECORD_COUNT, 2), "free space": (22, 2)}
_TREE = {
    "padding": (0, 4),
    "flags": (4, 2),
    "depth": (6, 2),
    "branch pages": (8, 8),
    "leaf pages": (16, 8),
    "overflow pages": (24, 8),
    "records": (32, 8),
    "root": (_ROOT, 8),
}
_META = {"magic": (24, 4), "version": (28, 4), "map size": (40, 8), "last page": (144, 8), "commit": (_TRANSACTION, 8)}
_EXTENT = {"first page": (0, 8), "transaction": (8, 8), "pages": (16, 8)}


class Page(NamedTuple):
    tree: str
    kind: str  # meta, branch, leaf or overflow
    number: int


class Damage(NamedTuple):
    page: Page
    what: str
    writes: tuple[tuple[int, bytes], ...]  # offsets and bytes

    def __repr__(self) -> str:
        return f"{self.what} of {self.page}, at {[(at, data[:8].hex()) for at, data in self.writes]}"

    def write_to(self, path: Path) -> None:
        with path.open("r+b") as file:
            for offset, data in self.writes:
                file.seek(offset)
                file.write(data)


class Node(NamedTuple):
    start: int
    size: int  # In a branch page, this is the number of the child.
    flags: int
    key: bytes

    @property
    def data(self) -> int:
        return self.start + NODE_HEADER + len(self.key) + len(self.key) % 2


def _number(file: bytes, offset: int, code: str = "Q") -> int:
    return struct.unpack_from("=" + code, file, offset)[0]


def _content(file: bytes, number: int) -> bytes:
    return file[number * PAGESIZE : (number + 1) * PAGESIZE]


def nodes_of(file: bytes, number: int) -> list[Node]:
    body, nodes = number * PAGESIZE + POINTERS, []
    for index in range(_number(file, number * PAGESIZE + RECORD_COUNT, "H") // 2):
        start = body + _number(file, body + 2 * index, "H")
        size, flags, key_size = _NODE.unpack_from(file, start)
        nodes.append(Node(start, size, flags, file[start + NODE_HEADER : start + NODE_HEADER + key_size]))
    return nodes


def pages_of(file: bytes) -> Iterator[Page]:
    """Yields both meta pages, and the pages that the last transaction uses."""

    def walk(tree: str, number: int) -> Iterator[Page]:
        if number == _NO_ROOT:
            return
        is_branch = _number(file, number * PAGESIZE + FLAGS, "H") == BRANCH
        yield Page(tree, "branch" if is_branch else "leaf", number)
        for node in nodes_of(file, number):
            if is_branch:
                yield from walk(tree, node.size)
            elif node.flags & OVERFLOW_NODE:
                yield Page(tree, "overflow", _number(file, node.data))
            elif node.flags & TREE_NODE:
                yield from walk(node.key[:-1].decode(), _number(file, node.data + _ROOT))

    older, newer = sorted((0, 1), key=lambda number: _number(file, number * PAGESIZE + _TRANSACTION))
    yield from (Page("older", "meta", older), Page("newer", "meta", newer))
    yield from walk("free list", _number(file, newer * PAGESIZE + _FREE_TREE + _ROOT))
    yield from walk("main", _number(file, newer * PAGESIZE + _MAIN_TREE + _ROOT))


def _fields(file: bytes, page: Page, rng: random.Random) -> Iterator[tuple[str, int, int]]:
    """Yields the name, the offset and the size of each field of the page's header, and of one of its nodes."""

    def placed(prefix: str, base: int, fields: dict[str, tuple[int, int]]) -> list[tuple[str, int, int]]:
        return [(prefix + name, base + offset, size) for name, (offset, size) in fields.items()]

    start = page.number * PAGESIZE
    yield from placed("", start, _HEADER)
    if page.kind == "meta":
        yield from placed("", start, _META)
        yield from placed("free list's ", start + _FREE_TREE, _TREE)
        yield from placed("main tree's ", start + _MAIN_TREE, _TREE)
        return
    if page.kind == "overflow":
        yield "pages", start + RECORD_COUNT, 4
        if page.tree == "free list":
            yield from placed("", start + POINTERS, {"length": (0, 8), "free page": (8, 8)})
        return
    yield from placed("", start, _BOUNDS)
    index, node = rng.choice(list(enumerate(nodes_of(file, page.number))))
    yield "node pointer", start + POINTERS + 2 * index, 2
    first = "child" if page.kind == "branch" else "data size"
    yield from placed("", node.start, {first: (0, 4), "node flags": (4, 2), "key size": (6, 2)})
    if node.key:
        yield "key", node.start + NODE_HEADER, len(node.key)
    if node.flags & OVERFLOW_NODE:
        yield from placed("extent's ", node.data, _EXTENT)
    elif node.flags & TREE_NODE:
        yield from placed("tree's ", node.data, _TREE)
    elif (page.tree, page.kind) == ("free list", "leaf"):
        yield from placed("", node.data, {"length": (0, 8), "free page": (8, 8)})


def damages_of(file: bytes, earlier: list[bytes], rng: random.Random) -> Iterator[Damage]:
    """Yields each kind of damage once for each kind of page of each tree. `earlier` has earlier contents of the file.

    A `lost write` restores what the page's place held before. An `outdated child` redirects a branch to a free page
    that holds an earlier version of its child, which is the worst result that a flipped pointer can have.
    """
    pages, groups = list(pages_of(file)), defaultdict(list)
    for page in pages:
        groups[page.tree, page.kind].append(page)
    free = set(range(len(file) // PAGESIZE)) - {page.number for page in pages}
    free_leaves = {
        nodes[0].key: number
        for number in sorted(free)
        if struct.unpack_from("=Q10xH", file, number * PAGESIZE) == (number, LEAF) and (nodes := nodes_of(file, number))
    }
    for group in groups.values():
        page = rng.choice(group)
        start, content = page.number * PAGESIZE, _content(file, page.number)
        for name, offset, size in _fields(file, page, rng):
            bit = rng.randrange(rng.choice((3, 8, 8 * size)))  # A small change is the most likely to look valid.
            yield Damage(page, name, ((offset + bit // 8, bytes([file[offset + bit // 8] ^ 1 << bit % 8])),))
        yield Damage(page, "zeroed", ((start, bytes(PAGESIZE)),))
        other = rng.choice([one for one in (group if len(group) > 1 else pages) if one != page]).number
        yield Damage(page, "swapped", ((start, _content(file, other)), (other * PAGESIZE, content)))
        if before := [old for one in earlier if (old := _content(one, page.number)) not in (b"", content)]:
            yield Damage(page, "lost write", ((start, before[-1]),))
        if page.kind == "branch":
            children = [(node, nodes_of(file, node.size)[0].key) for node in nodes_of(file, page.number)]
            if outdated := [(node.start, free_leaves[key]) for node, key in children if key in free_leaves]:
                offset, number = rng.choice(outdated)
                yield Damage(page, "outdated child", ((offset, struct.pack("=I", number)),))


def hide_key(path: Path, key: bytes) -> None:
    """Lowers the record count of each leaf page whose last record has `key`. Reads cannot detect that."""
    data = path.read_bytes()
    for page in range(2 * PAGESIZE, len(data), PAGESIZE):
        if _number(data, page + FLAGS, "H") == LEAF and (size := _number(data, page + RECORD_COUNT, "H")) > 2:
            last = page + POINTERS + _number(data, page + POINTERS + size - 2, "H")
            if data.startswith(key, last + NODE_HEADER):
                with path.open("r+b") as file:
                    file.seek(page + RECORD_COUNT)
                    file.write(struct.pack("=H", size - 2))
