"""Serves `POST /v1/txn`. `txn_parser.py` parses its body."""

from collections.abc import Sequence
from typing import Final, cast

from msgspec import UNSET, Raw, Struct, UnsetType, json

from oarlock.api.http.asgi import disconnect_of
from oarlock.api.http.errors import bad_request
from oarlock.api.http.fast_path import Response
from oarlock.api.http.json_body import decode_in_steps, max_txn_parts, reserve_parts
from oarlock.api.http.json_values import OptionalText, text_fields
from oarlock.api.http.responses import json_response
from oarlock.api.kv.responses import KeyResponse, item_json
from oarlock.api.kv.txn_parser import Body, If, Then, parse
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.parameters import FENCE, IDEMPOTENCY
from oarlock.api.routing.route import Route, Success, json_of
from oarlock.cluster.request_limits import DEFAULT_TXN_OPERATIONS
from oarlock.kv import KeyValue
from oarlock.kv.key_ranges import ONE_KEY
from oarlock.runtime.sharing.memory import out_of_memory
from oarlock.runtime.sharing.usage import LARGE_BYTES, RequestUsage
from oarlock.service.context import RequestContext
from oarlock.service.long_operations import Steps, collect, complete, run_steps
from oarlock.service.store import Store
from oarlock.service.txn.formats import PREFIX_FORMAT
from oarlock.service.txn.plans import TxnPlan, plan_transaction
from oarlock.service.txn.results import BranchDone, DeleteDone, PutDone, StepDone
from oarlock.service.txn.transactions import FinishedTxn


class TxnItem(KeyResponse, kw_only=True):
    """A key that a transaction has read. `value_omitted` replaces the value if the response would be too large."""

    value_omitted: bool | UnsetType = UNSET


class OperationResult(Struct, kw_only=True):
    """The result of one operation of a transaction. A put has `put` or `put_b64`, and `version`. With `ttl_seconds`,
    it also has `lease`. A deletion has `deleted`. A `get` has `item`, which is null if the key does not exist. A
    `get_prefix` has `items` and `more`. A nested transaction has `succeeded` and `results`."""

    put: OptionalText = UNSET
    put_b64: OptionalText = UNSET
    version: int | UnsetType = UNSET
    lease: str | UnsetType = UNSET
    deleted: int | UnsetType = UNSET
    item: TxnItem | UnsetType | None = UNSET
    items: list[TxnItem] | UnsetType = UNSET
    more: bool | UnsetType = UNSET
    succeeded: bool | UnsetType = UNSET
    results: list[OperationResult] | UnsetType = UNSET


class TxnResponse(Struct):
    """Whether all comparisons were true, and the results of the operations in the branch that ran."""

    succeeded: bool
    results: list[OperationResult]
    revision: int


class TxnRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._transactions = app, store.transactions

    async def run_txn(self, request: Request) -> Response:
        body = await self._app.read_body(request)
        if not body.strip():
            raise bad_request('the request has no body: send the transaction as JSON, such as {"then": [...]}')
        context, scheduler = request.headers.write_context(), self._app.node.scheduler
        if len(body) <= LARGE_BYTES:
            plan = complete(self._plan(body, context))
        else:
            plan = await run_steps(scheduler, context.usage, self._plan(body, context))
        with await self._transactions.run(context, plan, disconnect_of(request.receive)) as finished:
            result, reads = finished.result, await self._encode_reads(finished, context.usage)
        encoded = collect(_result_json(step, reads) for step in result.branch.steps)
        results = await run_steps(scheduler, context.usage, encoded)
        return json_response(TxnResponse(result.branch.succeeded, results, result.revision), result.revision)

    def _plan(self, body: bytes, context: RequestContext) -> Steps[TxnPlan]:
        max_parts = max_txn_parts(self._app.limits.max_txn_operations)
        reserve_parts(context.usage, body, max_parts)
        decoded = yield from decode_in_steps(body, Body, {"if": If, "then": Then, "else": Then}, max_parts)
        txn = yield from parse(decoded, self._app.limits)
        return (yield from plan_transaction(txn, context, PREFIX_FORMAT))

    async def _encode_reads(self, finished: FinishedTxn, usage: RequestUsage) -> list[OperationResult]:
        """Encodes each page as soon as it is read. Encoding all pages at the end could block the event loop."""
        encode_item = _ItemEncoder(self._app.limits.max_body_bytes)
        reads: list[OperationResult] = []
        for position, read in enumerate(finished.result.reads):
            page = await self._transactions.selection(finished, position).page(limit=read.query.limit, parts=1)
            items = list(map(encode_item, page.items))
            if read.query.end == ONE_KEY:
                encoded = json.encode(OperationResult(item=items[0] if items else None))
            else:
                encoded = json.encode(OperationResult(items=items, more=page.more))
            is_counted = len(encoded) > LARGE_BYTES or position >= DEFAULT_TXN_OPERATIONS
            if is_counted and not usage.reserve(2 * len(encoded)):  # The response is another copy.
                raise out_of_memory()
            reads.append(cast(OperationResult, Raw(encoded)))
        return reads


class _ItemEncoder:
    """Encodes the key-value pairs that a transaction has read.

    Once the response reaches its size limit, the encoder omits the values. An oversized response must not cause an
    error, because the transaction has already taken effect.
    """

    def __init__(self, max_bytes: int) -> None:
        self._remaining_bytes = max_bytes

    def __call__(self, item: KeyValue) -> TxnItem:
        self._remaining_bytes -= len(item.key) + len(item.value) + 100
        body = item_json(TxnItem, item, with_value=self._remaining_bytes >= 0)
        if self._remaining_bytes < 0:
            body.value_omitted = True
        return body


def _result_json(step: StepDone, reads: Sequence[OperationResult]) -> OperationResult:
    match step:
        case BranchDone():
            results = [_result_json(inner, reads) for inner in step.steps]
            return OperationResult(succeeded=step.succeeded, results=results)
        case PutDone():
            key, key_b64 = text_fields(step.key)
            return OperationResult(
                put=key, put_b64=key_b64, version=step.version, lease=f"{step.lease:x}" if step.lease else UNSET
            )
        case DeleteDone():
            return OperationResult(deleted=step.deleted)
    return reads[step.read]


ROUTES: Final = (
    Route(
        "POST",
        "/v1/txn",
        TxnRoutes.run_txn,
        tag="Transactions",
        summary="Run a transaction",
        description="Evaluates the comparisons in `if`, and then atomically runs the operations in either `then` or"
        " `else`. All writes have the same revision, and each key can be written only once.",
        parameters=(IDEMPOTENCY, FENCE),
        body=json_of(Body),
        responses=(
            Success(200, "Whether the comparisons succeeded, and the result of each operation.", json_of(TxnResponse)),
        ),
        writes=True,
    ),
)
