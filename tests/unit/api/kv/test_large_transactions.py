"""Tests the limits that remain when --max-txn-ops and --max-request-bytes are raised."""

import pytest
from tests.chaos.limits.clients import nest, put_txn

from oarlock.api.etcd.large_txn import MAX_TOTAL_OPERATIONS, check_total_operations
from oarlock.api.http.errors import ApiError
from oarlock.api.kv.txn_parser import MAX_NESTING, Body, Then, parse
from oarlock.api.limits import Limits
from oarlock.api.rpc import RpcError
from oarlock.service.long_operations import complete


@pytest.mark.slow
@pytest.mark.parametrize("operation", [put_txn(b"k", nest(b"")), b"\x0a\x00"], ids=["put", "comparison"])
def test_nested_operations_are_counted_before_parsing(operation: bytes) -> None:
    largest = nest(operation * (MAX_TOTAL_OPERATIONS - 1))
    complete(check_total_operations(largest))
    with pytest.raises(RpcError, match="at most 65536 operations"):
        complete(check_total_operations(largest + operation))


def test_unknown_fields_are_skipped_and_truncated_fields_are_rejected() -> None:
    for field in (b"\x28\x80\x01", b"\x29" + bytes(8), b"\x2d" + bytes(4), nest(put_txn(bytes(200)))):
        complete(check_total_operations(field))
        for size in range(1, len(field)):
            with pytest.raises(RpcError, match="cannot be decoded"):
                complete(check_total_operations(field[:size]))


def test_more_operations_do_not_allow_deeper_nesting() -> None:
    body = Body()
    for _ in range(MAX_NESTING):
        body = Body(then=[Then(txn=body)])
    complete(parse(body, Limits()))
    with pytest.raises(ApiError, match="nested at most 128 levels"):
        complete(parse(Body(then=[Then(txn=body)]), Limits(max_txn_operations=16_384)))
