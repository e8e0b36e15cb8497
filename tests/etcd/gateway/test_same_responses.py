"""Sends the same HTTP requests to the gateways of etcd 3.7 and Oarlock, and compares the responses."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.etcd.real_etcd import RealEtcd
from tests.support.process_cluster import cluster

# In base64, the keys "a", "b" and "z" are YQ==, Yg== and eg==.
CALLS = [
    ("kv/range", '{"key":"YQ=="}'),
    ("kv/range", ""),
    ("kv/put", '{"key":"YQ==","value":"MQ==","unknown":null,"lease":null}'),
    ("kv/range", '{"key":"YQ==","unknown":[1,{}]}'),
    ("kv/put", '{"key":"YQ","value":"-_8","prevKv":true}'),
    ("kv/put", '{"key":"Yg==","value":"YWJj\\nYWJj"}'),
    ("kv/range", '{"key":"YQ==","rangeEnd":"eg==","sortOrder":"DESCEND","sort_target":3,"limit":1.0}'),
    ("kv/range", '{"key":"YQ==","range_end":"eg==","limit":"1e1","keys_only":true}'),
    ("kv/range", '{"key":"YQ==","revision":"999"}'),
    ("kv/range", '{"key":"YQ==","sort_target":9}'),
    ("lease/grant", '{"TTL":600,"ID":"9223372036854775807"}'),
    ("lease/grant", '{"TTL":600,"ID":9223372036854775807}'),
    ("lease/keepalive", '{"ID":"9223372036854775807"}\n{"ID":5}'),
    ("lease/keepalive", ""),
    ("lease/timetolive", '{"ID":5}'),
    ("kv/lease/leases", "{}"),
    ("lock/lock", '{"name":"bA==","lease":"9223372036854775807"}'),
    ("election/leader", '{"name":"ZQ=="}'),
    ("election/campaign", '{"name":"ZQ==","lease":"9223372036854775807","value":"MQ=="}'),
    ("election/leader", '{"name":"ZQ=="}'),
    ("kv/lease/revoke", '{"ID":"9223372036854775807"}'),
    ("lease/revoke", '{"ID":5}'),
    ("kv/txn", "{}"),
    (
        "kv/txn",
        '{"compare":[{"key":"eg==","target":"CREATE","createRevision":"0"}],"success":[{"requestPut":{"key":"eg=="}},'
        '{"request_txn":{"success":[{"request_range":{"key":"eg=="}}]}},{"request_delete_range":{"key":"Yg=="}}]}',
    ),
    ("kv/put", json.dumps({"key": "Yg==", "value": base64.b64encode(bytes(1_570_000)).decode()})),
    ("kv/put", json.dumps({"key": "Yg==", "value": base64.b64encode(bytes(1_580_000)).decode()})),
    ("kv/txn", '{"success":[{"request_range":{"key":"YQ==","range_end":"eg=="}}]}'),
    ("kv/txn", json.dumps({"success": [{"request_range": {"key": "Yg=="}}] * 4})),
    ("kv/deleterange", '{"key":"YQ==","range_end":"AA==","prev_kv":true}'),
    ("kv/compaction", '{"revision":3}'),
    ("kv/range", '{"key":"YQ==","revision":2}'),
    ("maintenance/alarm", "{}"),
    ("auth/authenticate", '{"name":"a","password":"b"}'),
]

INVALID_BODIES = [
    "{bad",
    "[]",
    '{"key":"*"}',
    '{"key":"YQ="}',
    '{"key":1}',
    '{"key":"YQ==","key":"YQ=="}',
    '{"key":"YQ==","limit":1.5}',
    '{"key":"YQ==","limit":""}',
    '{"key":"YQ==","limit":"9223372036854775808"}',
    '{"key":"YQ==","serializable":"true"}',
]

PROBES = [
    "/health",
    "/health?serializable=true&exclude=NOSPACE",
    "/livez",
    "/livez?verbose",
    "/livez/serializable_read",
    "/readyz",
    "/readyz?verbose&exclude=non_learner",
    "/readyz/linearizable_read?verbose",
]

Pair = tuple[httpx.AsyncClient, httpx.AsyncClient]


@pytest.fixture
async def servers(real_etcd: RealEtcd, tmp_path: Path) -> AsyncIterator[Pair]:
    async with (
        cluster(tmp_path, "a") as members,
        httpx.AsyncClient(base_url=members.members["a"].client_url, trust_env=False, timeout=30) as oarlock,
        httpx.AsyncClient(base_url=real_etcd.url, trust_env=False, timeout=30) as etcd,
    ):
        yield oarlock, etcd
        assert members.complaints() == []


def normalized(line: str) -> Any:
    """Parses a document. The IDs and the term differ between clusters, so only their types are kept. Oarlock's errors
    also have the field `error` of older etcd versions, which repeats the message."""

    def normalize(members: dict[str, Any]) -> dict[str, Any]:
        if "code" in members:
            assert members.pop("error", members["message"]) == members["message"]
        varying = members.keys() & {"cluster_id", "member_id", "raft_term"}
        return members | {name: type(members[name]) for name in varying}

    return json.loads(line, object_hook=normalize)


async def test_calls_and_probes_get_the_same_responses(servers: Pair) -> None:
    differences = []
    for number, (path, body) in enumerate(CALLS):
        responses = [await server.post(f"/v3{'beta' * (number % 2)}/{path}", content=body) for server in servers]
        ours, theirs = ((r.status_code, [normalized(line) for line in r.text.splitlines()]) for r in responses)
        if ours != theirs:
            differences.append((path, body[:200], *(response.text[:600] for response in responses)))
    assert differences == []

    for body in INVALID_BODIES:  # The messages come from different parsers.
        for server in servers:
            response = await server.post("/v3/kv/range", content=body)
            assert (response.status_code, response.json()["code"]) == (400, 3), (server.base_url, body)

    for path in PROBES:  # etcd lists its checks in random order.
        responses = [await server.get(path) for server in servers]
        ours, theirs = ((response.status_code, sorted(response.text.splitlines())) for response in responses)
        assert ours == theirs, path
    ours, theirs = [(await server.get("/version")).json() for server in servers]
    assert ours.pop("oarlock")
    assert ours.keys() == theirs.keys()  # Oarlock reports 3.6, whose snapshot format it writes.
    assert ours["etcdserver"] == "3.6.13"


async def test_a_watch_gets_the_same_documents(servers: Pair) -> None:
    request = '{"create_request":{"key":"YQ==","range_end":"eg==","prev_kv":true,"watch_id":7}}'
    writes = [
        ("put", {"key": "YQ==", "value": "MQ=="}),
        ("put", {"key": "Yg==", "value": base64.b64encode(bytes(1 << 20)).decode()}),
        ("deleterange", {"key": "YQ==", "range_end": "eg=="}),
    ]

    async def documents(server: httpx.AsyncClient) -> list[Any]:
        async with server.stream("POST", "/v3/watch", content=request) as response:
            lines = response.aiter_lines()
            found = [normalized(await anext(lines))]
            for path, body in writes:
                (await server.post(f"/v3/kv/{path}", json=body)).raise_for_status()
                found.append(normalized(await anext(lines)))
            return found

    ours, theirs = await asyncio.gather(*map(documents, servers))
    assert ours == theirs
