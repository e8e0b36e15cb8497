"""Serves `POST /v1/txn` and `POST /v1/batch`. `txn_parser.py` parses their bodies."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from msgspec import Struct

from oarlock.api.http.asgi import Receive, Scope, Send, disconnect_of
from oarlock.api.http.base_app import RawApp
from oarlock.api.http.errors import ApiError, bad_request, problem_body, to_problem
from oarlock.api.http.fast_path import Response
from oarlock.api.http.header_bytes import UNCACHED_JSON
from oarlock.api.http.json_body import decode_body
from oarlock.api.http.json_values import text_or_base64
from oarlock.api.http.request_headers import RequestHeaders, fence_of
from oarlock.api.kv.responses import item_json, json_response, put_response
from oarlock.api.kv.txn_parser import Body, If, Then, parse
from oarlock.kv import KeyValue
from oarlock.kv.key_ranges import ONE_KEY
from oarlock.service.batches import check_batch
from oarlock.service.store import Store
from oarlock.service.txn.formats import PREFIX_FORMAT
from oarlock.service.txn.plans import plan_transaction
from oarlock.service.txn.results import BranchDone, DeleteDone, PutDone, StepDone
from oarlock.service.txn.transactions import FinishedTxn
from oarlock.service.types import DeleteResult, PutResult

MAX_BATCH_OPERATIONS: Final = 1000

Json = dict[str, Any]


class BatchBody(Struct, forbid_unknown_fields=True):
    """A batch of up to 1,000 operations. Each operation is a `put` without a lease, or a `delete`."""

    operations: list[Then]


class TxnRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._transactions, self._batches = app, store.transactions, store.batches

    async def txn(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Response:
        body = await self._app.body(headers, receive)
        if not body.strip():
            raise bad_request('the request has no body: send the transaction as JSON, such as {"then": [...]}')
        request = parse(decode_body(body, Body, {"if": If, "then": Then, "else": Then}), self._app.limits)
        context = headers.write_context()
        plan = plan_transaction(request, context, PREFIX_FORMAT)
        with await self._transactions.run(context, plan, disconnect_of(receive), outlasts_pin=True) as finished:
            result, reads = finished.result, await self._encode_reads(finished)
        return json_response({**_result_json(result.branch, reads), "revision": result.revision}, result.revision)

    async def _encode_reads(self, finished: FinishedTxn) -> list[Json]:
        """Encodes each page as soon as it is read. Encoding all pages at the end could block the event loop."""
        encode_item = _ItemEncoder(self._app.limits.max_body_bytes)
        reads: list[Json] = []
        for position, read in enumerate(finished.result.reads):
            page = await self._transactions.selection(finished, position).page(limit=read.query.limit)
            items = list(map(encode_item, page.items))
            if read.query.end == ONE_KEY:
                reads.append({"item": items[0] if items else None})
            else:
                reads.append({"items": items, "more": page.more})
        return reads

    async def batch(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Response:
        operations = decode_body(await self._app.body(headers, receive), BatchBody, {"operations": Then}).operations
        if len(operations) > MAX_BATCH_OPERATIONS:
            raise bad_request(f"a batch can have at most {MAX_BATCH_OPERATIONS} operations")
        steps = [step for one in operations for step in parse(Body(then=[one]), self._app.limits).then]
        context = headers.write_context(fences=False)
        results: Sequence[PutResult | DeleteResult | Exception]
        try:
            context.fence = fence_of(headers)
        except ApiError as error:  # Oarlock-Fence applies to each operation, so each operation reports the error.
            check_batch(context.caller, steps)
            results = [error.with_traceback(None)] * len(steps)
        else:
            results = await self._batches.run(context, steps)
        return 200, UNCACHED_JSON, b'{"results":[%s]}' % b",".join(map(_batch_result_json, results)), 0


class _ItemEncoder:
    """Encodes the key-value pairs that a transaction has read.

    Once the response reaches its size limit, the encoder omits the values. An oversized response must not cause an
    error, because the transaction has already taken effect.
    """

    def __init__(self, max_bytes: int) -> None:
        self._left = max_bytes

    def __call__(self, item: KeyValue) -> Json:
        self._left -= len(item.key) + len(item.value) + 100
        return item_json(item) if self._left >= 0 else {**item_json(item, with_value=False), "value_omitted": True}


def _result_json(step: StepDone, reads: Sequence[Json]) -> Json:
    match step:
        case BranchDone():
            return {"succeeded": step.succeeded, "results": [_result_json(inner, reads) for inner in step.steps]}
        case PutDone():
            name, text = text_or_base64("put", step.key)
            return {name: text, "version": step.version}
        case DeleteDone():
            return {"deleted": step.deleted}
    return reads[step.read]


def _batch_result_json(result: PutResult | DeleteResult | Exception) -> bytes:
    if isinstance(result, PutResult):
        return put_response(result)[2]
    if isinstance(result, DeleteResult):
        return b'{"deleted":%d,"revision":%d}' % (result.deleted, result.revision)
    return problem_body(to_problem(result, writes=True))
