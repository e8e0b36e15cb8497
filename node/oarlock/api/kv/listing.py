"""Serves `GET /v1/kv`, which lists keys either as JSON pages at a fixed revision or as a stream of JSON lines."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from time import perf_counter
from typing import Final
from urllib.parse import quote_from_bytes

import msgspec
from msgspec import UNSET, Struct, UnsetType

from oarlock.api.http.asgi import JSON, NO_STORE, UNBUFFERED, Send, disconnect_of, respond
from oarlock.api.http.errors import Headers, bad_request, problem_body, to_problem
from oarlock.api.http.json_values import OptionalText
from oarlock.api.http.request_values import MAX_REVISION, flag, freshness_of, number
from oarlock.api.kv.parameters import checked_prefix
from oarlock.api.kv.responses import KeyResponse, item_json
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.event_stream import NDJSON
from oarlock.api.routing.parameters import CONSISTENCY, MIN_REVISION, REVISION
from oarlock.api.routing.route import Route, Success, json_of, query_parameter
from oarlock.kv import KeyValue
from oarlock.kv.key_ranges import end_of_prefix
from oarlock.kv.reads.query import MAX_PAGE_KEYS
from oarlock.runtime.errors import RequestError
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.kv.remaining_ttls import remaining_ttls_ms
from oarlock.service.reads.selections import RangeQuery, Selection
from oarlock.service.store import Store

_STREAMED: Final = ((b"content-type", NDJSON), NO_STORE, UNBUFFERED)


class ListedKey(KeyResponse, kw_only=True):
    """A key in a list. With `remaining_ttl`, a key with a lease has `remaining_seconds` if it now has its own TTL. That
    time is 0 if the key no longer exists, and null if it no longer has a lease."""

    remaining_seconds: float | UnsetType | None = UNSET


class ListResponse(Struct):
    """One page of keys. If `more` is true, `next` is the relative URL of the next page at the same revision."""

    items: list[ListedKey]
    revision: int
    more: bool
    next: OptionalText = UNSET


class CountResponse(Struct):
    """The number of matching keys at `revision`."""

    count: int
    revision: int


class ListRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._ranges = app, store.ranges

    async def list_keys(self, request: Request) -> int:
        """Serves a request for a list of keys, and returns the HTTP status.

        Once the response has started, this method can raise only Disconnected.
        """
        app, parameters, headers, send = self._app, request.query, request.headers, request.send
        prefix = checked_prefix(parameters.get("prefix", b""), app.limits)
        after = checked_prefix(parameters.get("after", b""), app.limits)
        query = RangeQuery(
            prefix,
            end_of_prefix(prefix),
            revision=number(parameters, "revision", 1, MAX_REVISION),
            keys_only=flag(parameters, "keys_only"),
            count_only=flag(parameters, "count_only"),
        )
        freshness = freshness_of(parameters)
        streamed, head_only = NDJSON in headers.get(b"accept", b""), request.scope["method"] == "HEAD"
        limit = number(parameters, "limit", 1, MAX_REVISION if streamed else MAX_PAGE_KEYS)
        if query.count_only and streamed:
            raise bad_request("count_only cannot be streamed; remove the header Accept: application/x-ndjson")
        if (with_ttls := flag(parameters, "remaining_ttl")) and streamed:
            raise bad_request("remaining_ttl cannot be streamed; remove the header Accept: application/x-ndjson")
        reader, selection, _ = await self._ranges.begin(
            headers.context, query, freshness, disconnect_of(request.receive)
        )
        with reader:
            common = app.common_headers(headers)  # The revision may advance before the first page is read.
            if head_only and (streamed or query.count_only):  # No header depends on the keys.
                kind = _STREAMED if streamed else (JSON, NO_STORE)
                return await _respond_head(send, [*common, *kind])
            if query.count_only:
                body = CountResponse(await selection.count_after(after), selection.revision)
                return await _respond_json(send, common, body, reader.usage)
            if streamed:
                return await _stream_items(send, common, selection, after, limit, query.keys_only, reader.usage)
            page = await selection.page(after, limit, parts=1)
        link: OptionalText = UNSET
        if page.more:
            link = _next_link(parameters, page.after, page.revision)
            common.append((b"link", f'<{link}>; rel="next"'.encode()))
        if head_only:
            return await _respond_head(send, [*common, JSON, NO_STORE])
        items = [item_json(ListedKey, item, with_value=not query.keys_only) for item in page.items]
        if with_ttls:
            leased = {item.key: body for item, body in zip(page.items, items, strict=True) if item.lease}
            for key, remaining_ms in (await remaining_ttls_ms(app.consensus, headers.context, list(leased))).items():
                leased[key].remaining_seconds = remaining_ms / 1000 if math.isfinite(remaining_ms) else None
        return await _respond_json(send, common, ListResponse(items, page.revision, page.more, link), reader.usage)


async def _stream_items(
    send: Send,
    headers: Headers,
    selection: Selection,
    after: bytes,
    remaining: int | None,
    keys_only: bool,
    usage: RequestUsage,
) -> int:
    """Sends one item per line. An error is sent as the last line, and only that line has the field `code`."""
    page, has_started = await selection.page(after, remaining), False
    while True:
        if remaining is not None:
            remaining -= len(page.items)
        more = page.more and remaining != 0
        body, after, started_at = _json_lines(page.items, keys_only), page.after, perf_counter()
        del page
        usage.release_grant()  # Any of the following messages may wait for the client.
        usage.hold(len(body))
        if not has_started:
            has_started = True
            await send({"type": "http.response.start", "status": 200, "headers": [*headers, *_STREAMED]})
        await send({"type": "http.response.body", "body": body, "more_body": more})
        usage.hold(-len(body))
        usage.response_bytes += len(body)
        del body
        if more:  # A server waits before it writes, so an empty message waits without holding the next page.
            await send({"type": "http.response.body", "body": b"", "more_body": True})
        usage.client_seconds += perf_counter() - started_at
        if not more:
            return 200
        try:
            page = await selection.page(after, remaining)
        except RequestError as error:
            problem = to_problem(error)
            await send({"type": "http.response.body", "body": problem_body(problem) + b"\n"})
            return problem.status


def _json_lines(items: Sequence[KeyValue], keys_only: bool) -> bytes:
    lines = [msgspec.json.encode(item_json(KeyResponse, item, with_value=not keys_only)) for item in items]
    return b"\n".join([*lines, b""])


async def _respond_json(send: Send, headers: Headers, body: Struct, usage: RequestUsage) -> int:
    encoded = msgspec.json.encode(body)
    usage.check_response(len(encoded))
    usage.response_bytes = len(encoded)
    await respond(send, 200, [*headers, JSON, NO_STORE], encoded)
    return 200


async def _respond_head(send: Send, headers: Headers) -> int:
    """Responds to a HEAD request. Content-Length is omitted, because it would require the body (RFC 9110, 9.3.2)."""
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": b""})
    return 200


def _next_link(parameters: Mapping[str, bytes], last_key: bytes, revision: int) -> str:
    """Returns the relative URL of the next page, which continues the query after `last_key` at the same revision."""
    next_query = {**parameters, "after": last_key, "revision": b"%d" % revision}
    return "/v1/kv?" + "&".join(f"{name}={quote_from_bytes(value, safe='/')}" for name, value in next_query.items())


_LIST = Route(
    "GET",
    "/v1/kv",
    ListRoutes.list_keys,
    operation_id="list_keys",
    tag="Keys",
    summary="List keys",
    description="Returns one page of keys in byte order. While `more` is true, the URL in `next` continues the"
    " list at the same revision. The `Link` header contains the same URL. With `Accept: application/x-ndjson`, the"
    " response streams all keys, one per line.",
    parameters=(
        query_parameter("prefix", {"type": "string"}, "List only keys with this prefix. The default is all keys."),
        query_parameter(
            "limit",
            {"type": "integer", "minimum": 1, "maximum": MAX_PAGE_KEYS},
            "The maximum number of keys to return. The default is 1,000, or no limit if the keys are streamed.",
        ),
        query_parameter("after", {"type": "string"}, "Start the list after this key."),
        query_parameter("keys_only", {"type": "boolean"}, "Omit the values."),
        query_parameter("count_only", {"type": "boolean"}, "Return only the number of matching keys."),
        query_parameter("remaining_ttl", {"type": "boolean"}, "Add the time left to each key that has its own TTL."),
        REVISION,
        MIN_REVISION,
        CONSISTENCY,
    ),
    responses=(
        Success(
            200,
            "A page of keys, a stream of keys, or the number of keys.",
            {**json_of(ListResponse, CountResponse), NDJSON.decode(): (KeyResponse,)},
        ),
    ),
)
ROUTES: Final = (
    _LIST,
    replace(
        _LIST,
        method="HEAD",
        operation_id="head_list",
        summary="Get only the response headers of a key listing",
        description="Returns the same headers as a GET request for the list, except `Content-Length`.",
        responses=(Success(200, "Headers only. `Link` has the URL of the next page, if there is one."),),
    ),
)
