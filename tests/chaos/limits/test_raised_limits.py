"""Sends the requests that --max-request-bytes and --max-txn-ops allow, and requests that are slightly larger."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from base64 import b64decode, b64encode
from pathlib import Path
from random import Random

import pytest
from tests.chaos.limits.clients import PUT, RANGE, TXN, codes, error_of, nest, put_txn, start_calls
from tests.chaos.limits.support import MIB, observed
from tests.support.process_cluster import OARLOCK, MemberProcess, cluster
from tests.support.raw_http2 import connect, message
from tests.support.waiting import async_wait_until

from oarlock.api.rpc import Code
from oarlock.cluster.versions import LARGE_REQUESTS_SINCE, RANGES_SINCE
from oarlock.etcd_messages import etcdserverpb as pb

OPERATIONS = 16_384
# On a busy host, writing 16 MiB to the log can take longer than the default timeouts.
PATIENT = ("--request-timeout-ms=120000", "--election-timeout-ms=5000")
RAISED = (f"--max-request-bytes={16 * MIB}", f"--max-txn-ops={OPERATIONS}", *PATIENT)
VALUE = Random(0).randbytes(10 * MIB)
WATCH = "/etcdserverpb.Watch/Watch"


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
async def test_large_requests_wait_for_the_cluster_version(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a", options=(*RAISED, "--hold-cluster-version")) as members:
        member, value = members.members["a"], bytes(2 * MIB)
        requests = [
            ("PUT", "/v1/kv/k", value),
            ("POST", "/v1/txn", json.dumps(v1_txn(129))),
            ("POST", "/v3/kv/put", json.dumps({"key": "aw==", "value": text(value)})),
            ("POST", "/v3/kv/txn", json.dumps({"success": [{"request_put": {"key": "aw==", "value": text(value)}}]})),
        ]
        assert (await members.status("a"))["cluster_version"] == RANGES_SINCE
        for method, path, body in requests:
            response = await members.http.request(method, member.client_url + path, content=body)
            assert (response.status_code, "needs cluster version 5" in response.text) == (503, True), path
        member.stop()
        member.options = list(RAISED)
        member.start()

        async def is_raised() -> bool:
            return (await members.answering("a"))["cluster_version"] >= LARGE_REQUESTS_SINCE

        await async_wait_until(is_raised, seconds=60)
        for method, path, body in requests:
            (await members.http.request(method, member.client_url + path, content=body)).raise_for_status()
        await oarlock(member, "put", "k", stdin=value)


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_the_largest_transactions(tmp_path: Path) -> None:
    keys, value = [b"%05d" % number for number in range(OPERATIONS)], VALUE[:900]
    async with observed(tmp_path, *RAISED) as members:
        http, grpc = await members.http(), await members.grpc()
        await http.request("GET /v1/kv/k")  # A connection without any request would be closed.
        async with members.phase("16,384 comparisons, puts and deletions over gRPC"):
            rest = pb.TxnRequest(
                compare=[{"key": key} for key in keys],
                failure=[{"request_delete_range": {"key": key, "prev_kv": True}} for key in keys],
            )
            txn = rest.SerializeToString() + b"".join(put_txn(key, value) for key in keys)
            for succeeded in (True, False):
                response = pb.TxnResponse.FromString(bytes((await grpc.complete(TXN, message(txn))).body[5:]))
                assert (response.succeeded, len(response.responses)) == (succeeded, OPERATIONS)
            assert "too many operations" in (await grpc.complete(TXN, message(txn + put_txn(b"x")))).text
        async with members.phase("16,384 comparisons and puts in /v1"):
            body = v1_txn(OPERATIONS, "x" * 900) | {"if": [{"key": text(key), "version": {"eq": 0}} for key in keys]}
            assert len(json.loads((await http.request("POST /v1/txn", body)).body)["results"]) == OPERATIONS
            assert error_of(await http.request("POST /v1/txn", v1_txn(OPERATIONS + 1))) == (400, "invalid_argument")
        async with members.phase("16,384 comparisons and puts in the gateway"):
            body = {
                "compare": [{"key": text(key), "target": "MOD", "mod_revision": 0} for key in keys],
                "success": [{"request_put": {"key": text(key), "value": text(value)}} for key in keys],
            }
            reply = await members.processes.http.post(f"{members.member.client_url}/v3/kv/txn", json=body, timeout=120)
            assert len(reply.json()["responses"]) == OPERATIONS
        async with members.phase("16 MiB of empty operations"):
            assert "at most 65536" in (await grpc.complete(TXN, message(nest(b"") * 4 * MIB))).text


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_the_largest_values(tmp_path: Path) -> None:
    value = (2 * VALUE)[: 16 * MIB - 8]
    async with observed(tmp_path, *RAISED) as members:
        grpc, http, url = await members.grpc(), members.processes.http, members.member.client_url
        http.timeout = 120
        async with members.phase("16 MiB in each API"):
            assert (await grpc.complete(PUT, message(put(b"k", value)))).code is Code.OK
            assert "too large" in (await grpc.complete(PUT, message(put(b"kk", value)))).text
            (await http.post(f"{url}/v3/kv/put", json={"key": "aw==", "value": text(value)})).raise_for_status()
            revision = (await http.put(f"{url}/v1/kv/k", content=value)).json()["revision"]
            read = await http.post(f"{url}/v3/kv/range", json={"key": "aw=="})
            assert b64decode(read.json()["kvs"][0]["value"]) == value
        watch = pb.WatchRequest(create_request={"key": b"k", "start_revision": revision, "prev_kv": True})
        async with members.phase("a watch and an undo of 16 MiB"):
            watcher = await members.grpc()
            events = await watcher.call(WATCH, message(watch.SerializeToString()), end=False)
            await watcher.until(lambda: len(events.body) > 2 * len(value) + 64)
            assert value in events.body
            (await http.delete(f"{url}/v1/kv/k")).raise_for_status()
            await oarlock(members.member, "undo", "k", "--revision", str(revision), "--yes")
            assert await oarlock(members.member, "get", "k") == value


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_memory_of_many_calls_with_the_largest_values(tmp_path: Path) -> None:
    value, watch = bytes(16 * MIB - 8), pb.WatchRequest(create_request={"key": b"k", "start_revision": 1})
    async with observed(tmp_path, *RAISED) as members:
        grpc = await members.grpc()
        assert (await grpc.complete(PUT, message(put(b"k", value)))).code is Code.OK
        for name, path, request in (
            ("gets", RANGE, pb.RangeRequest(key=b"k")),
            ("lists", RANGE, pb.RangeRequest(key=b"k", range_end=b"l")),
            ("watches", WATCH, watch),
        ):
            async with members.phase(f"100 unread {name} of 16 MiB"), connect(members.member.ports[0], 1024) as slow:
                for _ in range(100):
                    await slow.call(path, message(request.SerializeToString()), end=path != WATCH)
                await asyncio.sleep(10)  # The member's memory is sampled meanwhile.
        async with members.phase("8 concurrent puts of 16 MiB"):
            results = await codes(grpc, await start_calls(grpc, PUT, [put(b"many", value[8:])] * 8))
            assert {Code.OK} <= results.keys() <= {Code.OK, Code.RESOURCE_EXHAUSTED}
