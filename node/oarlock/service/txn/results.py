"""Decodes the result of a Txn or RangeTxn command. This module performs no I/O.

The result is a flat list of numbers. This module works out which numbers belong to which step of the request. For each
read step, the decoded result specifies the point in history at which to read. That point includes the transaction's
earlier changes, but not its later changes.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from oarlock.kv.commands import DeleteRange, RangePut
from oarlock.service.long_operations import STEP_ITEMS, Steps
from oarlock.service.reads.selections import RangeQuery
from oarlock.service.txn.formats import ExpiringPut
from oarlock.service.txn.plans import TxnRequest, WithPrevious, range_of


class PutDone(NamedTuple):
    """The result of a put within a transaction. `revision` is the store's revision after the put.

    If the request asks for the key's previous version, that version must be read from the history.
    `TxnResult.reads` then has an entry for this purpose, and `read` is the index of that entry. Otherwise `read`
    is None. The fields `revision` and `read` have the same meaning in the other result types.
    """

    revision: int
    read: int | None
    key: bytes
    version: int
    lease: int = 0  # the lease that a put with a TTL has created


class DeleteDone(NamedTuple):
    revision: int
    read: int | None
    deleted: int


class QueryDone(NamedTuple):
    revision: int
    read: int


class BranchDone(NamedTuple):
    succeeded: bool
    steps: list[StepDone]


type StepDone = PutDone | DeleteDone | QueryDone | BranchDone


class HistoryRead(NamedTuple):
    """A range read to run against the store's history at `revision`.

    One revision can change several keys. If `changes` is a number N, the read sees only the first N of those changes.
    """

    query: RangeQuery
    revision: int
    changes: int | None
    step: RangeQuery | RangePut | DeleteRange  # For a write, the query reads the versions that the write replaced.


class TxnResult(NamedTuple):
    branch: BranchDone
    revision: int
    changed: bool
    reads: list[HistoryRead]


def decode_result(request: TxnRequest, numbers: Sequence[int], revision: int) -> Steps[TxnResult]:
    """Returns the result of each step that ran. `revision` is the store's revision after the transaction."""
    changed = yield from _changes_keys(request, iter(numbers))
    decoder = _Decoder(iter(numbers), revision - 1 if changed else revision)
    return TxnResult((yield from decoder.branch(request)), revision, changed, decoder.reads)


def _changes_keys(request: TxnRequest, numbers: Iterator[int]) -> Steps[bool]:
    """Returns True if the transaction changed any key.

    `numbers` is the command's result. For a put, it holds the key's new version. For a deletion, it holds the number of
    deleted keys. A write changed nothing if its number is 0.
    """
    for step in request.then if next(numbers) else request.otherwise:
        if isinstance(step, TxnRequest):
            yield
            if (yield from _changes_keys(step, numbers)):
                return True
        elif not isinstance(step, RangeQuery) and next(numbers):
            return True
    return False


class _Decoder:
    def __init__(self, numbers: Iterator[int], revision_before: int) -> None:
        self._numbers, self._before = numbers, revision_before
        self._changes = 0
        self.reads: list[HistoryRead] = []

    @property
    def _revision(self) -> int:
        return self._before + 1 if self._changes else self._before

    def branch(self, request: TxnRequest) -> Steps[BranchDone]:
        done = BranchDone(bool(next(self._numbers)), [])
        for count, step in enumerate(request.then if done.succeeded else request.otherwise, 1):
            if not count % STEP_ITEMS:
                yield
            if isinstance(step, TxnRequest):
                yield
                done.steps.append((yield from self.branch(step)))
            else:
                done.steps.append(self._step(step))
        return done

    def _step(self, step: RangePut | DeleteRange | WithPrevious | RangeQuery) -> StepDone:
        if isinstance(step, RangeQuery):
            return QueryDone(self._revision, self._read(step, step))
        write = step.write if isinstance(step, WithPrevious) else step
        number = next(self._numbers)
        replaced = number > 1 if isinstance(write, RangePut) else number > 0
        read = self._read(RangeQuery(*range_of(write)), write) if replaced and write is not step else None
        if isinstance(write, RangePut):
            self._changes += 1
            return PutDone(
                self._revision, read, write.key, number, next(self._numbers) if type(write) is ExpiringPut else 0
            )
        self._changes += number
        return DeleteDone(self._revision, read, number)

    def _read(self, query: RangeQuery, step: RangeQuery | RangePut | DeleteRange) -> int:
        if query.revision is not None:
            self.reads.append(HistoryRead(query, query.revision, None, step))
        else:
            self.reads.append(HistoryRead(query, self._revision, self._changes or None, step))
        return len(self.reads) - 1
