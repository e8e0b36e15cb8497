"""Runs batches, whose writes succeed or fail independently of each other."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from oarlock.kv import encode_delete, encode_put
from oarlock.kv.commands import DeleteRange, RangePut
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
from oarlock.service.errors import check_ok, invalid_argument
from oarlock.service.kv.keys import put_result
from oarlock.service.long_operations import complete, share_loop
from oarlock.service.txn.fences import check_keeps_lock
from oarlock.service.txn.plans import TxnRequest, TxnStep, check_permissions
from oarlock.service.types import DeleteResult, PutResult

WRITE_BYTES: Final = 3 << 10  # the memory of the task for one write
STEP_WRITES: Final = 64


class Batches:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus = consensus

    async def run(
        self, context: RequestContext, steps: Sequence[TxnStep]
    ) -> list[PutResult | DeleteResult | RequestError | DeadlineExceeded]:
        """Proposes unconditional puts and deletes together. Each succeeds or fails independently of the others."""
        writes = check_batch(context.caller, steps)
        await check_keeps_lock(self._consensus, context, writes)
        usage, tasks = context.usage, []
        usage.key, usage.keys = writes[0].key if writes else b"", len(writes)
        if not usage.reserve(len(writes) * WRITE_BYTES):
            raise out_of_memory()
        for position, write in enumerate(writes):
            if position % STEP_WRITES == STEP_WRITES - 1:
                await share_loop(self._consensus.node.scheduler, usage)
            tasks.append(asyncio.create_task(self._result(usage, write, *self._submit(context, position, write))))
        return await asyncio.gather(*tasks)

    def _submit(
        self, batch: RequestContext, position: int, write: RangePut | DeleteRange
    ) -> tuple[RequestContext, asyncio.Future[Result] | RequestError]:
        key = batch.idempotency_key and _key_within_batch(batch.idempotency_key, position)
        context = RequestContext(batch.caller, key, batch.fence)
        payload = encode_put(write.key, write.value) if isinstance(write, RangePut) else encode_delete(write.key)
        context.usage = RequestUsage(batch.usage.account, batch.usage.flow, len(payload), batch.usage.client)
        try:
            return context, self._consensus.submit(context, payload, grows=isinstance(write, RangePut))
        except RequestError as error:
            return context, error.with_traceback(None)

    async def _result(
        self,
        usage: RequestUsage,
        write: RangePut | DeleteRange,
        context: RequestContext,
        proposed: asyncio.Future[Result] | RequestError,
    ) -> PutResult | DeleteResult | RequestError | DeadlineExceeded:
        if isinstance(proposed, RequestError):
            return proposed
        try:
            result = await self._consensus.result_of(context, proposed)
            if isinstance(write, RangePut):
                return put_result(write.key, result)
            if result.status == Status.NOT_FOUND:
                return DeleteResult(0, result.revision)
            return DeleteResult(1, check_ok(result).revision)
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
                " keys; use a transaction for other operations"
            )
        writes.append(step)
    return writes


def _key_within_batch(key: str, position: int) -> str:
    """Derives the idempotency key of one write from the idempotency key of the batch.

    If the batch's key is a UUIDv7, the derived key is a UUIDv7 with the same timestamp.
    """
    digest = blake2b(f"{key}/{position}".encode(), digest_size=16).hexdigest()
    if uuid7_ms(key) is None:
        return digest
    return f"{key[:15]}{digest[:3]}-8{digest[3:6]}-{digest[6:18]}"
