"""Evaluates the comparisons of a Txn or a RangeTxn against the store, and chooses the steps that will run.

This module writes nothing, so all comparisons see the store as it was before the transaction.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Final

from oarlock.kv.apply.store import WritableStore
from oarlock.kv.commands import (
    Compare,
    DeleteKeys,
    DeleteRange,
    PutKey,
    RangeCompare,
    RangePut,
    RangeTxn,
    Readable,
    SeeKey,
    Target,
    Txn,
)
from oarlock.kv.comparisons import Column, column, grouped, holds_for_absent, holds_for_all
from oarlock.kv.encoding import META, REVISION_BYTES, inverted, lease_of, revision_of, unescape
from oarlock.kv.leases.lease_ids import signed
from oarlock.kv.versions import CHANGES, value_at
from oarlock.machine.interruption import CHECK_STEPS

CHUNK_BYTES: Final = 256 << 10  # the size of the values that are compared between two yields

type Step = PutKey | DeleteKeys | SeeKey | RangePut | DeleteRange | Readable
_STEP_TYPES: Final = (RangePut, PutKey, DeleteKeys, DeleteRange, SeeKey, Readable)  # Each failed comparison is slow.
type ChosenStep = Step | bool
"""A step in the chosen branch. A bool records whether the comparisons of a (nested) transaction succeeded."""

type NumberReaders = dict[int, Callable[[bytes, bytes], int]]
"""For each numeric target, a function that reads that field from a record of the `keys` tree."""

UNSIGNED_READERS: Final[NumberReaders] = {
    Target.VERSION: lambda tree_key, meta: META.unpack_from(meta)[2],
    Target.CREATE_REVISION: lambda tree_key, meta: META.unpack_from(meta)[1],
    Target.MOD_REVISION: lambda tree_key, meta: revision_of(tree_key),
    Target.LEASE: lambda tree_key, meta: lease_of(meta) if meta[0] else 0,
}
SIGNED_READERS: Final[NumberReaders] = {
    **UNSIGNED_READERS,
    Target.LEASE: lambda tree_key, meta: signed(lease_of(meta)) if meta[0] else 0,
}
_TARGETS: Final = frozenset({*UNSIGNED_READERS, Target.VALUE})


def choose_steps(
    store: WritableStore, txn: Txn | RangeTxn, readers: NumberReaders
) -> Generator[None, None, list[ChosenStep]]:
    """Returns the chosen steps in the order in which they run. Yields between comparisons and nested transactions."""
    steps: list[ChosenStep] = []
    pending: list[Step | Txn | RangeTxn] = [txn]
    while pending:
        step = pending.pop()
        if isinstance(step, _STEP_TYPES):
            steps.append(step)
            continue
        if step is not txn:
            yield
        succeeded = True
        for compares in grouped(step.compares):
            succeeded = yield from _comparisons_hold(store, compares, readers)
            if not succeeded:
                break
        steps.append(succeeded)
        pending += (step.then if succeeded else step.otherwise)[::-1]
    return steps


def _comparisons_hold(
    store: WritableStore, compares: Sequence[Compare | RangeCompare], readers: NumberReaders
) -> Generator[None, None, bool]:
    """Returns True if all comparisons succeed. They must all refer to the same range of keys."""
    targets = {compare.target for compare in compares}
    if not targets <= _TARGETS:
        return False
    exists = False
    for chunk in store.scan_range(compares[0].key, compares[0].end):
        exists = exists or bool(chunk)
        if Target.VALUE in targets:
            yield from load_values(store, chunk)
        for target in sorted(targets) if chunk else ():
            for fields in _read_columns(store, chunk, target, readers):
                if not all(holds_for_all(compare, fields) for compare in compares if compare.target == target):
                    return False
                yield
        yield
    return exists or all(map(holds_for_absent, compares))


def load_values(store: WritableStore, chunk: list[tuple[bytes, bytes]]) -> Iterator[None]:
    """Brings the values of a chunk into memory, and yields in between, because each page may have to be read."""
    for count, (tree_key, _) in enumerate(chunk, 1):
        yield from CHANGES.load_pages(store.trees, inverted(tree_key[-REVISION_BYTES:]))
        if not count % CHECK_STEPS:
            yield


def _read_columns(
    store: WritableStore, chunk: list[tuple[bytes, bytes]], target: int, readers: NumberReaders
) -> Iterator[Column]:
    """Reads the field `target` of every key in `chunk`, and yields the field's distinct values as a `Column`.

    If `target` is VALUE and the stored values are large, the function splits them into several columns. The caller
    can then pause between columns.
    """
    if target != Target.VALUE:
        yield column([readers[target](tree_key, meta) for tree_key, meta in chunk])
        return
    values: list[bytes] = []
    size = 0
    for tree_key, meta in chunk:
        if size > CHUNK_BYTES:
            yield column(values)
            values, size = [], 0
        values.append(value_at(store.trees, tree_key, unescape(tree_key[:-REVISION_BYTES]), meta))
        size += len(values[-1])
    yield column(values)
