"""Locates the records in a state file, and damages records of an open state."""

import mmap
import struct
from collections.abc import Iterator
from typing import NamedTuple

from oarlock.machine import Environment
from oarlock.machine.integrity.scrub import Scrub

_PAGE = struct.Struct("=18xHH2x")  # the flags, and the size of the node pointers; see MDB_page in mdb.c
_NODE = struct.Struct("=IHH")  # the size of the data, the flags, and the size of the key
_BRANCH, _LEAF = 1, 2
_OVERFLOW_NODE, _TREE_NODE = 1, 2


class Span(NamedTuple):
    kind: str  # key, data or branch
    start: int
    size: int


def spans_of(file: bytes) -> Iterator[Span]:
    """Yields the location of every key and record in a compact copy, in which no record is larger than a page."""
    for page in range(2 * mmap.PAGESIZE, len(file), mmap.PAGESIZE):
        page_flags, pointer_bytes = _PAGE.unpack_from(file, page)
        body = page + _PAGE.size
        if not page_flags & (_BRANCH | _LEAF):
            continue
        for (pointer,) in struct.iter_unpack("=H", file[body : body + pointer_bytes]):
            size, flags, key_size = _NODE.unpack_from(file, body + pointer)
            key = body + pointer + _NODE.size
            data = key + key_size + key_size % 2
            if page_flags & _BRANCH:
                if key_size:
                    yield Span("branch", key, key_size)
            elif not flags & _TREE_NODE:
                if flags & _OVERFLOW_NODE:
                    data = struct.unpack_from("=Q", file, data)[0] * mmap.PAGESIZE + _PAGE.size
                yield Span("key", key, key_size)
                if size:
                    yield Span("data", data, size)


def flipped(data: bytes, bit: int) -> bytes:
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def raw_records(environment: Environment, tree: str) -> list[tuple[bytes, bytes]]:
    with environment.reader() as trees:
        return list(trees.txn.cursor(environment.handles.with_own[tree]))


def overwrite(environment: Environment, tree: str, key: bytes, data: bytes | None) -> None:
    """Replaces the stored bytes of a record, or deletes the record, without any bookkeeping."""
    with environment.write_offline() as (_, trees):
        handle = environment.handles.with_own[tree]
        assert trees.txn.delete(key, db=handle) if data is None else trees.txn.put(key, data, db=handle)


def scrub(environment: Environment) -> None:
    """Runs a complete pass in several steps."""
    running = Scrub(environment)
    while not running.step(8192):
        pass
