"""Query strings to a real member: whatever they say, the answer is a value or a refusal that docs/reference/http-api.md
names.

The whole applications are asked, with the bytes as they are: which reader gets which parameter is theirs to know, and a
client library would mend what is sent. The readers alone are in test_parsers.py, with a bound on their memory.
"""

import asyncio
import json
from collections.abc import Iterator
from typing import NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.property.fuzz_support import bends, mutated
from tests.support.in_process_member import TOKEN, RunningMember, running_member

from oarlock.api.client_port import ClientApp
from oarlock.api.http.asgi import Message
from oarlock.api.kv import keys, listing
from oarlock.api.kv.app import ROUTES
from oarlock.api.limits import Limits
from oarlock.api.peer_port import PeerApp


class Call(NamedTuple):
    port: str
    method: str
    path: str
    parameters: frozenset[str]
    before: bytes = b""  # of every query string of this call
    headers: tuple[tuple[bytes, bytes], ...] = ()
    body: bytes = b""


DECLARED = {route.label: route.query_names for route in ROUTES}
BEARER = ((b"authorization", f"Bearer {TOKEN}".encode()),)
GET = DECLARED["GET /v1/kv/{key}"] - {"key_b64", "wait_seconds"}
PUT = DECLARED["PUT /v1/kv/{key}"] - {"key_b64"}
DELETE = DECLARED["DELETE /v1/kv/{key}"] - {"key_b64"}
WHAT = frozenset({"key", "key_b64", "prefix", "prefix_b64"})
CALLS = {
    "get": Call("client", "GET", "/v1/kv/a", GET),
    "get by key_b64": Call("client", "GET", "/v1/kv", GET, b"key_b64=YQ&"),
    "head": Call("client", "HEAD", "/v1/kv/a", GET),
    "long poll": Call("client", "GET", "/v1/kv/a", GET - {"wait_revision"} | {"wait_seconds"}, b"wait_revision=0&"),
    "put": Call("client", "PUT", "/v1/kv/put", PUT),
    "put by key_b64": Call("client", "PUT", "/v1/kv", PUT, b"key_b64=YQ&"),
    "put without a path": Call("client", "PUT", "/v1/kv", frozenset({"key_b64"})),
    "direct put": Call("client", "PUT", "/v1/kv/put", PUT, headers=((b"content-length", b"1"),)),
    "delete": Call("client", "DELETE", "/v1/kv/put", DELETE),
    "delete below": Call("client", "DELETE", "/v1/kv", DECLARED["DELETE /v1/kv"]),
    "watch": Call("client", "GET", "/v1/watch", WHAT),
    "watch below": Call("client", "GET", "/v1/watch", DECLARED["GET /v1/watch"] - WHAT, b"prefix=&"),
    "leases": Call("client", "GET", "/v1/leases", frozenset({"after", "consistency", "min_revision"})),
    "lock": Call("client", "GET", "/v1/locks/a", frozenset({"consistency"})),
    "leader": Call("client", "GET", "/v1/elections/a", frozenset({"consistency"})),
    "list": Call("client", "GET", "/v1/kv", DECLARED["GET /v1/kv"]),
    "stream": Call("client", "GET", "/v1/kv", DECLARED["GET /v1/kv"], headers=((b"accept", listing.NDJSON),)),
    "list's head": Call("client", "HEAD", "/v1/kv", DECLARED["GET /v1/kv"]),
    "usage": Call("client", "GET", "/v1/usage", DECLARED["GET /v1/usage"]),
    "browse": Call("client", "GET", "/v1/browse", DECLARED["GET /v1/browse"]),
    "history": Call(
        "client", "GET", "/v1/history", DECLARED["GET /v1/history"] - {"key", "prefix", "start"}, b"key=a&"
    ),
    "prefix's history": Call(
        "client", "GET", "/v1/history", DECLARED["GET /v1/history"] - {"key", "prefix"}, b"prefix=a&"
    ),
    "deleted": Call("client", "GET", "/v1/deleted", DECLARED["GET /v1/deleted"]),
    "revisions": Call("client", "GET", "/v1/revisions", DECLARED["GET /v1/revisions"]),
    "locks": Call("client", "GET", "/v1/locks", DECLARED["GET /v1/locks"] | {"name_b64"}),
    "status": Call("client", "GET", "/v1/status", frozenset()),
    "load": Call("client", "GET", "/v1/load", frozenset({"seconds"})),
    "snapshot": Call("client", "GET", "/v1/snapshot", frozenset({"fresh"})),
    "snapshot's head": Call("client", "HEAD", "/v1/snapshot", frozenset({"fresh"})),
    "take a snapshot": Call("peer", "POST", "/admin/snapshot", frozenset(), headers=BEARER),
    "barrier": Call("peer", "GET", "/admin/barrier", frozenset({"timeout_seconds"}), headers=BEARER),
}
NAMES = sorted(frozenset[str]().union(*(call.parameters for call in CALLS.values())))

VALUES = [b"", b"1", b"2", b"true", b"false", b"linearizable", b"stale", b"YQ", b"YQ==", b"a", b"a/b", b"600"]
VALUES += [b"0", b"-1", b"01", b"1e9", b"0x1", b" 1", b"1_0", b"1.5", b"nan", b"inf", b"TRUE", b"yes", b"None", b"a,b"]
VALUES += [b"9" * 19, b"%d" % (2**63 - 1), b"%d" % 2**63, b"9" * 5000, b"k" * 1537, b"A" * 2052, b"Y", b"\0", b"\xff"]
VALUES += ["\u0661".encode(), "\u00b2".encode(), "\ud800".encode("utf-8", "surrogatepass"), b"{}", b"[]"]

names = st.sampled_from(NAMES) | st.sampled_from(NAMES) | st.sampled_from(["", "ttl", "Limit", "limit ", "lim\u0131t"])
written = st.one_of(st.sampled_from(VALUES), st.binary(max_size=40)).flatmap(
    lambda value: st.sampled_from([value, quote_from_bytes(value, "").encode()])
)
parts = st.tuples(names, st.sampled_from([b"=", b"=", b"=", b""]), written).map(lambda p: p[0].encode() + p[1] + p[2])
strings = st.one_of(
    st.lists(parts, max_size=4).map(b"&".join),
    st.tuples(st.lists(parts, min_size=1, max_size=4).map(b"&".join), bends).map(lambda both: mutated(*both)),
    st.binary(max_size=100),
)

ALLOWED_RESPONSES = {(200, ""), (201, ""), (204, ""), (304, "")}
ALLOWED_RESPONSES |= {(404, code) for code in ("key_not_found", "lease_not_found", "not_elected")}
ALLOWED_RESPONSES |= {(501, "no_streams")}  # a watch, of who has no server before the application
LATE = {(504, "timeout")}  # for a revision that is yet to come
REFUSED = {(400, code) for code in ("invalid_argument", "empty_key", "unknown_parameter", "future_revision")}
REFUSED |= {(413, "request_too_large")}


class World(NamedTuple):
    runner: asyncio.Runner
    member: RunningMember
    client: ClientApp
    hasty: ClientApp  # waits for no revision that is yet to come
    peer: PeerApp

    def ask(self, call: str | Call, query: bytes) -> tuple[int, str]:
        """Status, and the code if the answer is a problem."""
        client = self.hasty if b"min_revision" in unquote_to_bytes(query) else self.client
        status, body = self.runner.run(self._request(client, CALLS[call] if isinstance(call, str) else call, query))
        return status, json.loads(body)["code"] if status >= 400 and body else ""

    async def described(self) -> str:
        return (await self.member.client.get("/openapi.json")).text

    async def _request(self, client: ClientApp, call: Call, query: bytes) -> tuple[int, bytes]:
        scope = {"type": "http", "http_version": "1.1", "method": call.method, "scheme": "http", "root_path": ""}
        scope |= {"path": call.path, "raw_path": call.path.encode(), "query_string": call.before + query}
        scope |= {"headers": list(call.headers), "client": ("127.0.0.1", 1), "server": ("127.0.0.1", 2)}
        if client.has_fast_path(scope):  # as the server asks, and does
            finished: asyncio.Future[tuple[int, bytes]] = asyncio.get_running_loop().create_future()
            client.serve_fast(scope, b"x", lambda status, _, body, __: finished.set_result((status, body)) or True)
            return await finished

        messages: list[Message] = []
        request = [{"type": "http.request", "body": b"x" if call.method == "PUT" else call.body, "more_body": False}]

        async def receive() -> Message:
            return request.pop() if request else await asyncio.get_running_loop().create_future()  # nobody hangs up

        async def send(message: Message) -> None:
            messages.append(message)

        await (client if call.port == "client" else self.peer)(scope, receive, send)
        return messages[0]["status"], b"".join(message.get("body", b"") for message in messages[1:])


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    context = running_member(tmp_path_factory.mktemp("member") / "data")
    with asyncio.Runner() as runner, pytest.MonkeyPatch.context() as patch:
        patch.setattr(keys, "WAIT_SECONDS", 0.01)
        patch.setattr(keys, "MAX_WAIT_SECONDS", 0)
        member = runner.run(context.__aenter__())
        try:
            client = ClientApp(member.node, member.limits, member.counts)
            hasty = ClientApp(member.node, Limits(request_seconds=0.02), member.counts)
            peer = PeerApp(member.node, member.limits, member.counts)
            made = World(runner, member, client, hasty, peer)
            assert made.ask("put by key_b64", b"") == (201, "")
            yield made
        finally:
            runner.run(context.__aexit__(None, None, None))


@pytest.mark.long
@pytest.mark.parametrize("name", CALLS)
@settings(max_examples=200, deadline=None)
@given(query=strings)
def test_any_query_string_gets_a_result_or_a_documented_error(world: World, name: str, query: bytes) -> None:
    """Rule 31: 400 with a code, never a 500, nor an exception that leaves the application."""
    assert world.ask(name, query) in ALLOWED_RESPONSES | REFUSED | LATE


@pytest.mark.parametrize("name", CALLS)
def test_each_parameter_is_validated_where_known_and_rejected_elsewhere(world: World, name: str) -> None:
    """Else the property above would hold of a call that refuses all of them, or ignores them."""
    for parameter in NAMES:
        known = parameter in CALLS[name].parameters
        values = VALUES if known else VALUES[:10]
        queries = [parameter.encode() + b"=" + quote_from_bytes(value, "").encode() for value in values]
        found = {world.ask(name, query) for query in queries}
        assert found <= ALLOWED_RESPONSES | REFUSED | (LATE if parameter == "min_revision" else set()), parameter
        if known:
            assert found & ALLOWED_RESPONSES, parameter
            assert found & REFUSED, parameter
        elif parameter != "key_b64":  # which makes another call of a list
            assert found <= REFUSED, parameter


def test_every_route_of_the_store_rejects_an_unknown_parameter(world: World) -> None:
    for route in ROUTES:
        call = Call("client", route.method, route.path.format(key="a", lease=1, name="a"), frozenset())
        assert world.ask(call, b"dry_run=true") == (400, "unknown_parameter"), route.label
    for path in ("/v1/locks", "/v1/locks/keepalive", "/v1/elections"):
        call = Call("client", "POST", path, frozenset(), b"name_b64=YQ&")
        assert world.ask(call, b"dry_run=true") == (400, "unknown_parameter"), path


def test_tested_parameters_match_the_openapi_description(world: World) -> None:
    """A new one is not forgotten here."""
    declared = {"timeout_seconds"}  # the admin port does not describe itself

    def look(found: dict[str, object]) -> dict[str, object]:
        if found.get("in") == "query":
            declared.add(str(found["name"]))
        return found

    json.loads(world.runner.run(world.described()), object_hook=look)
    assert declared == set(NAMES)
