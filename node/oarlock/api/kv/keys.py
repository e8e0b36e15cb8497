"""Serves the routes for single keys (`/v1/kv/{key}`), for deleting keys by prefix, and for compaction."""

from collections.abc import Coroutine, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes

import msgspec
from msgspec import Struct

from oarlock.api.http.asgi import UNTIL_CLOSED, Receive, Scope, until_disconnected
from oarlock.api.http.errors import ApiError, bad_request
from oarlock.api.http.fast_path import PreparedCall, Response
from oarlock.api.http.header_bytes import ETAG_LINE, JSON_LINE, NO_STORE_LINE
from oarlock.api.http.json_body import decode_body
from oarlock.api.http.request_headers import RequestHeaders
from oarlock.api.http.request_values import (
    MAX_REVISION,
    NO_PARAMETERS,
    etag_matches,
    explicit_flag,
    flag,
    freshness_of,
    key_of,
    number,
    parse_query,
    strongly_matches,
)
from oarlock.api.http.responses import json_response, no_content
from oarlock.api.kv.parameters import checked_prefix, conditions_of, lease_option
from oarlock.api.kv.responses import LEASE_LINE, DeleteResponse, KeyResponse, PutResponse, item_json, put_response
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.parameters import CONSISTENCY, FENCE, IDEMPOTENCY, MIN_REVISION, REVISION
from oarlock.api.routing.route import (
    RAW_BYTES,
    Route,
    Success,
    header_parameter,
    json_of,
    path_parameter,
    query_parameter,
)
from oarlock.kv import KeyValue
from oarlock.service.errors import PreconditionFailed
from oarlock.service.store import Store
from oarlock.service.txn.fences import may_be_key_of_lock
from oarlock.service.types import STALE, Conditions, LeaseOption

PREFIX: Final = b"/v1/kv"

WAIT_SECONDS = 30  # The default duration of a long poll.
MAX_WAIT_SECONDS = 300

_KEY_LINES: Final = ETAG_LINE + b"oarlock-create-revision: %d\r\noarlock-version: %d\r\n" + NO_STORE_LINE
_OCTETS_LINES: Final = b"content-type: application/octet-stream\r\nx-content-type-options: nosniff\r\n"


class CompactBody(Struct, forbid_unknown_fields=True):
    """A compaction request. The history before `revision` is discarded."""

    revision: int


class CompactResponse(Struct):
    """The oldest revision that can still be read."""

    compact_revision: int


class _PutTarget(NamedTuple):
    key: bytes
    conditions: Conditions
    lease: LeaseOption | None


class KeyRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._node, self._limits, self._keys = app, app.node, app.limits, store.keys
        self._history = store.history

    async def put(self, request: Request) -> Response:
        # Validate before reading the body, so that the client need not send the body of a rejected request.
        key, conditions, lease = self._put_target(request.scope, request.headers, request.query)
        value = await self._app.read_body(request)
        return put_response(await self._keys.put(request.headers.write_context(), key, value, conditions, lease))

    def prepare_put(self, scope: Scope, headers: RequestHeaders, value: bytes) -> PreparedCall:
        if headers.unconditional and not scope["query_string"]:  # Most puts have nothing else to parse.
            key = key_of(scope["raw_path"], PREFIX, NO_PARAMETERS, self._limits)
            return self._keys.prepare_put(headers.context, key, value), put_response
        parameters = parse_query(scope["query_string"], PUT_KEY.query_names)
        key, conditions, lease = self._put_target(scope, headers, parameters)
        return self._keys.prepare_put(headers.write_context(), key, value, conditions, lease), put_response

    def _put_target(self, scope: Scope, headers: RequestHeaders, parameters: Mapping[str, bytes]) -> _PutTarget:
        key = key_of(scope["raw_path"], PREFIX, parameters, self._limits)
        headers.context.caller.check_write(key)
        lease = None
        if parameters:
            lease = lease_option(parameters)
            self._redirect(scope, parameters)
        return _PutTarget(key, conditions_of(headers, key), lease)

    async def get(self, request: Request) -> Response:
        parameters, context = request.query, request.headers.context
        key = key_of(request.scope["raw_path"], PREFIX, parameters, self._limits)
        context.caller.check_read(key)  # A missing permission is reported before a redirect.
        revision, freshness = number(parameters, "revision", 1, MAX_REVISION), freshness_of(parameters)
        seen_revision = number(parameters, "wait_revision", 0, MAX_REVISION)
        seconds = number(parameters, "wait_seconds", 0, MAX_WAIT_SECONDS)
        if seen_revision is None and seconds is not None:
            raise bad_request("wait_seconds requires wait_revision; set wait_revision to the last revision you saw")
        self._redirect(request.scope, parameters)
        if seen_revision is not None:
            if not await self._keys.wait_for_change(
                context,
                key,
                seen_revision=seen_revision,
                seconds=WAIT_SECONDS if seconds is None else seconds,
                freshness=freshness,
                disconnect=partial(_until_closed, request.scope, request.receive),
            ):
                return 304, NO_STORE_LINE, b"", self._node.revision
            freshness = STALE  # The wait has already brought the local state up to the requested consistency.
        item = await self._app.consensus.run(context, self._keys.prepare_get(context, key, revision), freshness)
        return self._get_response(request.headers, revision, item)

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
            return 200, lines + JSON_LINE, msgspec.json.encode(item_json(KeyResponse, item)), 0
        return 200, lines + _OCTETS_LINES, item.value, 0

    async def delete(self, request: Request) -> Response:
        parameters = request.query
        key = key_of(request.scope["raw_path"], PREFIX, parameters, self._limits)
        request.headers.context.caller.check_write(key)  # A missing permission is reported before a redirect.
        missing_ok = flag(parameters, "idempotent")
        conditions = conditions_of(request.headers, key)
        self._redirect(request.scope, parameters)
        result = await self._keys.delete(request.headers.write_context(), key, conditions, missing_ok=missing_ok)
        return no_content(result.revision)

    async def delete_prefix(self, request: Request) -> Response:
        parameters = request.query
        prefix = checked_prefix(parameters.get("prefix", b""), self._limits)
        is_confirmed = explicit_flag(parameters, "all")  # An invalid value is an error even beside a prefix.
        if not prefix and not is_confirmed:
            raise bad_request("this request would delete every key; specify a prefix, or add all=true", "empty_key")
        result = await self._keys.delete_prefix(request.headers.write_context(), prefix)
        return json_response(DeleteResponse(result.deleted, result.revision), result.revision)

    async def compact(self, request: Request) -> Response:
        revision = decode_body(await self._app.read_body(request), CompactBody).revision
        if not 0 < revision <= MAX_REVISION:
            raise bad_request(f"revision must be an integer from 1 to {MAX_REVISION}")
        current = await self._history.compact(request.headers.write_context(), revision)
        return json_response(CompactResponse(revision), current)

    def _redirect(self, scope: Scope, parameters: Mapping[str, bytes]) -> None:
        """With `?redirect=true`, a follower responds with 307 instead of forwarding the request."""
        node = self._node
        if not flag(parameters, "redirect") or node.leader == node.node_id:
            return
        if not node.leader or node.leader_client_url is None:
            detail = "cannot redirect the request because no leader is known; try again shortly"
            raise ApiError("no_leader", detail, retryable=True)
        target = node.leader_client_url.encode() + scope["raw_path"] + b"?" + scope["query_string"]
        detail = "this member is not the leader; send the request to the URL in the Location header"
        raise ApiError("redirect", detail, retryable=True, headers=[(b"location", target)])


def may_release_its_lock(scope: Scope) -> bool:
    """Returns True if a put may write the key of the lock that fences it. The check of such a put can have to wait."""
    for name, value in scope["headers"]:
        if name == b"oarlock-fence":
            key = unquote_to_bytes(scope["raw_path"][len(PREFIX) + 1 :])  # It is empty if the request uses `key_b64`.
            return not key or may_be_key_of_lock(key, unquote_to_bytes(value.rpartition(b";")[0].strip()))
    return False


def _until_closed(scope: Scope, receive: Receive) -> Coroutine[Any, Any, None]:
    """Waits until the client of a long poll disconnects, or closes its sending side of the connection.

    A half-close counts as a disconnect only after this function has been called. The long poll calls it when it starts
    to wait for the key to change.
    """
    scope[UNTIL_CLOSED] = True
    return until_disconnected(receive)


_KEY = path_parameter(
    "key",
    "The key, which can have up to 1,536 bytes. It must be percent-encoded, except for slashes. For a binary key, omit"
    " the key from the path and use `key_b64`.",
)
_KEY_B64 = query_parameter("key_b64", {"type": "string"}, "The key in base64. Use it instead of a key in the path.")
_REDIRECT = query_parameter(
    "redirect",
    {"type": "boolean"},
    "On a follower, return a 307 redirect to the leader instead of serving the request.",
)
_IF_MATCH = header_parameter("If-Match", 'Return 412 unless the key has this ETag, which is a revision such as `"42"`.')
_PUT_OPTIONS = (
    _REDIRECT,
    query_parameter("lease", {"type": "string"}, "Attach the key to this lease, so that it is deleted with the lease."),
    query_parameter(
        "ttl_seconds", {"type": "number", "minimum": 1}, "Attach the key to a new lease with this time to live."
    ),
    _IF_MATCH,
    header_parameter("If-None-Match", "With `*`, create the key only if it does not exist. Otherwise return 412."),
    IDEMPOTENCY,
    FENCE,
)
_ETAG = {"ETag": "The key's `mod_revision`, in quotes."}
_UNCHANGED = Success(304, "The key has not changed since the given ETag or `wait_revision`.")

PUT_KEY: Final = Route(
    "PUT",
    "/v1/kv/{key}",
    KeyRoutes.put,
    operation_id="put_key",
    tag="Keys",
    summary="Write a key",
    description="Creates or replaces a key. The request body is stored unchanged as the value, and can be up"
    " to 1.5 MiB by default. Use `If-Match` for a compare-and-swap."
    " Use `If-None-Match: *` to create the key only if it"
    " does not exist.",
    parameters=(_KEY, _KEY_B64, *_PUT_OPTIONS),
    body=RAW_BYTES,
    responses=(
        Success(200, "The key was replaced.", json_of(PutResponse), _ETAG),
        Success(201, "The key was created.", json_of(PutResponse), _ETAG),
    ),
    writes=True,
)
GET_KEY: Final = Route(
    "GET",
    "/v1/kv/{key}",
    KeyRoutes.get,
    operation_id="get_key",
    tag="Keys",
    summary="Read a key",
    description="Returns the value as raw bytes, or 404 if the key does not exist. With `Accept:"
    " application/json`, returns a JSON object that also contains the key's revisions and version.",
    parameters=(
        _KEY,
        _KEY_B64,
        CONSISTENCY,
        REVISION,
        MIN_REVISION,
        query_parameter(
            "wait_revision",
            {"type": "integer", "minimum": 0},
            "Wait until the key has changed after this revision, and return 304 if it does not change within"
            " `wait_seconds`. With `wait_revision=0`, wait until the key exists.",
        ),
        query_parameter(
            "wait_seconds",
            {"type": "integer", "minimum": 0, "maximum": MAX_WAIT_SECONDS},
            "How long to wait for a change when `wait_revision` is set. The default is 30 seconds.",
        ),
        _REDIRECT,
        header_parameter("If-None-Match", "Return 304 if the key's current ETag is one of these ETags."),
        _IF_MATCH,
    ),
    responses=(Success(200, "The key's value.", {**RAW_BYTES, **json_of(KeyResponse)}, _ETAG), _UNCHANGED),
)
ROUTES: Final = (
    GET_KEY,
    replace(
        GET_KEY,
        method="HEAD",
        operation_id="head_key",
        summary="Get the metadata of a key",
        description="Returns the same headers as a GET request for the key, without the value.",
        responses=(Success(200, "The key exists.", headers=_ETAG), _UNCHANGED),
    ),
    PUT_KEY,
    Route(
        "DELETE",
        "/v1/kv/{key}",
        KeyRoutes.delete,
        operation_id="delete_key",
        tag="Keys",
        summary="Delete a key",
        description="Deletes one key. Returns 404 if the key does not exist, unless `idempotent` is true.",
        parameters=(
            _KEY,
            _KEY_B64,
            _REDIRECT,
            query_parameter("idempotent", {"type": "boolean"}, "Return 204 even if the key does not exist."),
            _IF_MATCH,
            IDEMPOTENCY,
            FENCE,
        ),
        responses=(Success(204, "The key was deleted."),),
        writes=True,
    ),
    replace(
        PUT_KEY,
        path="/v1/kv",
        operation_id="put_binary_key",
        summary="Write a binary key",
        description="Works like `PUT /v1/kv/{key}`, but takes the key as base64 in `key_b64`. Use this form for keys"
        " that are binary, or that contain path segments such as `.` and `..`.",
        parameters=(_KEY_B64._replace(required=True), *_PUT_OPTIONS),
    ),
    Route(
        "DELETE",
        "/v1/kv",
        KeyRoutes.delete_prefix,
        operation_id="delete_prefix",
        tag="Keys",
        summary="Delete keys by prefix",
        description="Atomically deletes all keys that start with `prefix`. An empty prefix requires `all=true`.",
        parameters=(
            query_parameter("prefix", {"type": "string"}, "Delete the keys that start with this prefix."),
            query_parameter(
                "all", {"type": "boolean"}, "Required with an empty prefix, to confirm deleting every key."
            ),
            IDEMPOTENCY,
            FENCE,
        ),
        responses=(Success(200, "The number of deleted keys, and the revision.", json_of(DeleteResponse)),),
        writes=True,
    ),
    Route(
        "POST",
        "/v1/compact",
        KeyRoutes.compact,
        tag="Keys",
        summary="Compact the history",
        description="Discards the history before `revision`. A read or a watch of an earlier revision then returns 410."
        " With authentication, this requires an administrator's token.",
        parameters=(IDEMPOTENCY, FENCE),
        body=json_of(CompactBody),
        responses=(Success(200, "The new compaction revision.", json_of(CompactResponse)),),
        writes=True,
    ),
)
