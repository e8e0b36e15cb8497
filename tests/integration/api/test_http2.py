"""Tests the HTTP APIs of real members over HTTP/2 (rule 43, client lifecycle)."""

import asyncio
import contextlib
import json
import socket

import pytest
from tests.integration.support.served_cluster import eventually, served_pair
from tests.support.client_certificates import certifying_member
from tests.support.curl import Curl
from tests.support.raw_http2 import MAX_WINDOW, Client, connect

from oarlock.api.transport.http2.http_response import MAX_QUEUED_BYTES
from oarlock.runtime.lifecycle.client_lifecycle import Phase


@contextlib.contextmanager
def hasty_client(port: int):
    """Like a browser, this client does not wait for the member's settings."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.setblocking(False)
        yield Client(connection, MAX_WINDOW)


async def test_status_is_available_while_grpc_connections_are_not(tmp_path, monkeypatch) -> None:
    async with served_pair(tmp_path) as (_, member):
        for phase in (Phase.LOADING, Phase.REPAIRING):
            monkeypatch.setattr(member.node.clients, "_current_phase", lambda phase=phase: phase)
            member.node.clients.refresh()
            with hasty_client(member.ports[0]) as client:
                assert (await client.fetch("GET", "/livez")).status == 200
                assert bool(client.goaways) == (phase is Phase.REPAIRING)
        with hasty_client(member.ports[0]) as silent:
            await silent.write()
            assert await asyncio.get_running_loop().sock_recv(silent.socket, 100) == b""
        monkeypatch.undo()


async def test_stop_finishes_a_write_and_ends_the_streams(tmp_path) -> None:
    async with served_pair(tmp_path, drain_seconds=60) as (_, member):
        async with connect(member.ports[0]) as client:
            put = await client.request("PUT", "/v1/kv/k", b"a", end=False, content_length="2")
            v1 = await client.request("GET", "/v1/watch?key=k")
            v3 = await client.request("POST", "/v3/watch", b'{"create_request": {"key": "aw=="}}')
            await client.until(lambda: v1.status and v3.body)
            closing = asyncio.create_task(member.servers.close_client_port())
            await client.until(lambda: len(client.goaways) == 2 and v1.closed and v3.closed)
            assert (b'"stopping"' in v1.body, b"server stopped" in v3.body, closing.done()) == (True, True, False)
            await client.send(put, b"b", end=True)
            assert (await client.closed(put)).status == 201
        await closing


async def test_slow_watchers_and_snapshots_catch_up_and_a_reset_ends_a_wait(tmp_path) -> None:
    async with served_pair(tmp_path) as (member, _), connect(member.ports[0]) as client:
        node, counts = member.node, member.servers._servers[0][0].config.app._counts.grpc_transport
        async with connect(member.ports[0], window=0) as slow:
            v1 = await slow.request("GET", "/v1/watch?key=k")
            v3 = await slow.request("POST", "/v3/watch", b'{"create_request": {"key": "aw=="}}', end=False)
            await eventually(lambda: node.metrics.watchers == 2)
            for _ in range(20):
                await client.fetch("PUT", "/v1/kv/k", b"v" * 60_000)
            snapshot = await slow.request("GET", "/v1/snapshot?fresh=true")
            await slow.until(lambda: snapshot.status)
            assert MAX_QUEUED_BYTES < counts.queued_bytes < 20 * 60_000
            for response in (v1, v3, snapshot):
                await slow.open_window(response)
            await slow.until(lambda: v1.body.count(b"v" * 60_000) == v3.body.count(b'"kv"') == 20 and snapshot.closed)
            assert len(snapshot.body) == int(snapshot.fields[b"content-length"])

        async def has_waiters(count: int) -> bool:
            return len(json.loads((await client.fetch("GET", "/v1/locks/job")).body)["queue"]) == count

        await client.fetch("POST", "/v1/locks/job", b'{"ttl_seconds": 600}')
        waiting = await client.request("POST", "/v1/locks/job", b'{"ttl_seconds": 600, "wait_seconds": 60}')
        await eventually(lambda: has_waiters(1))
        client.h2.reset_stream(waiting.stream)
        await eventually(lambda: has_waiters(0))
        assert (await client.fetch("GET", "/metrics")).status == 404, "the route needs --etcd-metrics"
        await eventually(lambda: node.memory.used_bytes == node.metrics.watchers == 0)


@pytest.mark.slow
async def test_certificates_tokens_and_origins_are_checked(tmp_path) -> None:
    async with certifying_member(tmp_path, "--etcd-metrics") as member:
        curl, files = Curl(member.url, member.own.authority), member.certificate("app")
        certificate = ("--cert", files.certificate, "--key", files.key)
        assert curl("/v1/kv/app/k", "-XPUT", *certificate, body=b"v")[0] == 201
        for path in ("/v1/kv/app/k", "/v1/status", "/metrics"):
            assert (curl(path)[0], curl(path, *certificate)[0]) == (403, 200)
        assert curl("/v1/kv/app/k", *certificate, "-H", "Sec-Fetch-Site: cross-site")[0] == 403
        for origin, status in ((member.url, 200), ("https://other.test", 403)):
            assert curl("/v1/kv/app/k", "-XPUT", *certificate, "-H", f"Origin: {origin}", body=b"v")[0] == status
        status, body = curl("/v1/kv/app/k", "-XPUT", *certificate, body=bytes(4 << 20))
        assert (status, json.loads(body)["code"]) == (413, "request_too_large")

        await member.switch_authentication(True)
        await member.admin("tokens", name="app", read=["app/"], certificate=True)
        token = (await member.admin("tokens", name="scraper", read=["none/"]))["token"]
        assert (curl("/v1/kv/app/k", *certificate)[0], curl("/v1/kv/other", *certificate)[0]) == (200, 403)
        assert curl("/metrics")[0] == curl("/metrics", "--oauth2-bearer", "wrong")[0] == 401
        assert curl("/metrics", "-XPOST")[0] == 405
        metrics = curl("/metrics", "--oauth2-bearer", token)[1]
        assert b"etcd_server_has_leader 1" in metrics
        assert b'oarlock_http_requests_total{code="201",route="PUT /v1/kv/{key}"} 1' in metrics
