"""Serves the commands and queries of a user's state machine at `/v1/commands/NAME` and `/v1/queries/NAME`.

* A body is parsed as JSON regardless of its Content-Type, and an empty body means `{}`. An HTML form on another site
  could therefore produce a valid request. To prevent such cross-site requests, the member rejects every POST request
  from a different origin, unless authentication is enabled and the request has an Authorization header.
* Arguments are validated before a command is proposed.
* A query runs in a thread, which also encodes its result (see `runtime.custom.queries`).
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from time import perf_counter
from typing import Any, Final, cast
from urllib.parse import parse_qsl, unquote

from msgspec import UNSET, Struct, UnsetType

from oarlock.api import permissions
from oarlock.api.counters import HttpCounts
from oarlock.api.http.asgi import UNTIL_CLOSED, Scope, disconnect_of, until_disconnected
from oarlock.api.http.errors import ApiError, bad_request
from oarlock.api.http.fast_path import FastRequest, PreparedCall, Response, is_small
from oarlock.api.http.header_bytes import UNCACHED_JSON
from oarlock.api.http.json_body import check_duplicate_keys
from oarlock.api.http.request_headers import RequestHeaders
from oarlock.api.http.request_values import MAX_PARAMETERS, freshness_of
from oarlock.api.http.strict_writes import check_write_headers
from oarlock.api.limits import Limits
from oarlock.api.load import routes as load
from oarlock.api.machine import state as machine_state
from oarlock.api.machine.command_options import COMMAND_OPTIONS, command_options
from oarlock.api.machine.query_stream import QueryStream, stream_type
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Endpoint, Request, bind_routes, index_endpoints, method_not_allowed
from oarlock.api.routing.event_stream import ProgressMessage, heartbeat_of, open_stream
from oarlock.api.routing.parameters import CONSISTENCY, DETAILS, IDEMPOTENCY, MIN_REVISION
from oarlock.api.routing.route import QueryCheck, Route, Success, json_of, stream_of
from oarlock.base.event_logging import log
from oarlock.codec import InvalidArguments
from oarlock.errors import Error, NotYet, Rejected
from oarlock.machine import Result, Status
from oarlock.runtime.custom.queries.jobs import Group
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.runtime.request_failures import lack_of_resources
from oarlock.service.errors import error_for
from oarlock.service.live.hub import LiveQueryHub
from oarlock.service.long_operations import WaitingClient
from oarlock.service.machines.calls import LAST_ATTEMPT, MachineCalls
from oarlock.service.types import Freshness
from oarlock.typed import TypedMachine
from oarlock.typed.call_encoding import machine_error
from oarlock.typed.calls import Call
from oarlock.typed.errors import IndexMismatch, NotReplicated, VersionNotActive
from oarlock.typed.log_entries import decode_failure
from oarlock.typed.user_errors import is_a, is_ctrl_c, plain_rejection, valid_text

COMMANDS, QUERIES = b"/v1/commands/", b"/v1/queries/"
_TABLES = b"/v1/tables/"
# Checking a larger body for duplicate keys would block the event loop, so a command's body is then checked in a thread.
CHECKED_BYTES = 64 << 10


class CallResponse(Struct):
    """The result of a command or query, and the revision of the state machine."""

    result: Any
    revision: int
    details: dict[str, Any] | UnsetType = UNSET


def is_machine_path(raw_path: bytes) -> bool:
    return raw_path.startswith((COMMANDS, QUERIES, _TABLES)) or raw_path in _PATHS


class MachineApp(RawApp):
    def __init__(self, node: Node, machine: TypedMachine, limits: Limits, counts: HttpCounts) -> None:
        super().__init__(node, limits, counts)
        commands = machine.cls._commands.values()
        self._fast_routes = {COMMANDS + call.name.encode(): _fast_route(call) for call in commands}
        self._machine = machine
        self._calls = MachineCalls(self.consensus, machine)
        self._live = LiveQueryHub(self._calls)
        self._endpoints = index_endpoints(
            *bind_routes(machine_state.ROUTES, machine_state.StateRoutes(self._calls)),
            *bind_routes(permissions.ROUTES),
            *bind_routes(load.ROUTES, load.LoadRoutes(node)),
        )

    def find(self, scope: Scope) -> tuple[Endpoint, bytes]:
        path, method = scope["raw_path"], scope["method"]
        if path.startswith(COMMANDS):
            call = self._find_call(path[len(COMMANDS) :], self._machine.cls._commands, "command")
            if method != COMMAND.method:
                raise method_not_allowed([COMMAND.method], "commands support only POST")
            return Endpoint(COMMAND, partial(COMMAND.handler, self, call), f"POST /v1/commands/{call.name}"), b""
        if path.startswith(QUERIES):
            return self._find_query(scope), b""
        is_table = path.startswith(_TABLES)
        methods = self._endpoints["/v1/tables/{table}" if is_table else _PATHS[path]]
        if method not in methods:
            raise method_not_allowed(methods)
        return methods[method], path[len(_TABLES) :] if is_table else b""

    def _find_query(self, scope: Scope) -> Endpoint:
        call = self._find_call(scope["raw_path"][len(QUERIES) :], self._machine.cls._queries, "query")
        method = scope["method"]
        if method not in _QUERY_ROUTES:
            raise method_not_allowed(_QUERY_ROUTES, "queries support only GET, and POST with a JSON body")
        route, label = _QUERY_ROUTES[method], f"{method} /v1/queries/{call.name}"
        if (media_type := stream_type(scope)) is not None:
            return Endpoint(_LIVE_QUERY, partial(_LIVE_QUERY.handler, self, call, media_type), f"{label} (live)")
        return Endpoint(route, partial(route.handler, self, call), label)

    def _find_call(self, name: bytes, calls: dict[str, Call], kind: str) -> Call:
        call = calls.get(unquote(name))
        if call is None:
            available = ", ".join(sorted(calls)) or "none"
            detail = f"the state machine {self._machine.name} has no such {kind}; available: {available}"
            raise ApiError("no_such_command" if kind == "command" else "no_such_query", detail)
        return call

    # -- commands ---------------------------------------------------------------------------------------------------

    async def run_command(self, call: Call, request: Request) -> Response:
        options, body = command_options(request.scope["query_string"]), await self.read_body(request)
        request.headers.context.caller.check_call(call.name)  # A missing permission is reported first.
        arguments = _parse_body_arguments(call, body, request.headers)
        if len(body) > CHECKED_BYTES:
            await asyncio.to_thread(check_duplicate_keys, body)
        context = request.headers.write_context()
        attempt, order = partial(self._calls.run, context, call, arguments), options.wait_order
        if not options.wait_seconds:
            return _command_response(call, await attempt(LAST_ATTEMPT if options.last_attempt else None), order)
        request.scope[UNTIL_CLOSED] = context.usage.waits_on_purpose = True
        with WaitingClient(disconnect_of(request.receive)) as client:
            result, order = await self._calls.repeat(attempt, options.wait_seconds, client.wait, order)
        return _command_response(call, result, order)

    def has_fast_path(self, scope: Scope) -> bool:
        is_command = scope["method"] == "POST" and scope["raw_path"].startswith(COMMANDS)
        return is_command and not scope["query_string"] and is_small(scope)

    def prepare_fast(self, scope: Scope, headers: RequestHeaders, body: bytes, request: FastRequest) -> PreparedCall:
        path = scope["raw_path"]
        call, request.route, respond = self._fast_routes.get(path) or _fast_route(
            self._find_call(path[len(COMMANDS) :], self._machine.cls._commands, "command")
        )
        if not headers.unconditional:
            check_write_headers(headers, COMMAND.header_names)
        headers.context.caller.check_call(call.name)
        arguments, context = _parse_body_arguments(call, body, headers), headers.write_context()
        return self._calls.prepare(context, call, arguments, respond), _unchanged

    # -- queries ----------------------------------------------------------------------------------------------------

    async def run_query(self, call: Call, request: Request) -> Response:
        arguments, freshness, body = await self._parse_query(call, request)
        await self.consensus.wait_until_fresh(request.headers.context, freshness)
        usage, submitted_at = request.headers.context.usage, perf_counter()
        outcome = await self._calls.evaluate(
            Group(usage.flow[1], call.name),
            lambda state: call.signature.value_response(self._calls.machine.run_query(call, state, arguments)),
            (request.scope["query_string"], body, request.headers.get(b"oarlock-details")),
        )
        if outcome.error is not None:
            raise call_error(call, outcome.error)
        usage.queue_seconds += max(0.0, perf_counter() - submitted_at - outcome.seconds)
        return _response(outcome.value, outcome.revision)

    async def run_live_query(self, call: Call, media_type: bytes, request: Request) -> int:
        stream = open_stream(QueryStream, self, request, media_type)
        stream.convert_error = partial(call_error, call)
        arguments, freshness, _ = await self._parse_query(call, request)
        # A stale read could be older than the result that the client already has.
        if request.headers.get(b"last-event-id"):
            freshness = Freshness(False, freshness.min_revision)
        await self.consensus.wait_until_fresh(request.headers.context, freshness)
        context = request.headers.context
        subscription = self._live.subscribe(
            context.caller, call, arguments, stream, heartbeat_of(request.headers), context.usage.flow[1]
        )
        try:
            if (error := await stream.opened) is not None:
                raise error
            await until_disconnected(request.receive)
        finally:
            self._live.close(subscription)
        return 200

    async def _parse_query(self, call: Call, request: Request) -> tuple[dict[str, Any], Freshness, bytes]:
        """Returns the arguments, the requested freshness and the body."""
        scope, body = request.scope, b""
        request.headers.context.caller.check_call(call.name)
        pairs = parse_qsl(scope["query_string"].decode("ascii", "replace"), keep_blank_values=True)
        if len(pairs) > MAX_PARAMETERS:
            raise bad_request(f"the request has more than {MAX_PARAMETERS} query parameters")
        parameters = dict(pairs)
        if len(parameters) < len(pairs):
            raise bad_request("a query parameter is given twice")
        options = {name: parameters.pop(name).encode() for name in GET_QUERY.query_names if name in parameters}
        if scope["method"] == "POST":
            if parameters:
                raise bad_request(
                    f"with POST, the arguments belong in the body; remove {', '.join(parameters)} from the URL"
                )
            body = await self.read_body(request)
            arguments = _parse_body_arguments(call, body, request.headers)
        else:
            arguments = _parse_query_arguments(call, parameters)
        return arguments, freshness_of(options), body


def _fast_route(call: Call) -> tuple[Call, str, Callable[[Result], Response]]:
    """Returns what the fast path needs to serve a command: the command itself, its route label for the metrics, and the
    function that creates its response."""
    return call, f"POST /v1/commands/{call.name}", partial(_command_response, call)


def call_error(call: Call, error: BaseException) -> Exception:
    """Returns the error response for an exception in a query, or in the validation of a call's arguments.

    The exception is logged if it is unexpected.
    """
    if is_ctrl_c(error):
        raise error
    if is_a(error, RequestError):
        return cast(RequestError, error)
    if (lack := lack_of_resources(error)) is not None:
        return lack
    if type(error) is VersionNotActive:
        return _api_error(error)
    if is_a(error, Rejected):
        return _api_error(plain_rejection(error))
    if call.mark.kind == "query":
        log.error("query_failed", query=call.name, exc_info=error)
    else:
        log.error("command_failed", command=call.name, exc_info=error)
    cause = error if type(error) in (IndexMismatch, NotReplicated) else "see this member's log for the cause"
    return ApiError("machine_error", f"the {call.mark.kind} {call.name} failed; {cause}")


def _command_response(call: Call, result: Result, wait_order: int = 0) -> Response:
    if result.status == Status.OK:
        return _response(call.signature.result_response(result.body), result.revision)
    error = machine_error(call, result)
    if error is None:
        raise error_for(result)
    extra: dict[str, float] | None = (
        {"index": decode_failure(result.body).index} if result.status == Status.FAILED else None
    )
    if result.status == Status.NOT_YET:
        extra = {"wait_order": wait_order}
        if isinstance(error, NotYet) and error.retry_after is not None:
            extra["retry_after_seconds"] = error.retry_after
    raise _api_error(error, result.revision, extra)


def _api_error(error: Error, revision: int = 0, extra: dict[str, Any] | None = None) -> ApiError:
    if isinstance(error, VersionNotActive):
        return ApiError(error.code, error.message, retryable=True, headers=[(b"retry-after", b"1")])
    status = 400 if error.code == "invalid_argument" else error.status
    return ApiError(error.code, error.message, status=status, extra=extra, revision=revision)


def _response(result: bytes, revision: int) -> Response:
    """Formats a `CallResponse` around a result that is already encoded."""
    return 200, UNCACHED_JSON, b'{"result":%s,"revision":%d}' % (result, revision), revision


def _unchanged(response: Response) -> Response:
    return response


def _parse_body_arguments(call: Call, body: bytes, headers: RequestHeaders) -> dict[str, Any]:
    try:
        arguments = call.signature.from_json(body)
        if details := headers.get(b"oarlock-details"):
            arguments = call.signature.with_details(arguments, details)
    except BaseException as error:
        raise _argument_error(call, error) from None
    if len(body) <= CHECKED_BYTES:
        check_duplicate_keys(body)
    return arguments


def _parse_query_arguments(call: Call, parameters: dict[str, str]) -> dict[str, Any]:
    try:
        return call.signature.from_query(parameters)
    except BaseException as error:
        raise _argument_error(call, error) from None


def _argument_error(call: Call, error: BaseException) -> Exception:
    if is_a(error, InvalidArguments):
        return bad_request(valid_text(f"invalid arguments for {call.name}: {error}"))
    return call_error(call, error)


# The OpenAPI description repeats these routes for each command or query, with its name and its types.
COMMAND: Final = Route(
    "POST",
    "/v1/commands/{name}",
    MachineApp.run_command,
    operation_id="{name}",
    tag="Commands",
    summary="Run the command {name}",
    description="Runs the command `{name}`, and returns its result and the revision of the state machine.",
    parameters=(IDEMPOTENCY, DETAILS, *COMMAND_OPTIONS),
    body=json_of(dict),
    responses=(Success(200, "The result of the command.", json_of(CallResponse)),),
    query_check=QueryCheck.IN_HANDLER,
    writes=True,
)
GET_QUERY: Final = Route(
    "GET",
    "/v1/queries/{name}",
    MachineApp.run_query,
    operation_id="{name}",
    tag="Queries",
    summary="Run the query {name}",
    description="Runs the query `{name}`, and returns its result and the revision of the state machine. With"
    " `Accept: text/event-stream` or `Accept: application/x-ndjson`, the response is a live query. It sends the current"
    " result, and then each new result.",
    parameters=(CONSISTENCY, MIN_REVISION),
    responses=(
        Success(200, "The result of the query.", {**json_of(CallResponse), **stream_of(CallResponse, ProgressMessage)}),
    ),
    query_check=QueryCheck.IN_HANDLER,
)
POST_QUERY: Final = replace(
    GET_QUERY,
    method="POST",
    operation_id="post_{name}",
    reads_with_post=True,
    parameters=(*GET_QUERY.parameters, DETAILS),
    description=f"{GET_QUERY.description} With POST, the arguments are sent as JSON in the body.",
)
ROUTES: Final = (COMMAND, GET_QUERY, POST_QUERY, *machine_state.ROUTES, *permissions.ROUTES, *load.ROUTES)

_LIVE_QUERY: Final = replace(GET_QUERY, handler=MachineApp.run_live_query, streams=True)
_QUERY_ROUTES: Final = {route.method: route for route in (GET_QUERY, POST_QUERY)}
_PATHS: Final = {route.path.encode(): route.path for route in ROUTES}
