"""Sends the largest requests that the key-value store accepts, and requests that are slightly larger.

Where etcd has an error for a limit, its exact text is expected, because etcd's clients match it.
"""

import asyncio
import json
import time
from base64 import b64encode
from bisect import bisect_right
from itertools import cycle
from typing import Any

import pytest
from tests.chaos.limits.clients import PUT, RANGE, TXN, Http, codes, nest, nested_txn, put_txn, start_calls, statuses
from tests.chaos.limits.limited_cluster import MIB, LimitedCluster, limited_cluster
from tests.chaos.limits.steady_load import kill_leader_during
from tests.support import raw_http2
from tests.support.raw_http2 import message

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.service.reads.views import ITEM_BYTES

MAX_REQUEST_BYTES = 3 * MIB // 2
TOO_LARGE = "etcdserver: request is too large"
SMALLEST_OPERATIONS = {
    "reads": pb.TxnRequest(success=[{"request_range": {"key": b"k"}}]).SerializeToString(),
    "deletes": pb.TxnRequest(success=[{"request_delete_range": {"key": b"k"}}]).SerializeToString(),
    "transactions": nest(b""),
}


def text(data: bytes) -> str:
    return b64encode(data).decode()


def gateway_txn(values: int) -> bytes:
    puts = [{"request_put": {"key": text(b"%d" % number)}} for number in range(2400)]
    txn = {"success": [{"request_txn": {"success": puts[start::60]}} for start in range(60)]}
    for put in puts[: values - sum(map(json.dumps(txn).count, ",{["))]:
        put["request_put"]["value"] = "eA=="
    return json.dumps(txn).encode()


def put_of_size(size_bytes: int) -> bytes:
    return pb.PutRequest(key=b"k", value=bytes(size_bytes - 7)).SerializeToString()


def full_batch(prefix: str, count: int = 1000) -> bytes:
    puts = [{"put": f"{prefix}/{number}", "value": "x" * 1520} for number in range(count)]
    return json.dumps({"operations": puts}).encode().ljust(MAX_REQUEST_BYTES)


class Requests:
    """Sends requests to `cluster.member`. A rejection must be quick, and must contain the given text."""

    def __init__(self, cluster: LimitedCluster, grpc: raw_http2.Client) -> None:
        self._cluster, self._grpc = cluster, grpc

    async def http(self, method: str, path: str, body: Any = b"", *, rejected: tuple[int, str] | None = None) -> Any:
        content, started_at = body if isinstance(body, bytes) else json.dumps(body), time.monotonic()
        response = await self._cluster.http.request(method, self._cluster.member.client_url + path, content=content)
        if rejected is None:
            return response.raise_for_status().json()
        assert (response.status_code, rejected[1] in response.text) == (rejected[0], True), response.text
        assert time.monotonic() - started_at < 3
        return None

    async def grpc(self, path: str, request: bytes, *, rejected: str = "", code: Code = Code.INVALID_ARGUMENT) -> None:
        started_at = time.monotonic()
        response = await self._grpc.complete(path, message(request))
        if rejected:
            assert (response.code, rejected in response.text) == (code, True), response.text
            assert time.monotonic() - started_at < 3
        else:
            assert response.code is Code.OK, response.text


async def check_sizes(send: Requests) -> None:
    for extra in (0, 1):
        key, value = b"k" * (1536 + extra), bytes(MAX_REQUEST_BYTES + extra)
        await send.http("PUT", f"/v1/kv/{key.decode()}", rejected=(413, "1536") if extra else None)
        await send.http("POST", "/v3/kv/put", {"key": text(key)}, rejected=(400, "1536") if extra else None)
        await send.grpc(TXN, put_txn(key), rejected="1536" * extra)
        await send.http("PUT", "/v1/kv/value", value, rejected=(413, str(MAX_REQUEST_BYTES)) if extra else None)
        put = {"key": text(b"k"), "value": text(value[7:])}
        await send.http("POST", "/v3/kv/put", put, rejected=(400, TOO_LARGE) if extra else None)
        await send.grpc(PUT, put_of_size(len(value)), rejected=TOO_LARGE * extra)
        read = pb.RangeRequest(key=b"z", range_end=b"z" * (2 * MIB + extra - 7)).SerializeToString()
        await send.grpc(RANGE, read, rejected=str(2 * MIB) * extra, code=Code.RESOURCE_EXHAUSTED)


async def check_operations(send: Requests) -> None:
    too_many = "etcdserver: too many operations in txn request"
    for compares, puts in ((128, 128), (129, 128), (128, 129)):
        is_over = max(compares, puts) > 128
        body = {
            "if": [{"key": f"absent/{number}", "version": {"eq": 0}} for number in range(compares)],
            "then": [{"put": f"txn/{number}", "value": "x" * 12_000} for number in range(puts)],
        }
        response = await send.http("POST", "/v1/txn", body, rejected=(400, "128") if is_over else None)
        assert is_over or len(response["results"]) == 128
        txn = pb.TxnRequest(compare=[{"key": b"absent/%d" % number} for number in range(compares)]).SerializeToString()
        txn += b"".join(put_txn(b"txn/%d" % number, bytes(12_000)) for number in range(puts))
        await send.grpc(TXN, txn, rejected=too_many * is_over)


async def check_returned_values(send: Requests) -> None:
    """A transaction may already have taken effect, so it omits the values beyond the limit instead of failing."""
    await send.http("PUT", "/v1/kv/third", b"x" * (MIB // 2 - 200))
    results = (await send.http("POST", "/v1/txn", {"then": [{"get": "third"}] * 128}))["results"]
    assert [len(result["item"]["value"]) for result in results[:3]] == [MIB // 2 - 200] * 3
    assert all(result["item"]["value_omitted"] and "value" not in result["item"] for result in results[3:])


async def check_nesting(send: Requests) -> None:
    body: dict[str, Any] = {}
    for _ in range(128):
        body = {"then": [{"txn": body}]}
    await send.http("POST", "/v1/txn", body)
    await send.http("POST", "/v1/txn", {"then": [{"txn": body}]}, rejected=(400, "128"))
    txn, body = put_txn(b"deep"), {"success": [{"request_put": {"key": text(b"deep")}}]}
    for _ in range(49):
        txn, body = nest(txn), {"success": [{"request_txn": body}]}
    await send.grpc(TXN, txn)
    await send.grpc(TXN, nest(txn), rejected="50 levels")
    await send.http("POST", "/v3/kv/txn", body)
    await send.http("POST", "/v3/kv/txn", {"success": [{"request_txn": body}]}, rejected=(400, "50 levels"))


async def check_json_parts(send: Requests) -> None:
    """No valid request of `/v1` reaches its limit, so only the reason for its rejection differs."""
    await send.http("POST", "/v1/txn", {"then": [{}] * 8190}, rejected=(400, "128 operations"))
    await send.http("POST", "/v1/txn", {"then": [{}] * 8191}, rejected=(400, "8192 objects and strings"))
    await send.http("POST", "/v1/batch", {"writes": [{}] * 19_998}, rejected=(400, "1000 operations"))
    await send.http("POST", "/v1/batch", {"writes": [{}] * 19_999}, rejected=(400, "20000 objects and strings"))
    await send.http("POST", "/v3/kv/txn", gateway_txn(8192))
    await send.http("POST", "/v3/kv/txn", gateway_txn(8193), rejected=(400, "more than 8192 values"))


async def check_batch_and_page(send: Requests, prefix: str) -> None:
    results = (await send.http("POST", "/v1/batch", full_batch(prefix)))["results"]
    assert [result["version"] for result in results] == [1] * 1000
    await send.http("POST", "/v1/batch", full_batch(prefix, 1001), rejected=(400, "1000"))
    await send.http("PUT", f"/v1/kv/{prefix}/last")
    page = await send.http("GET", f"/v1/kv?prefix={prefix}/&keys_only=true")
    assert (len(page["items"]), page["more"]) == (1000, True)
    await send.http("GET", f"/v1/kv?prefix={prefix}/&limit=1001", rejected=(400, "1000"))
    page = await send.http("GET", f"/v1/kv?prefix={prefix}/")
    assert abs(sum(len(item["key"]) + len(item["value"]) for item in page["items"]) - MIB) < MIB / 100
    assert len(page["items"]) + len((await send.http("GET", page["next"]))["items"]) == 1001


async def check_batch_reads(send: Requests) -> None:
    writes = [{"put": f"read/{extra}", "value": "x" * ((16 << 10) + extra)} for extra in (0, 1)]
    await send.http("POST", "/v1/batch", {"writes": writes})
    reads = [{"get": "read/1"}, *[{"get": "read/0"}] * 999]
    results = (await send.http("POST", "/v1/batch", {"reads": reads}))["results"]
    assert [result.get("omitted") for result in results] == ["too_large", *[None] * 64, *["response_full"] * 935]


@pytest.mark.limit(
    "Key",
    "Value, or a whole write request",
    "Operations in a transaction, and also comparisons",
    "Values that a `/v1` transaction returns",
    "etcd request that is neither a write nor a transaction",
    "Nested transactions",
    "Parts of a JSON body, such as objects and strings",
    "`/v1` batch",
    "Values that a `/v1` batch returns",
    "Page of a `/v1` list",
)
async def test_sizes_of_requests() -> None:
    async def check_all(prefix: str) -> None:
        send = Requests(cluster, await cluster.grpc())
        for check in (check_sizes, check_operations, check_returned_values, check_nesting, check_json_parts):
            await check(send)
        await check_batch_and_page(send, prefix)
        await check_batch_reads(send)

    async def send_largest() -> None:
        await follower.request("PUT /v1/kv/" + "k" * 1536, bytes(MAX_REQUEST_BYTES))
        await follower.request("POST /v1/batch", batch)
        await follower.request("GET /v1/kv?prefix=one/")

    async with limited_cluster() as cluster, cluster.phase("the largest requests"):
        await check_all("one")
        follower, batch = await cluster.connect(member=cluster.followers[0]), full_batch("one")
        await kill_leader_during(cluster, send_largest)
        await check_all("two")


@pytest.mark.limit("Time to process a read or a write")
async def test_a_request_ends_after_five_seconds() -> None:
    """Reads wait for a future revision. A write cannot be delayed without also delaying the quiet client."""

    async def read(http: Http) -> tuple[int, float]:
        started_at = time.monotonic()
        response = await http.request("GET /v1/kv/k?min_revision=1000000000")
        assert response.problem["retryable"]
        assert response.status != 504 or "5 s" in response.problem["detail"], response.problem
        return response.status, time.monotonic() - started_at

    async def start_reads() -> list[asyncio.Task[tuple[int, float]]]:
        connections = [await cluster.connect(member=cluster.followers[0]) for _ in range(200)]
        return [asyncio.create_task(read(http)) for http in connections]

    async with limited_cluster() as cluster, cluster.phase("200 reads that time out"):
        interrupted = await start_reads()
        await cluster.kill_leader()
        later = await asyncio.gather(*await start_reads())
        assert all(status == 504 and 5 <= seconds < 8 for status, seconds in later), later
        assert all(seconds < 8 for _, seconds in await asyncio.gather(*interrupted))


@pytest.mark.long
@pytest.mark.limit("Writes in flight", "Value, or a whole write request")
async def test_more_than_64_mib_of_the_largest_writes() -> None:
    """A burst of 96 MiB waits instead of failing, and at most 20 MiB of it are in flight.

    Admission holds each member to a part of that limit, so three members cannot reach it. The limit itself is reached
    with scaled sizes in tests/simulation/test_bursts.py.
    """

    async def put_over_http(connections: list[Http]) -> set[int]:
        for number, connection in enumerate(connections):
            connection.send(f"PUT /v1/kv/{number}", bytes(MAX_REQUEST_BYTES))
        return set(await statuses(connections))

    async def put_over_grpc() -> None:
        grpc, puts = await cluster.grpc(), [put_of_size(MAX_REQUEST_BYTES)] * 64
        assert await codes(grpc, await start_calls(grpc, PUT, puts)) == {Code.OK: 64}

    async def put_on_follower() -> None:
        await put_over_http([await cluster.connect(member=follower) for _ in range(64)])

    async with limited_cluster() as cluster:
        async with cluster.phase("64 values of 1.5 MiB over HTTP and gRPC"):
            members, in_flight = cycle(cluster.members.values()), []
            connections = [await cluster.connect(f"127.0.1.{number + 1}", next(members)) for number in range(64)]
            burst = asyncio.create_task(put_over_http(connections))
            while not burst.done():
                in_flight.append(await cluster.metric("oarlock_commands_in_flight_bytes"))
                await asyncio.sleep(0.01)
            assert burst.result() == {201}
            assert MAX_REQUEST_BYTES < max(in_flight) < 21 * MIB
            print(f"At most {max(in_flight) / MIB:.1f} MiB were in flight.")
            await put_over_grpc()
        async with cluster.phase("the same while the leader is killed"):
            follower = cluster.followers[0]
            await kill_leader_during(cluster, put_on_follower)
            await put_over_grpc()


@pytest.mark.long
@pytest.mark.limit("Nested transactions")
@pytest.mark.parametrize("kind", ["puts", *SMALLEST_OPERATIONS])
async def test_the_most_operations_in_a_transaction(kind: str) -> None:
    operations = [SMALLEST_OPERATIONS.get(kind) or put_txn(number.to_bytes(3)) for number in range(400_000)]
    count = bisect_right(range(400_000), MAX_REQUEST_BYTES, key=lambda count: len(nested_txn(operations[:count]))) - 1
    largest, too_large = message(nested_txn(operations[:count])), message(nested_txn(operations[: count + 1]))
    options = ("--request-timeout-ms", "120000")  # A busy host needs half a minute for the reads.
    async with limited_cluster(*options) as cluster, cluster.phase(f"{count:,} nested {kind}"):
        grpc, follower = await cluster.grpc(), await cluster.grpc(member=cluster.followers[0])
        assert (await grpc.complete(TXN, too_large)).text == TOO_LARGE
        await kill_leader_during(cluster, lambda: follower.complete(TXN, largest))
        response = await (await cluster.grpc()).complete(TXN, largest)
        assert response.code is Code.OK, response.text


@pytest.mark.long
@pytest.mark.limit("Sorted etcd `Range`")
async def test_a_sort_of_64_mib() -> None:
    items = {b"s%07d" % number: b"%015d" % (number * 7919 % 300_000) for number in range(300_000)}
    first = min(items)
    items[first] += bytes(64 * MIB - sum(ITEM_BYTES + len(key) + len(value) for key, value in items.items()))
    puts = [put_txn(*item) for item in items.items()]
    request = pb.RangeRequest(key=b"s", range_end=b"t", sort_target="VALUE", sort_order="ASCEND").SerializeToString()
    async with limited_cluster() as cluster:
        grpc = await cluster.grpc()
        for start in range(0, len(puts), 5000):
            assert (await grpc.complete(TXN, message(nested_txn(puts[start : start + 5000])))).code is Code.OK
        async with cluster.phase("a sort of 300,000 keys in 64 MiB"):
            grpc = await cluster.grpc(member=cluster.followers[0])
            await kill_leader_during(cluster, lambda: grpc.complete(RANGE, message(request)))
            response = await grpc.complete(RANGE, message(request))
            await grpc.complete(TXN, message(put_txn(first, items[first] + b"x")))
            rejected = await grpc.complete(RANGE, message(request))
    assert [item.value for item in pb.RangeResponse.FromString(bytes(response.body[5:])).kvs] == sorted(items.values())
    assert (rejected.code, "64 MiB" in rejected.text) == (Code.RESOURCE_EXHAUSTED, True)
