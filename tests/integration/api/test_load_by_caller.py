"""Tests the attribution of requests, the log of slow requests and `oarlock top --callers` against real members."""

import asyncio
import base64
import contextlib
import json
import os
import pty
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest
from tests.support.client_certificates import certifying_member
from tests.support.etcd_client import EtcdClient
from tests.support.process_cluster import OARLOCK, MemberProcess, cluster, pause, resume
from tests.support.waiting import async_wait_until

from oarlock.runtime.sharing.load import SLOW_LOG_SECONDS, SLOW_SECONDS

LARGE = b"v" * 300_000


def client_of(member: MemberProcess) -> httpx.AsyncClient:
    return httpx.AsyncClient(base_url=member.client_url, trust_env=False, timeout=30)


async def load_of(http: httpx.AsyncClient) -> Any:
    return (await http.get("/v1/load?seconds=60")).raise_for_status().json()


def rates_by_prefix(load: Any, caller: str = "127.0.0.1") -> dict[str, Any]:
    return {row["prefix"]: row["per_second"] for row in load["prefixes"] if row["caller"] == caller and row["prefix"]}


def slow_lines(member: MemberProcess, prefix: str) -> list[dict[str, Any]]:
    return [line for line in member.log_lines() if line["event"] == "request_slow" and line["prefix"] == prefix]


async def top_callers(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [*OARLOCK, "top", "--callers", *arguments]
    return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=90)


async def check_attribution(http: httpx.AsyncClient, etcd: EtcdClient, admin: httpx.AsyncClient, caller: str) -> None:
    """Sends requests through every API, each kind with its own prefix, and compares them with the reported load."""
    listed = [f"secret/{kind}/{number}" for kind in ("list", "range") for number in range(20)]
    puts = [{"put": key, "value": "v" * 1000} for key in ("secret/txn/k", "secret/get/k", *listed)]
    responses = [
        await http.post("/v1/txn", json={"then": puts}),
        *[await http.put("/v1/kv/secret/fast/deeper/k", content=b"v" * 1000) for _ in range(3)],
        await http.get("/v1/kv/secret/get/k"),
        await http.put("/v1/kv/secret/large/k", content=LARGE),
        await http.get("/v1/kv?prefix=secret/list/"),
        await http.post(
            "/v3/kv/put", json={"key": base64.b64encode(b"secret/gateway/k").decode(), "value": "A" * 1000}
        ),
    ]
    assert all(response.is_success for response in responses), responses
    etcd.call("Put", key=b"secret/grpc/k", value=b"v" * 1000)
    etcd.call("Range", key=b"secret/range/", range_end=b"secret/range0")
    etcd.call("Txn", success=[{"request_put": {"key": b"secret/grpc-txn/k", "value": b"v" * 1000}}])
    with pytest.raises(grpc.RpcError):
        etcd.call("Put", key=b"secret/failed/k", lease=12345)

    rates = {prefix.split("/")[1]: row for prefix, row in rates_by_prefix(await load_of(admin), caller).items()}
    expected = {
        "txn": {"request_bytes": 42_000, "keys": 42},
        "fast": {"requests": 3, "request_bytes": 3000, "keys": 3},
        "get": {"response_bytes": 1000, "keys": 1},
        "large": {"request_bytes": len(LARGE)},
        "list": {"response_bytes": 20_000, "keys": 20},
        "gateway": {"request_bytes": 900},
        "grpc": {"request_bytes": 1000, "keys": 1},
        "range": {"response_bytes": 20_000, "keys": 20},
        "grpc-txn": {"request_bytes": 1000},
        "failed": {"errors": 1},
    }
    assert rates.keys() == expected.keys()
    amounts = {
        (kind, field): amount
        for kind, fields in expected.items()
        for field, amount in ({"requests": 1, "errors": 0} | fields).items()
    }
    seconds = 1 / rates["grpc"]["requests"]
    # The tolerance covers the keys and the encoding, which add to the sizes of the values.
    assert {(kind, field): rates[kind][field] * seconds for kind, field in amounts} == pytest.approx(amounts, rel=0.25)


async def test_anonymous_requests_are_attributed_to_their_address(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a") as running, client_of(running.members["a"]) as http:
        with EtcdClient(running.members["a"].client_url) as etcd:
            await check_attribution(http, etcd, http, "127.0.0.1")


@pytest.mark.parametrize("caller", ["secret-certificate", "secret-token"])
async def test_requests_are_attributed_to_a_name_that_only_the_load_shows(tmp_path: Path, caller: str) -> None:
    async with certifying_member(tmp_path) as member:
        files, root, token = member.certificate("secret-certificate"), "", ""
        if caller == "secret-token":
            root = await member.switch_authentication(True)
            token = (await member.admin("tokens", name=caller, read=["secret/"], write=["secret/"]))["token"]
        pems = (path.read_bytes() for path in (member.own.authority, files.key, files.certificate))
        async with member.http(files, token) as http, member.http(files, root) as admin:
            with EtcdClient(member.url, token, grpc.ssl_channel_credentials(*pems)) as etcd:
                await check_attribution(http, etcd, admin, caller)
            for url in ("/v1/overview", f"{member.process.ops_url}/metrics"):
                text = (await admin.get(url)).raise_for_status().text
                assert caller not in text
                assert "secret/" not in text


async def test_failed_login_is_not_attributed_to_the_previous_token_of_its_connection(tmp_path: Path) -> None:
    async with certifying_member(tmp_path) as member:
        files, root = member.certificate("proxy"), await member.switch_authentication(True)
        pems = (path.read_bytes() for path in (member.own.authority, files.key, files.certificate))
        with EtcdClient(member.url, root, grpc.ssl_channel_credentials(*pems)) as etcd:
            etcd.call("Range", key=b"k")
            with pytest.raises(grpc.RpcError):
                etcd.call("Authenticate", name="web", password="wrong")
        async with member.http(files, root) as admin:
            load = await load_of(admin)
        assert [row["caller"] for row in load["callers"] if row["per_second"]["errors"]] == ["proxy"]


async def test_watch_events_count_as_response_bytes_of_the_watched_prefix(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a") as running, client_of(running.members["a"]) as http:
        with EtcdClient(running.members["a"].client_url) as etcd:
            watch = etcd.stream("Watch")
            watch.send(create_request={"key": b"grpc/", "range_end": b"grpc0"})
            assert watch.receive().created
            async with http.stream("GET", "/v1/watch?prefix=http/") as stream:
                for key in (b"grpc/k", b"http/k"):
                    etcd.call("Put", key=key, value=LARGE)
                assert watch.receive().events
                async for line in stream.aiter_lines():
                    if "http/k" in line:
                        break
                rates = rates_by_prefix(await load_of(http))
    ratios = {prefix: row["response_bytes"] / row["request_bytes"] for prefix, row in rates.items()}
    assert ratios == pytest.approx({"grpc/": 1, "http/": 1}, rel=0.05)


@pytest.mark.long
async def test_slow_requests_are_logged_with_their_cause(tmp_path: Path) -> None:
    async def slow_body() -> AsyncIterator[bytes]:
        yield LARGE
        await asyncio.sleep(SLOW_LOG_SECONDS + SLOW_SECONDS)
        yield b"end"

    async with cluster(tmp_path, "a", "b", options=["--election-timeout-ms=3000"]) as running:
        leader = running.members[await running.leader()]
        (follower,) = (member for member in running.members.values() if member is not leader)
        async with client_of(leader) as http, client_of(follower) as other:
            pause(follower)
            puts = asyncio.gather(*(http.put(f"/v1/kv/stalled/{number}", content=b"v") for number in range(5)))
            await asyncio.sleep(2 * SLOW_SECONDS)
            resume(follower)
            await puts
            (await http.put("/v1/kv/upload/k", content=slow_body())).raise_for_status()
            (upload,) = await async_wait_until(lambda: slow_lines(leader, "upload/"), seconds=10)
            (stalled,) = slow_lines(leader, "stalled/")
            for line, cause in ((stalled, "raft_ms"), (upload, "client_ms")):
                parts = {name: line[name] for name in ("queue_ms", "memory_ms", "raft_ms", "client_ms", "work_ms")}
                assert (max(parts, key=parts.get), sum(parts.values())) == (cause, line["total_ms"])
                assert (line["method"], line["caller"]) == ("PUT /v1/kv/{key}", "127.0.0.1")
            assert upload["not_logged"] == 4
            reported = [(each["member"], each["prefix"]) for each in (await load_of(other))["slow_requests"]]
            assert reported == [(leader.name, "upload/"), (leader.name, "stalled/")]


async def test_requests_that_wait_on_purpose_are_not_slow(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a") as running, client_of(running.members["a"]) as http:
        (await http.post("/v1/locks/job", json={"ttl_seconds": 60})).raise_for_status()
        with EtcdClient(running.members["a"].client_url) as etcd:
            first, second = (etcd.call("LeaseGrant", TTL=60).ID for _ in range(2))
            held = etcd.call("Lock", name=b"mutex", lease=first)
            waiting = etcd.start("Lock", name=b"mutex", lease=second)
            watch, keepalive = etcd.stream("Watch"), etcd.stream("LeaseKeepAlive")
            watch.send(create_request={"key": b"k"})
            keepalive.send(ID=first)
            async with (
                http.stream("GET", "/v1/watch?prefix=k"),
                http.stream("POST", "/v3/watch", json={"create_request": {"key": "aw=="}}),
            ):
                _, lock = await asyncio.gather(
                    http.get("/v1/kv/poll/k?wait_revision=0&wait_seconds=2"),
                    http.post("/v1/locks/job", json={"ttl_seconds": 60, "wait_seconds": 2}),
                )
            assert (lock.status_code, waiting.done(), watch.receive().created) == (409, False, True)
            watch.cancel()
            keepalive.cancel()
            etcd.call("Unlock", key=held.key)
            waiting.result()
        load = await load_of(http)
        assert rates_by_prefix(load)["poll/"]["slow"] == 0
        # On a busy host, one of the ordinary requests may be slow.
        assert [request for request in load["slow_requests"] if request["total_ms"] >= 1900] == []


@pytest.mark.long
async def test_load_of_all_members_is_merged_and_missing_members_are_named(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a", "b", "c") as running, client_of(running.members["b"]) as http:
        a, b, c = running.members.values()
        for member, value in ((a, b"v"), (b, b"v"), (c, LARGE)):
            (await http.put(f"{member.client_url}/v1/kv/{member.name}/k", content=value)).raise_for_status()
        load = json.loads((await top_callers("-e", b.client_url, "--seconds=60", "--json")).stdout)
        assert (rates_by_prefix(load).keys(), load["prefixes"][0]["prefix"]) == ({"a/", "b/", "c/"}, "c/")
        a.kill()
        pause(c)
        shown = await top_callers("-e", f"{a.client_url},{b.client_url}", "--seconds=60")
        for text in ("a is not included: the connection was refused", "c is not included: no response within", " b/ "):
            assert text in shown.stdout, shown
        assert running.complaints() == []


async def test_live_view_shows_new_load_and_escapes_its_prefix(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a") as running, client_of(running.members["a"]) as http:
        screen, terminal = pty.openpty()
        os.set_blocking(screen, False)
        command = [*OARLOCK, "top", "--callers", "--seconds=60", "-e", running.members["a"].client_url]
        process = await asyncio.create_subprocess_exec(*command, stdin=terminal, stdout=terminal)
        output = bytearray()

        def shows(text: bytes) -> bool:
            with contextlib.suppress(BlockingIOError):
                output.extend(os.read(screen, 65536))
            return text in output

        try:
            await async_wait_until(lambda: shows(b"request memory"), output.decode)
            key = base64.urlsafe_b64encode(b"\x1b]0;x\x07\xff/k").decode()
            (await http.put("/v1/kv", params={"key_b64": key}, content=b"v")).raise_for_status()
            await async_wait_until(lambda: shows(rb"\x1b]0;x\x07\xff/"), output.decode)
            os.write(screen, b"q")
            await async_wait_until(lambda: shows(b"\x1b[?1049l"))
            assert (await process.wait(), b"\x1b]" in output) == (0, False)
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
            os.close(screen)
            os.close(terminal)
