"""Bad input on every port (issue: a clear error, a counter, nothing lost), in tables, against a real member."""

import gzip
import json
from collections.abc import AsyncIterator

import httpx
import pytest
import pytest_asyncio
from tests.support.in_process_member import TOKEN, RunningMember, running_member

from oarlock.api.http.asgi import LINGER_BYTES
from oarlock.wire.problem import Problem

pytestmark = pytest.mark.asyncio(loop_scope="module")

DEEP = b"[" * 100_000


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def member(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path_factory.mktemp("member") / "data") as running:
        await running.client.put("/v1/kv/kept", content=b"kept")
        yield running


@pytest_asyncio.fixture(loop_scope="module", autouse=True)
async def nothing_changes(member: RunningMember) -> AsyncIterator[None]:
    """Whatever is sent: the state is what it was, the member answers, and the request was counted."""
    assert member.node.driver is not None
    environment, before = member.node.driver.environment, member.node.status()
    head = environment._committed.head
    counted = sum(member.counts.requests.values())
    yield
    after = member.node.status()
    assert environment._committed.head == head
    assert (after.state, after.placed, after.cluster_id) == (before.state, before.placed, before.cluster_id)
    assert sum(member.counts.requests.values()) > counted
    assert (await member.client.get("/v1/kv/kept")).content == b"kept"


def problem(response: httpx.Response, status: int, code: str) -> Problem:
    """The answer is this problem, in a sentence, and certainly without effect."""
    assert response.headers["content-type"] == "application/problem+json"
    parsed = Problem.model_validate_json(response.content)
    assert (response.status_code, parsed.status, parsed.code) == (status, status, code)
    assert parsed.outcome == "not_applied"
    assert len(parsed.detail) > 10
    assert "Traceback" not in response.text
    return parsed


CLIENT = [
    ("GET", "/v1/kv/", {}, b"", 400, "empty_key"),
    ("PUT", "/v1/kv", {}, b"", 400, "empty_key"),
    ("DELETE", "/v1/kv?prefixes=a", {}, b"", 400, "unknown_parameter"),
    ("DELETE", "/v1/kv?prefix=", {}, b"", 400, "empty_key"),
    ("DELETE", "/v1/kv?prefix=&all=", {}, b"", 400, "invalid_argument"),
    ("DELETE", "/v1/kv?prefix=a&all=7", {}, b"", 400, "invalid_argument"),
    ("DELETE", "/v1/kv?all", {}, b"", 400, "invalid_argument"),
    ("DELETE", "/v1/kv?prefix=a", {"if-match": '"1"'}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a?ttl=5", {}, b"", 400, "unknown_parameter"),
    ("PUT", "/v1/kv/a?prev=true", {}, b"", 400, "unknown_parameter"),
    ("PUT", "/v1/kv/a?consistency=stale", {}, b"", 400, "unknown_parameter"),
    ("GET", "/v1/kv/a?consistency=eventual", {}, b"", 400, "invalid_argument"),
    ("GET", "/v1/kv/a?revision=-1", {}, b"", 400, "invalid_argument"),
    ("GET", "/v1/kv/a?revision=1e999", {}, b"", 400, "invalid_argument"),
    ("GET", "/v1/kv/a?revision=99999999999999999999", {}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv?key_b64=%25%25", {}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a", {"if-match": "banana"}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a", {"if-match": '"1"', "if-none-match": "*"}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a", {"if-none-match": '"x"'}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a", {"if-match": ","}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a", {"oarlock-fence": "42"}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a?lease=zz", {}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a?lease=0", {}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a?lease=12", {}, b"", 404, "lease_not_found"),
    ("PUT", "/v1/kv/a?lease=12&ttl_seconds=3", {}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a?ttl_seconds=0.5", {}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a?ttl_seconds=nan", {}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a?ttl_seconds=1e400", {}, b"", 400, "invalid_argument"),
    ("GET", "/v1/kv/a?revision=99", {}, b"", 400, "future_revision"),
    ("GET", "/v1/kv?revision=99", {}, b"", 400, "future_revision"),
    ("GET", "/v1/kv?sort=value", {}, b"", 400, "unknown_parameter"),
    ("GET", "/v1/kv/a?wait_seconds=1", {}, b"", 400, "invalid_argument"),
    ("GET", "/v1/kv/a", {"if-match": "*"}, b"", 412, "precondition_failed"),
    ("POST", "/v1/leases", {}, b"", 400, "invalid_argument"),
    ("POST", "/v1/leases", {}, b'{"ttl_seconds": 1e12}', 400, "invalid_argument"),
    ("POST", "/v1/leases", {}, b'{"ttl_seconds": 5, "id": 3}', 400, "invalid_argument"),
    ("POST", "/v1/leases", {"origin": "http://evil"}, b'{"ttl_seconds": 5}', 403, "foreign_origin"),
    ("POST", "/v1/leases/12/keepalive", {}, b"", 404, "lease_not_found"),
    ("GET", "/v1/leases/12", {}, b"", 404, "lease_not_found"),
    ("DELETE", "/v1/leases/12", {}, b"", 404, "lease_not_found"),
    ("PUT", "/v1/leases/12", {}, b"", 405, "method_not_allowed"),
    ("POST", "/v1/txn", {}, b"[" * 100_000, 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"then": [{"put": "a"}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"then": [{"put": "", "value": ""}]}', 400, "empty_key"),
    ("POST", "/v1/txn", {}, b'{"then": [{"put": "a", "value": "", "value_b64": ""}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"then": [{"put_b64": "%%", "value": ""}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"then": [{"get_prefix": "a", "limit": -1}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"if": [{"key": "a", "version": 9223372036854775808}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"then": [{"put": "a", "get": "a", "value": ""}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"then": [{"delete_prefix": ""}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"then": [{"get": "a", "limit": 3}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"if": [{"key": "a"}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"if": [{"key": "a", "version": {"ge": 1}}]}', 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"then": [{"put": "a", "value": ""}, {"delete": "a"}]}', 400, "duplicate_key"),
    ("POST", "/v1/txn", {}, b'{"then": [%s]}' % b",".join([b'{"get": "a"}'] * 129), 400, "invalid_argument"),
    ("POST", "/v1/txn", {}, b'{"then": [{"put": "a", "value": "", "lease": "12"}]}', 404, "lease_not_found"),
    ("POST", "/v1/batch", {}, b'{"operations": [{"get": "a"}]}', 400, "invalid_argument"),
    ("POST", "/v1/compact", {}, b'{"revision": 0}', 400, "invalid_argument"),
    ("POST", "/v1/compact", {}, b'{"revision": 99}', 400, "future_revision"),
    ("GET", "/v1/watch", {}, b"", 400, "invalid_argument"),
    ("GET", "/v1/watch?key=a&prefix=a", {}, b"", 400, "invalid_argument"),
    ("GET", "/v1/watch?key=a&events=all", {}, b"", 400, "invalid_argument"),
    ("GET", "/v1/watch?key=a", {"last-event-id": "x"}, b"", 400, "invalid_argument"),
    ("POST", "/v1/locks/a", {}, b"{}", 400, "invalid_argument"),
    ("POST", "/v1/locks/a", {}, b'{"ttl_seconds": 5, "lease": "12"}', 400, "invalid_argument"),
    ("POST", "/v1/locks/a", {}, b'{"lease": "12"}', 404, "lease_not_found"),
    ("POST", "/v1/locks/a", {}, b'{"ttl_seconds": 5, "wait_seconds": -1}', 400, "invalid_argument"),
    ("POST", "/v1/locks/a/b", {}, b"{}", 404, "no_such_route"),
    ("POST", "/v1/locks/", {}, b"{}", 400, "invalid_argument"),
    ("DELETE", "/v1/locks/a", {}, b"", 400, "invalid_argument"),
    ("DELETE", "/v1/locks/a", {"if-match": '"3"'}, b"", 412, "stale_fence"),
    ("POST", "/v1/locks/a/keepalive", {}, b'{"token": 3}', 412, "stale_fence"),
    ("GET", "/v1/elections/a", {}, b"", 404, "not_elected"),
    ("DELETE", "/v1/kv/a", {"if-none-match": "*"}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a", {"idempotency-key": "a b"}, b"", 400, "invalid_argument"),
    ("PUT", "/v1/kv/a", {"content-encoding": "gzip"}, gzip.compress(bytes(64 << 20)), 415, "packed_body"),
    ("POST", "/v1/txn", {"content-encoding": "br"}, b"", 415, "packed_body"),
    ("PUT", "/v1/kv/a", {"content-length": "3", "upgrade": "h2c"}, b"", 400, "malformed_request"),
    ("PUT", "/v1/kv/a", {"content-length": "1572865"}, b"", 413, "request_too_large"),
    ("PUT", "/v1/kv/a", {}, b"x" * (1536 * 1024 + 1), 413, "request_too_large"),
    ("PUT", "/v1/kv/" + "k" * 1537, {}, b"", 413, "request_too_large"),
    ("POST", "/v1/kv/a", {}, b"", 405, "method_not_allowed"),
    ("PATCH", "/v1/kv/a", {}, b"", 405, "method_not_allowed"),
    ("GET", "/v1/kvs", {}, b"", 404, "no_such_route"),
    ("GET", "/", {}, b"", 404, "no_such_route"),
    ("POST", "/v1/status", {}, b"", 405, "method_not_allowed"),
    ("GET", "/v1/status?verbose=1", {}, b"", 400, "unknown_parameter"),
    ("GET", "/v1/cluster?x", {}, b"", 400, "unknown_parameter"),
    ("GET", "/v1/snapshot?fresh=perhaps", {}, b"", 400, "invalid_argument"),
    ("GET", "/v1/snapshot?which=old", {}, b"", 400, "unknown_parameter"),
    ("GET", "/admin/status", {"authorization": f"Bearer {TOKEN}"}, b"", 404, "no_such_route"),
]


@pytest.mark.parametrize(("method", "path", "headers", "body", "status", "code"), CLIENT)
async def test_client_port_rejects_bad_input_with_a_problem_response(
    member: RunningMember, method: str, path: str, headers: dict[str, str], body: bytes, status: int, code: str
) -> None:
    response = await member.client.request(method, path, headers=headers, content=body)
    problem(response, status, code)


JSON_CALLS = {  # sound, but for a number
    "/v1/txn": b'{"if": [{"key": "a", "version": NUMBER}], "then": [{"put": "a", "value": ""}]}',
    "/v1/batch": b'{"operations": [{"put": "a", "value": NUMBER}]}',
    "/v1/compact": b'{"revision": NUMBER}',
    "/v1/leases": b'{"ttl_seconds": NUMBER}',
    "/v1/locks/a": b'{"ttl_seconds": NUMBER}',
    "/v1/locks/a/keepalive": b'{"token": NUMBER}',
    "/v1/elections/a": b'{"ttl_seconds": NUMBER}',
    "/v1/tokens": b'{"name": "a", "ttl_seconds": NUMBER}',
}
NO_NUMBERS = [b"", b"ten", b"NaN", b"Infinity", b"1e999", b"1" * 5000, b"[1]", b"{}", b"true", b"1} {", b"1]"]
NO_NUMBERS += [b'"', b'"\xff"', b'"\\ud800"', DEEP[:60_000], b'{"a":' * 10_000]


@pytest.mark.parametrize("path", JSON_CALLS)
async def test_invalid_json_or_an_invalid_number_is_rejected_with_400(member: RunningMember, path: str) -> None:
    for wrong in NO_NUMBERS:
        body = JSON_CALLS[path].replace(b"NUMBER", wrong)
        response = await member.client.post(path, content=body, headers={"content-type": "application/json"})
        problem(response, 400, "invalid_argument")


@pytest.mark.parametrize(
    ("path", "body", "name"),
    [
        ("/v1/txn", b'{"then": [{"put": "a", "value": ""}], "then": [{"put": "b", "value": ""}]}', "then"),
        ("/v1/txn", b'{"then": [{"put": "a", "value": "", "\\u0070ut": "b"}]}', "put"),
        ("/v1/batch", b'{"operations": [{"put": "a", "value": "", "value": "1"}]}', "value"),
        ("/v1/leases", b'{"ttl_seconds": 5, "ttl_seconds": 6}', "ttl_seconds"),
        ("/v1/tokens", b'{"name": "a", "admin": true, "admin": false}', "admin"),
    ],
)
async def test_duplicate_json_key_is_rejected_with_400(
    member: RunningMember, path: str, body: bytes, name: str
) -> None:
    """Parsers take the last one, and the other would be gone in silence."""
    response = await member.client.post(path, content=body, headers={"content-type": "application/json"})
    assert f"duplicate key '{name}'" in problem(response, 400, "invalid_argument").detail


MANY = [b'{"then": [' + b",".join([b"{}"] * 500_000) + b"]}"]
MANY += [b'{"if": [{"key": "a", "version": {%s}}]}' % b",".join(b'"%x": 1' % number for number in range(100_000))]


@pytest.mark.parametrize("body", MANY, ids=["objects", "members"])
async def test_body_with_too_many_json_objects_is_rejected_before_parsing(member: RunningMember, body: bytes) -> None:
    """Rule 33: parsing it would hold up everybody, and heartbeats too."""
    response = await member.client.post("/v1/txn", content=body)
    assert "8192 objects and strings" in problem(response, 400, "invalid_argument").detail


async def test_oversized_chunked_body_is_rejected_with_413_while_it_arrives(member: RunningMember) -> None:
    """The bound counts what comes, not what was announced; the rest is not read."""
    taken = 0

    async def endless() -> AsyncIterator[bytes]:
        nonlocal taken
        while True:
            taken += 65536
            yield b"x" * 65536

    response = await member.client.put("/v1/kv/a", content=endless())
    problem(response, 413, "request_too_large")
    assert response.headers["connection"] == "close"
    assert taken <= member.limits.max_body_bytes + LINGER_BYTES + 2 * 65536


NODE = "m9-0123456789abcdef"
MEMBER = {"id": NODE, "peer_url": "http://127.0.0.1:1", "client_url": "http://127.0.0.1:2"}
TRANSFER = {"target": NODE}

ADMIN = [
    ("POST", "/admin/bootstrap", b"", 400),
    ("POST", "/admin/bootstrap", b"{", 400),
    ("POST", "/admin/bootstrap", b"\xff\xfe", 400),
    ("POST", "/admin/bootstrap", DEEP[:60_000], 400),
    ("POST", "/admin/bootstrap", b"[]", 400),
    ("POST", "/admin/bootstrap", b"null", 400),
    ("POST", "/admin/bootstrap", {}, 400),
    ("POST", "/admin/bootstrap", {"request_id": "r", "cluster_id": ""}, 400),
    ("POST", "/admin/bootstrap", {"request_id": "r", "cluster_id": "c\r\nx: y"}, 400),
    ("POST", "/admin/bootstrap", {"request_id": "r", "cluster_id": "c", "min_voters": 0}, 400),
    ("POST", "/admin/bootstrap", {"request_id": "r", "cluster_id": "c", "min_voters": 10**30}, 400),
    ("POST", "/admin/bootstrap", b'{"request_id":"r","cluster_id":"c","min_voters":NaN}', 400),
    ("POST", "/admin/bootstrap", b'{"request_id":"r","cluster_id":"c","min_voters":1e999}', 400),
    ("POST", "/admin/bootstrap", {"request_id": "r", "cluster_id": "c", "minvoters": 1}, 400),
    ("POST", "/admin/bootstrap?force=true", {"request_id": "r", "cluster_id": "c"}, 400),
    ("POST", "/admin/bootstrap", {"request_id": "r" * 70_000, "cluster_id": "c"}, 413),
    ("PUT", "/admin/configuration", {"voters": [], "if_config": "1.1"}, 400),
    ("PUT", "/admin/configuration", {"voters": [MEMBER]}, 400),
    ("PUT", "/admin/configuration", {"voters": [{**MEMBER, "id": "Bad"}], "if_config": "1.1"}, 400),
    ("PUT", "/admin/configuration", {"voters": [{**MEMBER, "peer_url": "ftp://x"}], "if_config": "1.1"}, 400),
    *(
        ("PUT", "/admin/configuration", {"voters": [{**MEMBER, "peer_url": url}], "if_config": "1.1"}, 400)
        for url in ("http://a", "http://a:99999", "http://a:b", "http://[::1:1", "http://me:secret@a:1", "http://a:1?b")
    ),
    ("PUT", "/admin/configuration", {"voters": [{**MEMBER, "client_url": "http://a:99999"}], "if_config": "1.1"}, 400),
    ("PUT", "/admin/configuration", {"voters": [MEMBER], "learners": [MEMBER] * 10, "if_config": "1.1"}, 400),
    ("PUT", "/admin/configuration", {"voters": [MEMBER], "if_config": "1." + "9" * 5000}, 400),
    ("PUT", "/admin/configuration", {"voters": [{**MEMBER, "weight": 2}], "if_config": "1.1"}, 400),
    ("PUT", "/admin/configuration", {"voters": [MEMBER] * 10, "if_config": "1.1"}, 400),
    ("PUT", "/admin/configuration?timeout_seconds=-1", {"voters": [MEMBER], "if_config": "1.1"}, 400),
    ("PUT", "/admin/configuration?timeout_seconds=nan", {"voters": [MEMBER], "if_config": "1.1"}, 400),
    ("POST", "/admin/transfer", {"target": "x"}, 400),
    ("POST", "/admin/transfer", {"target": 5}, 400),
    ("POST", "/admin/reset", {"request_id": "r", "node_id": "m1"}, 400),
    ("PUT", "/admin/notes", {"pod_uid": 5}, 400),
    ("PUT", "/admin/notes", {"pod": "x"}, 400),
    ("GET", "/admin/status?x=1", b"", 400),
    ("GET", "/admin/barrier?timeout_seconds=x", b"", 400),
    ("GET", "/admin/nothing", b"", 404),
    ("POST", "/admin/status", b"", 405),
    ("POST", "/admin/force-new-cluster", {}, 404),
]


@pytest.mark.parametrize(("method", "path", "body", "status"), ADMIN)
async def test_admin_api_rejects_bad_input_with_a_problem_response(
    member: RunningMember, method: str, path: str, body: bytes | dict[str, object], status: int
) -> None:
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    response = await member.peer.request(method, path, content=content, headers={"content-type": "application/json"})
    parsed = Problem.model_validate_json(response.content)
    assert response.status_code == status
    problem(response, status, parsed.code)


@pytest.mark.parametrize("given", [None, "text/plain", "application/x-www-form-urlencoded"])
async def test_admin_body_without_a_json_content_type_is_rejected(member: RunningMember, given: str | None) -> None:
    headers = {"content-type": given} if given else {}
    response = await member.peer.post("/admin/transfer", content=json.dumps(TRANSFER).encode(), headers=headers)
    problem(response, 400, "invalid_argument")
    assert "send Content-Type: application/json" in response.json()["detail"]


@pytest.mark.parametrize(
    "path", ["/admin/status", "/admin/nothing", "/raft/stream", "/raft/snapshot/x", "/", "/v1/kv/a"]
)
@pytest.mark.parametrize(
    "given",
    [None, "", "Bearer", "Bearer ", f"bearer {TOKEN}", f"Basic {TOKEN}", f"Bearer {TOKEN} ", f"Bearer {TOKEN}x", TOKEN],
)
async def test_peer_port_rejects_a_missing_or_wrong_token_with_401(
    member: RunningMember, path: str, given: str | None
) -> None:
    headers = {"authorization": given} if given is not None else {}
    response = await member.stranger.get(path, headers=headers)
    problem(response, 401, "unauthorized")
    assert response.headers["www-authenticate"].startswith("Bearer")
    assert TOKEN not in response.text


async def test_duplicate_authorization_header_is_rejected_with_401(member: RunningMember) -> None:
    headers = [("authorization", f"Bearer {TOKEN}"), ("authorization", f"Bearer {TOKEN}")]
    problem(await member.stranger.get("/admin/status", headers=headers), 401, "unauthorized")


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [("GET", "/", 404), ("GET", "/healthz", 404), ("POST", "/metrics", 405), ("DELETE", "/healthz/live", 405)],
)
async def test_metrics_port_rejects_unknown_routes_and_methods(
    member: RunningMember, method: str, path: str, status: int
) -> None:
    response = await member.ops.request(method, path)
    problem(response, status, {404: "no_such_route", 405: "method_not_allowed"}[status])


async def test_an_invalid_operation_of_a_batch_is_named_by_its_position(member: RunningMember) -> None:
    response = await member.client.post("/v1/batch", json={"operations": [{"delete": "a"}, {"put": "b"}]})
    assert (response.status_code, response.json()["detail"]) == (400, "operations[1]: a put needs a value")
