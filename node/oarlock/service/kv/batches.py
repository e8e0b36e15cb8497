"""Runs the `operations` of a batch, which are unconditional puts and deletes that share the request's fence.

Before cluster version 6, each write is a command with its own idempotency record. From then on, the writes share one
record (see `batch_writes.py`). A retry across the activation must use the same kind of record as its first attempt:
* The separate commands of an attempt that started before the activation are not applied after it.
* After the activation, a member therefore knows all their records. If it finds one, it keeps using separate commands.
"""

import asyncio
from collections.abc import Sequence
from hashlib import blake2b
from typing import Final, cast

from oarlock.cluster.versions import WRITE_BATCHES_SINCE
from oarlock.kv import encode_delete, encode_put
from oarlock.kv.commands import DeleteRange, Fenced, RangePut, encode, until_write_batches
from oarlock.kv.key_ranges import ONE_KEY
from oarlock.machine import Result, Status
from oarlock.machine.idempotency import uuid7_ms
from oarlock.runtime.errors import RequestError
from oarlock.runtime.sharing.memory import out_of_memory
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.auth import Caller
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.deadlines import DeadlineExceeded
from oarlock.service.errors import invalid_argument
from oarlock.service.kv.batch_writes import BatchWrites, result_of
from oarlock.service.long_operations import collect, complete, run_steps, share_loop
from oarlock.service.txn.fences import check_keeps_lock
from oarlock.service.txn.plans import TxnRequest, TxnStep, check_permissions
from oarlock.service.types import BatchDelete, BatchPut, DeleteResult, PutResult

WRITE_BYTES: Final = 3 << 10  # the memory of the task for one separate command
STEP_WRITES: Final = 64

type _Write = BatchPut | BatchDelete
type OperationResult = PutResult | DeleteResult | RequestError | DeadlineExceeded


class Batches:
    def __init__(self, consensus: Consensus, batch_writes: BatchWrites) -> None:
        self._consensus, self._node, self._batch_writes = consensus, consensus.node, batch_writes

    async def run(self, context: RequestContext, steps: Sequence[TxnStep]) -> list[OperationResult]:
        """Proposes unconditional puts and deletes together. Each succeeds or fails independently of the others."""
        checked = check_batch(context.caller, steps)
        await check_keeps_lock(self._consensus, context, checked)
        fence, context.fence = context.fence, None
        writes = [
            BatchPut(step.key, step.value, fence) if isinstance(step, RangePut) else BatchDelete(step.key, fence)
            for step in checked
        ]
        results: dict[int, OperationResult] = {}  # by position
        try:
            if self._node.environment.cluster_version < WRITE_BATCHES_SINCE:
                await self._run_separately(context, writes, results, until_activation=bool(context.idempotency_key))
            if len(results) < len(writes):
                await self._consensus.require_version(WRITE_BATCHES_SINCE, "a batch")
                if context.idempotency_key and await self._has_separate_records(context, writes):
                    await self._run_separately(context, writes, results, until_activation=False)
                else:
                    results.clear()  # None of the separate commands was applied.
                    results.update(enumerate(await self._run_together(context, writes)))
        except (RequestError, DeadlineExceeded) as error:
            return [results.get(position, error.with_traceback(None)) for position in range(len(writes))]
        return [results[position] for position in range(len(writes))]

    async def _run_together(self, context: RequestContext, writes: Sequence[_Write]) -> list[OperationResult]:
        _, results = await self._batch_writes.write(context, writes)
        return cast(list[OperationResult], await run_steps(self._node.scheduler, context.usage, collect(results)))

    async def _has_separate_records(self, context: RequestContext, writes: Sequence[_Write]) -> bool:
        for start in range(0, len(writes), STEP_WRITES):
            await share_loop(self._node.scheduler, context.usage)
            requests = [
                (_key_within_batch(context.idempotency_key, position), _command(write))
                for position, write in enumerate(writes[start : start + STEP_WRITES], start)
            ]
            if await self._consensus.has_record(context, requests):
                return True
        return False

    async def _run_separately(
        self,
        batch: RequestContext,
        writes: Sequence[_Write],
        results: dict[int, OperationResult],
        *,
        until_activation: bool,
    ) -> None:
        """Proposes the writes that have no result yet. A write gets no result if the activation has overtaken it."""
        if not batch.usage.keys:
            self._node.load.record_keys(batch.usage, [write.key for write in writes])
        if not batch.usage.reserve((len(writes) - len(results)) * WRITE_BYTES):
            raise out_of_memory()
        tasks = {}
        for position, write in enumerate(writes):
            if position % STEP_WRITES == STEP_WRITES - 1:
                await share_loop(self._node.scheduler, batch.usage)
            if position not in results:
                context, proposed = self._submit(batch, position, write, until_activation)
                tasks[position] = asyncio.create_task(self._result(batch.usage, write, context, proposed))
        finished = zip(tasks, await asyncio.gather(*tasks.values()), strict=True)
        results.update((position, result) for position, result in finished if result is not None)

    def _submit(
        self, batch: RequestContext, position: int, write: _Write, until_activation: bool
    ) -> tuple[RequestContext, asyncio.Future[Result] | RequestError]:
        key = batch.idempotency_key and _key_within_batch(batch.idempotency_key, position)
        context, command = RequestContext(batch.caller, key), _command(write)
        context.usage = RequestUsage(batch.usage.account, batch.usage.flow, len(command), batch.usage.client)
        payload = until_write_batches(command) if until_activation else command
        try:
            if write.fence is not None:
                context.caller.check_view_lock(write.fence.name)
            grows = isinstance(write, BatchPut)
            return context, self._consensus.submit(context, payload, grows=grows, identity=command)
        except RequestError as error:
            return context, error.with_traceback(None)

    async def _result(
        self,
        usage: RequestUsage,
        write: _Write,
        context: RequestContext,
        proposed: asyncio.Future[Result] | RequestError,
    ) -> OperationResult | None:
        if isinstance(proposed, RequestError):
            return proposed
        try:
            result = await self._consensus.result_of(context, proposed)
            return None if result.status == Status.CONFLICT else cast(OperationResult, result_of(write, result))
        except (RequestError, DeadlineExceeded) as error:
            return error.with_traceback(None)
        finally:  # The batch takes as long as its last write.
            usage.queue_seconds, usage.raft_seconds = context.usage.queue_seconds, context.usage.raft_seconds


def check_batch(caller: Caller, steps: Sequence[TxnStep]) -> list[RangePut | DeleteRange]:
    if caller.permissions is not None:
        complete(check_permissions(TxnRequest((), steps), caller))
    writes: list[RangePut | DeleteRange] = []
    for position, step in enumerate(steps):
        if not ((type(step) is RangePut and not step.lease) or (isinstance(step, DeleteRange) and step.end == ONE_KEY)):
            raise invalid_argument(
                f"operations[{position}]: a batch supports only puts without a lease or a TTL, and deletes of single"
                " keys, in `operations`; use `writes` or a transaction for other operations"
            )
        writes.append(step)
    return writes


def _command(write: _Write) -> bytes:
    command = encode_put(write.key, write.value) if isinstance(write, BatchPut) else encode_delete(write.key)
    return command if write.fence is None else encode(Fenced(write.fence.name, write.fence.token, command))


def _key_within_batch(key: str, position: int) -> str:
    """Derives the idempotency key of one write from the idempotency key of the batch.

    If the batch's key is a UUIDv7, the derived key is a UUIDv7 with the same timestamp.
    """
    digest = blake2b(f"{key}/{position}".encode(), digest_size=16).hexdigest()
    if uuid7_ms(key) is None:
        return digest
    return f"{key[:15]}{digest[:3]}-8{digest[3:6]}-{digest[6:18]}"
