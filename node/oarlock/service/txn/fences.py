"""Rejects a fenced write that would release the lock whose token it carries.

A lock is stored as the key `name/lease`. If its holder deleted that key together with its own data, or took the key off
its lease, the next waiter would get the lock while the holder still believed that it held it. The check runs before the
proposal, so all members apply commands as they always have. A revert needs no check, because it never changes a key
that has a lease.
"""

from collections.abc import Iterable, Iterator

from oarlock.kv.commands import DeleteRange, RangePut, RevokeLease, queue_key
from oarlock.kv.key_ranges import upper_bound
from oarlock.kv.leases.leases import queue_of
from oarlock.runtime.node import Node
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import invalid_argument
from oarlock.service.txn.plans import TxnRequest, TxnStep, WithPrevious
from oarlock.service.types import Fence

type _Write = RangePut | DeleteRange | RevokeLease


async def check_keeps_lock(
    consensus: Consensus, context: RequestContext, steps: Iterable[TxnStep | RevokeLease]
) -> None:
    """Raises ServiceError if the request has a fence, and a write in any branch would release that lock.

    A token whose lock has ended passes, so that the request fails with `stale_fence`, or a retry gets its first result.
    """
    node, fence = consensus.node, context.fence
    if fence is None:
        return
    writes = [write for write in _writes_in(steps) if _may_release(write, fence.name)]
    if not writes:
        return
    context.caller.check_view_lock(fence.name)
    if node.revision >= fence.token and _releasing_write(node, fence, writes) is None:
        return
    await consensus.read_barrier()  # This member may not have applied the start or the end of the lock yet.
    if (write := _releasing_write(node, fence, writes)) is not None:
        raise invalid_argument(_explain(write, fence.name.decode(errors="replace")))


def may_be_key_of_lock(key: bytes, name: bytes) -> bool:
    """Returns False if a put of `key` that is fenced by the lock `name` needs no check."""
    return key.rpartition(b"/")[0] == name


def _writes_in(steps: Iterable[TxnStep | RevokeLease]) -> Iterator[_Write]:
    for step in steps:
        if isinstance(step, (RangePut, DeleteRange, RevokeLease)):
            yield step
        elif isinstance(step, WithPrevious):
            yield step.write
        elif isinstance(step, TxnRequest):
            yield from _writes_in((*step.then, *step.otherwise))


def _may_release(write: _Write, name: bytes) -> bool:
    if isinstance(write, RangePut):
        return may_be_key_of_lock(write.key, name)
    return isinstance(write, RevokeLease) or _overlaps(write, queue_key(name, 0), queue_key(name, (1 << 64) - 1))


def _releasing_write(node: Node, fence: Fence, writes: list[_Write]) -> _Write | None:
    if fence.token > node.revision:  # A token is the revision at which its lock was requested.
        return None
    with node.environment.reader() as trees:
        entries = queue_of(trees, fence.name, 1, fence.token)
    if not entries or entries[0].token != fence.token:
        return None
    key, lease = queue_key(fence.name, entries[0].lease), entries[0].lease
    return next((write for write in writes if _releases(write, key, lease)), None)


def _releases(write: _Write, key: bytes, lease: int) -> bool:
    if isinstance(write, RangePut):
        return write.key == key and write.lease != lease and not write.keep_lease
    return write.lease == lease if isinstance(write, RevokeLease) else _overlaps(write, key, key)


def _overlaps(deletion: DeleteRange, lowest: bytes, highest: bytes) -> bool:
    end = upper_bound(deletion.key, deletion.end)
    return deletion.key <= highest and (end is None or lowest < end)


def _explain(write: _Write, name: str) -> str:
    if isinstance(write, RevokeLease):
        return (
            f"this revocation would release the lock {name!r} that fences it, because the lock uses this lease; to"
            " release the lock on purpose, send the request without the fence"
        )
    kind, remedy = ("put", "skip the lock's key") if isinstance(write, RangePut) else ("deletion", "delete less")
    return (
        f"this {kind} would release the lock {name!r} that fences it, because that lock is stored as a key below"
        f" {name + '/'!r}; give the lock a name outside your data, such as {'locks/' + name!r}, or {remedy}"
    )
