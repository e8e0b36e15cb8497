"""Counts the keys of a range exactly, and caches the counts for clients that read the range page by page.

With each page, the client receives a count: the number of keys from the start of that page to the end of the range.
Counting these keys again for each page would take quadratic time. Instead, the module takes the cached count of an
earlier page, and subtracts the keys between the starts of the two pages. This is exact, because the content of a
revision never changes.
"""

from typing import Any, Final

from oarlock.kv import MAX_KEY_BYTES
from oarlock.kv.key_ranges import NO_END
from oarlock.service.reads.views import View

MAX_RANGES: Final = 64
MAX_STARTS: Final = 16  # per range, so that several clients can page through the same range
MAX_GAP_PAGES: Final = 32  # A known count is not used if its start is more than this many pages of the store away.
KEYS_PER_GAP_PAGE: Final = 64
"""The gap may be one page longer for this many keys in the response, which is about eight times the response's range.

etcd's Go client sends each request to the next member, so the other members' responses lie in the gap.
"""


class RangeCounts:
    def __init__(self) -> None:
        self._cached_counts: dict[
            tuple[int, bytes], dict[bytes, int]
        ] = {}  # the count by start key, by revision and end
        self._state: object = None

    def use_state(self, state: object) -> None:
        """Clears the cache if the member's state has been replaced, for example by a snapshot.

        In the new state, the same revision number may refer to different keys.
        """
        if state is not self._state:
            self._cached_counts, self._state = {}, state

    def use_stored_count(self, view: View, key: bytes, end: bytes) -> None:
        """Caches the range's count if the store records it. See `View.stored_count`."""
        if (total := view.stored_count(key, end)) is not None:
            _cache_entry(self._starts(view, end), key, total, MAX_STARTS)

    async def count(self, view: View, key: bytes, end: bytes, after: bytes, counted: int) -> int:
        """Returns the number of keys in the range from `key` to `end`.

        The caller has already found `counted` keys up to and including the key `after`, so those are not counted again.
        """
        if view.changes is not None or max(len(key), len(end)) > MAX_KEY_BYTES + 1:
            return counted + await view.count_keys(key, end, after)
        starts = self._starts(view, end)
        total = await _count_from_earlier_start(view, key, starts, MAX_GAP_PAGES + counted // KEYS_PER_GAP_PAGE)
        if total is None:
            total = counted + await view.count_keys(key, end, after)
        _cache_entry(starts, key, total, MAX_STARTS)
        if after:
            _cache_entry(starts, after + b"\0", total - counted, MAX_STARTS)
        return total

    def _starts(self, view: View, end: bytes) -> dict[bytes, int]:
        starts = self._cached_counts.get((view.revision, end), {})
        _cache_entry(self._cached_counts, (view.revision, end), starts, MAX_RANGES)
        return starts


async def _count_from_earlier_start(view: View, key: bytes, starts: dict[bytes, int], max_pages: int) -> int | None:
    """Computes the number of keys from `key` to the end of the range without counting all of them.

    `starts` maps the start key of each earlier read to the cached number of keys from there to the end of the range.
    The function picks the nearest start key at or before `key`. It subtracts the number of keys between that start key
    and `key` from the start key's cached count. It returns None if there is no such start key, or if too many keys lie
    in between.
    """
    if key in starts:
        return starts[key]
    start = max((start for start in starts if start < key), default=None)
    if start is None or key == NO_END:  # As the end of a range, that key would have a different meaning.
        return None
    remaining, after = starts[start], b""
    for _ in range(max_pages):
        page = await view.page(start, key, after, count_only=True)
        remaining, after = remaining - page.count, page.after
        if not page.more:
            return remaining
    return None


def _cache_entry(entries: dict[Any, Any], key: object, value: object, limit: int) -> None:
    """Adds or refreshes a cache entry. If the cache then has more than `limit` entries, evicts the oldest entry."""
    entries.pop(key, None)
    entries[key] = value
    if len(entries) > limit:
        del entries[next(iter(entries))]
