"""Runs the transactions of both APIs.

Invariants:
* The log holds only the comparisons and the writes. This member serves the reads from its history afterward. Before it
  proposes the transaction, the member pins that history, which keeps the history readable. A compaction that follows
  the transaction therefore cannot make these reads fail.
* A transaction without writes, an idempotency key or a fencing token has no log entry. Its comparisons and reads see
  one pinned revision.
* A retry with the same idempotency key reads the same history again, unless that history has been compacted.
* `context.took_effect` is set as soon as a transaction has changed a key, so that every later error has the outcome
  `unknown` (safety rule 8, write outcomes).
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from oarlock import kv
from oarlock.kv.commands import RangeCompare, RangePut, RangeTxn, Target, encode, numbers_of
from oarlock.kv.comparisons import grouped, holds_for_absent, holds_for_items
from oarlock.kv.metadata import read_metadata
from oarlock.machine import Result, Status
from oarlock.runtime.clients.pins import Pin
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import ServiceError, error_for, revision_error
from oarlock.service.long_operations import STEP_ITEMS, WaitForDisconnect, complete, run_steps
from oarlock.service.reads.ranges import Ranges, required_freshness
from oarlock.service.reads.selections import RangeQuery, Selection
from oarlock.service.reads.views import PinnedReader, View
from oarlock.service.txn.fences import check_keeps_lock
from oarlock.service.txn.formats import LogFormat, with_new_leases
from oarlock.service.txn.plans import TxnPlan, TxnRequest, check_key_length, check_permissions
from oarlock.service.txn.results import TxnResult, decode_result
from oarlock.service.types import PreparedWrite

_SUCCESSES: Final = frozenset({int(Status.OK), int(Status.CREATED)})


class FinishedTxn(NamedTuple):
    """A transaction whose comparisons and writes are done, but whose range reads still have to run.

    The history that the reads need stays readable until the `with` block ends.
    """

    result: TxnResult
    reader: PinnedReader | None

    def __enter__(self) -> FinishedTxn:
        return self

    def __exit__(self, *_: object) -> None:
        if self.reader is not None:
            self.reader.__exit__()


class Transactions:
    def __init__(self, consensus: Consensus, reads: Ranges) -> None:
        self._consensus, self._node, self._reads = consensus, consensus.node, reads

    def prepare_put[T](
        self, context: RequestContext, key: bytes, value: bytes, lease: int, respond: Callable[[int], T]
    ) -> PreparedWrite[T]:
        """Builds the command for a single put. After the put is applied, `respond` is called with the new revision."""
        context.usage.key, context.usage.keys = key, 1
        caller = context.caller
        if len(key) > kv.MAX_KEY_BYTES:
            check_key_length(key)
        if caller.permissions is not None:
            caller.check_write(key)
        payload = encode(RangeTxn((), (RangePut(key, value, lease),))) if lease else kv.encode_put(key, value)
        return PreparedWrite(payload, "", b"", caller.number, partial(_finish_put, respond))

    def prepare_update[T](
        self, context: RequestContext, compare: RangeCompare, put: RangePut, respond: Callable[[Sequence[int], int], T]
    ) -> PreparedWrite[T]:
        """Works like `prepare` for a put that depends on one comparison of its own key, but needs no plan."""
        usage, caller = context.usage, context.caller
        check_key_length(put.key)
        usage.key, usage.keys, usage.write_steps = put.key, 1, 2
        if caller.permissions is not None:
            complete(check_permissions(TxnRequest((compare,), (put,)), caller))
        payload = encode(RangeTxn((compare,), (put,)))
        return PreparedWrite(payload, "", b"", caller.number, partial(_finish_txn, respond))

    def prepare[T](
        self, context: RequestContext, plan: TxnPlan, respond: Callable[[Sequence[int], int], T]
    ) -> PreparedWrite[T]:
        """Builds the command for a transaction that contains at least one put.

        `respond` is called with the command's result, which is a list of numbers, and with the store's revision.

        If either branch has reads, call `pin_history` before starting the transaction. Once the transaction has been
        applied, call `resume` if the chosen branch has reads.
        """
        assert plan.puts
        return PreparedWrite(plan.payload, "", b"", context.caller.number, partial(_finish_txn, respond))

    def pin_history(self, queries: Sequence[RangeQuery] = ()) -> Pin:
        """Prevents compaction from deleting the current revision, and the older revisions that `queries` read."""
        return self._node.pins.hold(self._oldest_needed_revision(queries))

    async def resume(
        self, context: RequestContext, result: TxnResult, pin: Pin, disconnect: WaitForDisconnect
    ) -> FinishedTxn:
        """Waits until this member has applied the transaction's revision, so that it can serve the transaction's reads.

        The transaction must have been built with `prepare`, and the branch that ran must not have changed any key.
        """
        assert not result.changed
        await self._consensus.wait_for_revision(result.revision)
        pin.check()
        return FinishedTxn(result, self._reads.reader(context, pin.revision, disconnect))

    async def run(
        self,
        context: RequestContext,
        plan: TxnPlan,
        disconnect: WaitForDisconnect,
        *,
        reported_revision: int = 0,
    ) -> FinishedTxn:
        """Runs a transaction.

        `reported_revision` is the highest revision that this member has reported to clients. See `required_freshness`.
        """
        if context.fence is not None:
            await check_keeps_lock(self._consensus, context, [plan.request])
        if not plan.payload:
            await self._consensus.wait_until_fresh(context, required_freshness(plan.queries, reported_revision))
        elif not plan.reads:
            return FinishedTxn(await self._propose(context, plan), None)
        oldest = self._oldest_needed_revision(plan.queries)
        reader = self._reads.reader(context, oldest, disconnect)
        try:
            result = await (self._propose(context, plan) if plan.payload else self._evaluate(plan, reader))
            if result.reads:
                await self._consensus.wait_for_revision(result.revision)
        except BaseException:
            reader.__exit__()
            raise
        return FinishedTxn(result, reader)

    def selection(self, finished: FinishedTxn, read: int) -> Selection:
        """Returns an object that yields the keys for one of the transaction's range reads.

        `read` is an index into `finished.result.reads`.
        """
        assert finished.reader is not None
        query, revision, changes, _ = finished.result.reads[read]
        return self._reads.select(View(finished.reader, revision, changes), query)

    def _oldest_needed_revision(self, queries: Sequence[RangeQuery]) -> int:
        """Returns the oldest revision that compaction must not delete while the transaction runs.

        Revisions that are already compacted are ignored, because a read of such a revision fails anyway.
        """
        revisions = [query.revision for query in queries if query.revision is not None]
        return (
            min(max(min(revisions), self._compact_revision()), self._node.revision)
            if revisions
            else self._node.revision
        )

    def _compact_revision(self) -> int:
        with self._node.environment.reader() as trees:
            return read_metadata(trees).floor

    async def _propose(self, context: RequestContext, plan: TxnPlan) -> TxnResult:
        payload, identity = plan.payload, None
        if plan.new_leases:
            payload, identity = with_new_leases(payload, self._consensus.new_ttl_key_lease_id), payload
        applied = _check_status(await self._consensus.propose(context, payload, grows=plan.puts > 0, identity=identity))
        result = await self._decode(context.usage, plan, numbers_of(applied.body), applied.revision)
        context.took_effect = result.changed
        return result

    async def _decode(self, usage: RequestUsage, plan: TxnPlan, numbers: Sequence[int], revision: int) -> TxnResult:
        return await run_steps(self._node.scheduler, usage, decode_result(plan.request, numbers, revision))

    async def _evaluate(self, plan: TxnPlan, reader: PinnedReader) -> TxnResult:
        """Evaluates a transaction without writes at the current revision."""
        revision, floor = self._node.revision, self._compact_revision()
        outcomes: list[int] = []
        await _choose_branches(View(reader, revision), plan.request, plan.log_format, outcomes)
        result = await self._decode(reader.usage, plan, outcomes, revision)
        for read in result.reads:
            if read.revision > revision:
                raise revision_error(kv.FutureRevision(read.revision, revision))
            if read.revision < floor:
                raise revision_error(kv.Compacted(read.revision, floor))
        return result


async def _choose_branches(view: View, request: TxnRequest, log_format: LogFormat, outcomes: list[int]) -> None:
    """Evaluates the comparisons of a transaction, and of the nested transactions in the branch that is taken.

    The results are appended to `outcomes` in the same order in which a RangeTxn command reports them.
    """
    succeeded = True
    for compares in grouped(request.compares):
        succeeded = succeeded and await _comparisons_hold(view, compares, log_format)
    outcomes.append(succeeded)
    branch = request.then if succeeded else request.otherwise
    for step in branch:
        if isinstance(step, TxnRequest):
            await view.reader.share_loop()
            await _choose_branches(view, step, log_format, outcomes)


async def _comparisons_hold(view: View, compares: list[RangeCompare], log_format: LogFormat) -> bool:
    """Returns True if all comparisons hold. They must all refer to the same range."""
    exists = False
    keys_only = all(compare.target != Target.VALUE for compare in compares)
    async for items in view.pages(compares[0].key, compares[0].end, keys_only=keys_only):
        exists = True
        for compare in compares:
            if not holds_for_items(compare, items, signed_leases=log_format.signed_leases):
                return False
            if len(items) > 1 or len(compares) > STEP_ITEMS:
                await view.reader.share_loop()
    return exists or all(map(holds_for_absent, compares))


def _finish_put[T](respond: Callable[[int], T], result: Result) -> T:
    if result.status not in _SUCCESSES:
        raise error_for(result)
    return respond(result.revision)


def _finish_txn[T](respond: Callable[[Sequence[int], int], T], result: Result) -> T:
    return respond(numbers_of(_check_status(result).body), result.revision)


def _check_status(result: Result) -> Result:
    if result.status == Status.OK:
        return result
    if result.status == Status.COMPACTED:
        raise ServiceError("compacted", "the transaction reads a revision that has been compacted")
    if result.status == Status.FUTURE:
        message = f"the transaction reads a future revision; the current revision is {result.revision}"
        raise ServiceError("future_revision", message)
    raise error_for(result)
