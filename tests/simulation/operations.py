"""Converts client operations to HTTP requests, and records their responses.

This module does no I/O, and relies only on docs/reference/http-api.md. A response that no simulated request should get,
such as a 500 or an ETag that differs from the revision, fails the check [answer].
"""

from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

import msgspec
from tests.simulation.checks.oracles import violated
from tests.simulation.infrastructure.http_exchange import Request, Response

from oarlock.kv.commands import Put, decode_operation, pack_number
from oarlock.kv.reads.query import KeyValue
from oarlock.machine.command import Result, Status

WRITES = ("put", "delete")
LISTS = ("list", "stream", "count")
UNEXPECTED_STATUSES = (400, 405, 413, 415, 422, 431, 500)
FUTURE = "future_revision"


@dataclass
class Operation:
    mark: bytes  # identifies a write in the ledger; equals its Idempotency-Key, if it has one
    kind: str  # put | delete | read | list | stream | count
    key: bytes  # the key, or the prefix of a list
    seen_revision: int  # the highest revision that any client had seen when it began
    payload: bytes = b""  # the command of a write, encoded as in the log
    idempotency: str = ""
    again: bool = False  # whether this operation repeats a finished one
    parts: int = 1  # the number of parts in which the body is sent
    unfinished: bool = False  # whether the client disconnects before the body is complete
    stale: bool = False
    pinned: int = 0  # the requested revision, or 0 for the latest
    limit: int = 0
    cached: KeyValue | None = None  # the client's cached copy, whose revision is sent in If-None-Match
    timeout_seconds: float = 0.0
    member: str = ""  # the member that received the latest attempt
    begin: float = 0.0
    end: float = 0.0
    outcome: str = "unknown"  # acknowledged | not_applied | unknown
    code: str = ""
    result: Result | None = None  # A write's result. Unless it is a successful put, `revision` may be later.
    item: KeyValue | None = None  # of a read
    items: tuple[KeyValue, ...] = ()  # of a list
    count: int = 0
    next: str = ""  # the URL of the next page
    revision: int = 0  # the revision that the operation read or created
    tries: int = 0
    has_response: bool = field(default=False, repr=False)

    @property
    def changes(self) -> bool:
        """Whether the response reports a change to the store."""
        return self.result is not None and self.result.status in (Status.OK, Status.CREATED)


class Rejection(NamedTuple):
    code: str
    outcome: str


def request_of(op: Operation) -> Request:
    if op.kind in WRITES:
        return _write(op)
    query: dict[str, Any] = {}
    if op.stale:
        query["consistency"] = "stale"
    if op.pinned:
        query["revision"] = op.pinned
    if op.kind == "read":
        seen = ((b"if-none-match", b'"%d"' % op.cached.mod_revision),) if op.cached is not None else ()
        return Request("GET", _target(op.key, query), seen)
    if op.next:
        return Request("GET", op.next)
    query["prefix"] = op.key
    if op.limit:
        query["limit"] = op.limit
    if op.kind == "count":
        query["count_only"] = "true"
    lines = ((b"accept", b"application/x-ndjson"),) if op.kind == "stream" else ()
    return Request("GET", f"/v1/kv?{urlencode(query)}", lines)


def _target(key: bytes, query: dict[str, Any]) -> str:
    return f"/v1/kv/{quote(key)}" + (f"?{urlencode(query)}" if query else "")


def _write(op: Operation) -> Request:
    asked = decode_operation(op.payload)
    headers = [(b"idempotency-key", op.idempotency.encode())] if op.idempotency else []
    if (match := getattr(asked, "if_match", None)) is not None:
        headers.append((b"if-match", b'"%d"' % match))
    if not isinstance(asked, Put):
        return Request("DELETE", _target(op.key, {}), tuple(headers), mark=op.mark)
    if asked.if_none_match:
        headers.append((b"if-none-match", b"*"))
    half = len(asked.value) // 2
    parts = (asked.value,) if op.parts == 1 else (asked.value[:half], asked.value[half:])
    if op.unfinished:
        parts = parts[:1]
    return Request("PUT", _target(op.key, {}), tuple(headers), parts, op.unfinished, op.mark)


def record_response(op: Operation, response: Response) -> Rejection | None:
    """Records the response in `op`, or returns the rejection. Sets `op.next` if a list has another page."""
    status, headers = response.status, response.headers
    revision = int(headers[b"oarlock-revision"])
    if op.kind in WRITES:
        result = _result(op, response, revision)
        if result is None:
            return _rejection(op, response)
        op.result, op.revision = result, result.revision
    elif status == 200 and op.kind == "read":
        numbers = (headers[b"oarlock-create-revision"], headers[b"etag"].strip(b'"'), headers[b"oarlock-version"])
        op.item = KeyValue(op.key, response.body, *map(int, numbers))
        op.revision = op.pinned or revision
    elif status == 304 and op.cached is not None:
        _check(op, response, headers[b"etag"] == b'"%d"' % op.cached.mod_revision)
        op.item, op.revision = op.cached, op.pinned or revision
    elif status == 404 and op.kind == "read":
        op.revision = op.pinned or revision
    elif status == 200:
        return _record_list(op, response, revision)
    else:
        return _rejection(op, response)
    return None


def _record_list(op: Operation, response: Response, revision: int) -> Rejection | None:
    if op.kind == "stream":
        lines = [msgspec.json.decode(line) for line in response.body.splitlines()]
        if lines and "code" in lines[-1]:
            return Rejection(lines[-1]["code"], lines[-1]["outcome"])
        op.items, op.revision = tuple(map(_item, lines)), op.pinned or revision
        return None
    body = msgspec.json.decode(response.body)
    _check(op, response, body["revision"] == (op.revision or op.pinned or body["revision"]))
    op.revision = body["revision"]
    if op.kind == "count":
        op.count = body["count"]
    else:
        op.items += tuple(map(_item, body["items"]))
        op.next = body.get("next", "")
        _check(op, response, body["more"] == bool(op.next))
    return None


def _item(fields: dict[str, Any]) -> KeyValue:
    numbers = (fields["create_revision"], fields["mod_revision"], fields["version"])
    return KeyValue(fields["key"].encode(), fields["value"].encode(), *numbers)


def _result(op: Operation, response: Response, revision: int) -> Result | None:
    """Returns the result of a write, or None if the response is an error without a result."""
    match response.status:
        case 200 | 201:
            body = msgspec.json.decode(response.body)
            right = body["key"].encode() == op.key and response.headers[b"etag"] == b'"%d"' % body["revision"]
            _check(op, response, right and body["revision"] <= revision)
            status = Status.CREATED if response.status == 201 else Status.OK
            return Result(status, body["revision"], pack_number(body["version"]))
        case 204:
            return Result(Status.OK, revision)
        case 404:
            return Result(Status.NOT_FOUND, revision)
        case 412:
            current = msgspec.json.decode(response.body)["current_mod_revision"]
            return Result(Status.PRECONDITION, revision, pack_number(current))
    return None


def _rejection(op: Operation, response: Response) -> Rejection:
    problem = msgspec.json.decode(response.body)
    _check(op, response, response.status not in UNEXPECTED_STATUSES or (op.stale and problem["code"] == FUTURE))
    return Rejection(problem["code"], problem["outcome"])


def _check(op: Operation, response: Response, right: bool) -> None:
    if not right:
        raise violated("answer", f"{op.member} returned an unexpected or inconsistent {response} for {op}")
