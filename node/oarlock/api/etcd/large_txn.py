"""Limits the number of operations in a large transaction before protobuf parses it. This module performs no I/O.

A request of 16 MiB can hold eight million empty comparisons. Parsing them would take hundreds of MiB, in one step.
"""

from typing import Final

from oarlock.api.etcd.errors import own_error
from oarlock.api.rpc import Code, RpcError
from oarlock.cluster.request_limits import CEILING_TXN_OPERATIONS
from oarlock.service.long_operations import STEP_ITEMS, Steps

MAX_TOTAL_OPERATIONS: Final = 4 * CEILING_TXN_OPERATIONS
"""The limit on the comparisons and operations of all branches and levels together."""

NESTING_LIMIT: Final = "transactions can be nested at most 50 levels deep"
"""Protobuf parses 100 levels of messages, and each transaction takes two of them."""

_BRANCH_TAGS: Final = (0x12, 0x1A)  # `success` and `failure` in TxnRequest
_NESTED_TAG: Final = 0x22  # `request_txn` in RequestOp
_VARINT, _DELIMITED = 0, 2
_FIXED_BYTES: Final = {1: 8, 5: 4}  # by wire type


def check_total_operations(message: bytes) -> Steps[None]:
    """Raises RpcError if a serialized TxnRequest has too many operations, or if its structure is malformed."""
    pending = [(0, len(message), True)]  # the start and the end of each unread TxnRequest (True) or RequestOp (False)
    fields = operations = 0
    while pending:
        at, end, is_txn = pending.pop()
        while at < end:
            tag, start, at = _field(message, at, end)
            if tag in _BRANCH_TAGS if is_txn else tag == _NESTED_TAG:
                pending.append((start, at, not is_txn))
            fields += 1
            operations += is_txn
            if max(operations, fields - operations) > MAX_TOTAL_OPERATIONS:
                raise own_error(
                    Code.INVALID_ARGUMENT,
                    f"oarlock: a transaction above 1.5 MiB can have at most {MAX_TOTAL_OPERATIONS} operations and"
                    " comparisons, including nested ones; split it into several transactions",
                )
            if not fields % STEP_ITEMS:
                yield


def _field(message: bytes, at: int, end: int) -> tuple[int, int, int]:
    """Returns the tag of the field at `at`, and the start and the end of its content."""
    tag, start = _varint(message, at, end)
    wire_type = tag & 7
    if wire_type == _VARINT:
        return tag, start, _varint(message, start, end)[1]
    size, start = _varint(message, start, end) if wire_type == _DELIMITED else (_FIXED_BYTES.get(wire_type), start)
    if size is None or start + size > end:
        raise _malformed()
    return tag, start, start + size


def _varint(message: bytes, at: int, end: int) -> tuple[int, int]:
    number = 0
    for position in range(at, min(end, at + 10)):
        number |= (message[position] & 0x7F) << 7 * (position - at)
        if message[position] < 0x80:
            return number, position + 1
    raise _malformed()


def _malformed() -> RpcError:
    return own_error(Code.INVALID_ARGUMENT, "oarlock: the request cannot be decoded: it is not a valid TxnRequest")
