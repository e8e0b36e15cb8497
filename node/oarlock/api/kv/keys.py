"""Serves the routes for single keys (`/v1/kv/{key}`), for deleting keys by prefix, and for compaction."""

from __future__ import annotations

from collections.abc import Coroutine, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from oarlock.api.http.asgi import Receive, Scope, Send, until_disconnected
from oarlock.api.http.base_app import RawApp
from oarlock.api.http.connection import UNTIL_CLOSED
from oarlock.api.http.errors import ApiError, bad_request
from oarlock.api.http.fast_path import PreparedCall, Response
from oarlock.api.http.header_bytes import ETAG_LINE, JSON_LINE, NO_STORE_LINE
from oarlock.api.http.json_body import decode_body
from oarlock.api.http.request_headers import RequestHeaders
from oarlock.api.http.request_values import (
    MAX_REVISION,
    NO_PARAMETERS,
    etag_matches,
    flag,
    freshness_of,
    key_of,
    number,
    parse_query,
    strongly_matches,
)
from oarlock.api.kv.parameters import checked_prefix, conditions_of, lease_option
from oarlock.api.kv.responses import LEASE_LINE, item_json, json_response, no_content, put_response
from oarlock.kv import KeyValue
from oarlock.service.errors import PreconditionFailed
from oarlock.service.store import Store
from oarlock.service.types import STALE, Conditions, LeaseOption

PREFIX: Final = b"/v1/kv"

PUT_PARAMETERS: Final = frozenset({"key_b64", "redirect", "lease", "ttl_seconds"})
GET_PARAMETERS: Final = frozenset(
    {"key_b64", "redirect", "consistency", "revision", "min_revision", "wait_revision", "wait_seconds"}
)
DELETE_PARAMETERS: Final = frozenset({"key_b64", "redirect", "idempotent"})
PREFIX_PARAMETERS: Final = frozenset({"prefix", "all"})

WAIT_SECONDS = 30  # The default duration of a long poll.
MAX_WAIT_SECONDS = 300

_KEY_LINES: Final = ETAG_LINE + b"oarlock-create-revision: %d\r\noarlock-version: %d\r\n" + NO_STORE_LINE
_OCTETS_LINES: Final = b"content-type: application/octet-stream\r\nx-content-type-options: nosniff\r\n"


class CompactBody(Struct, forbid_unknown_fields=True):
    """A compaction request. The history before `revision` is discarded."""

    revision: int


class _PutTarget(NamedTuple):
    key: bytes
    conditions: Conditions
    lease: LeaseOption | None


class KeyRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._node, self._limits, self._keys = app, app.node, app.limits, store.keys
        self._history = store.history

    async def put(self, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Response:
        # Validate before reading the body, so that the client need not send the body of a rejected request.
        key, conditions, lease = self._put_target(scope, headers)
        value = await self._app.body(headers, receive)
        operation = self._keys.prepare_put(headers.write_context(), key, value, conditions, lease)
        return put_response(await self._app.consensus.run(headers.context, operation))

    def prepare_put(self, scope: Scope, headers: RequestHeaders, value: bytes) -> PreparedCall:
        if headers.unconditional and not scope["query_string"]:  # Most puts have nothing else to parse.
            key = key_of(scope["raw_path"], PREFIX, NO_PARAMETERS, self._limits)
            return self._keys.prepare_put(headers.context, key, value), put_response
        key, conditions, lease = self._put_target(scope, headers)
        return self._keys.prepare_put(headers.write_context(), key, value, conditions, lease), put_response

    def _put_target(self, scope: Scope, headers: RequestHeaders) -> _PutTarget:
        parameters = parse_query(scope["query_string"], PUT_PARAMETERS)
        key = key_of(scope["raw_path"], PREFIX, parameters, self._limits)
        headers.context.caller.check_write(key)
        lease = None
        if parameters:
            lease = lease_option(parameters)
            self._redirect(scope, parameters)
        return _PutTarget(key, conditions_of(headers, key), lease)

    async def get(self, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Response:
        parameters, context = parse_query(scope["query_string"], GET_PARAMETERS), headers.context
        key = key_of(scope["raw_path"], PREFIX, parameters, self._limits)
        context.caller.check_read(key)  # A missing permission is reported before a redirect.
        revision, freshness = number(parameters, "revision", 1, MAX_REVISION), freshness_of(parameters)
        seen = number(parameters, "wait_revision", 0, MAX_REVISION)
        seconds = number(parameters, "wait_seconds", 0, MAX_WAIT_SECONDS)
        if seen is None and seconds is not None:
            raise bad_request("wait_seconds requires wait_revision; set wait_revision to the last revision you saw")
        self._redirect(scope, parameters)
        if seen is not None:
            if not await self._keys.wait_for_change(
                context,
                key,
                seen_revision=seen,
                seconds=WAIT_SECONDS if seconds is None else seconds,
                freshness=freshness,
                disconnect=partial(_until_closed, scope, receive),
            ):
                return 304, NO_STORE_LINE, b"", self._node.revision
            freshness = STALE  # The wait has already brought the local state up to the requested consistency.
        item = await self._app.consensus.run(context, self._keys.prepare_get(context, key, revision), freshness)
        return self._get_response(headers, revision, item)

    def prepare_get(self, scope: Scope, headers: RequestHeaders) -> PreparedCall:
        """Prepares a read on the fast path. The request must not have a query string."""
        key = key_of(scope["raw_path"], PREFIX, NO_PARAMETERS, self._limits)
        return self._keys.prepare_get(headers.context, key), partial(self._get_response, headers, None)

    def _get_response(self, headers: RequestHeaders, revision: int | None, item: KeyValue | None) -> Response:
        if b"if-match" in headers and not (item and strongly_matches(headers[b"if-match"], item.mod_revision)):
            raise PreconditionFailed(item.mod_revision if item else 0, self._node.revision)
        if item is None:
            raise ApiError("key_not_found", "the key does not exist" + (" at that revision" if revision else ""))
        lines = _KEY_LINES % (item.mod_revision, item.create_revision, item.version)
        if item.lease:
            lines += LEASE_LINE % item.lease
        if b"if-none-match" in headers and etag_matches(headers[b"if-none-match"], item.mod_revision):
            return 304, lines, b"", 0
        if headers.accepts_json:
            return 200, lines + JSON_LINE, msgspec.json.encode(item_json(item)), 0
        return 200, lines + _OCTETS_LINES, item.value, 0

    async def delete(self, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Response:
        parameters = parse_query(scope["query_string"], DELETE_PARAMETERS)
        key = key_of(scope["raw_path"], PREFIX, parameters, self._limits)
        headers.context.caller.check_write(key)  # A missing permission is reported before a redirect.
        missing_ok = flag(parameters, "idempotent")
        if b"if-none-match" in headers:
            raise bad_request("DELETE does not support If-None-Match; use If-Match for a conditional delete")
        conditions = conditions_of(headers, key)
        self._redirect(scope, parameters)
        result = await self._keys.delete(headers.write_context(), key, conditions, missing_ok=missing_ok)
        return no_content(result.revision)

    async def delete_prefix(self, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Response:
        parameters = parse_query(scope["query_string"], PREFIX_PARAMETERS)
        prefix = checked_prefix(parameters.get("prefix", b""), self._limits)
        if not prefix and not flag(parameters, "all"):
            raise bad_request("this request would delete every key; specify a prefix, or add all=true", "empty_key")
        if b"if-match" in headers or b"if-none-match" in headers:
            raise bad_request(
                "If-Match and If-None-Match apply to one key; use /v1/txn to delete a prefix conditionally"
            )
        result = await self._keys.delete_prefix(headers.write_context(), prefix)
        return json_response({"deleted": result.deleted, "revision": result.revision}, result.revision)

    async def compact(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Response:
        revision = decode_body(await self._app.body(headers, receive), CompactBody).revision
        if not 0 < revision <= MAX_REVISION:
            raise bad_request(f"revision must be an integer from 1 to {MAX_REVISION}")
        current = await self._history.compact(headers.write_context(), revision)
        return json_response({"compact_revision": revision}, current)

    def _redirect(self, scope: Scope, parameters: Mapping[str, bytes]) -> None:
        """With `?redirect=true`, a follower responds with 307 instead of forwarding the request."""
        node = self._node
        if not flag(parameters, "redirect") or node.leader == node.node_id:
            return
        if not node.leader or node.leader_client_url is None:
            why = "cannot redirect the request because no leader is known; try again shortly"
            raise ApiError("no_leader", why, retryable=True)
        target = node.leader_client_url.encode() + scope["raw_path"] + b"?" + scope["query_string"]
        why = "this member is not the leader; send the request to the URL in the Location header"
        raise ApiError("redirect", why, retryable=True, headers=[(b"location", target)])


def _until_closed(scope: Scope, receive: Receive) -> Coroutine[Any, Any, None]:
    """Waits until the client of a long poll disconnects, or closes its sending side of the connection.

    A half-close counts as a disconnect only after this function has been called. The long poll calls it when it starts
    to wait for the key to change.
    """
    scope[UNTIL_CLOSED] = True
    return until_disconnected(receive)
