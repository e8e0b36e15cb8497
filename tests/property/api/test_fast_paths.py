"""Compares the fast paths of HTTP and of etcd's API with the general paths.

Two members receive the same requests, but only the first may use a fast path. Their responses and stores must be equal.
Each request is a plain fast-path request with a few changes, so many of them narrowly miss the fast path.
test_header_cache.py covers the shortcut around the HTTP parser.
"""

import itertools
import random
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest
from tests.support.etcd_kv import KvCaller, get, put
from tests.support.in_process_member import RunningMember, running_member
from tests.support.raw_http import Port

from oarlock import Machine, Value, command
from oarlock.api.client_port import ClientApp
from oarlock.api.etcd.kv import KvService
from oarlock.api.http.fast_path import MAX_BODY_BYTES
from oarlock.api.rpc import RpcError
from oarlock.kv import MAX_KEY_BYTES, KvMachine
from oarlock.kv import commands as kv
from oarlock.machine import Command, StateSummary
from oarlock.machine.auth import tokens as auth
from oarlock.machine.command import MEMBER
from oarlock.machine.permissions import Permissions
from oarlock.typed import TypedMachine

Fields = dict[str, Any]
PAIRS = 100  # the number of requests with two changes, for each plain request
SECRET = "client.secret"
LONGEST = "a" * MAX_KEY_BYTES


class Counter(Machine):
    total: Value[int] = Value(0)

    @command
    def add(self, amount: int = 1) -> int:
        self.total.set(self.total.get() + amount)
        return self.total.get()

    @command
    def reset(self) -> None:
        self.total.set(0)


@asynccontextmanager
async def prepared_member(path: Path, *, custom: bool = False) -> AsyncIterator[RunningMember]:
    """The client's token allows the command `add`, and the keys that start with `a`. Lease 8 is not the client's."""
    async with running_member(path, machine=TypedMachine(Counter) if custom else KvMachine()) as member:
        if not custom:
            for operation in (
                kv.Enter(b"a-lock", b"", 7, ttl_ms=600_000),
                kv.Txn((), (kv.PutKey(b"b", b"", 8, 600_000),)),
                kv.Put(b"a", b"old"),
                kv.Txn((), (kv.PutKey(b"a", b"new", 7),)),
                kv.Compact(2),
            ):
                await member.node.propose(kv.encode(operation))
        permissions = Permissions(read=(b"a",), write=(b"a",), calls=("add",))
        enable = auth.SwitchAuth(True, auth.IssueToken("client", auth.digest_of(SECRET.encode()), permissions))
        await member.node.propose_command(Command(auth.encode_change(enable), by=MEMBER, of_access=True), grows=False)
        yield member


def summary_of(member: RunningMember) -> StateSummary:
    with member.node.environment.reader() as trees:
        return member.node.machine.head(trees)


def near_misses(plain: Fields, alternatives: dict[str, Sequence[Any]]) -> Iterator[Fields]:
    """Yields the plain request, every request that differs in one field, and a sample of those that differ in two."""
    changes = [{field: value} for field, values in alternatives.items() for value in values]
    pairs = [first | second for first, second in itertools.combinations(changes, 2) if first.keys() != second.keys()]
    for change in ({}, *changes, *random.Random(0).sample(pairs, min(PAIRS, len(pairs)))):
        yield plain | change


# -- HTTP

KEY_PATHS = [f"/v1/kv{rest}" for rest in ("", "/", "a", "//a", "/a/", "/%61", "/%zz", "/b", f"/{LONGEST}a")]
LEASE_PATHS = [
    *(f"/v1/leases/{lease}/keepalive" for lease in ("8", "9", "%37", "%zz", "x", "", "7/7")),
    *("/v1/leases/keepalive", "/v1/leases/7/keepalive/", "/v1/leases/7/xkeepalive", "/v1/locks/7/keepalive"),
]
COMMAND_PATHS = [f"/v1/commands/{name}" for name in ("", "add/", "%61dd", "reset", "unknown")] + ["/v1/queries/add"]
HTTP_REQUESTS = {
    "get": ({"method": "GET", "path": "/v1/kv/a", "body": None}, KEY_PATHS),
    "put": ({"method": "PUT", "path": "/v1/kv/a", "body": "v"}, KEY_PATHS),
    "keepalive": ({"method": "POST", "path": "/v1/leases/7/keepalive", "body": ""}, LEASE_PATHS),
    "command": ({"method": "POST", "path": "/v1/commands/add", "body": "{}"}, COMMAND_PATHS),
}
HTTP_ALTERNATIVES: dict[str, Sequence[Any]] = {
    "query": [
        "?",
        "?revision=3",
        "?consistency=stale",
        "?lease=7",
        "?lease=8",
        "?key_b64=YQ",
        "?name_b64=Nw",
        "?wait_seconds=x",
        "?x=1",
    ],
    "header": (
        *('if-match: "3"', 'if-match: "4"', "if-match: *", "if-match: x", "if-none-match: *", 'if-none-match: "4"'),
        *("idempotency-key: once", "idempotency-key: a b", "oarlock-fence: a-lock;1", "oarlock-fence: a-lock;2"),
        *("accept: application/json", "content-encoding: gzip", "sec-fetch-site: cross-site", "x-request-id: r"),
        *("expect: 100-continue", "connection: close", "connection: upgrade\r\nupgrade: h2c"),
        "oarlock-cluster: other",
    ),
    "body": (None, "", '{"amount": 2}', '{"amount": []}', "{}".ljust(MAX_BODY_BYTES), "{}".ljust(MAX_BODY_BYTES + 1)),
    "chunked": (True,),
    "token": ("", "client.wrong"),
    "method": ("GET", "HEAD", "POST", "PATCH", "DELETE", "PUT"),
}


def encode_request(
    *,
    method: str,
    path: str,
    body: str | None,
    query: str = "",
    header: str = "",
    chunked: bool = False,
    token: str = SECRET,
) -> bytes:
    lines = [f"{method} {path}{query} HTTP/1.1", "host: x", header, token and f"authorization: Bearer {token}"]
    if chunked:
        lines.append("transfer-encoding: chunked")
        body = (f"{len(body):x}\r\n{body}\r\n" if body else "") + "0\r\n\r\n"
    elif body is not None:
        lines.append(f"content-length: {len(body)}")
    return "\r\n".join([*filter(None, lines), "", body or ""]).encode()


async def http_outcome(member: RunningMember, port: Port, request: bytes) -> object:
    (response,) = await port.exchange(request)
    response.headers.pop(b"connection", None)  # It depends on whether the client has closed its side yet.
    own = (b"oarlock-member", b"oarlock-leader", b"oarlock-term", b"oarlock-cluster", b"x-request-id")
    headers = {name: name in own or value for name, value in response.headers.items()}
    body = response.body.replace(str(member.node.cluster_id).encode(), b"")
    return response.status, body, headers, summary_of(member)


@pytest.mark.parametrize("name", HTTP_REQUESTS)
async def test_http_fast_paths_equal_the_asgi_path(tmp_path: Path, name: str) -> None:
    (plain, paths), custom = HTTP_REQUESTS[name], name == "command"
    async with (
        prepared_member(tmp_path / "fast", custom=custom) as fast,
        prepared_member(tmp_path / "general", custom=custom) as general,
    ):
        fast_app, general_app = (ClientApp(member.node, member.limits, member.counts) for member in (fast, general))
        fast_app.serve_fast = Mock(wraps=fast_app.serve_fast)
        del general_app.serve_fast
        fast_port, general_port = Port(fast_app), Port(general_app)
        assert [(await port.exchange(encode_request(**plain)))[0].status for port in (fast_port, general_port)] == [
            200
        ] * 2
        requests = [encode_request(**fields) for fields in near_misses(plain, {"path": paths, **HTTP_ALTERNATIVES})]
        for request in requests:
            expected = await http_outcome(general, general_port, request)
            assert await http_outcome(fast, fast_port, request) == expected, request[:200]
        assert len(requests) / 5 < fast_app.serve_fast.call_count < len(requests)


# -- etcd's API

KEYS = (b"", b"a-missing", b"b", LONGEST.encode(), LONGEST.encode() + b"a")
RANGE_ALTERNATIVES: dict[str, Sequence[Any]] = {
    "key": KEYS,
    "range_end": (b"\0", b"a", b"a\0", b"b"),
    "revision": (-1, 1, 2, 3, 1 << 40),
    "limit": (-1, 1),
    **dict.fromkeys(("sort_order", "sort_target"), (1, 9)),
    **dict.fromkeys(("serializable", "keys_only", "count_only"), (True,)),
    **{f"{bound}_revision": (1, 1 << 40) for bound in ("min_mod", "max_mod", "min_create", "max_create")},
}
PUT_ALTERNATIVES: dict[str, Sequence[Any]] = {
    "key": KEYS,
    "value": (b"v",),
    "ignore_value": (True,),
    "lease": (7, 8, 9, -1),
    **dict.fromkeys(("ignore_lease", "prev_kv"), (True,)),
}
BRANCHES = (
    *([put(**{"key": b"a", field: value})] for field, values in PUT_ALTERNATIVES.items() for value in values),
    *([], [{}], [get(b"a")], [get(b"b")], [get(b"a", range_end=b"b")], [get(b"a", revision=1)]),
    *([put(b"a"), step] for step in (put(b"a"), put(b"a2"), put(b"a2", prev_kv=True), get(b"a"))),
    *([get(b"a"), put(b"a")], [{"request_delete_range": {"key": b"a2"}}], [{"request_txn": {"success": [put(b"a")]}}]),
    *([put(b"a%d" % number) for number in range(count)] for count in (128, 129)),
)
IS_MISSING = {"key": b"a", "version": 0}
EXISTS = IS_MISSING | {"result": "GREATER"}
TXN_ALTERNATIVES: dict[str, Sequence[Any]] = {
    "compare": ([], [EXISTS, IS_MISSING], [EXISTS | {"range_end": b"b"}], *([EXISTS | {"key": key}] for key in KEYS)),
    "success": BRANCHES,
    "failure": BRANCHES,
}
ETCD_REQUESTS = {
    "range": ("Range", {"key": b"a"}, RANGE_ALTERNATIVES),
    "serializable": ("Range", {"key": b"a", "serializable": True}, RANGE_ALTERNATIVES),
    "put": ("Put", {"key": b"a"}, PUT_ALTERNATIVES),
    "success": ("Txn", {"compare": [EXISTS], "success": [put(b"a")]}, TXN_ALTERNATIVES),
    "failure": ("Txn", {"compare": [IS_MISSING], "success": [put(b"a")], "failure": [get(b"a")]}, TXN_ALTERNATIVES),
}


async def etcd_outcome(caller: KvCaller, method: str, fields: Fields) -> object:
    try:
        response = await caller.call(method, token=SECRET.encode(), **fields)
    except RpcError as error:
        return error.code, error.message, error.trailers, summary_of(caller.member)
    response.header.cluster_id = response.header.member_id = response.header.raft_term = 0
    return response, summary_of(caller.member)


@pytest.mark.parametrize("name", ETCD_REQUESTS)
async def test_etcd_fast_paths_equal_the_handlers(tmp_path: Path, name: str) -> None:
    method, plain, alternatives = ETCD_REQUESTS[name]
    handler = method.lower()
    async with prepared_member(tmp_path / "fast") as fast, prepared_member(tmp_path / "general") as general:
        with patch.object(KvService, handler, autospec=True, side_effect=getattr(KvService, handler)) as fallback:
            fast_caller = KvCaller(fast)
        with patch.object(KvService, f"prepare_{handler}", None):
            general_caller = KvCaller(general)
        requests = list(near_misses(plain, alternatives))
        for fields in requests:
            expected = await etcd_outcome(general_caller, method, fields)
            assert await etcd_outcome(fast_caller, method, fields) == expected, fields
        assert 0 < fallback.call_count < len(requests) - 10
