"""Finds the live queries or waiting commands that depend on a changed key, without scanning all of them."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Hashable, Iterable
from operator import itemgetter

from oarlock.typed.rows.reads import Span

_LOW = itemgetter(0)


class SpanIndex[T: Hashable]:
    """Stores items under spans (ranges of keys), and finds the items whose span contains a given key.

    The order of the results is deterministic. Items are returned in the order of the keys that matched them, so the
    order does not depend on hashing.
    """

    def __init__(self) -> None:
        self._by_key: dict[bytes, dict[T, None]] = {}  # spans that consist of one key
        self._by_span: dict[Span, dict[T, None]] = {}
        self._spans: list[Span] = []  # the keys of `_by_span`, in order
        self._wider: list[int] | None = []  # the result of `_previous_wider`, or None if `_spans` has changed

    def add(self, span: Span, item: T) -> None:
        if _is_one_key(span):
            self._by_key.setdefault(span[0], {})[item] = None
            return
        if span not in self._by_span:
            insort(self._spans, span)
            self._wider = None
        self._by_span.setdefault(span, {})[item] = None

    def remove(self, span: Span, item: T) -> None:
        """Removes `item`. `span` must be the key range that was passed to `add` for that item."""
        items = self._by_key[span[0]] if _is_one_key(span) else self._by_span[span]
        del items[item]
        if items:
            return
        if _is_one_key(span):
            del self._by_key[span[0]]
        else:
            del self._by_span[span], self._spans[bisect_left(self._spans, span)]
            self._wider = None

    def matching(self, keys: Iterable[bytes]) -> dict[T, None]:
        """Returns each item whose key range contains at least one of `keys`."""
        if self._wider is None:
            self._wider = _previous_wider(self._spans)
        spans, wider = self._spans, self._wider
        matches: dict[T, None] = {}
        for key in keys:
            if key in self._by_key:
                matches.update(self._by_key[key])
            index = bisect_right(spans, key, key=_LOW) - 1 if spans else -1
            while index >= 0:
                if spans[index][1] > key:
                    matches.update(self._by_span[spans[index]])
                    index -= 1
                else:
                    index = wider[index]
        return matches


def _previous_wider(spans: list[Span]) -> list[int]:
    """Returns a shortcut for each span, which speeds up a backward search through the sorted spans.

    A span's shortcut is the list position of the nearest preceding span with a higher end key, or -1 if there is none.
    Suppose that a span ends before the key that is being searched for. The spans between it and its shortcut end no
    later, so the search can skip them too.
    """
    wider: list[int] = []
    for position, (_, high) in enumerate(spans):
        index = position - 1
        while index >= 0 and spans[index][1] <= high:
            index = wider[index]
        wider.append(index)
    return wider


def _is_one_key(span: Span) -> bool:
    return span[1] == span[0] + b"\0"
