"""Converts etcd's KV requests to the types of Oarlock's service layer. This module performs no I/O.

The checks run in the same order as in etcd, so that a request with several faults gets the same error as in etcd.
"""

from collections.abc import Iterable
from typing import Final

from oarlock.api.etcd.errors import etcd_error, own_error
from oarlock.api.rpc import Code, RpcError
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv.commands import DeleteRange, Operator, RangeCompare, RangePut, Target
from oarlock.kv.leases.lease_ids import unsigned
from oarlock.service.long_operations import STEP_ITEMS, Steps, collect
from oarlock.service.reads.selections import RangeQuery, RevisionFilter
from oarlock.service.reads.sorting import Order, SortField
from oarlock.service.txn.plans import TxnRequest, TxnStep, WithPrevious

_SORT_FIELDS: Final[dict[int, SortField]] = {
    pb.RangeRequest.KEY: "key",
    pb.RangeRequest.VERSION: "version",
    pb.RangeRequest.CREATE: "create_revision",
    pb.RangeRequest.MOD: "mod_revision",
    pb.RangeRequest.VALUE: "value",
}
_DESCENDING: Final = {pb.RangeRequest.NONE: False, pb.RangeRequest.ASCEND: False, pb.RangeRequest.DESCEND: True}
_ORDERS: Final = {
    (target, direction): Order(field, descending) if descending or field != "key" else None
    for target, field in _SORT_FIELDS.items()
    for direction, descending in _DESCENDING.items()
}

_TARGETS: Final = {
    pb.Compare.VERSION: (int(Target.VERSION), "version"),
    pb.Compare.CREATE: (int(Target.CREATE_REVISION), "create_revision"),
    pb.Compare.MOD: (int(Target.MOD_REVISION), "mod_revision"),
    pb.Compare.VALUE: (int(Target.VALUE), "value"),
    pb.Compare.LEASE: (int(Target.LEASE), "lease"),
}
"""Maps each of etcd's comparison targets to the store's target, and to the request field that holds the operand.

If a request sets a different field instead, the operand counts as 0 or empty.
"""

_OPERATORS: Final = {
    pb.Compare.EQUAL: int(Operator.EQ),
    pb.Compare.NOT_EQUAL: int(Operator.NE),
    pb.Compare.GREATER: int(Operator.GT),
    pb.Compare.LESS: int(Operator.LT),
}


def query_of(request: pb.RangeRequest, *, in_transaction: bool = False) -> RangeQuery:
    key, sorting = request.key, (request.sort_target, request.sort_order)
    if not key:
        raise empty_key()
    if sorting not in _ORDERS:
        raise etcd_error(Code.INVALID_ARGUMENT, "invalid sort option")
    order, limit, revision = _ORDERS[sorting], max(request.limit, 0), request.revision
    bounds = (
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    )
    filtered = any(bounds)
    # If a request names a sort target but no sort order, etcd applies the limit, plus one key, before it sorts.
    limits_first = order is not None and limit and not filtered and request.sort_order == pb.RangeRequest.NONE
    return RangeQuery(
        key,
        request.range_end,
        _revision(revision, in_transaction),
        limit,
        order,
        RevisionFilter(*bounds) if filtered else None,
        request.keys_only,
        request.count_only,
        request.serializable,
        limit + 1 if limits_first else 0,
    )


def _revision(revision: int, in_transaction: bool) -> int | None:
    """Converts the `revision` field of a RangeRequest. Returns None if the request reads the latest revision.

    Zero always means the latest revision. A negative number means the latest revision only outside a transaction.
    Within a transaction, it is returned unchanged, and the read later fails as if that revision had been compacted.
    """
    return revision if revision > 0 or (revision < 0 and in_transaction) else None


def put_of(request: pb.PutRequest) -> RangePut | WithPrevious:
    lease = request.lease
    put = RangePut(request.key, request.value, lease and unsigned(lease), request.ignore_value, request.ignore_lease)
    if not put.key:
        raise empty_key()
    if put.keep_value and put.value:
        raise etcd_error(Code.INVALID_ARGUMENT, "value is provided")
    if put.keep_lease and put.lease:
        raise etcd_error(Code.INVALID_ARGUMENT, "lease is provided")
    return WithPrevious(put) if request.prev_kv else put


def deletion_of(request: pb.DeleteRangeRequest) -> DeleteRange | WithPrevious:
    deletion = DeleteRange(request.key, request.range_end)
    if not deletion.key:
        raise empty_key()
    return WithPrevious(deletion) if request.prev_kv else deletion


def update_of(request: pb.TxnRequest) -> tuple[RangeCompare, RangePut] | None:
    """Recognizes the transaction with which Kubernetes writes an object, and returns None for any other transaction.

    That transaction compares one key and puts the same key. If the comparison fails, it may read that key.
    """
    compares, success, failure = request.compare, request.success, request.failure
    if len(compares) != 1 or len(success) != 1 or len(failure) > 1:
        return None
    compare, put = _compare(compares[0]), success[0].request_put
    if compare.end or put.key != compare.key or put.prev_kv or put.ignore_value or put.ignore_lease:
        return None
    if failure:
        read = failure[0].request_range
        if read.key != compare.key or read.range_end or read.revision or read.sort_order or read.sort_target:
            return None
    return compare, RangePut(compare.key, put.value, unsigned(put.lease))


def transaction_of(request: pb.TxnRequest, allowed: int) -> Steps[TxnRequest]:
    """`allowed` is the maximum length of each of a transaction's lists: `compare`, `success` and `failure`.

    The limit of a nested transaction is its parent's limit minus the length of its parent's longest list.
    """
    compares, success, failure = request.compare, request.success, request.failure
    longest = max(len(compares), len(success), len(failure))
    allowed -= longest
    if allowed < 0:
        raise etcd_error(Code.INVALID_ARGUMENT, "too many operations in txn request")
    converted = map(_compare, compares)
    conditions = tuple((yield from collect(converted)) if longest > STEP_ITEMS else converted)
    then = yield from _steps(success, allowed)
    return TxnRequest(conditions, then, (yield from _steps(failure, allowed)) if failure else ())


def _compare(compare: pb.Compare) -> RangeCompare:
    key = compare.key
    if not key:
        raise empty_key()
    if compare.target not in _TARGETS or compare.result not in _OPERATORS:
        message = f"oarlock: a comparison has an unknown target ({compare.target}) or result ({compare.result})"
        raise own_error(Code.INVALID_ARGUMENT, message)
    target, operand_field = _TARGETS[compare.target]
    return RangeCompare(key, compare.range_end, target, _OPERATORS[compare.result], getattr(compare, operand_field))


def _steps(operations: Iterable[pb.RequestOp], allowed: int) -> Steps[list[TxnStep]]:
    steps: list[TxnStep] = []
    for count, operation in enumerate(operations, 1):
        if not count % STEP_ITEMS:
            yield
        match operation.WhichOneof("request"):
            case "request_put":
                steps.append(put_of(operation.request_put))
            case "request_range":
                steps.append(query_of(operation.request_range, in_transaction=True))
            case "request_delete_range":
                steps.append(deletion_of(operation.request_delete_range))
            case "request_txn":
                yield
                steps.append((yield from transaction_of(operation.request_txn, allowed)))
            case _:
                raise etcd_error(Code.INVALID_ARGUMENT, "key not found")  # This is etcd's error for an empty operation.
    return steps


def empty_key() -> RpcError:
    return etcd_error(Code.INVALID_ARGUMENT, "key is not provided")
