"""Checks the structure of the trees that the bbolt writer builds."""

import random
import tracemalloc
from collections.abc import Iterator

import pytest

from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.bbolt_writer import PAGE_BYTES, Entry, measure, pages


def walk(file: bytes, page_id: int, visited: list[int]) -> Iterator[Entry]:
    start = page_id * PAGE_BYTES
    own_id, kind, count, overflow = layout.PAGE_HEADER.unpack_from(file, start)
    assert own_id == page_id
    assert kind == layout.LEAF_PAGE or count >= 2, "bbolt cannot rebalance a branch with one child"
    visited += range(page_id, page_id + overflow + 1)
    for index in range(count):
        at = start + layout.PAGE_HEADER.size + index * layout.LEAF_ELEMENT.size
        if kind == layout.LEAF_PAGE:
            _, offset, key_size, value_size = layout.LEAF_ELEMENT.unpack_from(file, at)
            value_at = at + offset + key_size
            yield file[at + offset : value_at], file[value_at : value_at + value_size]
        else:
            offset, key_size, child = layout.BRANCH_ELEMENT.unpack_from(file, at)
            entries = list(walk(file, child, visited))
            assert entries[0][0] == file[at + offset : at + offset + key_size]
            yield from entries


def check_round_trip(entries: list[Entry]) -> None:
    shape = measure({b"bucket": entries})
    file, visited = b"".join(pages({b"bucket": entries}, shape)), []
    ((name, header),) = walk(file, shape.root, visited)
    assert (name, list(walk(file, layout.BUCKET_HEADER.unpack(header)[0], visited))) == (b"bucket", entries)
    assert sorted(visited) == list(range(3, len(file) // PAGE_BYTES))
    assert len(file) == shape.size_bytes


@pytest.mark.parametrize("key_bytes", [700, 3000])
def test_trees_of_every_size_are_valid(key_bytes: int) -> None:
    """Long keys make the branches small, so that a few entries fill several levels."""
    for count in range(70):
        check_round_trip([(bytes([n + 1]) * key_bytes, bytes(4000 - key_bytes)) for n in range(count)])


def test_values_of_any_size_survive() -> None:
    rng = random.Random(1)
    sizes = [*range(4040, 4080), *(rng.choice((0, 1, 100, 2100, 9000, 70_000)) for _ in range(300))]
    check_round_trip([(b"%04d" % n, rng.randbytes(size)) for n, size in enumerate(sizes)])


@pytest.mark.parametrize("value_bytes", [10, 1400, 2100, 4100])
def test_pages_are_well_filled(value_bytes: int) -> None:
    entries = [(b"%04d" % n, bytes(value_bytes)) for n in range(9000)]
    assert measure({b"bucket": entries}).size_bytes < 1.2 * len(entries) * (value_bytes + 20)


def test_memory_does_not_grow_with_the_database() -> None:
    tracemalloc.start()
    try:
        measure({b"bucket": ((b"%0100d" % n, bytes(3900)) for n in range(5000))})
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 200_000


def test_unsorted_or_changed_entries_are_rejected() -> None:
    with pytest.raises(ValueError, match="does not sort after"):
        measure({b"bucket": [(b"b", b""), (b"a", b"")]})
    with pytest.raises(AssertionError, match="was measured as"):
        list(pages({b"bucket": [(b"a", bytes(9000))]}, measure({b"bucket": []})))
