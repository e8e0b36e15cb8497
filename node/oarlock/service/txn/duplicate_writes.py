"""Finds a key that a transaction could write twice. This module performs no I/O.

Two writes conflict if they can both run, and if one of them puts a key that the other puts or deletes. Writes in
opposite branches of a transaction do not conflict, because only one branch runs. Two deletions of the same key do not
conflict either.

The check has two steps. The first step ignores the branches, and finds the contested keys. A key is contested if it is
put twice, or if it is both put and deleted. Most transactions have no contested keys, and need no second step. The
second step checks whether two writes of a contested key can both run. It represents the writes of each branch as bit
masks, with one bit for each contested key.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from itertools import accumulate

from oarlock.kv.commands import DeleteRange, RangePut, RangeStep, RangeTxn
from oarlock.kv.key_ranges import upper_bound
from oarlock.service.errors import invalid_argument
from oarlock.service.long_operations import STEP_ITEMS, Steps


def check_single_writes(transaction: RangeTxn) -> Steps[None]:
    """Raises a ServiceError with the code `duplicate_key` if any path through the transaction writes a key twice."""
    if contested := (yield from _contested_keys(transaction)):
        yield from _write_masks((transaction,), contested)


def _contested_keys(transaction: RangeTxn) -> Steps[list[bytes]]:
    puts: list[bytes] = []
    deletions: list[DeleteRange] = []
    pending = [transaction]
    while pending:
        branches = pending.pop()
        for write in branches.then + branches.otherwise:
            if isinstance(write, RangePut):
                puts.append(write.key)
            elif isinstance(write, DeleteRange):
                deletions.append(write)
            elif isinstance(write, RangeTxn):
                pending.append(write)
        if pending:
            yield
    if not puts or (not deletions and len(set(puts)) == len(puts)):
        return []
    put_counts = Counter(puts)
    yield
    keys = sorted(put_counts)
    yield
    edges = [0] * (len(keys) + 1)  # The running sum of `edges` is the number of deletions that cover each key.
    for deletion in deletions:
        first, after = _covered_positions(keys, deletion)
        edges[first] += 1
        edges[after] -= 1
        yield
    return [key for key, deleted in zip(keys, accumulate(edges), strict=False) if deleted or put_counts[key] > 1]


def _write_masks(branch: Sequence[RangeStep], contested: list[bytes]) -> Steps[tuple[int, int]]:
    """Returns one bit mask for the keys that the branch may put, and one for the keys that it may delete.

    Bit N stands for `contested[N]`. `contested` lists the keys that the transaction might write twice.

    Raises an error if two writes conflict.
    """
    puts = deletes = 0
    for count, write in enumerate(branch, 1):
        if not count % STEP_ITEMS:
            yield
        more_puts = more_deletes = 0
        if isinstance(write, RangePut):
            position = bisect_left(contested, write.key)
            if position == len(contested) or contested[position] != write.key:
                continue
            more_puts = 1 << position
        elif isinstance(write, DeleteRange):
            first, after = _covered_positions(contested, write)
            more_deletes = (1 << after) - (1 << first)
        elif isinstance(write, RangeTxn):
            yield
            then = yield from _write_masks(write.then, contested)
            otherwise = yield from _write_masks(write.otherwise, contested)
            more_puts, more_deletes = then[0] | otherwise[0], then[1] | otherwise[1]
        if conflicts := more_puts & (puts | deletes) or more_deletes & puts:
            lowest = (conflicts & -conflicts).bit_length() - 1
            printable_key = contested[lowest][:100].decode("utf-8", "backslashreplace")
            raise invalid_argument(f"the transaction writes the key {printable_key!r} more than once", "duplicate_key")
        puts |= more_puts
        deletes |= more_deletes
    return puts, deletes


def _covered_positions(keys: list[bytes], deletion: DeleteRange) -> tuple[int, int]:
    """Returns `(start, stop)` such that the deletion covers `keys[start:stop]`. `keys` must be sorted."""
    first, upper = bisect_left(keys, deletion.key), upper_bound(deletion.key, deletion.end)
    return first, len(keys) if upper is None else bisect_left(keys, upper, first)
