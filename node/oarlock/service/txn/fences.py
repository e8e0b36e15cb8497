"""Rejects a fenced deletion that would remove the lock whose token it carries.

A lock is stored as the key `name/lease`. If its holder deleted that key together with its own data, the next waiter
would get the lock while the holder still believed that it held it. The check runs before the proposal, so all members
apply commands as they always have.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from oarlock.kv.commands import DeleteRange, queue_key
from oarlock.kv.key_ranges import upper_bound
from oarlock.kv.leases.leases import queue_of
from oarlock.runtime.node import Node
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import invalid_argument
from oarlock.service.txn.plans import TxnRequest, TxnStep
from oarlock.service.types import Fence


async def check_keeps_lock(consensus: Consensus, context: RequestContext, steps: Iterable[TxnStep]) -> None:
    """Raises ServiceError if the request has a fence, and a deletion in any branch covers that lock's key.

    A token whose lock has ended passes, so that the request fails with `stale_fence`, or a retry gets its first result.
    """
    node, fence = consensus.node, context.fence
    if fence is None:
        return
    lowest, highest = queue_key(fence.name, 0), queue_key(fence.name, (1 << 64) - 1)
    deletions = [deletion for deletion in _deletions_in(steps) if _overlaps(deletion, lowest, highest)]
    if not deletions:
        return
    context.caller.check_view_lock(fence.name)
    if node.revision >= fence.token and not _covers_lock(node, fence, deletions):
        return
    await consensus.read_barrier()  # This member may not have applied the start or the end of the lock yet.
    if _covers_lock(node, fence, deletions):
        name = fence.name.decode(errors="replace")
        raise invalid_argument(
            f"this deletion would release the lock {name!r} that fences it, because that lock is stored as a key below"
            f" {name + '/'!r}; give the lock a name outside your data, such as {'locks/' + name!r}, or delete less"
        )


def _deletions_in(steps: Iterable[TxnStep]) -> Iterator[DeleteRange]:
    for step in steps:
        if isinstance(step, DeleteRange):
            yield step
        elif isinstance(step, TxnRequest):
            yield from _deletions_in((*step.then, *step.otherwise))


def _covers_lock(node: Node, fence: Fence, deletions: list[DeleteRange]) -> bool:
    if fence.token > node.revision:  # A token is the revision at which its lock was requested.
        return False
    with node.environment.reader() as trees:
        entries = queue_of(trees, fence.name, 1, fence.token)
    keys = [queue_key(fence.name, entry.lease) for entry in entries if entry.token == fence.token]
    return any(_overlaps(deletion, key, key) for key in keys for deletion in deletions)


def _overlaps(deletion: DeleteRange, lowest: bytes, highest: bytes) -> bool:
    end = upper_bound(deletion.key, deletion.end)
    return deletion.key <= highest and (end is None or lowest < end)
