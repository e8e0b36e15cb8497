"""Implements etcd's KV service: Range, RangeStream, Put, DeleteRange, Txn and Compact.

Single-key reads, simple puts and conditional puts are normally served without an asyncio task. A conditional put is a
transaction that has only puts in its success branch and only reads in its failure branch. None of the puts may set
`prev_kv`. A conditional put needs a task only if its condition fails and its failure branch has reads to run.

All other writes run as transactions. If the client asks for the previous versions of the keys (`prev_kv`), the member
reads them from the history after the write.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.kv_output import Output, wait_for_stream
from oarlock.api.etcd.kv_requests import deletion_of, put_of, query_of, transaction_of, update_of
from oarlock.api.etcd.kv_responses import (
    encode_deleted_items,
    encode_items,
    one_key_response,
    puts_response,
    range_response,
    range_stream_response,
    step_response,
)
from oarlock.api.etcd.request import Procedure, Remainder, Rpc
from oarlock.cluster.request_limits import DEFAULT_REQUEST_BYTES, DEFAULT_TXN_OPERATIONS
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv import MAX_KEY_BYTES, KeyValue
from oarlock.kv.commands import DeleteRange, RangePut
from oarlock.kv.leases.lease_ids import unsigned
from oarlock.runtime.clients.cold_reads import ColdRead
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.runtime.sharing.memory import WAITING, out_of_memory
from oarlock.runtime.sharing.usage import LARGE_BYTES, RequestUsage
from oarlock.service.auth import check_still_valid
from oarlock.service.context import RequestContext
from oarlock.service.errors import CompactedDuringRead, RevisionCompacted, ServiceError
from oarlock.service.long_operations import Disconnected, LongOperation, Steps, complete, complete_if_short, run_steps
from oarlock.service.reads.ranges import required_freshness
from oarlock.service.reads.selections import RangeQuery
from oarlock.service.reads.views import WORKING_BYTES
from oarlock.service.store import Store
from oarlock.service.txn.formats import RANGE_FORMAT
from oarlock.service.txn.plans import TxnPlan, TxnRequest, TxnStep, plan_transaction
from oarlock.service.txn.results import TxnResult, decode_result
from oarlock.service.txn.transactions import FinishedTxn
from oarlock.service.types import PreparedRead, PreparedWrite

SMALL_TXN_BYTES: Final = 1 << 10
OPERATION_BYTES: Final = 400  # the memory of one planned operation, without its key and value
NESTED_EXPANSION: Final = 40  # An operation can have only ten bytes in a request, and nesting allows any number.
PARSED_EXPANSION: Final = 12  # the part of that memory which protobuf has already allocated
KEY_FIELD_BYTES: Final = 3  # The tag and the length of a key take two or three bytes, and any other field at least two.
SHORT_BYTES: Final = 5 * DEFAULT_TXN_OPERATIONS  # A valid comparison or operation takes at least five bytes.


class KvService:
    def __init__(self, store: Store, headers: Headers, max_operations: int) -> None:
        self._max_operations = max_operations
        self._store, self._headers, self._node = store, headers, store.consensus.node
        self._txns, self._header = store.transactions, headers.encoded
        self._was_large = False  # whether the last serializable read without a task returned a large value

    def procedures(self) -> list[Procedure]:
        service = "/etcdserverpb.KV"
        return [
            Procedure(f"{service}/Range", pb.RangeRequest, self.range, prepare=self.prepare_range, kind=_kind_of_range),
            Procedure(f"{service}/RangeStream", pb.RangeRequest, self.range_stream, kind=_kind_of_range),
            Procedure(f"{service}/Put", pb.PutRequest, self.put, prepare=self.prepare_put, writes=True),
            Procedure(f"{service}/DeleteRange", pb.DeleteRangeRequest, self.delete_range, writes=True),
            Procedure(
                f"{service}/Txn", pb.TxnRequest, self.txn, prepare=self.prepare_txn, writes=True, kind=_kind_of_txn
            ),
            Procedure(f"{service}/Compact", pb.CompactionRequest, self.compact, writes=True),
        ]

    # -- without a task ---------------------------------------------------------------------------------------------

    def prepare_range(self, rpc: Rpc, request: pb.RangeRequest) -> PreparedRead[bytes | Remainder] | bytes | None:
        key = request.key
        has_options = rpc.usage.request_bytes - len(key) > KEY_FIELD_BYTES  # Reading their fields is slow.
        if not 0 < len(key) <= MAX_KEY_BYTES or (has_options and not _reads_one_item(request)):
            return None
        try:
            read = self._store.keys.prepare_get(rpc.context, key, max(request.revision, 0) or None).finish
        except ServiceError:
            return None  # `range` reports the missing permission.
        if not request.serializable:
            return PreparedRead(partial(self._finish_range, rpc.usage, request, read))
        self._node.apply_now()
        if self._node.revision < self._headers.highest_revision or self._has_read_enough():
            return None
        try:
            item = read(0)
        except ColdRead:
            return None  # `range` can wait for the disk.
        response = one_key_response(self._header(self._node.revision), item)
        self._was_large = len(response) > LARGE_BYTES
        if self._was_large:
            self._node.scheduler.occupy()
        return None if self._was_large and _must_wait(rpc.usage, response) else response

    def _finish_range(
        self, usage: RequestUsage, request: pb.RangeRequest, read: Callable[[int], KeyValue | None], index: int
    ) -> bytes | Remainder:
        item = read(index)
        response = one_key_response(self._header(self._node.revision), item)
        if len(response) > LARGE_BYTES and _must_wait(usage, response):
            return partial(self.range, request=request)
        return response

    def _has_read_enough(self) -> bool:
        """Keeps a burst of serializable reads of large values from blocking the event loop."""
        return self._was_large and self._node.scheduler.must_wait()

    def prepare_put(self, rpc: Rpc, request: pb.PutRequest) -> PreparedWrite[bytes] | None:
        key, lease = request.key, request.lease
        if not key or request.prev_kv or request.ignore_value or request.ignore_lease:
            return None
        return self._txns.prepare_put(rpc.context, key, request.value, lease and unsigned(lease), self._header)

    def prepare_txn(self, rpc: Rpc, request: pb.TxnRequest) -> PreparedWrite[bytes | Remainder] | None:
        if (update := update_of(request)) is not None:
            write = self._txns.prepare_update(rpc.context, *update, partial(self._finish_update, request, rpc.context))
            if request.failure:
                rpc.pin = self._txns.pin_history()
            return write
        if (rpc.usage.request_bytes > SHORT_BYTES and _is_long(request)) or not _starts_with_put(request):
            return None
        transaction = complete_if_short(transaction_of(request, self._max_operations))
        if transaction is None or not _is_conditional_put(transaction):
            return None
        plan = complete(_plan_converted(transaction, rpc.context))
        if plan.queries:
            rpc.pin = self._txns.pin_history(plan.queries)
        return self._txns.prepare(rpc.context, plan, partial(self._finish_txn, plan))

    def _finish_update(
        self, request: pb.TxnRequest, context: RequestContext, numbers: Sequence[int], revision: int
    ) -> bytes | Remainder:
        if numbers[0]:  # Only a failed comparison needs the transaction's plan.
            return puts_response(self._header(revision), revision, 1)
        return self._finish_txn(complete(_plan(request, context, self._max_operations)), numbers, revision)

    def _finish_txn(self, plan: TxnPlan, numbers: Sequence[int], revision: int) -> bytes | Remainder:
        if numbers[0]:  # The comparisons succeeded.
            return puts_response(self._header(revision), revision, plan.puts)
        if not plan.queries:
            return self._header(revision)
        return partial(self._resume, plan, complete(decode_result(plan.request, numbers, revision)))

    # -- in a task --------------------------------------------------------------------------------------------------

    async def range(self, rpc: Rpc, request: pb.RangeRequest) -> bytes | None:
        query = query_of(request)
        freshness = required_freshness([query], self._headers.highest_revision)
        try:
            reader, selection, revision = await self._store.ranges.begin(
                rpc.context, query, freshness, rpc.disconnected
            )
        except ServiceError as error:
            # `etcdctl endpoint health` takes the denial of a linearizable read as proof that the cluster has a quorum.
            if error.code == "forbidden" and not request.serializable:
                await self._store.consensus.read_barrier()
            raise
        with reader:
            output = Output(rpc, self._node.scheduler, is_page=query.limit > 0)
            read = await output.measure(selection, encode_items)
            return await output.send(range_response(self._header(revision), read))

    async def range_stream(self, rpc: Rpc, request: pb.RangeRequest) -> bytes:
        """Sends one page in each message. As in etcd, only the last page has the header, `count` and `more`."""
        query, rpc.usage.waits_on_purpose = query_of(request), False
        required = required_freshness([query], self._headers.highest_revision)
        reader, selection, revision = await self._store.ranges.begin(rpc.context, query, required, rpc.disconnected)
        with reader:
            page = b""
            try:
                async for items in selection.pages():
                    if page:
                        check_still_valid(self._node, rpc.context.caller)
                        rpc.call.send(page := range_stream_response(page))
                        rpc.usage.response_bytes += len(page)
                    page = encode_items(items)
                    items.clear()
                    await wait_for_stream(rpc, len(page))
            except CompactedDuringRead as error:  # A stream fails as in etcd, and kube-apiserver then lists again.
                raise RevisionCompacted(error.message, error.compact_revision) from None
            return range_stream_response(page, self._header(revision), selection.count, more=selection.more)

    async def put(self, rpc: Rpc, request: pb.PutRequest) -> bytes | None:
        return await self._single_step(rpc, put_of(request))

    async def delete_range(self, rpc: Rpc, request: pb.DeleteRangeRequest) -> bytes | None:
        return await self._single_step(rpc, deletion_of(request))

    async def _single_step(self, rpc: Rpc, step: TxnStep) -> bytes | None:
        plan = complete(plan_transaction(TxnRequest((), (step,)), rpc.context, RANGE_FORMAT))
        return await self._run(rpc, plan, only_step=True)

    async def txn(self, rpc: Rpc, request: pb.TxnRequest) -> bytes | None:
        scheduler, usage = self._node.scheduler, rpc.usage
        if usage.request_bytes <= SMALL_TXN_BYTES:
            return await self._run(rpc, complete(_plan(request, rpc.context, self._max_operations)), only_step=False)
        with LongOperation(scheduler, usage, rpc.disconnected) as operation:
            is_complex = usage.request_bytes > LARGE_BYTES and (_is_long(request) or _is_nested(request))
            dense_bytes = min(usage.request_bytes, DEFAULT_REQUEST_BYTES)  # See `large_txn.py` for larger requests.
            if is_complex and not operation.request_memory(WORKING_BYTES + NESTED_EXPANSION * dense_bytes):
                if not usage.reserve(PARSED_EXPANSION * dense_bytes):
                    raise out_of_memory()
                await operation.wait_for_memory()
            await operation.share_loop()
            plan = await run_steps(scheduler, usage, _plan(request, rpc.context, self._max_operations))
            if rpc.call.ended:  # A write must not take effect long after its client has given up.
                raise Disconnected
            return await self._run(rpc, plan, only_step=False)

    async def _run(self, rpc: Rpc, plan: TxnPlan, *, only_step: bool) -> bytes | None:
        reported_revision = self._headers.highest_revision
        finished = await self._txns.run(rpc.context, plan, rpc.disconnected, reported_revision=reported_revision)
        return await self._respond(rpc, plan, finished, only_step=only_step)

    async def _resume(self, plan: TxnPlan, result: TxnResult, rpc: Rpc) -> bytes | None:
        assert rpc.pin is not None
        finished = await self._txns.resume(rpc.context, result, rpc.pin, rpc.disconnected)
        return await self._respond(rpc, plan, finished, only_step=False)

    async def _respond(self, rpc: Rpc, plan: TxnPlan, finished: FinishedTxn, *, only_step: bool) -> bytes | None:
        with finished:
            output = Output(rpc, self._node.scheduler, plan_bytes=plan.steps * OPERATION_BYTES)
            result, reads = finished.result, []
            for position, read in enumerate(result.reads):
                encode = encode_deleted_items if isinstance(read.step, DeleteRange) else encode_items
                reads.append(await output.measure(self._txns.selection(finished, position), encode))
            step = result.branch.steps[0] if only_step else result.branch
            pieces = step_response(self._header(result.revision), step, reads)
            return await output.send(await run_steps(self._node.scheduler, rpc.usage, pieces))

    async def compact(self, rpc: Rpc, request: pb.CompactionRequest) -> pb.CompactionResponse:
        history = self._store.history
        revision = await history.compact(rpc.context, request.revision)
        if request.physical:
            await history.wait_for_sweep(request.revision, rpc.disconnected)
        return pb.CompactionResponse(header=self._headers.of(max(revision, self._node.revision)))


def _plan(request: pb.TxnRequest, context: RequestContext, max_operations: int) -> Steps[TxnPlan]:
    return (yield from _plan_converted((yield from transaction_of(request, max_operations)), context))


def _plan_converted(transaction: TxnRequest, context: RequestContext) -> Steps[TxnPlan]:
    plan = yield from plan_transaction(transaction, context, RANGE_FORMAT)
    usage = context.usage  # The memory of a compare-and-put is part of that of every call.
    if plan.steps > 2 and usage.grant is None and not usage.reserve(plan.steps * OPERATION_BYTES):
        raise out_of_memory()
    return plan


def _must_wait(usage: RequestUsage, response: bytes) -> bool:
    """Returns True if a large response should be read again by `range`, which can wait for memory."""
    return not usage.account.allows(len(response), WAITING)


def _kind_of_range(request: pb.RangeRequest) -> Kind:
    return Kind.STALE_READ if request.serializable else Kind.CALL


def _kind_of_txn(request: pb.TxnRequest) -> Kind:
    steps = (*request.success, *request.failure)
    return Kind.STALE_READ if steps and all(step.request_range.serializable for step in steps) else Kind.CALL


def _reads_one_item(request: pb.RangeRequest) -> bool:
    """Returns True if the request reads a single key and its value, without sorting or filtering.

    The field `limit` is not checked, because it makes no difference for one key.
    """
    return not (
        request.range_end
        or request.keys_only
        or request.count_only
        or request.sort_order
        or request.sort_target
        or request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def _starts_with_put(request: pb.TxnRequest) -> bool:
    success = request.success
    return bool(success) and success[0].HasField("request_put")


def _is_conditional_put(transaction: TxnRequest) -> bool:
    """Returns True if a transaction's success branch has only puts, and its failure branch has only reads."""
    return set(map(type, transaction.then)) == {RangePut} and set(map(type, transaction.otherwise)) <= {RangeQuery}


def _is_long(request: pb.TxnRequest) -> bool:
    return max(len(request.compare), len(request.success), len(request.failure)) > DEFAULT_TXN_OPERATIONS


def _is_nested(request: pb.TxnRequest) -> bool:
    operations = (*request.success, *request.failure)
    return any(operation.HasField("request_txn") for operation in operations)
