"""Provides summaries for browsing the store: one level of the key hierarchy, the history of keys, and the held locks.

A summary shows only what the caller could also read key by key. A read does only a limited amount of work in each event
loop iteration, as safety rule 25 (short read transactions) requires.
"""

from contextlib import AbstractContextManager
from copy import copy
from itertools import cycle
from typing import Final, NamedTuple

from oarlock.cluster.versions import CHANGE_RECORDS_SINCE
from oarlock.kv.encoding import pack_revision, unpack_revision
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads import browsing, prefix_history
from oarlock.kv.reads.browsing import Group, KeySummary, Level, LockSummary, PreviewReader, RecordedChange
from oarlock.kv.reads.history_search import Position
from oarlock.kv.reads.query import PAGE_STEPS
from oarlock.machine import Trees
from oarlock.machine.auth.tokens import Token
from oarlock.machine.change_records import CallerType, ChangeRecord
from oarlock.service.auth import check_still_valid
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.long_operations import LongOperation, WaitForDisconnect, share_loop
from oarlock.service.types import LINEARIZABLE

__all__ = ["MAX_EXAMINED", "Browsing", "CallerType", "KeyHistory", "as_seen_by"]

MAX_EXAMINED: Final = 8 * PAGE_STEPS


class KeyHistory(NamedTuple):
    changes: list[RecordedChange]
    more: bool
    compact_revision: int
    recording: bool  # whether the cluster records the time and the caller of new changes
    last: Position | None = None  # For a prefix with `more` changes, the next page has those before this position.


class Browsing:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node

    async def level(
        self, context: RequestContext, prefix: bytes, start: bytes, limit: int, disconnect: WaitForDisconnect
    ) -> Level:
        """Returns a page of the keys and prefixes directly below `prefix`.

        If many deleted keys have to be skipped, the read takes several event loop iterations. Each iteration reads the
        latest state, so one page can reflect several revisions. The page ends once `MAX_EXAMINED` keys have been
        examined. A short or empty page is therefore not necessarily the last page.
        """
        context.usage.key = prefix
        context.caller.check_read_prefix(prefix)
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        entries: list[KeySummary | Group] = []
        examined, previews = 0, PreviewReader()
        with LongOperation(self._node.scheduler, context.usage, disconnect) as operation:
            while True:
                await operation.share_loop()
                part, previews = await self._node.cold_reads.run(
                    _level, self._reader, prefix, start, limit - len(entries), previews
                )
                entries += part.entries
                context.usage.keys = examined = examined + part.examined
                if part.next_start is None or part.examined < PAGE_STEPS or examined >= MAX_EXAMINED:
                    return Level(entries, part.next_start, examined)
                start = part.next_start

    async def history(self, context: RequestContext, key: bytes, before: int | None, limit: int) -> KeyHistory:
        context.usage.key = key
        context.caller.check_read(key)
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        await share_loop(self._node.scheduler, context.usage)
        changes = await self._node.cold_reads.run(browsing.list_versions, self._reader, key, before, limit + 1)
        return self._history(context, changes[:limit], more=len(changes) > limit)

    async def prefix_history(
        self, context: RequestContext, prefix: bytes, below: Position | None, limit: int, disconnect: WaitForDisconnect
    ) -> KeyHistory:
        """Returns the newest changes of the keys with `prefix` before the position `below`."""
        context.usage.key = prefix
        context.caller.check_read_prefix(prefix)
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        end = self._node.revision + 1, 0
        query = prefix_history.Query(prefix, pack_revision(*min(below or end, end)), limit + 1)
        searches = dict.fromkeys(
            (prefix_history.search_by_revision, prefix_history.search_by_key), prefix_history.Search()
        )
        with LongOperation(self._node.scheduler, context.usage, disconnect) as operation:
            for step in cycle(searches):
                await operation.share_loop()
                search = searches[step] = await self._node.cold_reads.run(step, self._reader, query, searches[step])
                if search.is_done:
                    break
        found, more = search.found[:limit], len(search.found) > limit
        changes = await self._node.cold_reads.run(prefix_history.describe, self._reader, found)
        return self._history(context, changes, more=more)._replace(last=unpack_revision(found[-1][0]) if more else None)

    def _history(self, context: RequestContext, changes: list[RecordedChange], *, more: bool) -> KeyHistory:
        check_still_valid(self._node, context.caller)
        token = self._node.auth.state.numbers.get(context.caller.number)
        visible = [change._replace(record=as_seen_by(token, change.record)) for change in changes]
        recording = self._node.environment.cluster_version >= CHANGE_RECORDS_SINCE
        with self._reader() as trees:
            return KeyHistory(visible, more, read_metadata(trees).floor, recording)

    async def locks(
        self, context: RequestContext, prefix: bytes, start: bytes, limit: int
    ) -> tuple[list[LockSummary], bytes | None]:
        """Returns the held locks that the caller may see, and the name at which the next page starts, if any."""
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        ranges = browsing.visible_lock_names(context.caller.permissions, prefix)
        await share_loop(self._node.scheduler, context.usage)
        held_locks = await self._node.cold_reads.run(browsing.list_locks, self._reader, ranges, start, limit + 1)
        return held_locks[:limit], held_locks[limit].name if len(held_locks) > limit else None

    def _reader(self) -> AbstractContextManager[Trees]:
        return self._node.environment.reader()


def as_seen_by(token: Token | None, record: ChangeRecord | None) -> ChangeRecord | None:
    """Removes the caller's name, unless the reader's `token` has the same name or is an administrator token.

    While authentication is disabled, a reader has no token. It cannot list the tokens, so it sees no names here either.
    """
    if record is None or (token is not None and (token.rights.admin or token.name == record.token_name)):
        return record
    return record._replace(token_name="")


def _level(
    trees: Trees, prefix: bytes, start: bytes, limit: int, previews: PreviewReader
) -> tuple[Level, PreviewReader]:
    """Leaves `previews` unchanged, so that the read can be repeated."""
    previews = copy(previews)
    return browsing.list_level(trees, prefix, start, limit, previews), previews
