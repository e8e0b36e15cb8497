"""Runs transactions, and batches of independent writes.

The log holds only a transaction's comparisons and writes. After the transaction has been applied, the member runs its
reads against the store's history. Each read sees the transaction's earlier writes, but not its later writes. If a
client retries the transaction with the same idempotency key, the reads are served from the same history again, provided
that it has not been compacted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Generic, TypeAlias, TypeVar

from oarlock import kv
from oarlock.kv import KeyValue, encode_delete, encode_put
from oarlock.kv.commands import Compare, DeleteKeys, DeleteRange, PutKey, Txn, encode, numbers_of
from oarlock.machine import Status
from oarlock.machine.idempotency import uuid7_ms
from oarlock.runtime.errors import RequestError
from oarlock.runtime.pins import Pin
from oarlock.service.auth import Caller
from oarlock.service.consensus import Consensus, check_version
from oarlock.service.context import RequestContext
from oarlock.service.deadlines import DeadlineExceeded
from oarlock.service.errors import check_ok, invalid_argument, revision_error
from oarlock.service.keys import put_result
from oarlock.service.long_operations import FairQueue, WaitForDisconnect, WaitingClient
from oarlock.service.txn import duplicate_writes
from oarlock.service.txn.duplicate_writes import Branches, Write
from oarlock.service.types import LINEARIZABLE, DeleteResult, PutResult

Item = TypeVar("Item")


@dataclass(frozen=True, slots=True)
class GetKey:
    key: bytes


@dataclass(frozen=True, slots=True)
class GetPrefix:
    key: bytes
    limit: int


@dataclass(frozen=True, slots=True)
class TxnRequest:
    compares: tuple[Compare, ...]
    then: tuple[TxnStep, ...]
    otherwise: tuple[TxnStep, ...]


TxnStep: TypeAlias = PutKey | DeleteKeys | GetKey | GetPrefix | TxnRequest


@dataclass(slots=True)
class ReadResult(Generic[Item]):
    """The result of a read step. The items are filled in after the transaction has been applied."""

    step: GetKey | GetPrefix
    earlier_changes: int  # the number of the transaction's own changes that this read sees
    items: list[Item] = field(default_factory=list)
    more: bool = False


@dataclass(frozen=True, slots=True)
class TxnResult(Generic[Item]):
    """The result of a transaction. `results` has one entry for each operation of the branch that ran."""

    succeeded: bool
    results: list[PutResult | DeleteResult | ReadResult[Item] | TxnResult[Item]]
    revision: int


class Transactions:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node, self._queue = consensus, consensus.node, FairQueue()

    async def run(
        self,
        context: RequestContext,
        request: TxnRequest,
        convert: Callable[[KeyValue], Item],
        disconnect: WaitForDisconnect,
    ) -> TxnResult[Item]:
        """Runs a transaction.

        `convert` encodes each key-value pair as soon as it is read. Encoding all pairs at the end could block the event
        loop.
        """
        check_single_writes(request)
        _check_permissions(request, context.caller)
        check_version(self._node)
        # The pin precedes the proposal, because a compaction may be applied immediately after the transaction.
        with self._node.pins.hold(self._node.revision) as pin:
            return await self._run(context, request, convert, disconnect, pin)

    async def _run(
        self,
        context: RequestContext,
        request: TxnRequest,
        convert: Callable[[KeyValue], Item],
        disconnect: WaitForDisconnect,
        pin: Pin,
    ) -> TxnResult[Item]:
        if _only_reads(request) and not context.idempotency_key and context.fence is None:
            await self._consensus.wait_until_fresh(context, LINEARIZABLE)
            decoder = _ResultDecoder[Item]((True,), self._node.revision)
        else:
            applied = check_ok(await self._consensus.propose(context, encode(to_command(request)), grows=True))
            decoder = _ResultDecoder[Item](numbers_of(applied.body), applied.revision)
        result = decoder.decode(request)
        context.took_effect = decoder.changes > 0
        if decoder.reads:
            await self._consensus.wait_for_revision(result.revision)
        with WaitingClient(disconnect, self._queue) as client:
            for read in decoder.reads:
                # All transactions take turns at reading prefixes, so only one page is read per event loop iteration.
                if isinstance(read.step, GetPrefix):
                    await client.yield_to_others()
                else:
                    await asyncio.sleep(0)
                self._fill(read, result.revision, convert, pin, has_changes=decoder.changes > 0)
        return result

    def _fill(
        self, read: ReadResult[Item], revision: int, convert: Callable[[KeyValue], Item], pin: Pin, *, has_changes: bool
    ) -> None:
        step, changes = read.step, read.earlier_changes if has_changes else None
        try:
            # Without the pin, the read still succeeds unless its revision has been compacted.
            with self._node.environment.reader() if pin.ended else pin.reader() as trees:
                if isinstance(step, GetKey):
                    item = kv.get(trees, step.key, revision, changes)
                    read.items = [] if item is None else [convert(item)]
                else:
                    page = kv.list_page(trees, step.key, limit=step.limit, revision=revision, changes=changes)
                    read.items, read.more = [convert(item) for item in page.items], page.more
        except kv.RevisionUnavailable as error:
            raise revision_error(error) from None

    async def batch(
        self, context: RequestContext, steps: Sequence[TxnStep]
    ) -> list[PutResult | DeleteResult | RequestError | DeadlineExceeded]:
        """Proposes unconditional puts and deletes together. Each succeeds or fails independently of the others."""
        writes = check_batch(context.caller, steps)
        return await asyncio.gather(*(self._write(context, position, one) for position, one in enumerate(writes)))

    async def _write(
        self, batch: RequestContext, position: int, write: PutKey | DeleteKeys
    ) -> PutResult | DeleteResult | RequestError | DeadlineExceeded:
        key = batch.idempotency_key and _key_within_batch(batch.idempotency_key, position)
        context, propose = RequestContext(batch.caller, key, batch.fence), self._consensus.propose
        try:
            if isinstance(write, PutKey):
                return put_result(write.key, await propose(context, encode_put(write.key, write.value), grows=True))
            result = await propose(context, encode_delete(write.key), grows=False)
            if result.status == Status.NOT_FOUND:
                return DeleteResult(0, result.revision)
            return DeleteResult(1, check_ok(result).revision)
        except (RequestError, DeadlineExceeded) as error:
            return error.with_traceback(None)


class _ResultDecoder(Generic[Item]):
    """Decodes a command's result, which is a flat list of numbers, into one result for each step of the request."""

    def __init__(self, numbers: Sequence[int], revision: int) -> None:
        self._numbers: Iterator[int] = iter(numbers)
        self._revision = revision
        self.reads: list[ReadResult[Item]] = []
        self.changes = 0

    def decode(self, request: TxnRequest) -> TxnResult[Item]:
        succeeded = bool(next(self._numbers))
        steps = request.then if succeeded else request.otherwise
        return TxnResult(succeeded, [self._step(step) for step in steps], self._revision)

    def _step(self, step: TxnStep) -> PutResult | DeleteResult | ReadResult[Item] | TxnResult[Item]:
        if isinstance(step, TxnRequest):
            return self.decode(step)
        if isinstance(step, PutKey):
            version = next(self._numbers)
            self.changes += 1
            return PutResult(step.key, version == 1, self._revision, version, step.lease)
        if isinstance(step, DeleteKeys):
            deleted = next(self._numbers)
            self.changes += deleted
            return DeleteResult(deleted, self._revision)
        self.reads.append(ReadResult(step, self.changes))
        return self.reads[-1]


def check_batch(caller: Caller, steps: Sequence[TxnStep]) -> list[PutKey | DeleteKeys]:
    _check_permissions(TxnRequest((), tuple(steps), ()), caller)
    writes: list[PutKey | DeleteKeys] = []
    for position, step in enumerate(steps):
        if not ((isinstance(step, PutKey) and not step.lease) or (isinstance(step, DeleteKeys) and not step.prefix)):
            raise invalid_argument(
                f"operations[{position}]: a batch supports only puts without a lease and deletes of single keys; "
                "use a transaction for other operations"
            )
        writes.append(step)
    return writes


def to_command(request: TxnRequest) -> Txn:
    def writes(steps: Sequence[TxnStep]) -> tuple[PutKey | DeleteKeys | Txn, ...]:
        kept = (step for step in steps if not isinstance(step, (GetKey, GetPrefix)))
        return tuple(to_command(step) if isinstance(step, TxnRequest) else step for step in kept)

    return Txn(request.compares, writes(request.then), writes(request.otherwise))


def _only_reads(request: TxnRequest) -> bool:
    """Returns True if the transaction has only read steps and no comparisons, so that it needs no log entry."""
    steps = (*request.then, *request.otherwise)
    return not request.compares and all(isinstance(step, (GetKey, GetPrefix)) for step in steps)


def _check_permissions(request: TxnRequest, caller: Caller) -> None:
    """Checks the caller's permissions for both branches, because it is not known yet which branch will run."""
    for compare in request.compares:
        caller.check_read(compare.key)
    for step in (*request.then, *request.otherwise):
        if isinstance(step, TxnRequest):
            _check_permissions(step, caller)
        elif isinstance(step, (PutKey, DeleteKeys)):
            caller.check_write(step.key)
        else:
            caller.check_read(step.key)


def check_single_writes(request: TxnRequest) -> None:
    """Raises an error if any path through the transaction writes a key twice. Two deletes may overlap."""
    duplicate_writes.check_single_writes(_branches(request))


def _branches(request: TxnRequest) -> Branches:
    def writes(steps: Sequence[TxnStep]) -> Iterator[Write]:
        for step in steps:
            if isinstance(step, PutKey):
                yield step.key
            elif isinstance(step, DeleteKeys):
                yield DeleteRange(step.key, step.end)
            elif isinstance(step, TxnRequest):
                yield _branches(step)

    return Branches(list(writes(request.then)), list(writes(request.otherwise)))


def _key_within_batch(key: str, position: int) -> str:
    """Derives the idempotency key of one write from the idempotency key of the batch.

    If the batch's key is a UUIDv7, the derived key is a UUIDv7 with the same timestamp.
    """
    digest = blake2b(f"{key}/{position}".encode(), digest_size=16).hexdigest()
    if uuid7_ms(key) is None:
        return digest
    return f"{key[:15]}{digest[:3]}-8{digest[3:6]}-{digest[6:18]}"
