"""Access rights at the client port: each route asks for a token, and for the right that it takes."""

import asyncio
import hashlib
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import httpx
import pytest
import pytest_asyncio
from tests.support.in_process_member import RunningMember, running_member, until
from tests.unit.api.support import issued
from tests.unit.service.support import Client, subscribe

from oarlock.api.counters import HttpCounts
from oarlock.api.kv.app import ROUTES, KvApp
from oarlock.service.auth import Caller
from oarlock.service.watch.watchers import WatchRequest

module_loop = pytest.mark.asyncio(loop_scope="module")

RIGHTS: dict[str, dict[str, Any]] = {
    "reader": {"read": ["a/"]},
    "writer": {"write": ["a/"]},
    "locker": {"lock": ["a/"]},
    "stranger": {"read": ["z/"], "write": ["z/"], "lock": ["z/"], "call": ["*"]},
    "root": {"admin": True},
}
ANY, READS, WRITES = set(RIGHTS), {"reader", "root"}, {"writer", "root"}
LOCKS, SEES, ROOT = {"locker", "writer", "root"}, {"reader", "locker", "writer", "root"}, {"root"}


class Call(NamedTuple):
    """`may`: whose tokens have the right."""

    method: str
    path: str
    may: set[str]
    body: Any = None


CALLS = [
    Call("GET", "/v1/kv/a/x", READS),
    Call("HEAD", "/v1/kv/a/x", READS),
    Call("GET", "/v1/kv?key_b64=YS94", READS),
    Call("GET", "/v1/kv/a/x?consistency=stale", READS),
    Call("GET", "/v1/kv?prefix=a/", READS),
    Call("GET", "/v1/kv?prefix=a", ROOT),
    Call("GET", "/v1/kv", ROOT),
    Call("HEAD", "/v1/kv?prefix=a/", READS),
    Call("PUT", "/v1/kv/a/x", WRITES),
    Call("PUT", "/v1/kv/a/x?ttl_seconds=60", WRITES),
    Call("DELETE", "/v1/kv/a/x?idempotent", WRITES),
    Call("DELETE", "/v1/kv?prefix=a/", WRITES),
    Call("DELETE", "/v1/kv?prefix=a", ROOT),
    Call("POST", "/v1/txn", WRITES, {"then": [{"put": "a/x", "value": ""}]}),
    Call("POST", "/v1/txn", READS, {"then": [{"get": "a/x"}]}),
    Call("POST", "/v1/txn", READS, {"else": [{"txn": {"then": [{"get_prefix": "a/"}]}}]}),
    Call("POST", "/v1/txn", ROOT, {"if": [{"key": "a/x", "value": "1"}], "then": [{"delete": "a/x"}]}),
    Call("POST", "/v1/txn", ROOT, {"then": [{"delete_prefix": "a"}]}),
    Call("POST", "/v1/batch", WRITES, {"operations": [{"put": "a/x", "value": ""}]}),
    Call("POST", "/v1/batch", ROOT, {"operations": [{"put": "a/x", "value": ""}, {"delete": "b"}]}),
    Call("POST", "/v1/increment", ROOT, {"key": "a/count"}),
    Call("POST", "/v1/compact", ROOT, {"revision": 1}),
    Call("POST", "/v1/leases", ANY - {"reader"}, {"ttl_seconds": 60}),
    Call("GET", "/v1/leases", ROOT),
    Call("GET", "/v1/leases/77", ANY),
    Call("DELETE", "/v1/leases/77", ANY),
    Call("POST", "/v1/leases/77/keepalive", ANY),
    Call("GET", "/v1/watch?key=a/x", READS),
    Call("GET", "/v1/watch?prefix=a", ROOT),
    Call("GET", "/v1/usage?prefix=a/", READS),
    Call("GET", "/v1/usage?prefix=a", ROOT),
    Call("GET", "/v1/browse?prefix=a/", READS),
    Call("GET", "/v1/browse?prefix=a&start=a/", ROOT),
    Call("GET", "/v1/history?key=a/x", READS),
    Call("GET", "/v1/history?prefix=a/", READS),
    Call("GET", "/v1/history?prefix=a", ROOT),
    Call("GET", "/v1/deleted?prefix=a/", READS),
    Call("GET", "/v1/deleted?prefix=a", ROOT),
    Call("GET", "/v1/revisions", ANY),
    Call(
        "POST", "/v1/revert", ROOT, {"since": 0, "changes": [{"key_b64": "YS94", "value_b64": "", "mod_revision": 1}]}
    ),
    Call("GET", "/v1/locks", ANY),
    Call("GET", "/v1/permissions", ANY),
    Call("POST", "/v1/locks/a%2Fn", LOCKS, {"ttl_seconds": 60}),
    Call("GET", "/v1/locks/a%2Fn", SEES),
    Call("DELETE", "/v1/locks/a%2Fn", LOCKS),
    Call("POST", "/v1/locks/a%2Fn/keepalive", LOCKS, {"token": 1}),
    Call("POST", "/v1/elections/a%2Fe", LOCKS, {"ttl_seconds": 60}),
    Call("GET", "/v1/elections/a%2Fe", SEES),
    Call("PUT", "/v1/elections/a%2Fe", LOCKS, {"value": ""}),
    Call("DELETE", "/v1/elections/a%2Fe", LOCKS),
    Call("GET", "/v1/elections/a%2Fe/observe", SEES),
    Call("GET", "/v1/status", ANY),
    Call("GET", "/v1/cluster", ANY),
    Call("GET", "/v1/overview", ANY),
    Call("GET", "/v1/load", ROOT),
    Call("GET", "/v1/snapshot", ROOT),
    Call("GET", "/v1/tokens", ROOT),
    Call("POST", "/v1/tokens", ROOT, {"name": "x", "sha256": "0" * 64}),
    Call("DELETE", "/v1/tokens/nobody", ROOT),
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def member(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path_factory.mktemp("member") / "data") as running:
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def tokens(member: RunningMember) -> dict[str, dict[str, str]]:
    """Headers by name."""
    assert (await member.client.get("/v1/tokens")).status_code == 409, "off: anybody could ask"
    response = await member.peer.post("/admin/access", json={"enabled": True})
    assert response.json()["token"].startswith("admin.")
    return {name: bearer(await issued(member, name, **rights)) for name, rights in RIGHTS.items()}


def bearer(token: str) -> dict[str, str]:
    return {"authorization": f"Bearer {token}"}


async def asked(member: RunningMember, call: Call, headers: dict[str, str]) -> httpx.Response:
    content = {"json": call.body} if call.body is not None else {"content": b"v"} if call.method == "PUT" else {}
    return await member.client.request(call.method, call.path, headers=headers, **content)  # type: ignore[arg-type]


def test_permission_table_covers_every_route() -> None:
    known: dict[str, set[str]] = {}
    for route in ROUTES:
        if not route.path.startswith("/v1/kv"):  # A key can have several path segments.
            known.setdefault(route.path, set()).add(route.method)
    for call in CALLS:
        path = call.path.partition("?")[0].replace("a%2F", "")
        for template, methods in known.items():
            if len(path.split("/")) == len(template.split("/")) and all(
                want.startswith("{") or want == part
                for want, part in zip(template.split("/"), path.split("/"), strict=True)
            ):
                methods.discard(call.method)
    assert not any(known.values()), known


@module_loop
@pytest.mark.parametrize("call", CALLS, ids=lambda call: f"{call.method} {call.path}")
async def test_each_route_requires_a_token_with_the_matching_permission(
    member: RunningMember, tokens: dict[str, dict[str, str]], call: Call
) -> None:
    for headers in ({}, bearer("reader.x"), bearer("nobody"), {"authorization": "Basic YTpi"}):
        response = await asked(member, call, headers)
        assert response.status_code == 401, headers
        assert response.headers["www-authenticate"].startswith("Bearer")
        assert response.headers["oarlock-member"] == member.node.node_id
    refused = {name for name in RIGHTS if (await asked(member, call, tokens[name])).status_code == 403}
    assert refused == ANY - call.may


@module_loop
async def test_unknown_expired_and_wrong_tokens_get_identical_401_responses(
    member: RunningMember, tokens: dict[str, dict[str, str]]
) -> None:
    """Nor does the answer say that a token is another cluster's, or has expired."""
    brief = bearer(await issued(member, "brief", read=["a/"], ttl_seconds=1))
    host, later = member.node.host, member.node.host.wall_ms() + 1000
    member.node.host = replace(host, wall_ms=lambda: later)
    try:
        secret = tokens["reader"]["authorization"].rpartition(".")[2]
        given = [brief, bearer("nobody.x"), bearer("reader.x"), bearer(f"writer.{secret}"), bearer(f"reader.{secret}.")]
        responses = [await member.client.get("/v1/kv/a/x", headers=headers) for headers in given]
    finally:
        member.node.host = host
    assert {response.status_code for response in responses} == {401}
    assert len({response.content for response in responses}) == 1


@module_loop
@pytest.mark.parametrize(
    "path",
    ["a", "a0", "A/x", "%61", "b/%2E%2E/a/x", "%00a/x", "/a/x", "?key_b64=YQ", "?prefix=a", "?prefix=a.%2F"],
)
async def test_permission_does_not_cover_keys_outside_its_prefix(
    member: RunningMember, tokens: dict[str, dict[str, str]], path: str
) -> None:
    """Whichever way a key is spelt: the bytes count, and nobody resolves dots."""
    url = f"/v1/kv{path}" if path.startswith("?") else f"/v1/kv/{path}"
    assert (await member.client.delete(url, headers=tokens["writer"])).status_code == 403
    assert (await member.client.get(url, headers=tokens["reader"])).status_code == 403


@module_loop
async def test_fence_header_requires_permission_on_the_lock(
    member: RunningMember, tokens: dict[str, dict[str, str]]
) -> None:
    headers = {**tokens["stranger"], "oarlock-fence": "a%2Fn;1"}
    assert (await member.client.put("/v1/kv/z/x", content=b"", headers=headers)).status_code == 403
    headers["oarlock-fence"] = "z%2Fn;1"
    assert (await member.client.put("/v1/kv/z/x", content=b"", headers=headers)).status_code == 412


@module_loop
async def test_api_documentation_needs_no_token(member: RunningMember, tokens: dict[str, dict[str, str]]) -> None:
    assert (await member.client.get("/docs")).status_code == 200
    assert (await member.client.get("/openapi.json")).status_code == 200


@module_loop
async def test_caller_generated_token_is_registered_by_its_hash(
    member: RunningMember, tokens: dict[str, dict[str, str]]
) -> None:
    made = "mine.a-secret"
    body = {"name": "mine", "read": [""], "sha256": hashlib.sha256(made.encode()).hexdigest()}
    for _ in range(2):
        response = await member.client.post("/v1/tokens", json=body, headers=tokens["root"])
        assert (response.status_code, response.json()["token"]) == (201, None)
    assert (await member.client.get("/v1/kv", headers=bearer(made))).status_code == 200
    other = await member.client.post("/v1/tokens", json=body | {"read": ["b"]}, headers=tokens["root"])
    assert (other.status_code, other.json()["code"]) == (409, "token_exists")


@module_loop
async def test_deferred_revocation_is_applied_before_a_watch_starts(
    member: RunningMember, tokens: dict[str, dict[str, str]]
) -> None:
    late = bearer(await issued(member, "late", read=["a/"]))
    applier = member.node.driver.state.applier
    with patch.object(applier, "run"):  # as a follower puts it off
        revoking = asyncio.create_task(member.client.delete("/v1/tokens/late", headers=tokens["root"]))
        await until(member.node, lambda: not applier.idle)
    assert (await member.client.get("/v1/watch?prefix=a/&from=1", headers=late)).status_code == 401
    await revoking


@module_loop
async def test_revoking_a_token_ends_its_watches_lock_waits_and_long_polls(
    member: RunningMember, tokens: dict[str, dict[str, str]]
) -> None:
    """A watch ends before the next change; so does a place in a queue, and a read that waits."""
    gone, root = bearer(await issued(member, "gone", read=["a/"], lock=["a/"])), tokens["root"]
    number = member.node.auth.state.tokens["gone"].number
    app = KvApp(member.node, member.limits, HttpCounts())
    watcher = Client()
    watching = member.node.metrics.watchers + 1
    subscribe(app.store.watches, watcher, WatchRequest(b"a/", prefix=True), caller=Caller(number, None))
    held = await member.client.post("/v1/locks/a%2Fheld", json={"ttl_seconds": 60}, headers=root)
    assert held.status_code == 201
    revision = member.node.revision
    lock = {"ttl_seconds": 60, "wait_seconds": 60}
    waiting = [
        asyncio.create_task(member.client.post("/v1/locks/a%2Fheld", json=lock, headers=gone)),
        asyncio.create_task(member.client.get(f"/v1/kv/a/w?wait_revision={revision}&wait_seconds=60", headers=gone)),
    ]
    await until(member.node, lambda: member.node.metrics.watchers == watching + 2)
    assert (await member.client.delete("/v1/tokens/gone", headers=root)).status_code == 204
    await member.client.put("/v1/kv/a/w", content=b"secret", headers=root)
    await member.client.delete("/v1/locks/a%2Fheld", headers={**root, "if-match": held.headers["etag"]})
    responses = await asyncio.wait_for(asyncio.gather(*waiting), 10)
    assert [response.status_code for response in responses] == [401, 401]
    assert watcher.ended
    assert b"secret" not in watcher.data
    assert b'"code":"unauthenticated"' in watcher.data


@module_loop
async def test_permission_change_ends_a_long_poll_with_a_retryable_503(
    member: RunningMember, tokens: dict[str, dict[str, str]]
) -> None:
    """The secret stays good: a 401 would have its owner look for another one."""
    secret, root = "edited.s3cret", tokens["root"]
    body = {"name": "edited", "sha256": hashlib.sha256(secret.encode()).hexdigest(), "replace": True}
    assert (await member.client.post("/v1/tokens", json=body | {"read": ["a/"]}, headers=root)).status_code == 201
    url, revision = "/v1/kv/a/edited", member.node.revision
    read = member.client.get(f"{url}?wait_revision={revision}&wait_seconds=60", headers=bearer(secret))
    waiting, before = asyncio.create_task(read), member.node.metrics.watchers
    await until(member.node, lambda: member.node.metrics.watchers > before)
    assert (await member.client.post("/v1/tokens", json=body | {"write": ["a/"]}, headers=root)).status_code == 201
    await member.client.put(url, content=b"", headers=root)
    response = await asyncio.wait_for(waiting, 10)
    payload = response.json()
    assert (response.status_code, payload["code"], payload["retryable"]) == (503, "rights_changed", True)
    assert (await member.client.put(url, content=b"", headers=bearer(secret))).status_code == 200
    shown = {one["name"]: one for one in (await member.client.get("/v1/tokens", headers=root)).json()["tokens"]}
    assert (shown["edited"]["sha256"], shown["edited"]["read"], shown["edited"]["write"]) == (
        body["sha256"],
        [],
        ["a/"],
    )


@module_loop
async def test_member_returns_503_until_it_applies_a_known_authentication_switch(
    member: RunningMember, tokens: dict[str, dict[str, str]]
) -> None:
    """It has heard of a switch that it has not applied: a newcomer, or one that reads its log."""
    node, root = member.node, tokens["root"]
    before = node.auth.switched_at
    node.auth.record_switch(node.status().applied_index + 3)
    try:
        for path in ("/v1/kv/a/x?consistency=stale", "/v1/status"):
            response = await member.client.get(path, headers=root)
            assert (response.status_code, response.json()["code"]) == (503, "not_ready")
        for _ in range(3):
            await node.propose(b"")
        assert (await member.client.get("/v1/status", headers=root)).status_code == 200
    finally:
        node.auth.switched_at = before


@module_loop
async def test_authenticated_stale_read_fails_after_long_loss_of_leader_contact(
    member: RunningMember, tokens: dict[str, dict[str, str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A token may have been revoked meanwhile; without access rights, it answers stale reads for ever."""
    monkeypatch.setattr("oarlock.service.auth.contact_age", lambda *_: 30.1)
    response = await member.client.get("/v1/kv/a/x?consistency=stale", headers=tokens["root"])
    assert (response.status_code, response.json()["code"]) == (503, "no_leader")


@pytest.mark.slow
@module_loop
async def test_enabled_authentication_is_enforced_immediately_after_a_restart(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        assert (await member.peer.post("/admin/access", json={"enabled": True})).status_code == 200
        await until(member.node, lambda: member.node.status().access_rights)
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        response = await member.client.get("/v1/kv/a?consistency=stale")
        assert response.status_code in (401, 503)
        assert member.node.directory.identity.access_at == member.node.auth.switched_at > 0


async def test_a_retry_with_a_rotated_token_is_applied_once(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        (await member.peer.post("/admin/access", json={"enabled": True})).raise_for_status()
        leases = set()
        for name in ("web", "web__2"):
            token = (await member.peer.post("/admin/tokens", json={"name": name, "write": ["a/"]})).json()["token"]
            headers = {"authorization": f"Bearer {token}", "idempotency-key": "start-1"}
            response = await member.client.post("/v1/leases", json={"ttl_seconds": 60}, headers=headers)
            leases.add(response.json()["lease"])
            (await member.peer.delete(f"/admin/tokens/{name}")).raise_for_status()
        assert len(leases) == 1
