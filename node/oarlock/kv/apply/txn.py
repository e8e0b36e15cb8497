"""Applies the two transaction commands: Txn, which the HTTP API uses, and RangeTxn, which etcd's API uses.

A transaction runs in three phases: it chooses its steps, checks all of them, and only then writes. The commands differ
in these ways, which are part of their released behavior:
* Txn compares lease IDs as unsigned numbers, and RangeTxn as signed numbers.
* Only Txn can create a lease (`ttl_ms`) and report a key's revision (`SeeKey`).
* Only RangeTxn has a depth limit.
"""

from collections.abc import Generator, Sequence
from typing import Final

from oarlock.cluster.versions import TTL_KEYS_SINCE
from oarlock.kv.apply.branches import SIGNED_READERS, UNSIGNED_READERS, ChosenStep, choose_steps, load_values
from oarlock.kv.apply.leases import check_lease
from oarlock.kv.apply.store import CHUNK_KEYS, RevisionWriter, Work, WritableStore
from oarlock.kv.commands import (
    MAX_TXN_DEPTH,
    DeleteKeys,
    DeleteRange,
    PutKey,
    RangePut,
    RangeTxn,
    Readable,
    SeeKey,
    Txn,
    pack_numbers,
)
from oarlock.kv.comparisons import holds_for_number
from oarlock.kv.encoding import MAX_KEY_BYTES, end_of
from oarlock.kv.key_ranges import ONE_KEY
from oarlock.kv.leases.lease_ids import signed
from oarlock.kv.leases.leases import MAX_TTL_KEYS
from oarlock.kv.reads import query
from oarlock.machine import ApplyContext, Result, Status

_OK: Final = int(Status.OK)
_FAILED: Final = pack_numbers((0,))


def apply_txn(store: WritableStore, txn: Txn, context: ApplyContext) -> Work:
    steps = yield from choose_steps(store, txn, UNSIGNED_READERS)
    puts = [step for step in steps if isinstance(step, PutKey)]
    is_ttl_key = context.cluster_version >= TTL_KEYS_SINCE
    for put in puts:
        if not 0 < len(put.key) <= MAX_KEY_BYTES or len(put.value) > store.max_value_bytes:
            return store.result(Status.INVALID)
        if not put.lease:
            continue
        rejection = check_lease(store, put.lease, context.permissions, new=bool(put.ttl_ms), is_ttl_key=is_ttl_key)
        if rejection is not None:
            return rejection
    if is_ttl_key and (yield from _exceeds_ttl_keys(store, steps)):
        return store.result(Status.TOO_MANY_TTL_KEYS)
    writer = RevisionWriter(store, context.time_ms)
    numbers: list[int] = []
    for step in steps:
        if isinstance(step, PutKey):
            if step.ttl_ms:
                store.leases.grant(step.lease, step.ttl_ms, single_key=True, is_ttl_key=is_ttl_key)
            numbers.append(writer.put(step.key, step.value, step.lease))
            if step.ttl_ms:
                numbers.append(step.lease)
        elif isinstance(step, DeleteKeys):
            numbers.append((yield from writer.delete(step)))
        elif isinstance(step, SeeKey):
            numbers.append(store.current_version(step.key)[0])
        else:
            assert type(step) is bool, "a kind of step has no implementation"
            numbers.append(int(step))
            continue
        yield  # The step may have read a large value to check its digest.
    # Delete the leases that have no keys left. Work in chunks, because each deleted key may have had its own lease.
    while store.leases.delete_emptied(CHUNK_KEYS):
        yield
    return store.result(Status.OK, pack_numbers(numbers))


def _exceeds_ttl_keys(store: WritableStore, steps: Sequence[ChosenStep]) -> Generator[None, None, bool]:
    """A key that gets a new TTL replaces its previous lease, so it can be refreshed at the limit."""
    keys = [step.key for step in steps if isinstance(step, PutKey) and step.ttl_ms]
    if not keys or (excess := store.leases.ttl_keys + len(keys) - MAX_TTL_KEYS) <= 0:
        return False
    kept = {step.lease for step in steps if isinstance(step, PutKey)}
    for key in keys:
        lease = store.current_version(key)[3]
        excess -= lease not in kept and store.leases.is_lone_ttl_key(lease)
        yield
    return excess > 0


def apply_range_txn(store: WritableStore, txn: RangeTxn, context: ApplyContext) -> Result | Work:
    if _is_conditional_put(txn):
        return _put_if(store, txn, context)
    return _run_range_txn(store, txn, context)


def _put_if(store: WritableStore, txn: RangeTxn, context: ApplyContext) -> Result:
    """Applies a transaction whose only operation is a put. This is the most frequent kind of transaction.

    The effect is the same as with `_run_range_txn`, but this function finishes in one step, without yielding.
    """
    put = txn.then[0]
    assert type(put) is RangePut
    for compare in txn.compares:
        mod_revision, create_revision, version, lease = store.current_version(compare.key)
        fields = (version, create_revision, mod_revision, 0, lease and signed(lease))  # indexed by Target
        if not holds_for_number(compare, fields[compare.target]):
            return Result(_OK, store.revision, _FAILED)
    if (rejection := _check_step(store, put, context, {0})) is not None:
        return rejection
    version = store.put(put.key, put.value, put.lease, store.advance_revision(context.time_ms))
    store.delete_emptied_leases()
    return Result(_OK, store.revision, pack_numbers((1, version)))


def _run_range_txn(store: WritableStore, txn: RangeTxn, context: ApplyContext) -> Work:
    if _is_too_deep(txn):
        return store.result(Status.INVALID)
    steps = yield from choose_steps(store, txn, SIGNED_READERS)
    usable_leases, plain_puts = {0}, 0
    for step in steps:
        if type(step) is bool:
            continue
        if (rejection := _check_step(store, step, context, usable_leases)) is not None:
            return rejection
        if type(step) is RangePut and not (step.lease or step.keep_value or step.keep_lease) and plain_puts < 16:
            plain_puts += 1  # The check of such a put reads nothing, and is cheaper than a yield.
            continue
        plain_puts = 0
        yield
    writer, before = RevisionWriter(store, context.time_ms), store.revision
    numbers: list[int] = []
    for step in steps:
        if isinstance(step, RangePut):
            put = (yield from _with_kept_fields(store, step, before)) if step.keep_value or step.keep_lease else step
            numbers.append(writer.put(put.key, put.value, put.lease))
            yield
        elif isinstance(step, DeleteRange):
            numbers.append((yield from writer.delete(step)))
        elif isinstance(step, bool):
            numbers.append(int(step))
    while store.leases.delete_emptied(CHUNK_KEYS):
        yield
    return store.result(Status.OK, pack_numbers(numbers))


def _check_step(
    store: WritableStore, step: ChosenStep, context: ApplyContext, usable_leases: set[int]
) -> Result | None:
    """Returns the transaction's error result if `step` fails its checks, or None if it passes.

    The step's lease is added to `usable_leases`, so that later steps do not check the same lease again.
    """
    if not isinstance(step, RangePut):
        return _check_revision(store, step) if isinstance(step, Readable) else None
    if not 0 < len(step.key) <= MAX_KEY_BYTES or len(step.value) > store.max_value_bytes or step.lease < 0:
        return store.result(Status.INVALID)
    if (step.keep_value or step.keep_lease) and not store.current_version(step.key)[0]:
        return store.result(Status.NOT_FOUND)
    if step.keep_lease or step.lease in usable_leases:
        return None
    usable_leases.add(step.lease)
    return check_lease(store, step.lease, context.permissions, new=False)


def _check_revision(store: WritableStore, step: Readable) -> Result | None:
    if step.revision > store.revision:
        return store.result(Status.FUTURE)
    return store.result(Status.COMPACTED) if step.revision < store.floor else None


def _with_kept_fields(store: WritableStore, put: RangePut, before: int) -> Generator[None, None, RangePut]:
    """Fills in the value or the lease that a put keeps. `before` is the store's revision before the transaction."""
    yield from load_values(store, next(store.scan_range(put.key, ONE_KEY)))
    old = query.version_from(store.trees, put.key, end_of(before))
    assert old is not None, "the key must exist, because the transaction passed its checks"
    return RangePut(put.key, old.value if put.keep_value else put.value, old.lease if put.keep_lease else put.lease)


def _is_conditional_put(txn: RangeTxn) -> bool:
    """Returns True if the transaction is a single put with at most one comparison.

    The comparison must test a numeric field of a single key.
    """
    if txn.otherwise or len(txn.then) != 1 or type(txn.then[0]) is not RangePut:
        return False
    if txn.then[0].keep_value or txn.then[0].keep_lease:  # Reading the old value may take several steps.
        return False
    if len(txn.compares) != 1:
        return not txn.compares
    compare = txn.compares[0]
    return compare.end == ONE_KEY and compare.target in SIGNED_READERS and len(compare.key) <= MAX_KEY_BYTES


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
