"""What a member does for clients behind proxies: heartbeats, resumable lock waits, names in base64, and headers."""

import base64
import dataclasses

import pytest
from tests.support.in_process_member import running_member, until
from tests.unit.service.support import watch, write

from oarlock.kv import encode_put
from oarlock.service.auth import Caller
from oarlock.service.watch import hub as watch_hub
from oarlock.service.watch.hub import WatchHub

WAIT = {"ttl_seconds": 60, "wait_seconds": 60}


@pytest.fixture
async def member(tmp_path):
    async with running_member(tmp_path / "data") as running:
        yield running


def resuming(entry):
    return {"oarlock-heartbeat": "1", "oarlock-queue-entry": f"{entry['token']};{entry['lease']}"}


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/v1/locks/job", "/v1/elections/job"])
async def test_a_waiter_gets_202_and_resumes_without_a_log_entry(member, path):
    http = member.client
    holder = (await http.post(path, json=WAIT)).json()
    queued = await http.post(path, json=WAIT, headers={"oarlock-heartbeat": "1"})
    applied, entry = member.node.environment.applied.index, queued.json()
    again = await http.post(path, json=WAIT, headers=resuming(entry))
    assert (queued.status_code, again.status_code, again.json()) == (202, 202, entry)
    assert member.node.environment.applied.index == applied
    assert (await http.get(f"/v1/leases/{entry['lease']}")).json()["remaining_seconds"] > 8.5
    await http.delete(path, headers={"if-match": str(holder["token"])})
    granted = await http.post(path, json=WAIT, headers=resuming(entry))
    assert (granted.status_code, granted.json()) == (201, entry)
    assert (await http.get(f"/v1/leases/{entry['lease']}")).json()["ttl_seconds"] == 60


async def test_a_queue_entry_is_resumed_only_with_its_own_token_and_lease(member):
    http = member.client
    holder, other = [(await http.post(f"/v1/locks/{name}", json=WAIT)).json() for name in ("job", "other")]
    for entry in ({**holder, "lease": other["lease"]}, {**holder, "lease": "123"}, other):
        response = await http.post("/v1/locks/job", json=WAIT, headers=resuming(entry))
        assert (response.status_code, response.json()["code"]) == (409, "place_lost")


@pytest.mark.slow
@pytest.mark.parametrize(
    "header", ["heartbeat: 0", "heartbeat: 61", "heartbeat: 1.5", "queue-entry: 7", "queue-entry: x;1"]
)
async def test_an_invalid_header_is_rejected_before_the_queue_is_entered(member, header):
    response = await member.client.post("/v1/locks/job", json=WAIT, headers=[f"oarlock-{header}".split(": ")])
    assert (response.status_code, member.node.revision) == (400, 0)


async def test_a_name_in_base64_is_the_same_lock_as_in_the_path(member):
    http, name = member.client, {"name_b64": base64.urlsafe_b64encode(b"a//\xff").decode()}
    holder = (await http.post("/v1/locks", params=name, json=WAIT)).json()
    assert (await http.get("/v1/locks/a%2F%2F%FF")).json()["holder"]["token"] == holder["token"]
    assert (await http.post("/v1/locks/keepalive", params=name, json={"token": holder["token"]})).status_code == 200
    assert (await http.get("/v1/elections", params={**name, "consistency": "stale"})).status_code == 200
    assert (await http.get("/v1/locks?consistency=name_b64=")).status_code == 400
    assert (await http.post("/v1/locks/other", params=name, json=WAIT)).status_code == 400
    assert (await http.delete("/v1/locks", params=name, headers={"if-match": str(holder["token"])})).status_code == 204


async def test_every_response_with_a_body_forbids_transformation(member):
    calls = ["PUT /v1/kv/a", "GET /v1/kv/a", "GET /v1/kv/b", "GET /v1/kv", "DELETE /v1/kv?prefix=a", "GET /v1/leases"]
    for call in [
        *calls,
        "GET /v1/locks/a",
        "GET /v1/status",
        "GET /v1/cluster",
        "GET /v1/snapshot?fresh=true",
        "GET /x",
    ]:
        response = await member.client.request(*call.split())
        assert response.headers.get_list("cache-control") == ["no-store, no-transform"], call


def tick(hub, count):
    for _ in range(count):
        hub._tick.cancel()
        hub._on_tick()


async def test_each_watcher_gets_progress_at_its_own_interval(member):
    hub = WatchHub(member.node)
    clients = [(await watch(member, hub, heartbeat_seconds=seconds))[0] for seconds in (1, 3, 60, None)]
    tick(hub, 2 * watch_hub.WHEEL_SLOTS)
    assert [len(client.messages) - 1 for client in clients] == [19, 6, 2, 2]


async def test_a_watcher_that_is_catching_up_gets_heartbeats_that_skip_nothing(member):
    hub = WatchHub(member.node)
    await write(member, *[encode_put(b"a", b"x")] * 3)
    client, _ = await watch(member, hub, begin=1, heartbeat_seconds=1)
    tick(hub, 10)
    assert client.messages == [{"revision": 0}] * 2
    await until(member.node, lambda: client.revisions == [1, 2, 3])


@pytest.mark.parametrize("trigger", ["write", "tick"])
async def test_each_watch_ends_as_soon_as_its_token_expires(member, monkeypatch, trigger):
    node, hub, clients = member.node, WatchHub(member.node), []
    (await member.peer.post("/admin/access", json={"enabled": True})).raise_for_status()
    for seconds in (200, 100, 300):
        asked = {"name": f"t{seconds}", "read": [""], "ttl_seconds": seconds}
        (await member.peer.post("/admin/tokens", json=asked)).raise_for_status()
        token = node.auth.state.tokens[asked["name"]]
        caller = Caller(token.number, token.rights, name=token.name, token=token)
        clients.append((await watch(member, hub, caller=caller))[0])
    start = node.host.wall_ms()
    for seconds in (101, 201):
        monkeypatch.setattr(
            node, "host", dataclasses.replace(node.host, wall_ms=lambda seconds=seconds: start + seconds * 1000)
        )
        if trigger == "write":
            await write(member, encode_put(b"a", b"x"))
        else:
            tick(hub, 1)
        assert [bool(client.ended) for client in clients] == [seconds > 200, True, False]
    assert (clients[1].revisions, clients[1].messages[-1]["code"]) == ([], "unauthenticated")
