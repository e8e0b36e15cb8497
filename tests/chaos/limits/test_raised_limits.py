"""Sends the requests that --max-request-bytes and --max-txn-ops allow, and requests that are slightly larger."""

import asyncio
import json
import os
import subprocess
from base64 import b64decode, b64encode
from pathlib import Path
from random import Random

import pytest
from tests.chaos.limits.clients import PUT, RANGE, TXN, WATCH, codes, error_of, nest, put_txn, start_calls
from tests.chaos.limits.limited_cluster import MIB, limited_cluster
from tests.chaos.limits.steady_load import kill_leader_during
from tests.support.process_cluster import OARLOCK, MemberProcess, cluster
from tests.support.raw_http2 import connect, message

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb

OPERATIONS = 16_384
# On a busy host, writing 16 MiB to the log can take longer than the default timeouts.
PATIENT = ("--request-timeout-ms=120000", "--election-timeout-ms=5000")
RAISED = (f"--max-request-bytes={16 * MIB}", f"--max-txn-ops={OPERATIONS}", *PATIENT)
MEMORY_BYTES = 3 * 128 * MIB  # This limit gives the budget of 128 MiB that the manual states for both maximums.
VALUE = Random(0).randbytes(10 * MIB)


def v1_txn(count: int, value: str = "") -> dict[str, object]:
    return {"then": [{"put": f"v1/{number}", "value": value} for number in range(count)]}


def put(key: bytes, value: bytes) -> bytes:
    return pb.PutRequest(key=key, value=value).SerializeToString()


def text(data: bytes) -> str:
    return b64encode(data).decode()


async def oarlock(member: MemberProcess, *arguments: str, stdin: bytes = b"") -> bytes:
    command, variables = [*OARLOCK, *arguments], {**os.environ, "OARLOCK_ENDPOINTS": member.client_url}
    done = await asyncio.to_thread(subprocess.run, command, input=stdin, capture_output=True, env=variables)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_members_with_default_limits_replicate_what_a_follower_admits(tmp_path: Path) -> None:
    async with cluster(tmp_path, *"abc", options=PATIENT) as members:
        http, leader = members.http, members.members[await members.leader()]
        follower, absent = (member for member in members.members.values() if member is not leader)
        http.timeout = 120
        follower.stop()
        follower.options = [*follower.options, *RAISED]
        follower.start()
        await members.participating(follower.name)
        await members.ready(follower.name)
        absent.kill()

        async def transact() -> dict[str, object]:
            url, headers = f"{follower.client_url}/v1/txn", {"Idempotency-Key": "once"}
            return (await http.post(url, json=v1_txn(OPERATIONS), headers=headers)).raise_for_status().json()

        assert (await http.put(f"{leader.client_url}/v1/kv/large", content=bytes(2 * MIB))).status_code == 413
        assert (await http.post(f"{leader.client_url}/v1/txn", json=v1_txn(129))).status_code == 400
        (await http.put(f"{follower.client_url}/v1/kv/large", content=VALUE)).raise_for_status()
        first = await transact()
        assert first["results"] == [{"put": f"v1/{number}", "version": 1} for number in range(OPERATIONS)]
        async with connect(follower.ports[0]) as grpc:
            grpc.patience_seconds = 120
            txn = b"".join(put_txn(b"grpc/%d" % number, VALUE[:640]) for number in range(OPERATIONS))
            response = await grpc.complete(TXN, message(txn))
            assert len(pb.TxnResponse.FromString(bytes(response.body[5:])).responses) == OPERATIONS, response.text
        for member in members.members.values():
            member.kill()
        for member in members.members.values():
            member.start()
        await members.participating(*"abc")
        await members.ready(*"abc", seconds=120)
        assert await transact() == first
        hashes = set()
        for member in members.members.values():
            assert (await http.get(f"{member.client_url}/v1/kv/large")).content == VALUE
            hashes.add((await http.post(f"{member.client_url}/v3/maintenance/hashkv")).json()["hash"])
        assert (await http.get(f"{absent.client_url}/v1/kv/grpc/{OPERATIONS - 1}")).content == VALUE[:640]
        assert (len(hashes), members.complaints()) == (1, [])


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.limit(
    "Operations in a transaction, and also comparisons",
    "Operations and comparisons in all branches and levels of an etcd transaction above 1.5 MiB",
    "Parts of a JSON body, such as objects and strings",
)
async def test_the_largest_transactions() -> None:
    keys, value = [b"%05d" % number for number in range(OPERATIONS)], VALUE[:900]
    async with limited_cluster(*RAISED, memory_bytes=MEMORY_BYTES) as cluster:
        grpc, url = await cluster.grpc(), cluster.member.client_url
        cluster.http.timeout = 120
        async with cluster.phase("16,384 comparisons, puts and deletions over gRPC"):
            rest = pb.TxnRequest(
                compare=[{"key": key} for key in keys],
                failure=[{"request_delete_range": {"key": key, "prev_kv": True}} for key in keys],
            )
            txn = rest.SerializeToString() + b"".join(put_txn(key, value) for key in keys)
            for succeeded in (True, False):
                response = pb.TxnResponse.FromString(bytes((await grpc.complete(TXN, message(txn))).body[5:]))
                assert (response.succeeded, len(response.responses)) == (succeeded, OPERATIONS)
            assert "too many operations" in (await grpc.complete(TXN, message(txn + put_txn(b"x")))).text
        async with cluster.phase("16,384 comparisons and puts in /v1"):
            http = await cluster.connect()
            body = v1_txn(OPERATIONS, "x" * 900) | {"if": [{"key": text(key), "version": {"eq": 0}} for key in keys]}
            assert len(json.loads((await http.request("POST /v1/txn", body)).body)["results"]) == OPERATIONS
            rejected = await http.request("POST /v1/txn", v1_txn(OPERATIONS + 1))
            assert (error_of(rejected), "16384" in rejected.problem["detail"]) == ((400, "invalid_argument"), True)
            for parts in (20 * OPERATIONS, 20 * OPERATIONS + 1):  # No valid transaction has this many parts.
                problem = (await http.request("POST /v1/txn", {"then": [{}] * (parts - 2)})).problem
                assert (problem["status"], "327680 objects" in problem["detail"]) == (400, parts > 20 * OPERATIONS)
        async with cluster.phase("16,384 comparisons and puts in the gateway"):
            body = {
                "compare": [{"key": text(key), "target": "MOD", "mod_revision": 0} for key in keys],
                "success": [{"request_put": {"key": text(key), "value": text(value)}} for key in keys],
            }
            assert len((await cluster.http.post(f"{url}/v3/kv/txn", json=body)).json()["responses"]) == OPERATIONS
        async with cluster.phase("65,536 operations in all levels"):
            groups = (range(start, start + 8191) for start in range(0, 8 * 8191, 8191))
            txn = b"".join(nest(b"".join(put_txn(b"n%d" % number, value[:20]) for number in group)) for group in groups)
            for oversized in (txn + put_txn(b"x"), nest(b"") * 4 * MIB):
                assert "at most 65536" in (await grpc.complete(TXN, message(oversized))).text
            grpc = await cluster.grpc(member=cluster.followers[0])
            await kill_leader_during(cluster, lambda: grpc.complete(TXN, message(txn)))
            assert (await grpc.complete(TXN, message(txn))).code is Code.OK


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.limit("Value, or a whole write request", "etcd request that is neither a write nor a transaction")
async def test_the_largest_values() -> None:
    value = (2 * VALUE)[: 16 * MIB - 8]
    async with limited_cluster(*RAISED, memory_bytes=MEMORY_BYTES) as cluster:
        grpc, http, url = await cluster.grpc(), cluster.http, cluster.member.client_url
        http.timeout = 120
        async with cluster.phase("16 MiB in each API"):
            assert (await grpc.complete(PUT, message(put(b"k", value)))).code is Code.OK
            assert "too large" in (await grpc.complete(PUT, message(put(b"kk", value)))).text
            assert str(16 * MIB) in (await http.put(f"{url}/v1/kv/k", content=bytes(16 * MIB + 1))).text
            for extra in (0, 1):  # The limit of other requests does not rise.
                end = b"z" * (2 * MIB + extra - 7)
                request = pb.RangeRequest(key=b"z", range_end=end).SerializeToString()
                response = await grpc.complete(RANGE, message(request))
                assert "too large" in response.text if extra else response.code is Code.OK
                read = await http.post(f"{url}/v3/kv/range", json={"key": text(b"z"), "range_end": text(end)})
                assert "too large" in read.text if extra else read.is_success
            (await http.post(f"{url}/v3/kv/put", json={"key": "aw==", "value": text(value)})).raise_for_status()
            revision = (await http.put(f"{url}/v1/kv/k", content=value)).json()["revision"]
            read = await http.post(f"{url}/v3/kv/range", json={"key": "aw=="})
            assert b64decode(read.json()["kvs"][0]["value"]) == value
        watch = pb.WatchRequest(create_request={"key": b"k", "start_revision": revision, "prev_kv": True})
        async with cluster.phase("a watch and an undo of 16 MiB"):
            watcher = await cluster.grpc()
            events = await watcher.call(WATCH, message(watch.SerializeToString()), end=False)
            await watcher.until(lambda: len(events.body) > 2 * len(value) + 64)
            assert value in events.body
            watcher.socket.close()
            (await http.delete(f"{url}/v1/kv/k")).raise_for_status()
            await oarlock(cluster.member, "undo", "k", "--revision", str(revision), "--yes")
            assert await oarlock(cluster.member, "get", "k") == value
        async with cluster.phase("16 MiB while the leader is killed"):
            grpc = await cluster.grpc(member=cluster.followers[0])
            await kill_leader_during(cluster, lambda: grpc.complete(PUT, message(put(b"k", value))))
            assert (await grpc.complete(PUT, message(put(b"k", value)))).code is Code.OK


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.limit("Value, or a whole write request", "Memory for requests and responses")
async def test_memory_of_many_calls_with_the_largest_values() -> None:
    value, watch = bytes(16 * MIB - 8), pb.WatchRequest(create_request={"key": b"k", "start_revision": 1})
    async with limited_cluster(*RAISED, memory_bytes=MEMORY_BYTES) as cluster:
        grpc = await cluster.grpc()
        assert (await grpc.complete(PUT, message(put(b"k", value)))).code is Code.OK
        for name, path, request in (
            ("gets", RANGE, pb.RangeRequest(key=b"k")),
            ("lists", RANGE, pb.RangeRequest(key=b"k", range_end=b"l")),
            ("watches", WATCH, watch),
        ):
            async with cluster.phase(f"100 unread {name} of 16 MiB"), connect(cluster.member.ports[0], 1024) as slow:
                for _ in range(100):
                    await slow.call(path, message(request.SerializeToString()), end=path != WATCH)
                await asyncio.sleep(5)  # The member's memory is sampled meanwhile.

        async def put_eight() -> set[Code | None]:
            return set(await codes(grpc, await start_calls(grpc, PUT, [put(b"many", value[8:])] * 8)))

        async with cluster.phase("8 concurrent puts of 16 MiB"):
            grpc = await cluster.grpc(member=cluster.followers[0])
            await kill_leader_during(cluster, put_eight)
            assert {Code.OK} <= await put_eight() <= {Code.OK, Code.RESOURCE_EXHAUSTED}
