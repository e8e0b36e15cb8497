"""Serves `POST /v1/batch` and `POST /v1/increment`. `batch_parser.py` parses their bodies."""

from collections.abc import Sequence
from functools import partial
from typing import Annotated, Final, Literal, cast

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from oarlock.api.http.errors import ApiError, bad_request, problem_body, to_problem
from oarlock.api.http.fast_path import Response
from oarlock.api.http.json_body import PARTS_PER_OPERATION, decode_body, decode_in_steps, reserve_parts
from oarlock.api.http.json_values import OptionalText, text_fields
from oarlock.api.http.request_headers import fence_of
from oarlock.api.http.responses import json_response
from oarlock.api.kv.batch_parser import (
    MAX_BATCH_OPERATIONS,
    BatchBody,
    BatchRead,
    BatchWrite,
    IncrementBody,
    check_batch_body,
    parse_increment,
    parse_read,
    parse_write,
)
from oarlock.api.kv.responses import DeleteResponse, PutResponse, put_response
from oarlock.api.kv.txn_parser import Then, parse_batch
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.parameters import FENCE, IDEMPOTENCY
from oarlock.api.routing.route import Route, Success, json_of, reference_to
from oarlock.kv import KeyValue
from oarlock.kv.reads.many_keys import Omitted, ReadResult
from oarlock.runtime.errors import RequestError
from oarlock.runtime.sharing.memory import out_of_memory
from oarlock.runtime.sharing.usage import LARGE_BYTES
from oarlock.service.auth import check_still_valid
from oarlock.service.context import RequestContext
from oarlock.service.kv.batch_writes import WriteResult
from oarlock.service.kv.batches import check_batch
from oarlock.service.long_operations import collect, complete, run_steps
from oarlock.service.store import Store
from oarlock.service.types import DeleteResult, IncrementResult, PutResult

MAX_BATCH_PARTS: Final = PARTS_PER_OPERATION * MAX_BATCH_OPERATIONS
OPERATION_BYTES: Final = 512  # the memory of one operation and its result, without the key and the value
FEW_OPERATIONS: Final = 32  # The memory of every request covers these.
_ITEM_TYPES: Final[dict[str, type[Struct]]] = {"reads": BatchRead, "writes": BatchWrite, "operations": Then}


class ReadItem(Struct, gc=False):
    """A key that a batch has read. A value that is not valid UTF-8 is returned as base64, in `value_b64`."""

    create_revision: int
    mod_revision: int
    version: int
    value: OptionalText = UNSET
    value_b64: OptionalText = UNSET
    lease: OptionalText = UNSET


class OmittedItem(Struct):
    """A key that a batch has not read. Read a value that is `too_large` with `GET /v1/kv/{key}`. After `response_full`,
    send the read in another batch."""

    omitted: Literal["too_large", "response_full"]


class WrittenKey(Struct, gc=False):
    """The result of a put in `writes`."""

    revision: int
    version: int
    lease: OptionalText = UNSET


class IncrementResponse(Struct, gc=False):
    """The result of an increment. `value` is the new value."""

    revision: int
    version: int
    value: int
    lease: OptionalText = UNSET


class FailedOperation(Struct):
    """The error of a read or a write. It may have `retry_after_seconds`, which replaces the header `Retry-After`."""

    error: Annotated[Raw, Meta(extra_json_schema=reference_to("Problem"))]


_RESULTS: Final = (PutResponse, DeleteResponse, ReadItem, OmittedItem, WrittenKey, IncrementResponse, FailedOperation)
_RESULT: Final = {
    "anyOf": [*(reference_to(kind.__name__) for kind in _RESULTS), reference_to("Problem"), {"type": "null"}]
}


class BatchResponse(Struct):
    """The result of each operation. A failed item of `reads` or `writes` has the field `error`, and a failed item of
    `operations` has the field `code`. A read of a missing key gives null. Reads without their own revision see the
    store at `revision`."""

    results: list[Annotated[Raw, Meta(extra_json_schema=_RESULT)]]
    revision: int | UnsetType = UNSET


class BatchRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._node, self._limits, self._store = app, app.node, app.limits, store

    async def run_batch(self, request: Request) -> Response:
        body, usage = await self._app.read_body(request), request.headers.context.usage
        reserve_parts(usage, body, MAX_BATCH_PARTS)
        # Only a nested transaction has defaults, and a batch rejects that anyway.
        decoding = decode_in_steps(body, BatchBody, _ITEM_TYPES, MAX_BATCH_PARTS, has_defaults=False)
        is_small = len(body) <= LARGE_BYTES
        batch = complete(decoding) if is_small else await run_steps(self._node.scheduler, usage, decoding)
        check_batch_body(batch)
        count = len(batch.reads or batch.writes or batch.operations or ())
        # The admission of the body covers its usual copies. Here, each value is also in its own command.
        if (count > FEW_OPERATIONS or not is_small) and not usage.reserve(count * OPERATION_BYTES + len(body)):
            raise out_of_memory()
        if batch.operations is not UNSET:
            return await self._run_operations(request, batch.operations)
        if b"oarlock-fence" in request.headers:
            raise bad_request("Oarlock-Fence does not apply to reads or writes of a batch; give each write a fence")
        if batch.writes is not UNSET:
            return await self._write(request.headers.write_context(), batch.writes)
        assert batch.reads is not UNSET
        try:
            return await self._read(request.headers.context, batch.reads)
        except Exception as error:  # The route is declared as a write, whose timeout would have an unknown outcome.
            raise to_problem(error) from None

    async def _read(self, context: RequestContext, operations: list[BatchRead]) -> Response:
        usage = context.usage
        parsing = collect(map(partial(parse_read, self._limits), operations))
        reads = await run_steps(self._node.scheduler, usage, parsing)
        parts: list[Raw] = []
        revision = 0
        async for revision, results in self._store.batch_reads.read(context, reads):  # noqa: B007
            part = msgspec.json.encode(list(map(_read_json, results)))
            if (parts or len(part) > LARGE_BYTES) and not usage.reserve(2 * len(part)):  # The response is a copy.
                raise out_of_memory()
            parts.append(Raw(part[1:-1]))  # Without its brackets, the part continues the response's list.
        check_still_valid(self._node, context.caller)
        return json_response(BatchResponse(parts, revision), revision)

    async def _write(self, context: RequestContext, operations: list[BatchWrite]) -> Response:
        scheduler, usage = self._node.scheduler, context.usage
        writes = await run_steps(scheduler, usage, collect(map(partial(parse_write, self._limits), operations)))
        operations.clear()  # This frees a copy of the values.
        revision, results = await self._store.batch_writes.write(context, writes)
        items = await run_steps(scheduler, usage, collect(map(_write_json, results)))
        return json_response(BatchResponse(cast(list[Raw], items), revision), revision)

    async def _run_operations(self, request: Request, operations: list[Then]) -> Response:
        steps = parse_batch(operations, self._limits)
        context = request.headers.write_context(fences=False)
        results: Sequence[PutResult | DeleteResult | Exception]
        try:
            context.fence = fence_of(request.headers)
        except ApiError as error:  # Oarlock-Fence applies to each operation, so each operation reports the error.
            check_batch(context.caller, steps)
            results = [error.with_traceback(None)] * len(steps)
        else:
            results = await self._store.batches.run(context, steps)
        return json_response(BatchResponse([Raw(_operation_json(result)) for result in results]))

    async def increment(self, request: Request) -> Response:
        increment = parse_increment(self._limits, decode_body(await self._app.read_body(request), IncrementBody))
        context = request.headers.write_context()
        result = await self._store.keys.increment(context, increment.key, increment.by, increment.ttl_ms)
        return json_response(_increment_json(result), result.revision)


def _read_json(result: ReadResult) -> ReadItem | OmittedItem | FailedOperation | None:
    if isinstance(result, KeyValue):
        value, value_b64 = text_fields(result.value)
        lease = f"{result.lease:x}" if result.lease else UNSET
        return ReadItem(result.create_revision, result.mod_revision, result.version, value, value_b64, lease)
    if isinstance(result, Omitted):
        return OmittedItem(result.value)
    return None if result is None else _error_json(result)


def _write_json(result: WriteResult) -> WrittenKey | DeleteResponse | IncrementResponse | FailedOperation:
    if isinstance(result, PutResult):
        return WrittenKey(result.revision, result.version, f"{result.lease:x}" if result.lease else UNSET)
    if isinstance(result, DeleteResult):
        return DeleteResponse(result.deleted, result.revision)
    return _increment_json(result) if isinstance(result, IncrementResult) else _error_json(result)


def _increment_json(result: IncrementResult) -> IncrementResponse:
    lease: str | UnsetType = f"{result.lease:x}" if result.lease else UNSET
    return IncrementResponse(result.revision, result.version, result.value, lease)


def _error_json(error: Exception) -> FailedOperation:
    problem = to_problem(error)
    if isinstance(error, RequestError) and error.retry_after_seconds:
        problem.extra = {**problem.extra, "retry_after_seconds": error.retry_after_seconds}
    return FailedOperation(Raw(problem_body(problem)))


def _operation_json(result: PutResult | DeleteResult | Exception) -> bytes:
    if isinstance(result, PutResult):
        return put_response(result)[2]
    if isinstance(result, DeleteResult):
        return b'{"deleted":%d,"revision":%d}' % (result.deleted, result.revision)
    return problem_body(to_problem(result, writes=True))


ROUTES: Final = (
    Route(
        "POST",
        "/v1/batch",
        BatchRoutes.run_batch,
        tag="Transactions",
        summary="Run a batch of reads or writes",
        description="Runs up to 1,000 reads, or up to 1,000 puts, deletes and increments, in one request. A batch is"
        " not atomic: each operation succeeds or fails independently.",
        parameters=(IDEMPOTENCY, FENCE),
        body=json_of(BatchBody),
        responses=(
            Success(
                200,
                "A result or an error for each operation, in the order of the request.",
                json_of(BatchResponse),
                models=_RESULTS,
            ),
        ),
        writes=True,
    ),
    Route(
        "POST",
        "/v1/increment",
        BatchRoutes.increment,
        tag="Keys",
        summary="Increment a key",
        description="Atomically adds `by` to a value that is a decimal signed 64-bit integer. A missing key counts as"
        " 0. The key keeps its lease.",
        parameters=(IDEMPOTENCY, FENCE),
        body=json_of(IncrementBody),
        responses=(Success(200, "The new value.", json_of(IncrementResponse)),),
        writes=True,
    ),
)
