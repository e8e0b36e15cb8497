"""Leases, transactions, locks and elections over HTTP: docs/reference/http-api.md, line by line."""

import asyncio
import base64
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
import pytest_asyncio
from tests.support.in_process_member import RunningMember, running_member, until
from tests.support.node_control import seeming_to_stop
from tests.support.raw_http import Connection, Port

from oarlock.api.client_port import ClientApp


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def member(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path_factory.mktemp("member") / "data") as running:
        yield running


@pytest.fixture
def http(member: RunningMember) -> httpx.AsyncClient:
    return member.client


pytestmark = pytest.mark.asyncio(loop_scope="module")


async def ok(response: httpx.Response, status: int = 200) -> Any:
    assert response.status_code == status, response.text
    return response.json() if response.content else None


async def test_revoking_a_lease_deletes_its_keys(http: httpx.AsyncClient) -> None:
    lease = (await ok(await http.post("/v1/leases", json={"ttl_seconds": 60}), 201))["lease"]
    assert (await ok(await http.post(f"/v1/leases/{lease}/keepalive"))) == {"lease": lease, "ttl_seconds": 60}
    put = await http.put(f"/v1/kv/s/1?lease={lease}", content=b"x")
    assert (put.headers["oarlock-lease"], (await ok(put, 201))["lease"]) == (lease, lease)
    assert (await http.get("/v1/kv/s/1")).headers["oarlock-lease"] == lease
    await http.put(f"/v1/kv/s/2?lease={lease}", content=b"x")
    await http.put(f"/v1/kv/s/3?lease={lease}", content=b"x")
    await http.put("/v1/kv/s/3", content=b"freed")
    body = await ok(await http.get(f"/v1/leases/{lease}"))
    assert (body["keys"], body["ttl_seconds"]) == (["s/1", "s/2"], 60)
    assert 55 < body["remaining_seconds"] <= 60
    assert {"lease": lease, "ttl_seconds": 60} in (await ok(await http.get("/v1/leases")))["leases"]
    before = int((await http.get("/v1/kv/s/3")).headers["oarlock-revision"])
    gone = await http.delete(f"/v1/leases/{lease}")
    assert (gone.status_code, int(gone.headers["oarlock-revision"])) == (204, before + 1)
    assert [item["key"] for item in (await ok(await http.get("/v1/kv?prefix=s/")))["items"]] == ["s/3"]


async def test_single_key_lease_is_revoked_when_the_key_is_overwritten(http: httpx.AsyncClient) -> None:
    lease = (await ok(await http.put("/v1/kv/one?ttl_seconds=60", content=b"x"), 201))["lease"]
    assert (await http.get(f"/v1/leases/{lease}")).status_code == 200
    await http.put("/v1/kv/one", content=b"y")
    assert (await http.get(f"/v1/leases/{lease}")).status_code == 404


async def test_a_ttl_in_a_transaction_ends_with_its_key(http: httpx.AsyncClient) -> None:
    puts = [{"put": f"ttl/{number}", "value": "x", "ttl_seconds": 60 + number} for number in range(2)]
    body = {"then": [puts[0], {"txn": {"then": [puts[1], {"delete": "ttl/absent"}]}}, {"get": "ttl/1"}]}
    first, retry = [await ok(await http.post("/v1/txn", json=body, headers={"idempotency-key": "ttl"})) for _ in "12"]
    assert retry == first
    put, nested, read = first["results"]
    assert nested["results"] == [{"put": "ttl/1", "version": 1, "lease": read["item"]["lease"]}, {"deleted": 0}]
    for lease, key, ttl_seconds in ((put["lease"], "ttl/0", 60), (read["item"]["lease"], "ttl/1", 61)):
        described = await ok(await http.get(f"/v1/leases/{lease}"))
        assert (described["keys"], described["ttl_seconds"]) == ([key], ttl_seconds)
        await http.post("/v1/txn", json={"then": [{"put": key, "value": "y", "ttl_seconds": 60}]})
        assert (await http.get(f"/v1/leases/{lease}")).status_code == 404


@pytest.mark.parametrize(
    ("path", "operation", "cause"),
    [
        ("txn", {"put": "k", "value": "", "ttl_seconds": 0}, "then[0].ttl_seconds must be a number from 1"),
        ("txn", {"put": "k", "value": "", "ttl_seconds": 5, "lease": "1"}, "cannot be used together"),
        ("txn", {"delete": "k", "ttl_seconds": 5}, "ttl_seconds can only be used with put"),
        ("batch", {"put": "k", "value": "", "ttl_seconds": 5}, "without a lease or a TTL"),
    ],
)
async def test_a_ttl_that_cannot_apply_is_rejected(
    http: httpx.AsyncClient, path: str, operation: Any, cause: str
) -> None:
    response = await http.post(f"/v1/{path}", json={"then" if path == "txn" else "operations": [operation]})
    assert cause in (await ok(response, 400))["detail"]


@pytest.mark.slow
async def test_key_with_a_ttl_expires(http: httpx.AsyncClient) -> None:
    await http.put("/v1/kv/short?ttl_seconds=1", content=b"x")
    response = await http.get("/v1/kv/short?wait_revision=999999&wait_seconds=0")
    assert response.status_code == 304
    seen = (await http.get("/v1/kv/short")).headers["oarlock-revision"]
    assert (await http.get(f"/v1/kv/short?wait_revision={seen}&wait_seconds=5")).status_code == 404


@pytest.mark.parametrize("path", ["/v1/kv/again?ttl_seconds=60", "/v1/leases", "/v1/locks/again"])
async def test_retry_with_an_idempotency_key_gets_the_same_lease(http: httpx.AsyncClient, path: str) -> None:
    """Though its number is drawn by the member that was asked."""
    headers = {"idempotency-key": f"again-{path}"}
    if path.startswith("/v1/kv"):
        responses = [await http.put(path, content=b"x", headers=headers) for _ in range(2)]
    else:
        responses = [await http.post(path, json={"ttl_seconds": 60}, headers=headers) for _ in range(2)]
    assert responses[0].json() == responses[1].json()
    assert responses[0].status_code == responses[1].status_code == 201


async def test_transaction_reads_its_own_writes_and_a_retry_returns_the_same(http: httpx.AsyncClient) -> None:
    await http.put("/v1/kv/t/a", content=b"old")
    body = {
        "if": [{"key": "t/a", "value": "old"}, {"key": "t/b", "exists": False}, {"key": "t/a", "version": {"lt": 2}}],
        "then": [
            {"get": "t/a"},
            {"put": "t/a", "value": "new"},
            {"get": "t/a"},
            {"txn": {"if": [{"key": "t/a", "value": "old"}], "then": [{"put": "t/b", "value_b64": "/w=="}]}},
            {"get_prefix": "t/"},
            {"delete_prefix": "t/x"},
        ],
    }
    headers = {"idempotency-key": "txn"}
    result = await ok(await http.post("/v1/txn", json=body, headers=headers))
    first, put, second, inner, listed, deleted = result["results"]
    assert (first["item"]["value"], second["item"]["value"]) == ("old", "new")
    assert (put, deleted) == ({"put": "t/a", "version": 2}, {"deleted": 0})
    assert inner == {"succeeded": True, "results": [{"put": "t/b", "version": 1}]}
    assert {item["mod_revision"] for item in listed["items"]} == {result["revision"]}
    assert listed["items"][1]["value_b64"] == "/w=="
    await http.put("/v1/kv/t/a", content=b"later")
    assert await ok(await http.post("/v1/txn", json=body, headers=headers)) == result, "a repeat reads the same"
    assert not (await ok(await http.post("/v1/txn", json=body)))["succeeded"]


async def test_conditional_headers_follow_rfc_9110(http: httpx.AsyncClient) -> None:
    assert (await http.put("/v1/kv/c", content=b"", headers={"if-match": "*"})).status_code == 412
    first = (await http.put("/v1/kv/c", content=b"1")).headers["etag"]
    for match, status in ((f"W/{first}", 412), (f'"1", {first}', 200), (first, 412), ("*", 200)):
        assert (await http.put("/v1/kv/c", content=b"2", headers={"if-match": match})).status_code == status, match
    now = (await http.get("/v1/kv/c")).headers["etag"]
    refused = await http.put("/v1/kv/c", content=b"3", headers={"if-none-match": f'"1", {now}'})
    assert (refused.status_code, refused.json()["current_mod_revision"]) == (412, int(now.strip('"')))
    assert (await http.get("/v1/kv/c", headers={"if-match": f"W/{now}"})).status_code == 412
    assert (await http.get("/v1/kv/c", headers={"if-match": now})).status_code == 200
    assert (await http.delete("/v1/kv/c", headers={"if-match": f'"1", {now}'})).status_code == 204
    assert (await http.delete("/v1/kv/c", headers={"if-match": "*"})).status_code == 412


async def test_batch_returns_one_result_per_operation_in_order(http: httpx.AsyncClient) -> None:
    operations = [{"put": "b/1", "value": "x"}, {"put": "b/2", "value": "y"}, {"delete": "b/1"}, {"delete": "b/1"}]
    results = (await ok(await http.post("/v1/batch", json={"operations": operations})))["results"]
    assert [one.get("version", one.get("deleted")) for one in results] == [1, 1, 1, 0]
    assert (await ok(await http.delete("/v1/kv?prefix=b/")))["deleted"] == 1


async def test_lock_passes_to_waiters_in_order_and_fences_the_previous_holder(http: httpx.AsyncClient) -> None:
    asked = {"ttl_seconds": 60, "wait_seconds": 30}
    first = await ok(await http.post("/v1/locks/l", json={**asked, "owner": "one"}), 201)
    held = await http.post("/v1/locks/l", json={"ttl_seconds": 60, "owner": "two"})
    assert (held.status_code, held.json()["code"], held.json()["owner"]) == (409, "held", "one")
    waiting = [
        asyncio.create_task(http.post("/v1/locks/l", json={**asked, "owner": name})) for name in ("two", "three")
    ]
    shown = await queue(http, "l", 2)
    assert (shown["holder"]["owner"], [one["owner"] for one in shown["queue"]]) == ("one", ["two", "three"])
    fence = {"oarlock-fence": f"l;{first['token']}"}
    assert (await http.put("/v1/kv/guarded", content=b"1", headers=fence)).status_code == 201
    assert (await http.delete("/v1/locks/l", headers={"if-match": f'"{first["token"]}"'})).status_code == 204
    second = await ok(await waiting[0], 201)
    assert second["token"] > first["token"]
    assert (await http.put("/v1/kv/guarded", content=b"1", headers=fence)).json()["code"] == "stale_fence"
    assert (await http.post("/v1/locks/l/keepalive", json={"token": first["token"]})).status_code == 412
    assert (await ok(await http.post("/v1/locks/l/keepalive", json={"token": second["token"]})))["ttl_seconds"] == 60
    await http.delete(f"/v1/leases/{second['lease']}")
    assert (await ok(await waiting[1], 201))["owner"] == "three"


class Leaver:
    """A client that closes its connection while it waits for a lock."""

    def __init__(self, member: RunningMember, name: str, *headers: tuple[bytes, bytes]) -> None:
        app = member.client._transport.app  # type: ignore[attr-defined]
        path = f"/v1/locks/{name}".encode()
        scope = {"type": "http", "method": "POST", "raw_path": path, "path": path.decode(), "query_string": b""}
        scope |= {"headers": list(headers), "http_version": "1.1", "client": None, "server": None, "scheme": "http"}
        self._body = [b'{"ttl_seconds": 60, "wait_seconds": 30}']
        self._gone = asyncio.Event()
        self._task = asyncio.create_task(app(scope, self._receive, self._send))

    async def _receive(self) -> dict[str, Any]:
        if self._body:
            return {"type": "http.request", "body": self._body.pop(), "more_body": False}
        await self._gone.wait()
        return {"type": "http.disconnect"}

    async def _send(self, message: Any) -> None:
        """Nobody reads it."""

    async def leave(self) -> None:
        self._gone.set()
        await self._task


async def queue(http: httpx.AsyncClient, name: str, length: int) -> Any:
    async with asyncio.timeout(5):
        while len((shown := await ok(await http.get(f"/v1/locks/{name}")))["queue"]) != length:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return shown


async def test_disconnected_waiter_is_removed_from_the_lock_queue(
    member: RunningMember, http: httpx.AsyncClient
) -> None:
    await ok(await http.post("/v1/locks/left", json={"ttl_seconds": 60}), 201)
    client = Leaver(member, "left")
    await queue(http, "left", 1)
    await client.leave()
    assert (await ok(await http.get("/v1/locks/left")))["queue"] == []


async def test_retry_keeps_the_lock_when_the_first_connection_closes_late(
    member: RunningMember, http: httpx.AsyncClient
) -> None:
    """Its connection broke, and it asked again: whatever is heard late of the first one must not end its lock."""
    first = await ok(await http.post("/v1/locks/kept", json={"ttl_seconds": 60}), 201)
    client = Leaver(member, "kept", (b"idempotency-key", b"kept"))
    (waiting,) = (await queue(http, "kept", 1))["queue"]
    asked = {"ttl_seconds": 60, "wait_seconds": 30}
    repeat = asyncio.create_task(http.post("/v1/locks/kept", json=asked, headers={"idempotency-key": "kept"}))
    await http.delete("/v1/locks/kept", headers={"if-match": f'"{first["token"]}"'})
    assert (await ok(await repeat, 201))["token"] == waiting["token"]
    await client.leave()
    assert (await ok(await http.get("/v1/locks/kept")))["holder"] == waiting


async def test_disconnect_keeps_a_queue_entry_that_a_retry_is_waiting_on(
    member: RunningMember, http: httpx.AsyncClient
) -> None:
    first = await ok(await http.post("/v1/locks/shared", json={"ttl_seconds": 60}), 201)
    client = Leaver(member, "shared", (b"idempotency-key", b"shared"))
    (waiting,) = (await queue(http, "shared", 1))["queue"]
    asked = {"ttl_seconds": 60, "wait_seconds": 30}
    repeat = asyncio.create_task(http.post("/v1/locks/shared", json=asked, headers={"idempotency-key": "shared"}))
    await until(member.node, lambda: member.node.metrics.watchers == 2)
    await client.leave()
    await http.delete("/v1/locks/shared", headers={"if-match": f'"{first["token"]}"'})
    assert (await ok(await repeat, 201))["token"] == waiting["token"]


async def test_stopping_member_ends_lock_waits_and_long_polls_with_an_error(
    member: RunningMember, http: httpx.AsyncClient
) -> None:
    await ok(await http.post("/v1/locks/stops", json={"ttl_seconds": 60}), 201)
    seen = (await http.get("/v1/kv/none")).headers["oarlock-revision"]
    asked = {"ttl_seconds": 60, "wait_seconds": 30}
    waiting = [
        asyncio.create_task(http.post("/v1/locks/stops", json=asked, headers={"idempotency-key": "stops"})),
        asyncio.create_task(http.get(f"/v1/kv/none?wait_revision={seen}&wait_seconds=30")),
    ]
    await queue(http, "stops", 1)
    with seeming_to_stop(member.node):
        bodies = [(await response).json() for response in waiting]
    assert [(one["code"], one["outcome"]) for one in bodies] == [("stopping", "unknown"), ("stopping", "not_applied")]


async def test_retried_election_update_and_resignation_return_the_first_response(http: httpx.AsyncClient) -> None:
    held = await ok(await http.post("/v1/elections/r", json={"value": "one", "ttl_seconds": 60}), 201)
    mine = {"if-match": f'"{held["token"]}"'}
    proclaim, left = {**mine, "idempotency-key": "say"}, {**mine, "idempotency-key": "leave"}
    first = await ok(await http.put("/v1/elections/r", json={"value": "two"}, headers=proclaim))
    assert [(await http.delete("/v1/elections/r", headers=left)).status_code for _ in range(2)] == [204, 204]
    assert await ok(await http.put("/v1/elections/r", json={"value": "two"}, headers=proclaim)) == first
    assert (await http.delete("/v1/elections/r", headers=mine)).json()["code"] == "stale_fence"


async def test_batch_is_deduplicated_by_its_full_idempotency_key(http: httpx.AsyncClient) -> None:
    for number, key in enumerate((f"{'k' * 254}1", f"{'k' * 254}2")):
        body = {"operations": [{"put": f"long/{number}", "value": "x"}]}
        responses = [await ok(await http.post("/v1/batch", json=body, headers={"idempotency-key": key})) for _ in "12"]
        assert responses[0] == responses[1]
        assert responses[0]["results"][0]["version"] == 1
    old = {"idempotency-key": "01890a5d-ac96-774b-bcce-b302099a8057"}
    (late,) = (await ok(await http.post("/v1/batch", json=body, headers=old)))["results"]
    assert late["code"] == "idempotency_expired"


async def test_invalid_batch_header_is_reported_in_the_operation_result(http: httpx.AsyncClient) -> None:
    body = {"operations": [{"put": "wrong", "value": "x"}]}
    (refused,) = (await ok(await http.post("/v1/batch", json=body, headers={"oarlock-fence": "none"})))["results"]
    assert (refused["code"], refused["outcome"]) == ("invalid_argument", "not_applied")


async def test_out_of_range_revision_or_fencing_token_is_rejected_with_400(http: httpx.AsyncClient) -> None:
    compared = {"if": [{"key": "a", "mod_revision": 2**70}]}
    assert (await http.post("/v1/txn", json=compared)).status_code == 400
    fence = {"oarlock-fence": f"l;{10**19}"}
    assert (await http.put("/v1/kv/a", content=b"", headers=fence)).status_code == 400


async def test_waiter_whose_lease_was_revoked_does_not_get_the_lock(http: httpx.AsyncClient) -> None:
    first = await ok(await http.post("/v1/locks/p", json={"ttl_seconds": 60}), 201)
    waiting = asyncio.create_task(http.post("/v1/locks/p", json={"ttl_seconds": 60, "wait_seconds": 30}))
    (waiter,) = (await queue(http, "p", 1))["queue"]
    await http.delete(f"/v1/leases/{waiter['lease']}")
    await http.delete("/v1/locks/p", headers={"if-match": f'"{first["token"]}"'})
    response = await waiting
    assert (response.status_code, response.json()["code"]) == (409, "place_lost")
    assert (await ok(await http.get("/v1/locks/p")))["holder"] is None


async def test_lock_queue_contains_only_keys_named_after_their_own_lease(http: httpx.AsyncClient) -> None:
    lease = (await ok(await http.post("/v1/leases", json={"ttl_seconds": 60}), 201))["lease"]
    await http.put("/v1/kv/q/first", content=b"x")
    await http.put(f"/v1/kv/q/{'1' * 16}?lease={lease}", content=b"x")
    assert (await ok(await http.get("/v1/locks/q")))["holder"] is None
    held = await ok(await http.post("/v1/locks/q", json={"lease": lease}), 201)
    assert held["lease"] == lease
    assert (await http.get(f"/v1/kv/q/{lease}")).status_code == 200
    assert (await ok(await http.post("/v1/locks/q%2Fx", json={"lease": lease}), 201))["lock"] == "q/x"


async def test_election_leader_can_campaign_update_its_value_and_resign(http: httpx.AsyncClient) -> None:
    assert (await http.get("/v1/elections/e")).json()["code"] == "not_elected"
    asked = {"value": "one", "ttl_seconds": 60}
    leader = await ok(await http.post("/v1/elections/e", json=asked), 201)
    assert (await http.post("/v1/elections/e", json=asked)).json()["value"] == "one"
    mine = {"if-match": f'"{leader["token"]}"'}
    proclaimed = await ok(await http.put("/v1/elections/e", json={"value": "two"}, headers=mine))
    assert proclaimed == await ok(await http.get("/v1/elections/e")) == {**leader, "value": "two"}
    other = {"if-match": f'"{leader["token"] + 1}"'}
    assert (await http.put("/v1/elections/e", json={"value": "x"}, headers=other)).status_code == 412
    assert (await http.delete("/v1/elections/e", headers=mine)).status_code == 204
    assert (await http.get("/v1/elections/e")).status_code == 404


async def fence_of_lock(http: httpx.AsyncClient, name: str) -> tuple[dict[str, str], str]:
    """Acquires a lock. Returns the header for its fence, and the lock's key."""
    lock = await ok(await http.post(f"/v1/locks/{name}", json={"ttl_seconds": 60}), 201)
    return {"oarlock-fence": f"{name};{lock['token']}"}, f"{name}/{lock['lease']}"


async def test_fenced_deletion_of_its_own_lock_is_rejected_before_it_is_proposed(member: RunningMember) -> None:
    http = member.client
    fence, key = await fence_of_lock(http, "orders")
    await http.put("/v1/kv/orders/17", content=b"paid")
    last_index = member.node.driver.core.last_index
    nested = {"else": [{"txn": {"then": [{"delete_prefix": "orders/"}]}}]}
    for response in (
        await http.delete("/v1/kv?prefix=orders/", headers=fence),
        await http.delete("/v1/kv?prefix=ord", headers=fence),
        await http.delete(f"/v1/kv?prefix={key[:-3]}", headers=fence),
        await http.delete("/v1/kv?all=true", headers=fence),
        await http.delete(f"/v1/kv/{key}", headers=fence),
        await http.post("/v1/txn", json={"then": [{"delete": "orders/17"}, {"delete": key}]}, headers=fence),
        await http.post("/v1/txn", json=nested, headers=fence),
        await http.post("/v1/batch", json={"operations": [{"delete": "orders/17"}, {"delete": key}]}, headers=fence),
    ):
        problem = await ok(response, 400)
        assert (problem["outcome"], "'locks/orders'" in problem["detail"]) == ("not_applied", True)
    assert member.node.driver.core.last_index == last_index


async def fenced_put(port: Port, target: str, fence: dict[str, str]) -> int:
    """Sends a put through the HTTP/1.1 server, which has a fast path. Returns the status."""
    head = f"PUT {target} HTTP/1.1\r\nhost: 127.0.0.1\r\noarlock-fence: {fence['oarlock-fence']}\r\ncontent-length: 1"
    connection = Connection(port)
    connection.send(f"{head}\r\n\r\nx".encode())
    (response,) = await connection.finish()
    return response.status


async def test_fenced_write_cannot_take_its_lock_off_the_lease(member: RunningMember) -> None:
    http, port = member.client, Port(ClientApp(member.node, member.limits, member.counts))
    fence, key = await fence_of_lock(http, "shop%2Ftill")
    key, lease = key.replace("%2F", "/"), key.rpartition("/")[2]
    other = (await ok(await http.post("/v1/leases", json={"ttl_seconds": 60}), 201))["lease"]
    last_index, encoded = member.node.driver.core.last_index, base64.urlsafe_b64encode(key.encode()).decode()
    for target in (key, key.replace("/", "%2f"), f"{key}?lease={other}", f"{key}?ttl_seconds=9", f"?key_b64={encoded}"):
        assert await fenced_put(port, f"/v1/kv/{target}", fence) == 400, target
    put = {"put": key, "value": "x"}
    for response in (
        await http.put(f"/v1/kv/{key}", headers=fence | {"if-match": "*"}),
        await http.post("/v1/txn", json={"then": [put]}, headers=fence),
        await http.post("/v1/txn", json={"then": [put | {"ttl_seconds": 9}]}, headers=fence),
        await http.post("/v1/txn", json={"else": [{"txn": {"then": [put | {"lease": other}]}}]}, headers=fence),
        await http.post("/v1/batch", json={"operations": [put]}, headers=fence),
        await http.delete(f"/v1/leases/{lease}", headers=fence),
    ):
        assert "would release the lock 'shop/till'" in (await ok(response, 400))["detail"]
    assert member.node.driver.core.last_index == last_index
    revision = int((await http.get(f"/v1/kv/{key}")).headers["etag"].strip('"'))
    for value in (None, ""):
        revert = {"since": revision, "changes": [{"key_b64": encoded, "value_b64": value, "mod_revision": revision}]}
        assert (await ok(await http.post("/v1/revert", json=revert, headers=fence)))["conflicts"] == [0]


async def test_the_header_cache_does_not_skip_the_check_of_a_fenced_put(member: RunningMember) -> None:
    fence, key = await fence_of_lock(member.client, "cached")
    connection = Connection(Port(ClientApp(member.node, member.limits, member.counts)))
    lines = f"host: 127.0.0.1\r\noarlock-fence: {fence['oarlock-fence']}\r\ncontent-length: 1\r\n\r\nx"
    for count, target in enumerate(("cached-data", "cached-data", "cached-data", key), 1):
        connection.send(f"PUT /v1/kv/{target} HTTP/1.1\r\n{lines}".encode())
        await until(member.node, lambda count=count: len(connection.responses) == count)
    assert [response.status for response in await connection.finish()] == [201, 200, 200, 400]


async def test_fenced_write_that_keeps_its_lock_is_applied(member: RunningMember) -> None:
    http, port = member.client, Port(ClientApp(member.node, member.limits, member.counts))
    fence, key = await fence_of_lock(http, "desk")
    lease, other = key.rpartition("/")[2], (await ok(await http.post("/v1/leases", json={"ttl_seconds": 9}), 201))
    for target in ("elsewhere", "desk/17", "desk/a/b", f"{key}0", f"{key}?lease={lease}"):
        assert await fenced_put(port, f"/v1/kv/{target}", fence) in (200, 201), target
    await ok(await http.post("/v1/txn", json={"then": [{"put": key, "value": "", "lease": lease}]}, headers=fence))
    assert (await http.delete(f"/v1/leases/{other['lease']}", headers=fence)).status_code == 204
    assert (await ok(await http.get("/v1/locks/desk")))["holder"]["lease"] == lease
    assert (await http.put(f"/v1/kv/{key}")).is_success, "an unfenced put may still release the lock"
    assert await fenced_put(port, f"/v1/kv/{key}", fence) == 412


async def test_fenced_deletion_beside_its_own_lock_is_applied(http: httpx.AsyncClient) -> None:
    fence, key = await fence_of_lock(http, "bills")
    _, other_key = await fence_of_lock(http, "bills2")
    for data in ("bills/17", "bills/0a", "bills/old/1", f"{key}0"):
        await http.put(f"/v1/kv/{data}", content=b"paid")
    for path in ("/bills/17", "?prefix=bills/0", "?prefix=bills/old/", f"/{key}0", f"/{other_key}"):
        assert (await http.delete(f"/v1/kv{path}", headers=fence)).is_success, path
    assert [item["key"] for item in (await ok(await http.get("/v1/kv?prefix=bills")))["items"]] == [key]
    assert (await ok(await http.delete("/v1/kv?prefix=bills/")))["deleted"] == 1, "an unfenced deletion is unchanged"
    for stale in (fence, {"oarlock-fence": f"bills;{1 << 62}"}):
        assert (await ok(await http.delete("/v1/kv?prefix=bills/", headers=stale), 412))["code"] == "stale_fence"


async def test_repeated_lock_request_explains_its_stored_result(http: httpx.AsyncClient) -> None:
    async def acquire(key: str) -> httpx.Response:
        return await http.post("/v1/locks/stored", json={"ttl_seconds": 60}, headers={"idempotency-key": key})

    granted = await ok(await acquire("winner"), 201)
    held = await ok(await acquire("loser"), 409)
    assert (held["retryable"], "needs a new Idempotency-Key" in held["detail"]) == (True, True)
    await ok(await http.delete("/v1/locks/stored", headers={"if-match": f'"{granted["token"]}"'}), 204)
    held, lost = await ok(await acquire("loser"), 409), await ok(await acquire("winner"), 409)
    assert (held["code"], held["retryable"], lost["code"]) == ("held", False, "place_lost")
    assert "the stored result" in held["detail"]
    assert "queue" not in lost["detail"]
    assert all("needs a new Idempotency-Key" in problem["detail"] for problem in (held, lost))
    await ok(await acquire("new"), 201)
