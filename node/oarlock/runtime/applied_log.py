"""Reads applied log entries for an archiver.

Invariants (safety rule 54, archives):
* Only applied entries are returned. They are committed, so they are the same on every member.
* A read keeps no entry from being deleted, and nothing waits for it.
"""

import asyncio
from contextlib import suppress

from oarlock.peers.log_page import EntryId, LogPage
from oarlock.raft.types import Entry
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.storage.errors import LogUnavailable

PAGE_BYTES = 2 << 20
CONFIRM_SECONDS = 1.0


async def read_page(node: Node, after: int | None) -> LogPage:
    """Returns the entries after the index `after`, which defaults to the applied index. Raises RequestError."""
    wall_ms, is_confirmed = node.host.wall_ms(), False
    # A member without a quorum still returns its entries, because it may have the only copy.
    with suppress(RequestError, TimeoutError):
        async with asyncio.timeout(CONFIRM_SECONDS):
            await node.read()
        is_confirmed = True
    environment, cluster_id = node.environment, node.cluster_id
    assert cluster_id is not None, "an Idle member has no environment"
    applied = EntryId(environment.applied.index, environment.applied.term, environment.applied.time_ms)
    revision, state_hash = environment.revision, environment.state_hash
    needs_class = environment.cluster_version < node.machine.executes_since
    previous, entries = await _read_entries(node, applied.index if after is None else after, applied)
    is_leader = node.leader == node.node_id
    return LogPage(
        cluster_id, is_leader, needs_class, wall_ms, is_confirmed, applied, revision, state_hash, previous, entries
    )


async def _read_entries(node: Node, after: int, applied: EntryId) -> tuple[EntryId | None, list[Entry] | None]:
    if after >= applied.index:
        return applied if after == applied.index else None, []
    log_tail, previous = node.active_driver().data.log_tail, None
    if after:
        with suppress(LogUnavailable):
            previous = EntryId.of((await log_tail.read(after, 1))[0])
    try:
        return previous, (await log_tail.read(after + 1, PAGE_BYTES))[: applied.index - after]
    except LogUnavailable:
        return previous, None
