"""The hot path: PUT, GET, HEAD and DELETE of one key, as a plain ASGI application.

* This module translates; it decides nothing about the store. Conditions are checked where the command is applied.
* Everything is validated before a command is proposed: what is in the log can always be applied.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple

import msgspec

from oarlock.api.http.asgi import Client, Receive, Scope, Send
from oarlock.api.http.auth import Caller, RequestHeaders, check_still
from oarlock.api.http.base_app import Found, Handler, once
from oarlock.api.http.connection import UNTIL_CLOSED
from oarlock.api.http.counters import HttpCounts
from oarlock.api.http.errors import ApiError, bad_request, too_large
from oarlock.api.http.fast_path import Answer, DirectAnswer, has_no_body, is_small
from oarlock.api.http.header_bytes import ETAG_LINE, JSON_LINE, NO_STORE_LINE, UNCACHED_JSON
from oarlock.api.http.limits import Limits
from oarlock.api.http.parsing import (
    MAX_REVISION,
    NO_PARAMETERS,
    decimal,
    etag_matches,
    flag,
    key_of,
    number,
    parse_query,
    stale_allowed,
    strongly_matches,
)
from oarlock.api.kv import responses
from oarlock.api.kv.base_app import StoreApp
from oarlock.api.kv.listing import ListPages
from oarlock.api.kv.preconditions import Conditions, conditions_of, fenced, parse_lease, parse_seconds
from oarlock.api.kv.routes import KEEPALIVE, LEASES, Coordination
from oarlock.api.kv.watch_hub import Watching
from oarlock.kv.commands import (
    Compare,
    DeleteKeys,
    Operator,
    PutKey,
    SeeKey,
    Target,
    Txn,
    encode,
    numbers_of,
    pack_number,
)
from oarlock.machine import Result, Status
from oarlock.machine.auth import Access
from oarlock.machine.command import Command
from oarlock.runtime.node import Node

PREFIX = b"/v1/kv"
PREFIX_BYTES = len(PREFIX)
ROUTES = {method: f"{method} /v1/kv/{{key}}" for method in ("PUT", "GET", "HEAD", "DELETE")}
LIST_ROUTES = {method: f"{method} /v1/kv" for method in ("GET", "HEAD")}

KEY_LINES = ETAG_LINE + b"oarlock-create-revision: %d\r\noarlock-version: %d\r\n" + NO_STORE_LINE
OCTETS_LINES = b"content-type: application/octet-stream\r\nx-content-type-options: nosniff\r\n"

PUT_PARAMETERS = frozenset({"key_b64", "redirect", "lease", "ttl_seconds"})
GET_PARAMETERS = frozenset(
    {"key_b64", "redirect", "consistency", "revision", "min_revision", "wait_revision", "wait_seconds"}
)
DELETE_PARAMETERS = frozenset({"key_b64", "redirect", "idempotent"})
PREFIX_PARAMETERS = frozenset({"prefix", "all"})

WAIT_SECONDS = 30  # for a change, where the client does not say
MOST_WAIT_SECONDS = 300


class KvApp(StoreApp):
    """`/v1/kv` and below."""

    def __init__(self, node: Node, limits: Limits, counts: HttpCounts) -> None:
        super().__init__(node, limits, counts)
        self._list = ListPages(node, limits, self.fresh)
        self.watching = Watching(node, counts)
        self._coordination = Coordination(self, self.watching)
        handlers: dict[str, Handler] = {"PUT": self._put, "GET": self._get, "HEAD": self._get, "DELETE": self._delete}
        self._found = {m: Found(ROUTES[m], handler, m in ("PUT", "DELETE")) for m, handler in handlers.items()}

    def find(self, scope: Scope) -> Found:
        method, path = scope["method"], scope["raw_path"]
        if not path.startswith(PREFIX):
            return self._coordination.find(scope)
        found = self._found.get(method)
        if found is None:
            allow = [(b"allow", b"GET, HEAD, PUT, DELETE")]
            raise ApiError(405, "method_not_allowed", "a key takes GET, HEAD, PUT and DELETE", headers=allow)
        if path == PREFIX and b"key_b64=" not in scope["query_string"]:
            if method in LIST_ROUTES:
                return Found(LIST_ROUTES[method], self._list_keys)
            if method == "DELETE" and scope["query_string"]:
                return Found("DELETE /v1/kv", self._delete_below, writes=True)
        return found

    async def _list_keys(self, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> int:
        common = partial(self.common_with_cluster, headers)
        return await self._list.answer(scope, headers, common, receive, send)

    # -- writes -----------------------------------------------------------------------------------------------------

    async def _put(self, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        head = self._put_head(scope, headers)
        command, says = self._put_command(head, headers, await self.body(headers, receive))
        proposed = self.node.propose(
            command.payload, command.key, command.fingerprint, grows=True, by=headers.caller.number
        )
        return says(await self.deadlines.wait(proposed))

    def takes(self, scope: Scope) -> bool:
        path, method = scope["raw_path"], scope["method"]
        if path[:PREFIX_BYTES] == PREFIX:
            if method == "GET":
                return not scope["query_string"] and path != PREFIX and has_no_body(scope)
            return method == "PUT" and is_small(scope)
        return method == "POST" and path.startswith(LEASES) and path.endswith(KEEPALIVE) and is_small(scope)

    def begin(self, scope: Scope, headers: RequestHeaders, body: bytes, waiter: DirectAnswer) -> Command | bytes | None:
        if scope["method"] == "GET":
            key = key_of(scope["raw_path"], PREFIX, NO_PARAMETERS, self.limits)
            caller = headers.caller
            if caller.rights is not None:
                caller.reads(key)
            waiter.route, waiter.writes = ROUTES["GET"], False
            waiter.says = partial(self._says_key, key, headers, caller, self.node.access)
            return None
        if scope["method"] != "PUT":
            return self._coordination.begin(scope, headers, body, waiter)
        waiter.route = ROUTES["PUT"]
        if headers.plain and not scope["query_string"]:  # as most are; the lines below would come to the same
            key = key_of(scope["raw_path"], PREFIX, NO_PARAMETERS, self.limits)
            if headers.caller.rights is not None:
                headers.caller.writes(key)
            waiter.says = partial(responses.put_answer, key)
            return Command(responses.encode_put(key, body))
        command, waiter.says = self._put_command(self._put_head(scope, headers), headers, body)
        return command

    def _says_key(self, key: bytes, headers: RequestHeaders, caller: Caller, access: Access, _: int) -> Answer:
        """Of a read that may be answered now. Its caller may have lost the right to it meanwhile."""
        if access is not self.node.access:
            check_still(self.node, caller)
        return self._found_now(key, None, headers)

    def _put_head(self, scope: Scope, headers: RequestHeaders) -> tuple[bytes, Conditions, Lease | None]:
        """Raises ApiError, also for the redirect that was asked for."""
        parameters = parse_query(scope["query_string"], PUT_PARAMETERS)
        key = key_of(scope["raw_path"], PREFIX, parameters, self.limits)
        rights = headers.caller.rights
        if rights is not None and not key.startswith(rights.write):
            headers.caller.writes(key)
        lease = None
        if parameters:
            lease = lease_of(parameters)
            self._redirect(scope, parameters)
        return key, conditions_of(headers, key), lease

    def _put_command(
        self, head: tuple[bytes, Conditions, Lease | None], headers: RequestHeaders, value: bytes
    ) -> tuple[Command, Callable[[Result], Answer]]:
        key, conditions, lease = head
        if lease is None and not conditions.compares and b"oarlock-fence" not in headers:
            payload = responses.encode_put(key, value, conditions.if_match, conditions.create_only)
            return Command(payload, *once(payload, headers)), partial(responses.put_answer, key)
        self.coordinates()
        asked, ttl_ms = lease or (0, 0)
        operation = PutKey(key, value, asked, ttl_ms)
        said = encode(transaction(key, conditions, operation))
        if ttl_ms:  # its number is drawn here: a repeat would draw another, and still be the same request
            operation = PutKey(key, value, self.draw_lease(), ttl_ms)
        payload = fenced(encode(transaction(key, conditions, operation)), headers)
        return Command(payload, *once(fenced(said, headers), headers)), partial(self._transacted_put, key, asked)

    def _transacted_put(self, key: bytes, lease: int, result: Result) -> Answer:
        if result.status != Status.OK:
            raise responses.refusal(result)
        holds, number, *own = numbers_of(result.body)
        if not holds:
            raise responses.unmatched(number, result.revision)
        status = Status.CREATED if number == 1 else Status.OK
        return responses.put_answer(key, Result(status, result.revision, pack_number(number)), own[0] if own else lease)

    async def _delete(self, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        parameters = parse_query(scope["query_string"], DELETE_PARAMETERS)
        key = key_of(scope["raw_path"], PREFIX, parameters, self.limits)
        headers.caller.writes(key)
        idempotent = flag(parameters, "idempotent")
        if b"if-none-match" in headers:
            raise bad_request("If-None-Match is for PUT; a DELETE takes If-Match")
        conditions = conditions_of(headers, key)
        if parameters:
            self._redirect(scope, parameters)
        if not conditions.compares:
            result = await self.propose(responses.encode_delete(key, conditions.if_match), headers, grows=False)
            found = result.status == Status.OK
            if not found and not (idempotent and result.status == Status.NOT_FOUND):
                raise responses.refusal(result)
            return 204, b"", b"", result.revision
        self.coordinates()
        result = await self.propose(encode(transaction(key, conditions, DeleteKeys(key))), headers, grows=False)
        if result.status != Status.OK:
            raise responses.refusal(result)
        holds, number = numbers_of(result.body)
        if not holds:
            headers.took_effect = False
            raise responses.unmatched(number, result.revision)
        return 204, b"", b"", result.revision

    async def _delete_below(self, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        parameters = parse_query(scope["query_string"], PREFIX_PARAMETERS)
        prefix = parameters.get("prefix", b"")
        if not prefix and not flag(parameters, "all"):
            raise bad_request("this would delete every key: name a prefix, or add all=true", "empty_key")
        if len(prefix) > self.limits.max_key_bytes:
            raise too_large(f"a prefix has at most {self.limits.max_key_bytes} bytes")
        headers.caller.writes(prefix)
        self.coordinates()
        payload = encode(Txn((), (DeleteKeys(prefix, prefix=True),)))
        result = await self.propose(payload, headers, grows=False)
        if result.status != Status.OK:
            raise responses.refusal(result)
        _, count = numbers_of(result.body)
        return 200, UNCACHED_JSON, b'{"deleted":%d,"revision":%d}' % (count, result.revision), result.revision

    # -- reads ------------------------------------------------------------------------------------------------------

    async def _get(self, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        parameters = parse_query(scope["query_string"], GET_PARAMETERS)
        key = key_of(scope["raw_path"], PREFIX, parameters, self.limits)
        headers.caller.reads(key)
        revision = number(parameters, "revision", 1, MAX_REVISION)
        stale_allowed(parameters)  # a mistake is refused here, not redirected
        self._redirect(scope, parameters)
        await self.fresh(parameters)
        if not await self._newer(key, parameters, scope, receive):
            return 304, NO_STORE_LINE, b"", self.node.revision
        return self._found_now(key, revision, headers)

    def _found_now(self, key: bytes, revision: int | None, headers: RequestHeaders) -> Answer:
        """What the state says of it in this turn of the loop. Raises ApiError."""
        found = responses.get(self.node, key, revision)
        if b"if-match" in headers and not (found and strongly_matches(headers[b"if-match"], found.mod_revision)):
            raise responses.unmatched(found.mod_revision if found else 0, self.node.revision)
        if found is None:
            raise ApiError(404, "key_not_found", "there is no such key" + (" at that revision" if revision else ""))
        lines = KEY_LINES % (found.mod_revision, found.create_revision, found.version)
        if found.lease:
            lines += responses.LEASE_LINE % found.lease
        if b"if-none-match" in headers and etag_matches(headers[b"if-none-match"], found.mod_revision):
            return 304, lines, b"", 0
        if headers.accepts_json:
            return 200, lines + JSON_LINE, msgspec.json.encode(responses.envelope(found)), 0
        return 200, lines + OCTETS_LINES, found.value, 0

    async def _newer(self, key: bytes, parameters: Mapping[str, bytes], scope: Scope, receive: Receive) -> bool:
        """Waits until the key has changed after `wait_revision`. False: the time is over."""
        seen = number(parameters, "wait_revision", 0, MAX_REVISION)
        seconds = number(parameters, "wait_seconds", 0, MOST_WAIT_SECONDS)
        if seen is None:
            if seconds is not None:
                raise bad_request("wait_seconds goes with wait_revision: the revision that you know")
            return True
        end = self.node.loop.time() + (WAIT_SECONDS if seconds is None else seconds)
        scope[UNTIL_CLOSED] = True
        with Client(receive) as client:
            while not responses.has_changed(self.node, key, seen):
                with self.watching.bell(key) as ringing:
                    if await client.waits(ringing, end):
                        continue
                if not stale_allowed(parameters):  # else this member may have heard of nothing for long
                    await self.deadlines.wait(self.node.read())
                return responses.has_changed(self.node, key, seen)
        return True

    def _redirect(self, scope: Scope, parameters: Mapping[str, bytes]) -> None:
        """`?redirect=true` on a member that does not lead: 307 to the leader instead of forwarding."""
        node = self.node
        if not flag(parameters, "redirect") or node.leader == node.node_id:
            return
        if not node.leader or node.leader_client_url is None:
            raise ApiError(503, "no_leader", "no leader is known to redirect to: try again shortly", retryable=True)
        target = node.leader_client_url.encode() + scope["raw_path"] + b"?" + scope["query_string"]
        why = "the leader answers this; follow the Location header"
        raise ApiError(307, "redirect", why, retryable=True, headers=[(b"location", target)])


class Lease(NamedTuple):
    """That a put names, or that is made with it."""

    lease: int = 0
    ttl_ms: int = 0


def lease_of(parameters: Mapping[str, bytes]) -> Lease | None:
    lease, seconds = parameters.get("lease"), parameters.get("ttl_seconds")
    if lease is not None and seconds is not None:
        raise bad_request("lease and ttl_seconds exclude each other")
    if lease is not None:
        return Lease(parse_lease(lease, "the query parameter 'lease'"))
    if seconds is not None:
        return Lease(ttl_ms=parse_seconds(decimal(parameters, "ttl_seconds"), "ttl_seconds"))
    return None


def transaction(key: bytes, conditions: Conditions, operation: PutKey | DeleteKeys) -> Txn:
    """The write, if its conditions hold; else its number is the key's revision."""
    compares = conditions.compares
    if conditions.if_match is not None:
        compares = (Compare(key, Target.MOD_REVISION, Operator.EQ, conditions.if_match),)
    elif conditions.create_only:
        compares = (Compare(key, Target.VERSION, Operator.EQ, 0),)
    return Txn(compares, (operation,), (SeeKey(key),))
