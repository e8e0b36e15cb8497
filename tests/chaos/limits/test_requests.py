"""Sends the largest requests that the key-value store accepts, and requests that are slightly larger."""

from __future__ import annotations

import json
from base64 import b64encode
from bisect import bisect_right
from pathlib import Path

import pytest
from tests.chaos.limits.clients import PUT, RANGE, TXN, codes, nest, nested_txn, put_txn, start_calls, statuses
from tests.chaos.limits.support import MAX_REQUEST_BYTES, MIB, observed
from tests.support.raw_http2 import message

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.service.reads.views import ITEM_BYTES

SMALLEST_OPERATIONS = {
    "reads": pb.TxnRequest(success=[{"request_range": {"key": b"k"}}]).SerializeToString(),
    "deletes": pb.TxnRequest(success=[{"request_delete_range": {"key": b"k"}}]).SerializeToString(),
    "transactions": nest(b""),
}


def gateway_txn(values: int) -> bytes:
    puts = [{"request_put": {"key": b64encode(b"%d" % number).decode()}} for number in range(2400)]
    txn = {"success": [{"request_txn": {"success": puts[start::60]}} for start in range(60)]}
    for put in puts[: values - sum(map(json.dumps(txn).count, ",{["))]:
        put["request_put"]["value"] = "eA=="
    return json.dumps(txn).encode()


@pytest.mark.long
async def test_sizes_of_requests(tmp_path: Path) -> None:
    async with observed(tmp_path) as members:
        http, grpc = await members.http(), await members.grpc()
        async with members.phase("keys, headers and nesting"):
            for size, status, code in ((1536, 201, Code.OK), (1537, 413, Code.INVALID_ARGUMENT)):
                assert (await (await members.http()).request(f"PUT /v1/kv/{'k' * size}")).status == status
                assert (await grpc.complete(TXN, message(put_txn(b"k" * size)))).code is code
            for size, status in ((32_768 - 80, 404), (32_768, 431)):
                assert (await (await members.http()).request("GET /v1/kv/k", b"", "X: " + "x" * size)).status == status
            txn = put_txn(b"deep")
            for _ in range(49):
                txn = nest(txn)
            assert (await grpc.complete(TXN, message(txn))).code is Code.OK
            assert (await grpc.complete(TXN, message(nest(txn)))).code is Code.INVALID_ARGUMENT
        async with members.phase("a batch of 1,000 in 1.5 MiB"):
            puts = [{"put": f"batch/{number}", "value": "x" * 1530} for number in range(1001)]
            body = json.dumps({"operations": puts[:1000]}).encode().ljust(MAX_REQUEST_BYTES)
            results = json.loads((await http.request("POST /v1/batch", body)).body)["results"]
            assert [result["version"] for result in results] == [1] * 1000
            assert (await http.request("POST /v1/batch", {"operations": puts})).status == 400
        async with members.phase("8,192 JSON parts"):
            for parts in (8192, 8193):  # No valid request has this many parts, so only the reason differs.
                problem = (await http.request("POST /v1/batch", {"operations": [{}] * (parts - 2)})).problem
                assert (problem["status"], "objects and strings" in problem["detail"]) == (400, parts > 8192)
        async with members.phase("8,192 JSON values in the gateway"):
            assert (await (await members.http()).request("POST /v3/kv/txn", gateway_txn(8192))).status == 200
            assert b"more than 8192 values" in (await http.request("POST /v3/kv/txn", gateway_txn(8193))).body


@pytest.mark.long
async def test_64_mib_of_the_largest_writes(tmp_path: Path) -> None:
    async with observed(tmp_path, size=3) as members:
        async with members.phase("43 values of 1.5 MiB over HTTP"):
            connections = [await members.http() for _ in range(43)]
            for number, connection in enumerate(connections):
                connection.send(f"PUT /v1/kv/{number}", bytes(MAX_REQUEST_BYTES))
            assert await statuses(connections) == {201: 43}
            head = b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
            connections[0].writer.write(head % (MAX_REQUEST_BYTES + 1))
            assert (await connections[0].receive()).status == 413
        async with members.phase("43 requests of 1.5 MiB over gRPC"):
            grpc, sizes = await members.grpc(), [MAX_REQUEST_BYTES] * 43 + [MAX_REQUEST_BYTES + 1]
            puts = [pb.PutRequest(key=b"k", value=bytes(size - 7)).SerializeToString() for size in sizes]
            assert await codes(grpc, await start_calls(grpc, PUT, puts)) == {Code.OK: 43, Code.INVALID_ARGUMENT: 1}


@pytest.mark.long
@pytest.mark.parametrize("kind", ["puts", *SMALLEST_OPERATIONS])
async def test_the_most_operations_in_a_transaction(tmp_path: Path, kind: str) -> None:
    operations = [SMALLEST_OPERATIONS.get(kind) or put_txn(number.to_bytes(3)) for number in range(400_000)]
    count = bisect_right(range(400_000), MAX_REQUEST_BYTES, key=lambda count: len(nested_txn(operations[:count]))) - 1
    largest, too_large = nested_txn(operations[:count]), nested_txn(operations[: count + 1])
    options = ("--request-timeout-ms", "120000")  # A busy host needs half a minute for the reads.
    async with observed(tmp_path, *options) as members, members.phase(f"{count:,} nested {kind}"):
        grpc = await members.grpc()
        response = await grpc.complete(TXN, message(largest))
        assert response.code is Code.OK, response.text
        assert (await grpc.complete(TXN, message(too_large))).text == "etcdserver: request is too large"


@pytest.mark.long
async def test_a_sort_of_64_mib(tmp_path: Path) -> None:
    items = {b"s%07d" % number: b"%015d" % (number * 7919 % 300_000) for number in range(300_000)}
    first = min(items)
    items[first] += bytes(64 * MIB - sum(ITEM_BYTES + len(key) + len(value) for key, value in items.items()))
    puts = [put_txn(*item) for item in items.items()]
    request = pb.RangeRequest(key=b"s", range_end=b"t", sort_target="VALUE", sort_order="ASCEND").SerializeToString()
    async with observed(tmp_path) as members:
        grpc = await members.grpc()
        for start in range(0, len(puts), 10_000):
            assert (await grpc.complete(TXN, message(nested_txn(puts[start : start + 10_000])))).code is Code.OK
        async with members.phase("a sort of 300,000 keys in 64 MiB"):
            response = await grpc.complete(RANGE, message(request))
            await grpc.complete(TXN, message(put_txn(first, items[first] + b"x")))
            rejected = await grpc.complete(RANGE, message(request))
    assert [item.value for item in pb.RangeResponse.FromString(bytes(response.body[5:])).kvs] == sorted(items.values())
    assert (rejected.code, "64 MiB" in rejected.text) == (Code.RESOURCE_EXHAUSTED, True)
