"""Checks the JSON gateway and etcd's health endpoints on real members. tests/etcd compares them with etcd."""

import asyncio
import base64
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.support.process_cluster import ProcessCluster, cluster


def client_of(members: ProcessCluster, name: str) -> httpx.AsyncClient:
    return httpx.AsyncClient(base_url=members.members[name].client_url, trust_env=False, timeout=60)


@pytest.mark.long
async def test_health_and_readiness_need_a_quorum_but_liveness_does_not(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a", "b") as members, client_of(members, "a") as client:
        assert (await client.get("/health")).json() == {"health": "true", "reason": ""}
        assert (await client.head("/readyz")).status_code == 200
        assert (await client.post("/health")).status_code == 405
        members.members["b"].kill()
        health, ready = await asyncio.gather(client.get("/health"), client.get("/readyz"))
        assert (health.status_code, health.json()["health"]) == (503, "false")
        assert (ready.status_code, "[-]linearizable_read failed" in ready.text) == (503, True)
        for path in ("/livez", "/health?serializable=true", "/readyz?exclude=linearizable_read", "/version"):
            assert (await client.get(path)).status_code == 200, path
        assert members.complaints() == []


async def test_a_member_without_a_cluster_is_alive_but_not_ready(tmp_path: Path) -> None:
    members = ProcessCluster(tmp_path)
    try:
        members.add("a")
        await members.answering("a")
        async with client_of(members, "a") as client:
            expected = {"/livez": 200, "/readyz": 503, "/health": 503, "/health?serializable=true": 503}
            assert {path: (await client.get(path)).status_code for path in expected} == expected
            assert (await client.post("/v3/lease/grant", json={"TTL": 5})).status_code == 503
        assert members.complaints() == []
    finally:
        await members.close()


async def test_calls_need_a_token_but_probes_do_not(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a") as members, client_of(members, "a") as client:
        enabled = await members.http.post(f"{members.members['a'].peer_url}/admin/access", json={"enabled": True})
        token = enabled.json()["token"]
        for headers, status in (
            ({}, 400),
            ({"authorization": "wrong"}, 401),
            ({"authorization": token}, 200),
            ({"authorization": f"Bearer {token}"}, 200),
            ({"grpc-metadata-token": token}, 200),
        ):
            for path in ("/v3/lease/timetolive", "/v3/lease/keepalive"):
                assert (await client.post(path, json={"ID": 1}, headers=headers)).status_code == status, (path, headers)
        for path in ("/version", "/health", "/livez", "/readyz"):
            assert (await client.get(path)).status_code == 200, path


async def test_a_huge_range_and_a_deep_transaction_are_returned_completely(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a") as members, client_of(members, "a") as client:
        values = [bytes([number]) * (1 << 20) for number in range(12)]
        for number, value in enumerate(values):
            (await client.put(f"/v1/kv/a{number:02}", content=value)).raise_for_status()
        request: dict[str, Any] = {"key": "YQ==", "range_end": "Yg=="}
        response = (await client.post("/v3/kv/range", json=request)).json()
        assert [base64.b64decode(item["value"]) for item in response["kvs"]] == values
        assert (response["count"], response["header"]["revision"]) == ("12", "12")

        request = {"success": [{"request_range": request}]}
        for _ in range(49):
            request = {"success": [{"request_txn": request}]}
        nested = (await client.post("/v3/kv/txn", json=request)).raise_for_status().json()
        for _ in range(49):
            nested = nested["responses"][0]["response_txn"]
        assert nested["responses"][0]["response_range"]["kvs"] == response["kvs"]
        too_deep = await client.post("/v3/kv/txn", json={"success": [{"request_txn": request}]})
        assert (too_deep.status_code, "levels of nested messages" in too_deep.text) == (400, True)
        assert members.complaints() == []
