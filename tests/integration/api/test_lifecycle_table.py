"""Sends every kind of request, over every protocol, to a real member in every phase (rule 43, client lifecycle)."""

import asyncio
import contextlib
import time
from math import inf

import grpc
import httpx
import pytest
from tests.integration.support.served_cluster import ServedMember, eventually, served_pair
from tests.support.etcd_client import EtcdClient

from oarlock.api.limits import Limits
from oarlock.api.transport.http2 import detection
from oarlock.api.transport.http2.frames import PREFACE
from oarlock.machine.errors import StateDamaged
from oarlock.runtime.lifecycle import client_gate
from oarlock.runtime.lifecycle.client_lifecycle import Kind, Phase
from oarlock.runtime.lifecycle.owner import Lifecycle

BOUND_SECONDS = 1.5
OK, CLOSED, LATE = "ok", "closed", "late "  # A late outcome must not arrive before the bound.
STARTING, TIMEOUT, UNELECTED = LATE + "not_ready", LATE + "timeout", LATE + "no_leader"

# fmt: off
EXPECTED = {
    #                 CONNECTION     STATUS STALE_READ  CALL        STREAM      LEADER_CALL  LEADER_STREAM
    Phase.LOADING:   (LATE + CLOSED, OK,    STARTING,   STARTING,   STARTING,   STARTING,    STARTING),
    Phase.JOINING:   (LATE + CLOSED, OK,    OK,         STARTING,   STARTING,   STARTING,    STARTING),
    Phase.ALONE:     (OK,            OK,    OK,         UNELECTED,  OK,         STARTING,    STARTING),
    Phase.SERVING:   (OK,            OK,    OK,         OK,         OK,         OK,          OK),
    Phase.ELECTING:  (OK,            OK,    OK,         TIMEOUT,    OK,         UNELECTED,   OK),
    Phase.NO_LEADER: (OK,            OK,    OK,         TIMEOUT,    OK,         "no_leader", "no_leader"),
    Phase.DRAINING:  (CLOSED,        OK,    OK,         OK,         "stopping", OK,          "stopping"),
    Phase.STOPPED:   (CLOSED,        OK,    "stopping", "stopping", "stopping", "stopping",  "stopping"),
    Phase.REMOVED:   (CLOSED,        OK,    "removed",  "removed",  "removed",  "removed",   "removed"),
    Phase.INACTIVE:  (OK,            OK,    "frozen",   "frozen",   "frozen",   "frozen",    "frozen"),
    Phase.REPAIRING: (CLOSED,        OK,    "damaged",  "damaged",  "damaged",  "damaged",   "damaged"),
    Phase.STALLED:   (OK,            OK,    OK,         "damaged",  "damaged",  "damaged",   "damaged"),
}
# fmt: on
ETCD_TEXTS = {
    "not_ready": "use another member, or try again shortly",
    "no_leader": "etcdserver: no leader",
    "timeout": "etcdserver: request timed out",
    "stopping": "etcdserver: server stopped",
    "removed": "etcdserver: server stopped",
}
KEY = {"key": "aw=="}
V1 = [
    (Kind.STATUS, "GET", "/v1/status"),
    (Kind.STALE_READ, "GET", "/v1/kv/k?consistency=stale"),
    (Kind.CALL, "GET", "/v1/kv/k"),
    (Kind.CALL, "PUT", "/v1/kv/k"),
    (Kind.STREAM, "GET", "/v1/watch?key=k"),
]
ETCD = [
    (Kind.STATUS, "maintenance/alarm", {}, "Alarm", {}),
    (Kind.STALE_READ, "maintenance/status", {}, "Status", {}),
    (Kind.STALE_READ, "kv/range", KEY | {"serializable": True}, "Range", {"key": b"k", "serializable": True}),
    (Kind.CALL, "kv/range", KEY, "Range", {"key": b"k"}),
    (Kind.CALL, "kv/put", KEY, "Put", {"key": b"k"}),
    (Kind.STREAM, "watch", {"create_request": KEY}, "Watch", {"create_request": {"key": b"k"}}),
    (Kind.LEADER_CALL, "kv/put", KEY, "Put", {"key": b"k"}),
    (Kind.LEADER_STREAM, "watch", {"create_request": KEY}, "Watch", {"create_request": {"key": b"k"}}),
]


def hold_loading(monkeypatch) -> asyncio.Event:
    """Makes starting members wait before they read their logs, until the returned event is set."""
    released, recover = asyncio.Event(), Lifecycle._open

    async def held(lifecycle):
        await released.wait()
        await recover(lifecycle)

    monkeypatch.setattr(Lifecycle, "_open", held)
    return released


async def enter(phase, leader, member, monkeypatch) -> None:
    if phase in (Phase.LOADING, Phase.JOINING, Phase.ALONE):
        await member.stop()
        leader.node.driver.halt()
        monkeypatch.setattr(client_gate, "DISCOVERY_SECONDS", inf if phase is Phase.JOINING else 0)
        if phase is Phase.LOADING:
            hold_loading(monkeypatch)
        await member.start()
    elif phase in (Phase.ELECTING, Phase.NO_LEADER):
        monkeypatch.setattr(client_gate, "ELECTION_TIMEOUTS", inf if phase is Phase.ELECTING else 0)
        leader.node.driver.halt()
        await leader.stop()
    elif phase is Phase.DRAINING:
        await member.drain()
    elif phase is Phase.STOPPED:
        await member.node.stop()
    elif phase is Phase.REMOVED:
        await leader.configure([leader.configured()], [])
    elif phase is Phase.INACTIVE:
        await member.node.freeze("test", member.node.cluster_id)
    elif phase in (Phase.REPAIRING, Phase.STALLED):
        driver = member.node.driver
        monkeypatch.setattr(driver.data.repair, "start", lambda: None)
        driver.state.integrity.stall(StateDamaged("a test"))
        await eventually(lambda: not driver.state.integrity.is_locating)
        driver.state.integrity.set_repairable(phase is Phase.REPAIRING)
    await member.reach(phase)


async def over_http(http, method, url, **options) -> str:
    async with http.stream(method, url, **options) as response:
        first = await anext(response.aiter_text(), "")
        return (
            OK if response.is_success and not first.startswith('{"error"') and "cancel_reason" not in first else first
        )


def over_grpc(url, method, fields, metadata) -> str:
    with EtcdClient(url) as client:
        stream = client.stream(method, *metadata)
        stream.send(**fields)
        stream.end_requests()
        try:
            return OK if stream.receive() is not None else "empty"
        except grpc.RpcError as error:
            return error.details()


async def handshake(port) -> str:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        writer.write(PREFACE)
        return OK if await reader.read(1) else CLOSED


def http_client() -> httpx.AsyncClient:
    return httpx.AsyncClient(trust_env=False, verify=False, timeout=30, headers={"connection": "close"})


@pytest.mark.parametrize("phase", Phase, ids=lambda phase: phase.name)
async def test_every_kind_of_request_in_every_phase(phase, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(detection, "WAIT_SECONDS", BOUND_SECONDS)
    row, wrong = dict(zip(Kind, EXPECTED[phase], strict=True)), []

    async def check(kind, name, request, texts=None) -> None:
        started, code = time.monotonic(), row[kind].removeprefix(LATE)
        outcome = await request
        is_early = row[kind].startswith(LATE) and time.monotonic() - started < 0.9 * BOUND_SECONDS
        if is_early or (outcome != OK if code == OK else (texts or {}).get(code, code) not in outcome):
            wrong.append((kind.name, name, row[kind], "early" * is_early, outcome))

    async with served_pair(tmp_path, request_seconds=BOUND_SECONDS) as (leader, member), http_client() as http:
        assert await over_http(http, "GET", f"{member.url}/v1/status") == OK  # This request imports FastAPI.
        assert await over_http(http, "POST", f"{member.url}/v3/kv/put", json=KEY) == OK
        await member.node.read()
        await enter(phase, leader, member, monkeypatch)
        checks = [check(Kind.CONNECTION, "handshake", handshake(member.ports[0]))]
        checks += [check(kind, path, over_http(http, method, member.url + path)) for kind, method, path in V1]
        for kind, path, body, method, fields in ETCD:
            metadata = [("hasleader", "true")] if kind in (Kind.LEADER_CALL, Kind.LEADER_STREAM) else []
            headers = {f"grpc-metadata-{name}": value for name, value in metadata}
            request = over_http(http, "POST", f"{member.url}/v3/{path}", json=body, headers=headers)
            checks.append(check(kind, path, request, ETCD_TEXTS))
            if row[Kind.CONNECTION] == OK:
                call = asyncio.to_thread(over_grpc, member.url, method, fields, metadata)
                checks.append(check(kind, method, call, ETCD_TEXTS))
        await asyncio.gather(*checks)
        assert member.node.clients.phase() is phase
    assert wrong == []


async def test_starting_member_serves_nothing_before_it_knows_the_permissions(tmp_path, monkeypatch) -> None:
    async with served_pair(tmp_path) as (leader, member), http_client() as http:
        assert await over_http(http, "PUT", f"{member.url}/v1/kv/k") == OK
        token = await leader.enable_authentication()
        await eventually(lambda: member.node.directory.identity.access_at)
        await member.stop()
        released = hold_loading(monkeypatch)
        await member.start()

        def send(method, path, **options):
            return asyncio.create_task(over_http(http, method, member.url + path, **options))

        assert "has not loaded the cluster's permissions" in await send("GET", "/v1/status")
        login = {"name": token.rpartition(".")[0], "password": token}
        v1 = [send(method, path) for kind, method, path in V1 if kind is not Kind.STATUS]
        gateway = [send("POST", f"/v3/{path}", json=body) for kind, path, body, *_ in ETCD if kind is not Kind.STATUS]
        allowed = [
            send("POST", "/v3/auth/authenticate", json=login),
            send("PUT", "/v1/kv/k", headers={"authorization": f"Bearer {token}"}),
            asyncio.create_task(asyncio.to_thread(over_grpc, member.url, "Authenticate", login, [])),
        ]
        done, _ = await asyncio.wait([*v1, *gateway, *allowed], timeout=0.3)
        assert not done
        released.set()
        assert await asyncio.gather(*allowed) == [OK] * 3
        for outcome in await asyncio.gather(*v1, *gateway):
            assert any(text in outcome for text in ("a token is required", "user name is empty", "has not loaded"))


async def test_member_without_a_leader_does_not_claim_that_authentication_is_off(tmp_path, monkeypatch) -> None:
    async with served_pair(tmp_path, request_seconds=0.3) as (leader, member):
        await enter(Phase.NO_LEADER, leader, member, monkeypatch)
        outcome = await asyncio.to_thread(over_grpc, member.url, "Authenticate", {"name": "a", "password": "b"}, [])
        assert outcome == "oarlock: request timed out"  # The Go client would give its watch up after etcd's text.


async def test_new_member_does_not_report_existing_keys_as_missing(tmp_path) -> None:
    async with served_pair(tmp_path) as (leader, follower), http_client() as http:
        assert await over_http(http, "PUT", f"{leader.url}/v1/kv/k") == OK
        new = ServedMember(tmp_path, "c", Limits(request_seconds=0.2))
        await new.start()
        try:
            await new.reach(Phase.INACTIVE)
            new.node.driver.receive = lambda message: None
            await leader.configure([leader.configured(), follower.configured()], [new.configured()])
            await eventually(lambda: new.node.cluster_id and not new.node.auth.state.on)
            assert "not_ready" in await over_http(http, "GET", f"{new.url}/v1/kv/k?consistency=stale")
            del new.node.driver.receive
            await new.reach(Phase.SERVING)
            assert await over_http(http, "GET", f"{new.url}/v1/kv/k?consistency=stale") == OK
        finally:
            await new.stop()
