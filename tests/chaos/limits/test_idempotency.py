"""Fills the table of idempotency records."""

import json
from pathlib import Path

import pytest
from tests.chaos.limits import limited_cluster as harness
from tests.chaos.limits.clients import error_of, statuses
from tests.chaos.limits.limited_cluster import limited_cluster

from oarlock.client import AsyncClient
from oarlock.service.kv.batches import _key_within_batch

RECORDS = 4_194_304


@pytest.mark.limit("Idempotency keys")
async def test_longest_idempotency_key() -> None:
    async with limited_cluster() as cluster, cluster.phase("an idempotency key of 255 characters"):
        http, header = await cluster.connect(), f"Idempotency-Key: {'k' * 255}"
        rejected = await http.request("PUT /v1/kv/k", b"", header + "k")
        assert (rejected.status, "255" in rejected.problem["detail"]) == (400, True)
        first = await http.request("PUT /v1/kv/k", b"", header)
        await cluster.kill_leader()
        retry = await (await cluster.connect()).request("PUT /v1/kv/k", b"", header)
        assert (retry.status, retry.body) == (201, first.body)


@pytest.mark.long
@pytest.mark.timeout(2400)
@pytest.mark.limit("Idempotency keys")
async def test_4194304_idempotency_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """A small host cannot fill the table in five minutes, not even with batches, so these records last longer.

    Each write of a batch has its own record only if one of them already has such a record, as after an upgrade.
    """
    monkeypatch.setattr(harness, "LOOP_TIMER", Path(__file__).with_name("lasting_records.py"))
    batch = json.dumps({"operations": [{"delete": "k"}] * 512}).encode()
    async with limited_cluster() as cluster:
        urls = [member.client_url for member in cluster.members.values()]
        async with AsyncClient(urls) as client, client.lease(ttl=60), client.lock("job", ttl=60):
            async with cluster.phase("4,194,304 idempotency records"):
                connections = [await cluster.connect() for _ in range(4)]
                for start in range(0, RECORDS // 512, 4):
                    for number, connection in enumerate(connections, start):
                        connection.send("DELETE /v1/kv/k", b"", f"Idempotency-Key: {_key_within_batch(str(number), 0)}")
                    assert await statuses(connections) == {404: 4}
                    for number, connection in enumerate(connections, start):
                        connection.send("POST /v1/batch", batch, f"Idempotency-Key: {number}")
                    assert await statuses(connections) == {200: 4}
            size_bytes = (await cluster.status(cluster.member.name))["state_bytes"]
            print(f"The state file has {size_bytes // RECORDS} bytes for each record.")
            async with cluster.phase("the leader is killed"):
                await cluster.kill_leader()
            assert await cluster.metric("oarlock_idempotency_records") == RECORDS
            http = await cluster.connect()
            rejected = await http.request("PUT /v1/kv/k", b"", "Idempotency-Key: new")
            assert error_of(rejected) == (429, "idempotency_full")
            assert (await http.request("PUT /v1/kv/k")).status == 201
            retried = json.loads((await http.request("POST /v1/batch", batch, "Idempotency-Key: 0")).body)
            assert {result["deleted"] for result in retried["results"]} == {0}
        assert await cluster.metric("oarlock_idempotency_records") == RECORDS + 2  # The client has released both.
        assert (await http.request("POST /v1/locks/job", {"ttl_seconds": 1})).status == 201
