"""Every route that writes rejects the parts of a request that it would not evaluate.

The routes come from the applications' own tables, so a new route is covered without a change to this file.
"""

import base64
import json
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from fastapi import FastAPI
from fastapi.routing import APIRoute
from tests.support.etcd_kv import UnaryCall
from tests.support.in_process_member import TOKEN, RunningMember, running_member
from tests.support.raw_http import Port, Response
from tests.unit.api.support import Ledger

from oarlock.api.admin.backup_upload import BACKUPS
from oarlock.api.admin.routes import admin_app
from oarlock.api.client_port import ClientApp
from oarlock.api.client_routes import client_app
from oarlock.api.etcd.gateway import routes as gateway
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.services import all_procedures
from oarlock.api.kv import app as kv_app
from oarlock.api.machine import app as machine_app
from oarlock.api.peer_port import PeerApp
from oarlock.api.routing.route import RAW_BYTES, Route
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.service.consensus import Consensus
from oarlock.service.kv.first_revision import FirstRevision
from oarlock.service.store import Store
from oarlock.typed import TypedMachine

CONDITIONS = {
    "If-Match": '"999999"',
    "If-None-Match": "*",
    "If-Modified-Since": "Thu, 01 Jan 2026 00:00:00 GMT",
    "If-Unmodified-Since": "Thu, 01 Jan 2026 00:00:00 GMT",
    "If-Range": '"1"',
    "If": '(["1"])',
    "Idempotency-Key": "once",
    "Oarlock-Fence": "nightly;42",
    "Oarlock-Queue-Entry": "1;1",
    "Oarlock-Details": "{}",
}
VALID_BODIES: dict[str, Any] = {
    "/v1/compact": {"revision": 1},
    "/v1/txn": {"then": [{"put": "a", "value": "1"}]},
    "/v1/batch": {"operations": [{"put": "a", "value": "1"}]},
    "/v1/increment": {"key": "count"},
    "/v1/revert": {"since": 0, "changes": [{"key_b64": "YQ==", "value_b64": "", "mod_revision": 0}]},
    "POST /v1/leases": {"ttl_seconds": 60},
    "POST /v1/locks/{name}": {"ttl_seconds": 60},
    "POST /v1/elections/{name}": {"ttl_seconds": 60},
    "PUT /v1/elections/{name}": {"value": "a"},
    "/v1/commands/{name}": {"name": "a"},
}
REQUIRED_QUERIES = {"PUT /v1/kv": "key_b64=YQ", "DELETE /v1/kv": "prefix=a"}


class Target(NamedTuple):
    method: str
    path: str
    query: str = ""
    body: bytes = b""
    headers: Mapping[str, str] = {}
    declared: frozenset[bytes] = frozenset()
    stores_body: bool = False


def raw_target(route: Route) -> Target:
    body = VALID_BODIES.get(route.label) or VALID_BODIES.get(route.path)
    return Target(
        route.method,
        route.path.format(key="a", lease="1", name="add"),
        REQUIRED_QUERIES.get(route.label, ""),
        json.dumps(body).encode() if body else b"",
        {one.name: '"1"' for one in route.parameters if one.location == "header" and one.required},
        route.header_names,
        route.body is RAW_BYTES,
    )


def fastapi_targets(app: FastAPI) -> Iterator[Target]:
    for route in app.routes:
        if isinstance(route, APIRoute) and route.include_in_schema:
            for method in set(route.methods or ()) - {"GET", "HEAD"}:
                yield Target(method, route.path.format(name="a"), headers={"Authorization": f"Bearer {TOKEN}"})


def targets_of(member: RunningMember, api: str) -> list[Target]:
    if api == "admin":
        upload = Target("PUT", BACKUPS + 64 * "0", headers={"Authorization": f"Bearer {TOKEN}"}, stores_body=True)
        return [*fastapi_targets(admin_app(member.node, member.limits)), upload]
    if api == "gateway":
        return [Target("POST", path.decode()) for path, route in gateway.ROUTES.items() if route.is_strict]
    routes = (machine_app if api == "machine" else kv_app).ROUTES
    writes = [route for route in routes if route.method not in ("GET", "HEAD") and route is not machine_app.POST_QUERY]
    return [*map(raw_target, writes), *fastapi_targets(client_app(member.node, member.limits, list))]


async def send(port: Port, target: Target, *, fast: bool = True, query: str = "", **changes: Any) -> Response:
    """Sends a request through the HTTP/1.1 server. A chunked request never takes a fast path."""
    body, headers = changes.get("body", target.body), {**target.headers, **changes.get("headers", {})}
    if fast or target.path.startswith(BACKUPS):
        headers["Content-Length"] = str(len(body))
    else:
        headers["Transfer-Encoding"], body = "chunked", b"%x\r\n%s\r\n" % (len(body), body) + b"0\r\n\r\n" * bool(body)
    url = f"{target.path}?{'&'.join(filter(None, (target.query, query)))}".rstrip("?")
    lines = [f"{target.method} {url} HTTP/1.1", "Host: 127.0.0.1", "Content-Type: application/json"]
    head = "\r\n".join([*lines, *(f"{name}: {value}" for name, value in headers.items()), "", ""])
    (response,) = await port.exchange(head.encode() + body)
    return response


def port_of(member: RunningMember, api: str = "store") -> Port:
    return Port((PeerApp if api == "admin" else ClientApp)(member.node, member.limits, member.counts))


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path) as running:
        await running.client.put("/v1/kv/a", content=b"old")
        yield running


@pytest.mark.parametrize("api", ["store", "machine", "admin", "gateway"])
async def test_every_writing_route_rejects_what_it_would_ignore(tmp_path: Path, api: str) -> None:
    async with running_member(tmp_path, machine=TypedMachine(Ledger) if api == "machine" else None) as member:
        assert (await member.peer.get("/admin/barrier")).is_success
        if api == "gateway":
            assert (await member.client.post("/v3/kv/range", json={"key": "YQ=="})).is_success
        port, targets, last_index = port_of(member, api), targets_of(member, api), member.node.driver.core.last_index
        assert len(targets) >= 5
        for target in targets:
            extras: dict[str, dict[str, Any]] = {"dry_run": {"query": "dry_run=true"}}
            for name, value in CONDITIONS.items():
                if name.lower().encode() not in target.declared:
                    extras[f"header {name},"] = {"headers": {name: value}}
            if not target.stores_body:
                extras["surplus"] = {"body": json.dumps({"surplus": 1, **json.loads(target.body or "{}")}).encode()}
            for name, extra in extras.items():
                for fast in (True, False) if api in ("store", "machine") else (True,):
                    response = await send(port, target, fast=fast, **extra)
                    assert (response.status, name in response.body.decode()) == (400, True), (target, name, response)
        assert member.node.driver.core.last_index == last_index


@pytest.mark.parametrize("api", ["store", "machine"])
async def test_every_declared_condition_is_evaluated(tmp_path: Path, api: str) -> None:
    """An invalid value can only be noticed by a route that reads the header."""
    async with running_member(tmp_path, machine=TypedMachine(Ledger) if api == "machine" else None) as member:
        port = port_of(member)
        for target in targets_of(member, api):
            query = "all=true" if "/timers/" in target.path else ""
            for name in CONDITIONS if not target.path.endswith("/keepalive") else ():
                if name.lower().encode() in target.declared:
                    response = await send(port, target, query=query, headers={name: "not valid"})
                    assert name in response.body.decode(), (target, name, response)
                    assert b"does not support" not in response.body, (target, name)


async def test_every_route_that_declares_a_fence_fails_with_a_stale_one(member: RunningMember) -> None:
    port, revision = port_of(member), member.node.revision
    for target in targets_of(member, "store"):
        if b"oarlock-fence" in target.declared:
            response = await send(port, target, headers={"Oarlock-Fence": "nightly;42"})
            assert b"stale_fence" in response.body, (target, response)
    assert member.node.revision == revision


@pytest.mark.parametrize("fast", [True, False])
async def test_harmless_additions_are_accepted(member: RunningMember, fast: bool) -> None:
    port = port_of(member)
    lease = (await member.client.post("/v1/leases", json={"ttl_seconds": 60})).json()["lease"]
    keepalive = Target("POST", f"/v1/leases/{lease}/keepalive")
    for body in (b"", b"{}", b"{ }\r\n", b"null"):
        assert (await send(port, keepalive, fast=fast, body=body)).status == 200, body
    headers = {"Idempotency-Key": "once", "Oarlock-Heartbeat": "5", "X-Trace": "1", "Cache-Control": "no-cache"}
    assert (await send(port, keepalive, fast=fast, headers=headers)).status == 200
    assert (await send(port, Target("PUT", "/v1/kv/a"), fast=fast, headers=headers)).status == 200


async def test_reads_stay_lenient(member: RunningMember) -> None:
    port = port_of(member)
    headers = {name: value for name, value in CONDITIONS.items() if name not in ("If-Match", "If-None-Match")}
    assert (await send(port, Target("GET", "/v1/kv/a"), headers=headers)).body == b"old"
    read = Target("POST", "/v3/kv/range", "pretty=true", b'{"key": "YQ==", "surplus": 1}', CONDITIONS)
    assert json.loads((await send(port, read)).body)["count"] == "1"


async def test_a_command_rejects_a_duplicate_key_in_a_body_of_any_size(tmp_path: Path) -> None:
    async with running_member(tmp_path, machine=TypedMachine(Ledger)) as member:
        for padding in (b"", b" " * 2 * machine_app.CHECKED_BYTES):
            response = await member.client.post("/v1/commands/add", content=b'{"name":"a","name":"b"}' + padding)
            assert (response.status_code, "duplicate key 'name'" in response.text) == (400, True)
            assert (await member.client.post("/v1/commands/add", content=b'{"name":"a"}' + padding)).is_success


async def test_every_writing_method_of_etcd_is_strict_in_the_gateway(member: RunningMember) -> None:
    consensus = Consensus(member.node, 1.0)
    arguments = (Store(consensus), Headers(member.node), member.limits, FirstRevision(consensus))
    writes = {procedure.path for procedure in all_procedures(consensus, *arguments) if procedure.writes}
    assert writes <= {route.method_path for route in gateway.ROUTES.values() if route.is_strict}


@pytest.mark.parametrize("name", [b"oarlock-fence", b"idempotency-key"])
async def test_grpc_rejects_a_fence_or_an_idempotency_key_on_a_write(member: RunningMember, name: bytes) -> None:
    methods = ClientApp(member.node, member.limits, member.counts).etcd.methods
    put, read = UnaryCall("Put", slow=False), UnaryCall("Range", slow=False)
    put.metadata[name] = read.metadata[name] = b"nightly;42"
    methods["/etcdserverpb.KV/Put"].start(put, pb.PutRequest(key=b"a").SerializeToString())
    code, message, outcome = await put.status()
    assert (code, name.decode() in message, outcome) == ("INVALID_ARGUMENT", True, "not_applied")
    methods["/etcdserverpb.KV/Range"].start(read, pb.RangeRequest(key=b"a").SerializeToString())
    assert (await read.response()).kvs[0].value == b"old"


PUT = {"key": "YQ==", "value": base64.b64encode(b"new").decode()}


def guarded_put(**compare: Any) -> dict[str, Any]:
    return {"compare": [{"key": "YQ==", **compare}], "success": [{"request_put": PUT}]}


@pytest.mark.parametrize("padding", [0, 5000])
@pytest.mark.parametrize(
    ("body", "named"),
    [
        ({"compares": [], "success": [{"request_put": PUT}]}, '"compares"'),
        ({"success": [{"request_put": {"key": "YQ==", "val": "MQ=="}}]}, '"val"'),
        ({"success": [{"request_txn": {"success": [{"request_put": PUT}, {"request_del": {}}]}}]}, '"request_del"'),
        (guarded_put(target="MOD", result="GREATER", mod_rev=9), '"mod_rev"'),
        (guarded_put(result="GREATER", mod_revision=9), '"mod_revision" needs "target": "MOD"'),
        (guarded_put(target="CREATE", result="GREATER", modRevision=9), '"modRevision" needs "target": "MOD"'),
        ({"success": [{"request_txn": guarded_put(target="VALUE", version=1)}]}, '"target": "VERSION"'),
    ],
)
async def test_gateway_rejects_a_transaction_that_etcd_would_misread(
    member: RunningMember, body: dict[str, Any], named: str, padding: int
) -> None:
    response = await member.client.post("/v3/kv/txn", content=json.dumps(body) + " " * padding)
    assert (response.status_code, response.headers["oarlock-outcome"]) == (400, "not_applied")
    assert named in response.json()["message"]
    assert (await member.client.get("/v1/kv/a")).content == b"old"


async def test_gateway_accepts_the_comparisons_of_its_clients(member: RunningMember) -> None:
    for compare in (
        {"target": "CREATE", "createRevision": 0},  # lua-resty-etcd
        {"target": "CREATE", "result": "EQUAL", "create_revision": 0},  # etcd3gw
        {"target": "MOD", "mod_revision": "7"},  # Patroni
        {"target": 3, "value": "MQ=="},
        {"target": "LEASE", "lease": "1", "version": None, "unknown": None},
        {"version": 1},
        {"target": "MOD"},
    ):
        assert (await member.client.post("/v3/kv/txn", json=guarded_put(**compare))).is_success, compare
