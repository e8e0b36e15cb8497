"""Fills the tables of leases, tokens and idempotency records."""

from __future__ import annotations

import asyncio
import json
import time
from pathlib import Path

import pytest
from tests.chaos.limits.clients import KEEPALIVE, TXN, Http, codes, disconnect, error_of, start_calls, statuses
from tests.chaos.limits.support import ObservedCluster, observed
from tests.support.raw_http2 import message

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv.leases.lessor import CHECKPOINT_SECONDS

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

LEASES = range(1, 100_001)
GRANT = "/etcdserverpb.Lease/LeaseGrant"


async def grant_all_leases(members: ObservedCluster, ttl_seconds: int) -> None:
    async with members.phase("100,000 leases are granted and listed"):
        grpc = await members.grpc()
        grants = [pb.LeaseGrantRequest(ID=lease, TTL=ttl_seconds).SerializeToString() for lease in (0, *LEASES)]
        for start in LEASES[::2000]:
            assert await codes(grpc, await start_calls(grpc, GRANT, grants[start : start + 2000])) == {Code.OK: 2000}
        assert (await grpc.complete(GRANT, message(grants[0]))).code is Code.RESOURCE_EXHAUSTED
        http = await members.http()
        assert error_of(await http.request("POST /v1/leases", {"ttl_seconds": 60})) == (429, "too_many_leases")
        listed = await grpc.complete("/etcdserverpb.Lease/LeaseLeases", message(b""))
        assert len(pb.LeaseLeasesResponse.FromString(bytes(listed.body[5:])).leases) == len(LEASES)


async def test_100000_leases_expire_together_after_a_leader_change(tmp_path: Path) -> None:
    async with observed(tmp_path, size=3) as members:
        await grant_all_leases(members, 60)
        async with members.phase("a new leader restarts every TTL", available=False):
            members.member.kill()
            killed_at = time.monotonic()
            members.member = members.processes.members[await members.processes.leader()]
        async with members.phase("each lease gets a key"):
            grpc = await members.grpc()
            for start in LEASES[::100]:
                puts = [{"request_put": {"key": b"l/%d" % n, "lease": n}} for n in range(start, start + 100)]
                txn = pb.TxnRequest(success=puts).SerializeToString()
                assert (await grpc.complete(TXN, message(txn))).code is Code.OK
        await asyncio.sleep(killed_at + 59 - time.monotonic())
        assert await members.metric("oarlock_leases") == len(LEASES)
        async with members.phase("100,000 leases expire"):
            await members.until("oarlock_leases", 0, seconds=90)
        counted = await (await members.http()).request("GET /v1/kv?prefix=l/&count_only=true")
        assert json.loads(counted.body)["count"] == 0


async def test_100000_checkpointed_leases_are_renewed_together(tmp_path: Path) -> None:
    """Each of these keepalives has to wait until the checkpoint of its lease has been cleared."""
    requests = [message(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()) for lease in LEASES]
    async with observed(tmp_path) as members:
        checkpointed_at = time.monotonic() + CHECKPOINT_SECONDS + 12  # A round of checkpoints takes 100 ticks.
        await grant_all_leases(members, 3600)
        async with members.phase("100,000 leases are checkpointed"):
            await asyncio.sleep(checkpointed_at - time.monotonic())
        async with members.phase("100,000 leases are renewed on 16 streams"):
            grpc = await members.grpc()
            streams = [await grpc.call(KEEPALIVE, b"".join(requests[start::16])) for start in range(16)]
            assert await codes(grpc, streams) == {Code.OK: 16}
        full_ttl = pb.LeaseKeepAliveResponse(TTL=3600).SerializeToString()
        assert sum(stream.body.count(full_ttl) for stream in streams) >= len(LEASES)


async def test_10000_tokens_that_expire_together(tmp_path: Path) -> None:
    async with observed(tmp_path) as members:
        admin, url = members.processes.http, f"{members.member.peer_url}/admin/tokens"
        authorization, expires_at = f"Authorization: Bearer {members.processes.token}", time.monotonic() + 120
        async with members.phase("10,000 tokens are issued"):
            port = members.member.ports[1]
            connections = [Http(*await asyncio.open_connection("127.0.0.1", port)) for _ in range(50)]
            for start in range(0, 10_000, 50):
                for number, connection in enumerate(connections, start):
                    token = {
                        "name": f"t{number}",
                        "write": [f"{number}/"],
                        "ttl_seconds": expires_at - time.monotonic(),
                    }
                    connection.send("POST /admin/tokens", token, authorization, "Content-Type: application/json")
                assert await statuses(connections) == {201: 50}
            disconnect(connections)
            rejected = await admin.post(url, json={"name": "next"})
            assert (rejected.status_code, rejected.json()["code"]) == (429, "too_many_tokens")
        async with members.phase("10,000 tokens are listed"):
            assert len((await admin.get(url)).json()["tokens"]) == 10_000
        await asyncio.sleep(expires_at + 5 - time.monotonic())
        async with members.phase("10,000 expired tokens are deleted"):
            assert (await admin.post(url, json={"name": "next"})).status_code == 201
            assert [token["name"] for token in (await admin.get(url)).json()["tokens"]] == ["next"]


async def test_1048576_idempotency_records(tmp_path: Path) -> None:
    """Each write of a batch has its own record. The table must be full before the first record expires."""
    batch = json.dumps({"operations": [{"delete": "k"}] * 512}).encode()
    async with observed(tmp_path) as members, members.phase("1,048,576 idempotency records"):
        connections = [await members.http() for _ in range(4)]
        for start in range(0, 2048, 4):
            for number, connection in enumerate(connections, start):
                connection.send("POST /v1/batch", batch, f"Idempotency-Key: {number}")
            assert await statuses(connections) == {200: 4}
        assert await members.metric("oarlock_idempotency_records") == 1_048_576
        http = connections[0]
        assert error_of(await http.request("PUT /v1/kv/k", b"", "Idempotency-Key: new")) == (429, "idempotency_full")
        assert (await http.request("PUT /v1/kv/k")).status == 201
        retried = json.loads((await http.request("POST /v1/batch", batch, "Idempotency-Key: 0")).body)
        assert {result["deleted"] for result in retried["results"]} == {0}
