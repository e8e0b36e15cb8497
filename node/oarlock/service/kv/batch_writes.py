"""Proposes the writes of a batch as one command, with one idempotency record. Each write succeeds or fails on its own.

The checks before the log can give different answers on a retry, because permissions and free space change. The
fingerprint therefore covers the request instead of the command, and the command keeps the position and the error code
of each rejected write. A retry then gets the results of the first attempt (safety rule 30, idempotency records).
"""

from collections.abc import Iterator, Sequence
from typing import Final

from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES
from oarlock.cluster.versions import WRITE_BATCHES_SINCE
from oarlock.kv.batch_results import unpack_results
from oarlock.kv.commands import (
    DeleteRange,
    Fenced,
    Increment,
    PutKey,
    RangePut,
    RejectedWrite,
    WriteBatch,
    encode,
    encode_delete,
    encode_put,
)
from oarlock.machine import Result, Status
from oarlock.runtime.errors import RequestError
from oarlock.service.auth import Caller
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import ServiceError, check_ok
from oarlock.service.kv.keys import conditional_write, increment_result, put_result, txn_put_result
from oarlock.service.long_operations import STEP_ITEMS, share_loop
from oarlock.service.txn.fences import check_keeps_lock, may_be_key_of_lock
from oarlock.service.types import (
    BatchDelete,
    BatchIncrement,
    BatchPut,
    Conditions,
    DeleteResult,
    IncrementResult,
    PutResult,
    Write,
    identity_of,
)

_NOT_FOUND, _REJECTED = int(Status.NOT_FOUND), int(Status.REJECTED)
_NO_SPACE: Final = "out_of_space"


type WriteResult = PutResult | DeleteResult | IncrementResult | RequestError


class BatchWrites:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node

    async def write(
        self, context: RequestContext, writes: Sequence[Write | RequestError]
    ) -> tuple[int, Iterator[WriteResult]]:
        """Returns the revision after the batch, and the result of each write. An error in `writes` is a rejection.

        An exception applies to the whole batch.
        """
        assert context.fence is None, "each write has its own fence"
        usage = context.usage
        self._node.load.record_keys(usage, [write.key for write in writes if not isinstance(write, RequestError)])
        usage.write_steps = len(writes)
        await self._consensus.require_version(WRITE_BATCHES_SINCE, "a batch with `writes`")
        commands = await self._commands(context, writes)
        identity = identity_of(writes) if context.idempotency_key else b""
        try:
            result = await self._propose(context, writes, commands, identity)
        except RequestError as error:
            if error.code != _NO_SPACE:
                raise
            for position, write in enumerate(writes):  # The deletes still work.
                if isinstance(commands[position], bytes) and not isinstance(write, BatchDelete):
                    commands[position] = error.with_traceback(None)
            result = await self._propose(context, writes, commands, identity)
        if result is None:
            return self._node.revision, (error for error in commands if isinstance(error, RequestError))
        return result.revision, map(
            _recorded_result, writes, commands, unpack_results(check_ok(result).body), strict=False
        )

    async def _commands(
        self, context: RequestContext, writes: Sequence[Write | RequestError]
    ) -> list[bytes | RequestError]:
        """Returns the command of each write, or the reason for rejecting it."""
        caller = context.caller
        commands: list[bytes | RequestError] = []
        for count, write in enumerate(writes, 1):
            if not count % STEP_ITEMS:
                await share_loop(self._node.scheduler, context.usage)
            if isinstance(write, RequestError):
                commands.append(write)
                continue
            try:
                if caller.permissions is not None:
                    _check_permissions(caller, write)
                command = self._command(write)
                if (fence := write.fence) is not None:
                    if may_be_key_of_lock(write.key, fence.name) and not isinstance(write, BatchIncrement):
                        await self._check_keeps_lock(caller, write)
                    command = encode(Fenced(fence.name, fence.token, command))
                commands.append(command)
            except ServiceError as error:
                commands.append(error.with_traceback(None))
        return commands

    def _command(self, write: Write) -> bytes:
        if isinstance(write, BatchDelete):
            return encode_delete(write.key, write.if_revision)
        new_lease = self._consensus.new_ttl_key_lease_id() if write.ttl_ms else 0
        if isinstance(write, BatchIncrement):
            return encode(Increment(write.key, write.by, new_lease, write.ttl_ms))
        if_match, create_only = write.if_revision or None, write.if_revision == 0
        if not (lease := new_lease or write.lease):
            return encode_put(write.key, write.value, if_match, create_only)
        put = PutKey(write.key, write.value, lease, write.ttl_ms)
        return encode(conditional_write(Conditions(if_match, create_only), put))

    async def _check_keeps_lock(self, caller: Caller, write: BatchPut | BatchDelete) -> None:
        step = RangePut(write.key, b"", write.lease) if isinstance(write, BatchPut) else DeleteRange(write.key)
        await check_keeps_lock(self._consensus, RequestContext(caller, "", write.fence), [step])

    async def _propose(
        self,
        context: RequestContext,
        writes: Sequence[Write | RequestError],
        commands: Sequence[bytes | RequestError],
        identity: bytes,
    ) -> Result | None:
        """Returns None if every write is rejected and there is no record to return. Such a batch is not logged."""
        accepted = {type(write) for write, command in zip(writes, commands, strict=True) if type(command) is bytes}
        if not accepted and not await self._is_retry(context, identity):
            return None
        payload = encode(
            WriteBatch(tuple([one if isinstance(one, bytes) else RejectedWrite(one.code) for one in commands]))
        )
        if len(payload) > CEILING_REQUEST_BYTES:  # A command can repeat its key and its fence.
            raise ServiceError("request_too_large", "the batch is too large for one log entry; split it")
        return await self._consensus.propose(context, payload, grows=not accepted <= {BatchDelete}, identity=identity)

    async def _is_retry(self, context: RequestContext, identity: bytes) -> bool:
        if not context.idempotency_key:
            return False
        await self._consensus.read_barrier()
        return await self._consensus.has_record(context, [(context.idempotency_key, identity)])


def _check_permissions(caller: Caller, write: Write) -> None:
    caller.check_write(write.key)
    if isinstance(write, BatchIncrement):
        caller.check_read(write.key)
    if write.fence is not None:
        caller.check_view_lock(write.fence.name)


def _recorded_result(write: Write | RequestError, command: bytes | RequestError, result: Result) -> WriteResult:
    """`command` belongs to this attempt, whereas `result` may belong to an earlier one."""
    if result.status == _REJECTED:
        code = result.body.decode()
        if isinstance(command, RequestError) and command.code == code:
            return command
        return ServiceError(
            code, "the first attempt of this batch rejected the write; retry with another Idempotency-Key"
        )
    assert not isinstance(write, RequestError), "an invalid write is invalid in every attempt with this identity"
    return result_of(write, result)


def result_of(write: Write, result: Result) -> WriteResult:
    try:
        if isinstance(write, BatchPut):
            if write.lease or write.ttl_ms:
                return txn_put_result(write.key, write.lease, result)
            return put_result(write.key, result)
        if isinstance(write, BatchIncrement):
            return increment_result(result)
        if result.status == _NOT_FOUND:
            return DeleteResult(0, result.revision)
        return DeleteResult(1, check_ok(result).revision)
    except ServiceError as error:
        return error.with_traceback(None)
