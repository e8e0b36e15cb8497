"""Serves `GET /v1/usage`, which reports the size of the store by prefix. The Structs are in wire/usage_models.py."""

from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from oarlock.api.http.asgi import NO_STORE, UNBUFFERED, UNTIL_CLOSED, disconnect_of
from oarlock.api.http.errors import problem_body, to_problem
from oarlock.api.http.fast_path import Response
from oarlock.api.http.json_values import text_fields
from oarlock.api.http.request_values import freshness_of, number
from oarlock.api.http.responses import json_response
from oarlock.api.kv.parameters import checked_prefix
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.event_stream import NDJSON
from oarlock.api.routing.parameters import CONSISTENCY
from oarlock.api.routing.route import Route, Success, json_of, query_parameter
from oarlock.kv.reads.usage import Usage, UsageReport
from oarlock.runtime.errors import RequestError
from oarlock.service.kv.store_usage import UsageQuery
from oarlock.service.store import Store
from oarlock.wire.usage_models import (
    DEFAULT_DEPTH,
    DEFAULT_LIMIT,
    MAX_DEPTH,
    MAX_LIMIT,
    UsageEntry,
    UsageProgress,
    UsageResponse,
    UsageTotals,
)


class UsageRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._usage = app, store.usage

    async def show_usage(self, request: Request) -> Response | int:
        query = UsageQuery(
            checked_prefix(request.query.get("prefix", b""), self._app.limits),
            number(request.query, "depth", 1, MAX_DEPTH) or DEFAULT_DEPTH,
            number(request.query, "limit", 1, MAX_LIMIT) or DEFAULT_LIMIT,
            freshness_of(request.query),
        )
        request.scope[UNTIL_CLOSED] = True  # Until the member writes, a closed socket looks like a half-closed one.
        context, disconnect = request.headers.context, disconnect_of(request.receive)
        if NDJSON not in request.headers.get(b"accept", b""):
            return json_response(usage_json(await self._usage.measure(context, query, disconnect)))
        lines = _Lines(self._app, request)
        try:
            report = await self._usage.measure(context, query, disconnect, lines.send_progress)
        except RequestError as error:
            if not lines.has_started:
                raise
            problem = to_problem(error)
            await lines.send(problem_body(problem), more=False)
            return problem.status
        await lines.send(msgspec.json.encode(usage_json(report)), more=False)
        return 200


class _Lines:
    """A response that consists of JSON lines. It starts with its first line, so an earlier error has its own status."""

    def __init__(self, app: RawApp, request: Request) -> None:
        self._app, self._request = app, request
        self.has_started = False

    async def send_progress(self, scanned: int) -> None:
        await self.send(msgspec.json.encode(UsageProgress(scanned)), more=True)

    async def send(self, line: bytes, *, more: bool) -> None:
        request = self._request
        if not self.has_started:
            self.has_started = True
            headers = [*self._app.common_headers(request.headers), (b"content-type", NDJSON), NO_STORE, UNBUFFERED]
            await request.send({"type": "http.response.start", "status": 200, "headers": headers})
        request.headers.context.usage.response_bytes += len(line)
        await request.send({"type": "http.response.body", "body": line + b"\n", "more_body": more})


def usage_json(report: UsageReport) -> UsageResponse:
    prefix, prefix_b64 = text_fields(report.root.name)
    return UsageResponse(
        **report.root.totals._asdict(),
        prefix=prefix,
        prefix_b64=prefix_b64,
        children=[_entry_json(child) for child in report.root.children],
        other=_other_json(report.root),
        largest_keys=[_entry_json(key) for key in report.largest_keys],
        revision=report.revision,
        compact_revision=report.compact_revision,
    )


def _entry_json(usage: Usage) -> UsageEntry:
    entry = UsageEntry(**usage.totals._asdict())
    if usage.is_key:
        entry.key, entry.key_b64 = text_fields(usage.name)
    else:
        entry.prefix, entry.prefix_b64 = text_fields(usage.name)
        entry.children, entry.other = [_entry_json(child) for child in usage.children] or UNSET, _other_json(usage)
    return entry


def _other_json(usage: Usage) -> UsageTotals | UnsetType:
    return UNSET if usage.other is None else UsageTotals(**usage.other._asdict())


ROUTES: Final = (
    Route(
        "GET",
        "/v1/usage",
        UsageRoutes.show_usage,
        tag="Keys",
        summary="Get the size of the store by prefix",
        description="Scans a prefix, and returns the keys, bytes and history of its largest children. The scan of a"
        " large store takes minutes. With `Accept: application/x-ndjson`, the member sends a line of progress every"
        " second, which prevents timeouts. The last line is then the result or an error.",
        parameters=(
            query_parameter("prefix", {"type": "string"}, "Count only keys with this prefix. The default is all keys."),
            query_parameter(
                "depth",
                {"type": "integer", "minimum": 1, "maximum": MAX_DEPTH, "default": DEFAULT_DEPTH},
                "The number of levels below the prefix.",
            ),
            query_parameter(
                "limit",
                {"type": "integer", "minimum": 1, "maximum": MAX_LIMIT, "default": DEFAULT_LIMIT},
                "The maximum number of entries in each level. The smaller entries are added up in `other`.",
            ),
            CONSISTENCY,
        ),
        responses=(
            Success(
                200,
                "The sizes below the prefix.",
                {**json_of(UsageResponse), NDJSON.decode(): (UsageProgress, UsageResponse)},
            ),
        ),
    ),
)
