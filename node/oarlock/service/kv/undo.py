"""Provides what a client needs for an undo: the times of revisions, the deleted keys, and the conditional write.

The client makes the plan and sends the old values itself. A command that copied them from the history could write
gigabytes for one small log entry, which would defeat the space reserve (safety rule 55, undo).
"""

from contextlib import AbstractContextManager
from typing import Final, NamedTuple

from oarlock.kv import RevisionUnavailable
from oarlock.kv.commands import Revert, encode, numbers_of
from oarlock.kv.key_ranges import end_of_prefix
from oarlock.kv.reads.history_search import Deletion, Deletions, Position, RevisionTimes, list_deletions, list_times
from oarlock.machine import Status, Trees
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import (
    RevisionInFuture,
    ServiceError,
    check_ok,
    invalid_argument,
    revision_error,
)
from oarlock.service.kv.browsing import as_seen_by
from oarlock.service.long_operations import share_loop
from oarlock.service.types import LINEARIZABLE

SEARCHES_PER_PAGE: Final = 16


class RevertResult(NamedTuple):
    conflicts: tuple[int, ...]  # positions in the command's changes
    revision: int


class Undo:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node

    async def revert(self, context: RequestContext, revert: Revert) -> RevertResult:
        """Proposes a command that has at least one change."""
        keys, usage = [change.key for change in revert.changes], context.usage
        usage.key, usage.keys, usage.write_steps = keys[0], len(keys), 2 * len(keys)
        for key in keys:
            context.caller.check_read(key)
            context.caller.check_write(key)
        if len(set(keys)) < len(keys):
            raise invalid_argument("a key is listed twice; send only one change for each key")
        grows = any(change.value is not None for change in revert.changes)
        result = await self._consensus.propose(context, encode(revert), grows=grows)
        if result.status == Status.FUTURE:
            message = f"revision {revert.since} does not exist yet; the current revision is {result.revision}"
            raise RevisionInFuture(message, result.revision)
        if result.status == Status.COMPACTED:
            message = f"revision {revert.since} has been compacted, so later deletions are unknown; read the keys again"
            raise ServiceError("compacted", message)
        conflicts = numbers_of(check_ok(result).body)
        context.took_effect = not conflicts
        return RevertResult(conflicts, result.revision)

    async def deletions(
        self, context: RequestContext, prefix: bytes, since: int | None, start: Position | None, limit: int
    ) -> tuple[Deletions, int]:
        """Returns a page of deleted keys, which may be short or empty, and the revision when the search began."""
        context.usage.key = prefix
        context.caller.check_read_range(prefix, end_of_prefix(prefix))
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        revision, examined = self._node.revision, 0
        position = (revision, 0) if start is None or start[0] > revision else start
        token = self._node.auth.state.numbers.get(context.caller.number)
        entries: list[Deletion] = []
        for _ in range(SEARCHES_PER_PAGE):
            await share_loop(self._node.scheduler, context.usage)
            try:
                part = await self._node.cold_reads.run(
                    list_deletions, self._reader, prefix, since, position, limit - len(entries)
                )
            except RevisionUnavailable as error:
                raise revision_error(error) from None
            entries += [entry._replace(record=as_seen_by(token, entry.record)) for entry in part.entries]
            context.usage.keys = examined = examined + part.examined
            if part.next_start is None or len(entries) == limit:
                break
            position = part.next_start
        return part._replace(entries=entries, examined=examined), revision

    async def times(self, context: RequestContext, start: int) -> RevisionTimes:
        """Returns a page of revisions. It needs no permission, because every response shows the current revision."""
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        entries: list[tuple[int, int]] = []
        for _ in range(SEARCHES_PER_PAGE):
            await share_loop(self._node.scheduler, context.usage)
            part = await self._node.cold_reads.run(list_times, self._reader, start)
            entries += part.entries
            if part.next_start is None:
                break
            start = part.next_start
        return part._replace(entries=entries)

    def _reader(self) -> AbstractContextManager[Trees]:
        return self._node.environment.reader()
