"""The client port beside the keys: leases, transactions, batches, compaction; it knows the way to watches and locks.

Rules of this module: bodies are JSON, whatever their Content-Type says; what is not understood is refused; what is
drawn (the number of a lease) is no part of what a repeat is known by.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from hashlib import blake2b
from typing import Any, Final, TypeAlias
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Struct

from oarlock.api.http.asgi import Client, Receive, Scope, Send, Turns
from oarlock.api.http.auth import RequestHeaders, note
from oarlock.api.http.base_app import Found, check_origin, decoded
from oarlock.api.http.deadlines import DeadlineExceeded
from oarlock.api.http.errors import ApiError, bad_request, body_of, from_refused, timed_out
from oarlock.api.http.fast_path import Answer, DirectAnswer
from oarlock.api.http.header_bytes import UNCACHED_JSON
from oarlock.api.http.parsing import MAX_REVISION, decode_base64, idempotency_key, parse_query, unescape
from oarlock.api.kv import responses
from oarlock.api.kv.base_app import StoreApp
from oarlock.api.kv.elections import Elections
from oarlock.api.kv.locks import Locks
from oarlock.api.kv.preconditions import parse_lease, parse_seconds, said_seconds
from oarlock.api.kv.txn import Body, GetPrefix, If, Results, Step, Then, parse
from oarlock.api.kv.watch import Watches
from oarlock.api.kv.watch_hub import Watching
from oarlock.kv import RevisionUnavailable, encode_compact, encode_delete, encode_put, result_number
from oarlock.kv.commands import DeleteKeys, Grant, PutKey, Revoke, encode, numbers_of
from oarlock.kv.leases import belongs_to, keys_of, list_leases
from oarlock.kv.lessor import Renew, TimeLeft, encode_question
from oarlock.machine import Result, Status
from oarlock.machine.idempotency import uuid7_ms
from oarlock.runtime.errors import Refused

LEASES: Final = b"/v1/leases/"
KEEPALIVE: Final = b"/keepalive"
PAGE: Final = 1000
MOST_IN_BATCH: Final = 1000
RESOURCES: Final = frozenset({b"leases", b"txn", b"batch", b"compact", b"watch", b"locks", b"elections"})
KEPT_ALIVE: Final = "POST /v1/leases/{lease}/keepalive"

ROUTES: Final[dict[tuple[bytes, int, bytes], dict[str, str]]] = {
    (b"leases", 0, b""): {"POST": "grant", "GET": "leases"},
    (b"leases", 1, b""): {"GET": "lease", "DELETE": "revoke"},
    (b"leases", 2, b"keepalive"): {"POST": "keep"},
    (b"txn", 0, b""): {"POST": "transact"},
    (b"batch", 0, b""): {"POST": "batch"},
    (b"compact", 0, b""): {"POST": "compact"},
    (b"watch", 0, b""): {"GET": "watch"},
    (b"locks", 1, b""): {"POST": "acquire", "GET": "lock", "DELETE": "release"},
    (b"locks", 2, b"keepalive"): {"POST": "keep lock"},
    (b"elections", 1, b""): {"POST": "campaign", "GET": "leader", "PUT": "proclaim", "DELETE": "release"},
    (b"elections", 2, b"observe"): {"GET": "observe"},
}
"""Resource, how many names and verbs follow it, the verb -> method -> what serves it."""
READS = frozenset({"leases", "lease", "keep", "keep lock", "watch", "lock", "leader", "observe"})
STREAMS = frozenset({"watch", "observe"})

Named: TypeAlias = Callable[[bytes, Scope, RequestHeaders, Receive, Send], Awaitable[Answer | int]]


class GrantBody(Struct, forbid_unknown_fields=True):
    ttl_seconds: float


class BatchBody(Struct, forbid_unknown_fields=True):
    operations: list[Then]


class CompactBody(Struct, forbid_unknown_fields=True):
    revision: int


class Coordination:
    def __init__(self, app: StoreApp, watching: Watching) -> None:
        self._app, self._node = app, app.node
        self._turns = Turns()
        watches, locks = Watches(app, watching), Locks(app, watching)
        elections = Elections(app, watching, locks)
        self._handlers: dict[str, Named] = {
            "grant": self._grant,
            "leases": self._list,
            "lease": self._lease,
            "revoke": self._revoke,
            "keep": self._keep,
            "transact": self._transact,
            "batch": self._batch,
            "compact": self._compact,
            "watch": watches.watch,
            "acquire": locks.acquire,
            "lock": locks.show,
            "release": locks.release,
            "keep lock": locks.keep,
            "campaign": elections.campaign,
            "leader": elections.leader,
            "proclaim": elections.proclaim,
            "observe": elections.observe,
        }

    def find(self, scope: Scope) -> Found:
        method = scope["method"]
        _, _, resource, *names = scope["raw_path"].split(b"/")
        if resource in (b"locks", b"elections") and b"name_b64=" in scope["query_string"]:
            if names not in ([], [b"keepalive"], [b"observe"]):
                raise bad_request("the name is given twice: remove it from the path, or remove name_b64")
            names.insert(0, take_name(scope))
        shape = resource, len(names), names[1] if len(names) == 2 else b""
        methods = ROUTES.get(shape)
        if methods is None:
            why = "there is no such route; GET /docs lists them. Write a slash in a name as %2F, or use ?name_b64="
            if resource == b"elections" and names[-1:] == [b"keepalive"]:
                why = "an election is kept alive through its lease: POST /v1/leases/{lease}/keepalive"
            raise ApiError(404, "no_such_route", why)
        if method not in methods:
            allow = ", ".join(sorted(methods))
            raise ApiError(*(405, "method_not_allowed", f"this takes {allow}"), headers=[(b"allow", allow.encode())])
        what = methods[method]
        name = unescape(names[0], "the name") if names else b""
        if names and not name:
            raise bad_request("the name is empty")
        handler = partial(self._handlers[what], name)
        return Found(f"{method} {template(shape)}", handler, what not in READS, what in STREAMS)

    # -- leases -----------------------------------------------------------------------------------------------------

    async def _grant(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        check_origin(headers)
        asked = decoded(await self._app.body(headers, receive), GrantBody)
        headers.caller.makes_leases()
        ttl_ms = parse_seconds(asked.ttl_seconds, "ttl_seconds")
        self._app.coordinates()
        command, said = encode(Grant(self._app.draw_lease(), ttl_ms)), encode(Grant(0, ttl_ms))
        result = await self._app.propose(command, headers, grows=True, said=said)
        if result.status != Status.CREATED:
            raise responses.refusal(result)
        return answer({"lease": f"{result_number(result.body):x}", "ttl_seconds": said_seconds(ttl_ms)}, result, 201)

    async def _list(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        headers.caller.administers()
        parameters = parse_query(scope["query_string"], frozenset({"after", "consistency", "min_revision"}))
        after = parse_lease(parameters["after"]) if "after" in parameters else 0
        await self._app.fresh(parameters)
        with self._node.environment.reader() as trees:
            found = list_leases(trees, after, PAGE + 1)
        leases = [{"lease": f"{number:x}", "ttl_seconds": said_seconds(one.ttl_ms)} for number, one in found[:PAGE]]
        more = len(found) > PAGE
        next_page = {"next": f"/v1/leases?after={found[PAGE - 1][0]:x}"} if more else {}
        return answer({"leases": leases, "more": more, **next_page})

    async def _lease(self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        parse_query(scope["query_string"], frozenset())
        lease = parse_lease(name)
        self._app.coordinates()
        result = await self._app.ask(TimeLeft(lease))
        if result.status != Status.OK:
            raise responses.refusal(result)
        ttl_ms, left_ms = numbers_of(result.body)
        await self._app.deadlines.wait(self._node.read())
        with self._node.environment.reader() as trees:
            if not belongs_to(trees, lease, headers.caller.rights):
                raise responses.refusal(Result(int(Status.FORBIDDEN), 0))
            keys = keys_of(trees, lease, PAGE + 1)
        body: dict[str, Any] = {"lease": f"{lease:x}", "ttl_seconds": said_seconds(ttl_ms)}
        body |= {"remaining_seconds": left_ms / 1000, "keys": []}
        for key in keys[:PAGE]:
            kind, text = responses.text_or_base64("keys", key)
            body.setdefault(kind, []).append(text)
        return answer(body | ({"more": True} if len(keys) > PAGE else {}))

    async def _keep(self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        check_origin(headers)
        lease = parse_lease(name)
        self._app.coordinates()
        await self._app.skip_body(receive)
        return kept(lease, await self._app.renew(Renew(lease), headers))

    def begin(self, scope: Scope, headers: RequestHeaders, body: bytes, waiter: DirectAnswer) -> bytes:
        """A keepalive, the quick way."""
        name = unescape(scope["raw_path"][len(LEASES) : -len(KEEPALIVE)], "the lease")
        check_origin(headers)
        lease = parse_lease(name)
        self._app.coordinates()
        waiter.route, waiter.says = KEPT_ALIVE, partial(kept, lease)
        return encode_question(Renew(lease))

    async def _revoke(self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        parse_query(scope["query_string"], frozenset())
        self._app.coordinates()
        result = await self._app.propose(encode(Revoke(parse_lease(name))), headers, grows=False)
        if result.status != Status.OK:
            raise responses.refusal(result)
        return 204, b"", b"", result.revision

    # -- many at once -----------------------------------------------------------------------------------------------

    async def _transact(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        check_origin(headers)
        body = await self._app.body(headers, receive)
        if not body.strip():
            raise bad_request('the request has no body: send the transaction as JSON, such as {"then": [...]}')
        asked = parse(decoded(body, Body, {"if": If, "then": Then, "else": Then}), self._app.limits)
        asked.check(headers.caller)
        self._app.coordinates()
        if asked.only_reads and b"idempotency-key" not in headers and b"oarlock-fence" not in headers:
            await self._app.deadlines.wait(self._node.read())
            results = Results(asked, (True,), self._node.revision, self._app.limits.max_body_bytes)
        else:
            result = await self._app.propose(encode(asked.command()), headers, grows=True)
            if result.status != Status.OK:
                raise responses.refusal(result)
            numbers = numbers_of(result.body)
            results = Results(asked, numbers, result.revision, self._app.limits.max_body_bytes)
            headers.took_effect = results.changes > 0
            await self._app.reached(result.revision if results.reads else None)
        with Client(receive, self._turns) as client:
            for read in results.reads:
                if isinstance(read.step, GetPrefix):  # one page of all transactions in each loop iteration
                    await client.turn()
                else:
                    await asyncio.sleep(0)
                try:
                    with self._node.environment.reader() as trees:
                        results.read(trees, read)
                except RevisionUnavailable as e:
                    raise responses.unavailable(e) from None
        return 200, UNCACHED_JSON, msgspec.json.encode(results.body), results.revision

    async def _batch(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        """Each by itself, proposed together: they share an entry of the log."""
        check_origin(headers)
        asked = decoded(await self._app.body(headers, receive), BatchBody, {"operations": Then}).operations
        if len(asked) > MOST_IN_BATCH:
            raise bad_request(f"a batch has at most {MOST_IN_BATCH} operations")
        given = headers.get(b"idempotency-key")
        key = None if given is None else idempotency_key(given)
        steps: list[Step] = []
        for one in asked:
            parsed = parse(Body(then=[one]), self._app.limits)
            parsed.check(headers.caller)
            steps += parsed.then
        waiting = []
        for position, step in enumerate(steps):
            own = RequestHeaders(headers)
            own.caller = headers.caller
            if key is not None:
                own[b"idempotency-key"] = key_within(key, position)
            if isinstance(step, PutKey) and not step.lease:
                waiting.append(self._app.propose(encode_put(step.key, step.value), own, grows=True))
            elif isinstance(step, DeleteKeys) and not step.prefix:
                waiting.append(self._app.propose(encode_delete(step.key), own, grows=False))
            else:
                raise bad_request(f"operations[{position}]: a batch takes put and delete; the rest goes into a txn")
        results = await asyncio.gather(*waiting, return_exceptions=True)
        body = b",".join(map(self._of_batch, steps, results))
        return 200, UNCACHED_JSON, b'{"results":[%s]}' % body, 0

    def _of_batch(self, step: Any, result: Result | BaseException) -> bytes:
        error: ApiError
        if isinstance(result, Result):
            if isinstance(step, DeleteKeys) and result.status in (Status.OK, Status.NOT_FOUND):
                return b'{"deleted":%d,"revision":%d}' % (result.status == Status.OK, result.revision)
            try:
                return responses.put_answer(step.key, result)[2]
            except ApiError as e:
                error = e
        elif isinstance(result, ApiError):
            error = result
        elif isinstance(result, Refused):
            error = from_refused(result)
        elif isinstance(result, DeadlineExceeded):
            error = timed_out(write=True, seconds=self._app.deadlines.seconds)
        else:
            raise result
        return body_of(error)

    async def _compact(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        check_origin(headers)
        asked = decoded(await self._app.body(headers, receive), CompactBody)
        headers.caller.administers()
        if not 0 < asked.revision <= MAX_REVISION:
            raise bad_request("revision takes a revision of the store")
        result = await self._app.propose(encode_compact(asked.revision), headers, grows=False)
        if result.status == Status.COMPACTED:
            raise ApiError(410, "compacted", f"history before revision {asked.revision} is gone already")
        if result.status == Status.FUTURE:
            raise ApiError(400, "future_revision", f"the store is at revision {result.revision}")
        if result.status != Status.OK:
            raise responses.refusal(result)
        note(self._node, headers.caller, "compacted", revision=asked.revision)
        return answer({"compact_revision": asked.revision}, result)


def key_within(key: str, position: int) -> bytes:
    """The Idempotency-Key of one of a batch. What a UUIDv7 says of its age holds for it too."""
    digest = blake2b(f"{key}/{position}".encode(), digest_size=16).hexdigest()
    if uuid7_ms(key) is None:
        return digest.encode()
    return f"{key[:15]}{digest[:3]}-8{digest[3:6]}-{digest[6:18]}".encode()


def take_name(scope: Scope) -> bytes:
    """Removes `name_b64` from the query, and returns the name as a path segment. Proxies decode %2F in a path."""
    given = dict(parse_query(scope["query_string"], frozenset({"name_b64", "consistency"})))
    name = decode_base64(given.pop("name_b64"), "name_b64")
    scope["query_string"] = urlencode(given).encode()
    return quote(name, safe="").encode()


def template(shape: tuple[bytes, int, bytes]) -> str:
    resource, names, verb = shape[0].decode(), shape[1], shape[2].decode()
    name = "{lease}" if resource == "leases" else "{name}"
    return "/".join(["/v1", resource, *([name] if names else []), *([verb] if verb else [])])


def kept(lease: int, result: Result) -> Answer:
    if result.status != Status.OK:
        raise responses.refusal(result)
    (ttl_ms,) = numbers_of(result.body)
    return answer({"lease": f"{lease:x}", "ttl_seconds": said_seconds(ttl_ms)})


def answer(body: dict[str, Any], result: Result | None = None, status: int = 200) -> Answer:
    return status, UNCACHED_JSON, msgspec.json.encode(body), result.revision if result else 0
