"""Matches changes with topics. A topic is a filter that equal watchers share, together with its recent matches.

Invariants:
* The cost of matching a change does not depend on the number of watchers.
* A topic has every match after the revision `complete_after`, up to the position of its matcher. Matches may be dropped
  at any time, because they can be found in the store's history again (safety rule 33, bounded resources).
"""

from collections import deque
from collections.abc import Generator, Iterator, Sequence
from typing import Final

from msgspec import Struct

from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.key_ranges import covering_prefix
from oarlock.kv.reads.history import KeyChange
from oarlock.runtime.clients.cold_reads import ColdRead
from oarlock.service.watch.events import HistoryReader
from oarlock.service.watch.watchers import Interest, Match, Topic

PART_CHANGES: Final = 256  # changes that are read together
PART_LOOKUPS: Final = 32_768  # A part has fewer changes if each must be looked up under many prefix lengths.
TOPICS_PER_PREFIX: Final = 16  # Further ranges within a prefix share that prefix's topic, and filter its matches.
OBJECT_BYTES: Final = 256  # the approximate memory of a match or a change, without keys and values


class Segment(Struct):
    """Describes the matches that were found in a section of history, which ends with `revision`."""

    topics: dict[Topic, int] = {}  # the revision of each topic's first match
    revision: int = 0
    size_bytes: int = 0

    def add(self, topic: Topic, match: Match) -> None:
        topic.matches.append(match)
        if match.revision > topic.latest:
            topic.latest = match.revision
        if topic not in self.topics:
            self.topics[topic] = match.revision
        self.size_bytes += OBJECT_BYTES


class Retention:
    """Limits the memory of matches, by dropping the oldest segments."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self.segments: deque[Segment] = deque()
        self.size_bytes = 0

    def add(self, segment: Segment) -> bool:
        """Returns True if the caller must `trim` the segments."""
        self.segments.append(segment)
        self.size_bytes += segment.size_bytes
        return self.size_bytes > self._max_bytes

    def trim(self) -> Iterator[None]:
        while self.size_bytes > self._max_bytes and len(self.segments) > 1:
            yield from self.drop_oldest(1)

    def drop_oldest(self, count: int) -> Iterator[None]:
        while count and self.segments:
            segment, count = self.segments.popleft(), count - 1
            self.size_bytes -= segment.size_bytes
            while segment.topics:
                segment.topics.popitem()[0].drop_matches(segment.revision)
                yield None


class Matcher:
    """An index of topics, with which all changes up to the revision `position` have been matched."""

    def __init__(self, reader: HistoryReader, position: int) -> None:
        self._reader, self.position = reader, position
        self.topics: dict[Interest, Topic] = {}
        self._keys: dict[bytes, list[Topic]] = {}
        self._prefixes: dict[bytes, list[Topic]] = {}  # A range is listed under the prefix that its keys share.
        self._lengths: dict[int, int] = {}  # the number of prefixes of each length

    def join(self, interest: Interest, revision: int) -> Topic:
        """Returns a topic that includes `interest`. A new topic gets the matches after `revision`."""
        topic = self.topics.get(interest)
        if topic is None:
            index, key = self._index_of(interest)
            siblings = index.setdefault(key, [])
            if interest.end and len(siblings) >= TOPICS_PER_PREFIX:
                return self.join(Interest(key, prefix=True), revision)
            if not siblings and index is self._prefixes:
                self._lengths[len(key)] = self._lengths.get(len(key), 0) + 1
            topic = self.topics[interest] = Topic(interest, revision)
            siblings.append(topic)
        topic.size += 1
        return topic

    def leave(self, topic: Topic) -> None:
        topic.size -= 1
        if topic.size:
            return
        del self.topics[topic.interest]
        index, key = self._index_of(topic.interest)
        index[key].remove(topic)
        if not index[key]:
            del index[key]
            if index is self._prefixes:
                self._lengths[len(key)] -= 1
                if not self._lengths[len(key)]:
                    del self._lengths[len(key)]

    def _index_of(self, interest: Interest) -> tuple[dict[bytes, list[Topic]], bytes]:
        if interest.end:
            return self._prefixes, covering_prefix(interest.key, interest.end)
        return (self._prefixes if interest.prefix else self._keys), interest.key

    def matching(self, change: KeyChange) -> list[Topic]:
        key, prefixes = change.key, self._prefixes
        candidates, key_length = [*self._keys.get(key, ())], len(key)
        for length in self._lengths:
            if length <= key_length and key[:length] in prefixes:
                candidates += prefixes[key[:length]]
        return candidates and [topic for topic in candidates if topic.interest.wants(change)]

    def advance(self, end: int, segment: Segment, *, reads_large: bool = True) -> Generator[None, None, bool]:
        """Matches the next few complete revisions up to `end`.

        Returns False if the next revision has been compacted, or if it is large and `reads_large` is False.
        """
        part = yield from self._read(self.position, LAST_SUB, end)
        if part is None:
            return False
        changes, more = part
        if more and changes[0].revision == changes[-1].revision:
            return reads_large and (yield from self._match_large_revision(changes, segment))
        if more:
            end = changes[-1].revision - 1
        work = 0
        for change in changes:
            if change.revision <= end and (topics := self.matching(change)):
                _record(change, topics, segment)
                if (work := work + len(topics)) > PART_CHANGES:
                    work = 0
                    yield
        self.position = segment.revision = end
        return True

    def _match_large_revision(self, changes: Sequence[KeyChange], segment: Segment) -> Generator[None, None, bool]:
        revision, more = changes[0].revision, True
        while True:
            for change in changes:
                if topics := self.matching(change):
                    for topic in topics:
                        if topic.matches and topic.matches[-1].revision == revision:
                            topic.matches[-1].last = change.sub
                        else:
                            segment.add(topic, Match(revision, change.sub, change.sub, None))
                    yield
            if not more:
                self.position = segment.revision = revision
                return True
            yield
            part = yield from self._read(revision, changes[-1].sub, revision)
            if part is None:
                return False
            changes, more = part

    def _read(self, revision: int, sub: int, end: int) -> Generator[None, None, tuple[list[KeyChange], bool] | None]:
        limit = min(PART_CHANGES, PART_LOOKUPS // (len(self._lengths) + 1))
        while not self._reader.is_compacted(self.position + 1):
            try:
                return self._reader.changes(revision, sub, end, limit)
            except ColdRead:
                pass
            yield
        return None


def _record(change: KeyChange, topics: Sequence[Topic], segment: Segment) -> None:
    segment.size_bytes += OBJECT_BYTES + len(change.key) + len(change.record)
    for topic in topics:
        if topic.matches and (match := topic.matches[-1]).revision == change.revision and match.changes:
            match.last = change.sub
            match.changes.append(change)
            segment.size_bytes += 8
        else:
            segment.add(topic, Match(change.revision, change.sub, change.sub, [change]))
