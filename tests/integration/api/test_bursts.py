"""Sends bursts that exceed a real member's memory budget, directly and through proxies. Rule 53 (fair sharing)."""

import asyncio
import base64
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import grpc
import httpx
import pytest
from tests.integration.support.proxies import PROXIES, command_for, listening
from tests.support.etcd_client import EtcdClient
from tests.support.process_cluster import MemberProcess, ProcessCluster, free_ports, pause, resume
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

VALUE = bytes(500_000)
CONFIGURATIONS = {
    "haproxy": "listen store\n mode http\n bind FRONT proto h2\n option abortonclose\n server a MEMBER proto h2\n",
    "nginx": "upstream store { server MEMBER; keepalive 32; }"
    " server { listen FRONT http2; client_max_body_size 0; location / { grpc_pass grpc://store; } }",
}


class Store(NamedTuple):
    member: MemberProcess
    noisy_token: str
    quiet_token: str


@pytest.fixture(scope="module")
def store(tmp_path_factory) -> Iterator[Store]:
    async def start() -> Store:
        await cluster.begin("a")
        member = cluster.members["a"]
        token = (await cluster.http.post(f"{member.peer_url}/admin/access", json={"enabled": True})).json()["token"]
        body, headers = {"name": "quiet", "write": ["quiet"]}, {"authorization": f"Bearer {token}"}
        quiet = await cluster.http.post(f"{member.client_url}/v1/tokens", json=body, headers=headers)
        with EtcdClient(member.client_url, token) as client:
            wait_until(lambda: client.call("Put", key=b"ready"), ignore=(grpc.RpcError,))
        return Store(member, token, quiet.raise_for_status().json()["token"])

    with asyncio.Runner() as runner:
        cluster = ProcessCluster(tmp_path_factory.mktemp("bursts"), ["--request-memory-mib=64"])
        try:
            yield runner.run(start())
            assert cluster.complaints() == []
        finally:
            runner.run(cluster.close())


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.etcd_client.TIMEOUT_SECONDS", 100)


@pytest.mark.parametrize("kind", PROXIES)
def test_a_burst_behind_a_proxy_blocks_nobody(kind: str, store: Store, tmp_path: Path) -> None:
    (port,), member, key = free_ports(1), store.member, kind.encode()
    front = f"127.0.0.1:{port}"
    config = CONFIGURATIONS[kind].replace("FRONT", front).replace("MEMBER", f"127.0.0.1:{member.ports[0]}")
    with (
        listening(command_for(kind, tmp_path, config), tmp_path, port),
        EtcdClient(front, store.noisy_token) as noisy,
        EtcdClient(front, store.quiet_token) as quiet,
    ):
        lease, keepalives = noisy.call("LeaseGrant", TTL=10).ID, noisy.stream("LeaseKeepAlive")
        quiet.call("Put", key=b"quiet")
        pause(member)  # The burst then arrives at once, however slow the client is.
        puts = [noisy.start("Put", key=key, value=VALUE) for _ in range(95)]
        resume(member)
        others = []
        while not others or not all(put.done() for put in puts):
            if not others and any(put.done() for put in puts):
                others = [quiet.start("Put", key=b"quiet", value=bytes(size)) for size in (10, 30_000)]
            keepalives.send(ID=lease)
            assert keepalives.receive().TTL > 0
            time.sleep(0.01)
        applied = [put.result().header.revision for put in puts if not put.exception()]
        errors = {(put.code().name, put.details()) for put in puts if put.exception()}
        assert errors <= ({("RESOURCE_EXHAUSTED", "etcdserver: too many requests")} if kind == "haproxy" else set())
        assert noisy.call("Range", key=key).kvs[0].version == len(applied) >= 40
        small, large = (put.result().header.revision for put in others)
        assert large - small < 40


@pytest.mark.ci_cases("v1")
@pytest.mark.parametrize("api", ["grpc", "gateway", "v1"])
def test_a_direct_burst_succeeds_completely(api: str, store: Store) -> None:
    url, token = store.member.client_url, store.noisy_token
    if api == "grpc":
        with EtcdClient(url, token) as client:
            puts = [client.start("Put", key=b"key", value=bytes(1 << 20)) for _ in range(200)]
            assert {put.code().name for put in puts} == {"OK"}
        return
    method, path, body = "PUT", "/v1/kv/key", VALUE
    if api == "gateway":
        method, path, body = "POST", "/v3/kv/put", json.dumps({"key": "a2V5", "value": base64.b64encode(body).decode()})
    headers = {"authorization": f"Bearer {token}", "connection": "close"}
    with httpx.Client(headers=headers, timeout=100, trust_env=False) as http, ThreadPoolExecutor(80) as pool:
        statuses = set(pool.map(lambda _: http.request(method, url + path, content=body).status_code, range(80)))
    assert statuses <= {200, 201}
