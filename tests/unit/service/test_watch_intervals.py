"""Compares the interval index with a search through all ranges."""

from __future__ import annotations

from random import Random

from oarlock.service.watch.intervals import IntervalIndex


def test_index_finds_exactly_the_ranges_that_contain_a_key() -> None:
    rng, index, entries = Random(1), IntervalIndex[int](), []
    for item in range(2000):
        if entries and rng.random() < 0.45:
            index.remove(*entries.pop(rng.randrange(len(entries))))
        else:
            start = rng.randrange(60)
            entries.append((bytes([start]), bytes([start + rng.choice((1, 2, 5, 40))]), item))
            index.add(*entries[-1])
        key = bytes([rng.randrange(100)])
        found = [one for items in index.containing(key) for one in items]
        assert found == [one for start, end, one in sorted(entries) if start <= key < end]
    for entry in entries:
        index.remove(*entry)
    assert index.root is None


def test_search_skips_most_ranges_although_they_were_added_in_order() -> None:
    comparisons = []

    class CountingKey(bytes):
        def __lt__(self, other: bytes) -> bool:
            comparisons.append(other)
            return bytes(self) < other

    index = IntervalIndex[int]()
    for number in range(3000):
        index.add(b"%05d" % number, b"%05d" % (number + 1), number)
    assert index.containing(CountingKey(b"02500")) == [{2500: None}]
    assert len(comparisons) < 200
