"""Applies the key-value store's commands of cluster version 4: RangeTxn and Begin. etcd's API is built on them.

See safety rules 24 (non-blocking apply) and 34 (mixed versions).

Invariants:
* Until cluster version 4 is active, both commands return INVALID. An older member that cannot decode them returns the
  same result.
* A transaction runs in three phases: it chooses its steps, checks all of them, and only then writes. The first two
  phases see the store as it was before the transaction, so a rejected transaction has written nothing.
* Every phase yields between steps, because one command can contain tens of thousands of steps.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, TypeAlias

from oarlock.cluster_versions import RANGES_SINCE
from oarlock.kv import query
from oarlock.kv.apply_session import NUMBERS, PART, KvSession, RevisionWriter
from oarlock.kv.apply_session_v1 import Work
from oarlock.kv.commands import (
    MAX_TXN_DEPTH,
    Begin,
    DeleteRange,
    Operation,
    RangePut,
    RangeTxn,
    Readable,
    Target,
    pack_numbers,
)
from oarlock.kv.comparisons import Column, grouped, holds_for_all
from oarlock.kv.encoding import MAX_KEY_BYTES, MAX_VALUE_BYTES, end_of, escape, lease_of
from oarlock.kv.key_ranges import ONE_KEY
from oarlock.kv.lease_ids import signed
from oarlock.machine import ApplyContext, Result, Status

ChosenStep: TypeAlias = RangePut | DeleteRange | Readable | bool
"""A step in the chosen branch. A bool records whether the comparisons of a (nested) transaction succeeded."""

_SIGNED_NUMBERS: Final = {**NUMBERS, Target.LEASE: lambda found, meta: signed(lease_of(meta)) if meta[0] else 0}
_OK: Final = int(Status.OK)
_FAILED: Final = pack_numbers((0,))


class RangeSession(KvSession):
    __slots__ = ()

    def coordinate(self, operation: Operation, context: ApplyContext) -> Result | Work:
        if not isinstance(operation, (RangeTxn, Begin)):
            return super().coordinate(operation, context)
        if context.cluster_version < RANGES_SINCE:
            return self._says(Status.INVALID)
        if isinstance(operation, RangeTxn):
            self._rights = context.permissions
            if _is_conditional_put(operation):
                return self._put_if(operation, context.time_ms)
            return self._transact_ranges(operation, context.time_ms)
        if not self._revision:
            self._advance(context.time_ms)
        return self._says(Status.OK)

    def _put_if(self, txn: RangeTxn, time_ms: int) -> Result:
        """Applies a transaction whose only operation is a put. This is the most frequent kind of transaction.

        The effect is the same as with `_transact_ranges`, but this method finishes in one step, without yielding.
        """
        for compare in txn.compares:
            mod_revision, create_revision, version, _, lease = self._current(escape(compare.key))
            fields = (version, create_revision, mod_revision, 0, lease and signed(lease))  # indexed by Target
            number = fields[compare.target]
            if not holds_for_all(compare, Column(frozenset((number,)), number, number)):
                return Result(_OK, self._revision, _FAILED)
        put = txn.then[0]
        assert type(put) is RangePut
        if (rejection := self._rejection(put, {0})) is not None:
            return rejection
        version = self._put_step(put, RevisionWriter(self, time_ms), self._revision)
        self.leases.delete_emptied()
        return Result(_OK, self._revision, pack_numbers((1, version)))

    def _transact_ranges(self, txn: RangeTxn, time_ms: int) -> Work:
        if _is_too_deep(txn):
            return self._says(Status.INVALID)
        steps = yield from self._choose_steps(txn)
        usable_leases = {0}
        for step in steps:
            if isinstance(step, bool):
                continue
            if (rejection := self._rejection(step, usable_leases)) is not None:
                return rejection
            yield
        writer, before = RevisionWriter(self, time_ms), self._revision
        numbers: list[int] = []
        for step in steps:
            if isinstance(step, RangePut):
                numbers.append(self._put_step(step, writer, before))
                yield
            elif isinstance(step, DeleteRange):
                numbers.append((yield from writer.delete(step)))
            elif isinstance(step, bool):
                numbers.append(int(step))
        while self.leases.delete_emptied(PART):
            yield
        return self._says(Status.OK, pack_numbers(numbers))

    def _choose_steps(self, txn: RangeTxn) -> Generator[None, None, list[ChosenStep]]:
        """Evaluates the comparisons, and returns the chosen steps in the order in which they run."""
        steps: list[ChosenStep] = []
        pending: list[RangePut | DeleteRange | Readable | RangeTxn] = [txn]
        while pending:
            step = pending.pop()
            if not isinstance(step, RangeTxn):
                steps.append(step)
                continue
            succeeded = True
            for compares in grouped(step.compares):
                succeeded = yield from self._compare(compares, _SIGNED_NUMBERS)
                yield
                if not succeeded:
                    break
            steps.append(succeeded)
            pending += reversed(step.then if succeeded else step.otherwise)
            yield
        return steps

    def _rejection(self, step: ChosenStep, usable_leases: set[int]) -> Result | None:
        """Returns the transaction's error result if `step` fails its checks, or None if it passes.

        The step's lease is added to `usable_leases`, so that later steps do not check the same lease again.
        """
        if isinstance(step, Readable):
            if step.revision > self._revision:
                return self._says(Status.FUTURE)
            return self._says(Status.COMPACTED) if step.revision < self._floor else None
        if not isinstance(step, RangePut):
            return None
        if not 0 < len(step.key) <= MAX_KEY_BYTES or len(step.value) > MAX_VALUE_BYTES or step.lease < 0:
            return self._says(Status.INVALID)
        if (step.keep_value or step.keep_lease) and not self._current(escape(step.key))[0]:
            return self._says(Status.NOT_FOUND)
        if step.keep_lease or step.lease in usable_leases:
            return None
        usable_leases.add(step.lease)
        return self._refuses_lease(step.lease, new=False)

    def _put_step(self, put: RangePut, writer: RevisionWriter, before: int) -> int:
        """Writes a key and returns its new version. `before` is the store's revision before the transaction."""
        value, lease = put.value, put.lease
        if put.keep_value or put.keep_lease:
            old = query.version_from(self._trees, put.key, end_of(before))
            assert old is not None, "the key must exist, because the transaction passed its checks"
            value = old.value if put.keep_value else value
            lease = old.lease if put.keep_lease else lease
        return writer.put(put.key, value, lease)


def _is_conditional_put(txn: RangeTxn) -> bool:
    """Returns True if the transaction is a single put with at most one comparison.

    The comparison must test a numeric field of a single key.
    """
    if txn.otherwise or len(txn.then) != 1 or type(txn.then[0]) is not RangePut:
        return False
    if len(txn.compares) != 1:
        return not txn.compares
    compare = txn.compares[0]
    return compare.end == ONE_KEY and compare.target in _SIGNED_NUMBERS and len(compare.key) <= MAX_KEY_BYTES


def _is_too_deep(txn: RangeTxn) -> bool:
    """Returns True if any branch has more than MAX_TXN_DEPTH levels.

    The nesting depth at which the decoder fails depends on the Python interpreter, so it can differ between members.
    MAX_TXN_DEPTH is lower than that depth. Exceeding MAX_TXN_DEPTH gives the result INVALID, as a decoding error does.
    Every member therefore returns the same result, whether its decoder fails or this check rejects the transaction.
    """
    level = [txn]
    for _ in range(MAX_TXN_DEPTH):
        level = [step for outer in level for step in outer.then + outer.otherwise if type(step) is RangeTxn]
        if not level:
            return False
    return True
