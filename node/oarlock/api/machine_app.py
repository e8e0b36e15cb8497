"""Commands and queries of a user's machine over HTTP: `/v1/commands/NAME` and `/v1/queries/NAME`.

* A body is JSON whatever its Content-Type says, and an empty one is `{}`. So a page of another site could send one with
  a plain form: a request with a foreign Origin is refused.
* Arguments are checked before a command is proposed, and a query is answered within one turn of the loop (rule 25).
"""

from __future__ import annotations

from functools import partial
from typing import Any
from urllib.parse import parse_qsl, unquote

import msgspec

from oarlock.api.http.asgi import Receive, Scope, Send
from oarlock.api.http.base_app import RawApp, RouteMatch
from oarlock.api.http.counters import HttpCounts
from oarlock.api.http.errors import ApiError, bad_request
from oarlock.api.http.fast_path import FastRequest, PreparedCall, Response, is_small
from oarlock.api.http.header_bytes import UNCACHED_JSON
from oarlock.api.http.json_body import check_duplicate_keys
from oarlock.api.http.limits import Limits
from oarlock.api.http.request_headers import RequestHeaders, check_origin
from oarlock.api.http.request_values import MAX_PARAMETERS, freshness_of
from oarlock.errors import Rejected
from oarlock.event_logging import log
from oarlock.machine import Result, Status
from oarlock.runtime.node import Node
from oarlock.service.consensus import idempotency_of
from oarlock.service.errors import error_for
from oarlock.service.types import PreparedWrite
from oarlock.typed import TypedMachine
from oarlock.typed.definition import Call
from oarlock.typed.log_entries import CommandEntry, decode_failure, encode
from oarlock.typed.value_codec import pack

COMMANDS, QUERIES = b"/v1/commands/", b"/v1/queries/"
READ_PARAMETERS = ("consistency", "min_revision")
CHECKED_BYTES = 64 << 10  # what is larger a program has written: to look through it would hold up everybody


class MachineApp(RawApp):
    def __init__(self, node: Node, machine: TypedMachine, limits: Limits, counts: HttpCounts) -> None:
        super().__init__(node, limits, counts)
        self._machine = machine

    def find(self, scope: Scope) -> RouteMatch:
        path, method = scope["raw_path"], scope["method"]
        if path.startswith(COMMANDS):
            call = self._call(path[len(COMMANDS) :], self._machine.cls._commands, "command")
            if method != "POST":
                raise _not_allowed("a command takes POST", b"POST")
            return RouteMatch(f"POST /v1/commands/{call.name}", partial(self._command, call), True)
        call = self._call(path[len(QUERIES) :], self._machine.cls._queries, "query")
        if method not in ("GET", "POST"):
            raise _not_allowed("a query takes GET, and POST with a JSON body", b"GET, POST")
        return RouteMatch(f"{method} /v1/queries/{call.name}", partial(self._query, call))

    def _call(self, name: bytes, calls: dict[str, Call], kind: str) -> Call:
        call = calls.get(unquote(name))
        if call is None:
            knows = ", ".join(sorted(calls)) or "none"
            why = f"{self._machine.name} has no such {kind}; it has: {knows}"
            raise ApiError("no_such_command" if kind == "command" else "no_such_query", why)
        return call

    # -- commands ---------------------------------------------------------------------------------------------------

    async def _command(
        self, call: Call, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send
    ) -> Response:
        check_origin(headers)
        _no_parameters(scope)
        operation = self._prepare(call, headers, await self.body(headers, receive))
        return _command_response(await self.consensus.run(headers.context, operation))

    def has_fast_path(self, scope: Scope) -> bool:
        return scope["method"] == "POST" and scope["raw_path"].startswith(COMMANDS) and is_small(scope)

    def prepare_fast(self, scope: Scope, headers: RequestHeaders, body: bytes, request: FastRequest) -> PreparedCall:
        call = self._call(scope["raw_path"][len(COMMANDS) :], self._machine.cls._commands, "command")
        request.route = f"POST /v1/commands/{call.name}"
        check_origin(headers)
        _no_parameters(scope)
        return self._prepare(call, headers, body), _command_response

    def _prepare(self, call: Call, headers: RequestHeaders, body: bytes) -> PreparedWrite[tuple[Any, int]]:
        headers.context.caller.check_call(call.name)
        arguments, context = _arguments(call, body), headers.write_context(fences=False)
        payload = encode(CommandEntry(call.name, pack(arguments), bool(context.idempotency_key)))
        key, fingerprint = idempotency_of(context, payload)
        return PreparedWrite(payload, key, fingerprint, context.caller.number, partial(self._finish, call))

    def _finish(self, call: Call, result: Result) -> tuple[Any, int]:
        """Returns the command's return value and the revision."""
        if result.status == Status.OK:
            return call.decode_result(result.body), result.revision
        raise self._error(call, result)

    def _error(self, call: Call, result: Result) -> Exception:
        if result.status == Status.REJECTED:
            failure = decode_failure(result.body)
            status = 400 if failure.code == "invalid_argument" else 409
            return ApiError(failure.code, failure.message, status=status, revision=result.revision)
        if result.status == Status.FAILED:
            failure = decode_failure(result.body)
            why = (
                f"{call.name} raised {failure.message} and changed nothing; the logs say where (index {failure.index})"
            )
            return ApiError(failure.code, why, status=500, extra={"index": failure.index}, revision=result.revision)
        if result.status == Status.UNKNOWN_COMMAND:
            why = (
                f"{call.name} comes with version {call.since} of {self._machine.name}: every member must run that first"
            )
            return ApiError("version_not_in_force", why, retryable=True, headers=[(b"retry-after", b"5")])
        if result.status == Status.NO_VERSION:
            why = f"{self._machine.name} is starting: try again in a moment"
            return ApiError("version_not_in_force", why, retryable=True, headers=[(b"retry-after", b"1")])
        return error_for(result)

    # -- queries ----------------------------------------------------------------------------------------------------

    async def _query(self, call: Call, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Response:
        headers.context.caller.check_call(call.name)
        pairs = parse_qsl(scope["query_string"].decode("ascii", "replace"), keep_blank_values=True)
        if len(pairs) > MAX_PARAMETERS:
            raise bad_request(f"more than {MAX_PARAMETERS} query parameters")
        given = dict(pairs)
        if len(given) < len(pairs):
            raise bad_request("a query parameter is given twice")
        options = {name: given.pop(name).encode() for name in READ_PARAMETERS if name in given}
        if scope["method"] == "POST":
            check_origin(headers)
            if given:
                raise bad_request(f"the arguments are in the body: leave out {', '.join(given)}")
            arguments = _arguments(call, await self.body(headers, receive))
        else:
            arguments = _from_parameters(call, given)
        await self.consensus.wait_until_fresh(headers.context, freshness_of(options))
        return self._read(call, arguments)

    def _read(self, call: Call, arguments: msgspec.Struct) -> Response:
        environment = self.node.environment
        with environment.reader() as trees:
            state = self._machine.view(trees, environment.applied.time_ms)
            try:
                return _response(call.run(state, arguments), environment.revision)
            except Rejected as e:
                raise ApiError(e.code, e.message, status=409) from None
            except Exception:
                log.exception("query_failed", query=call.name)
                raise ApiError("machine_error", f"{call.name} failed; this member's log says why") from None


def _command_response(outcome: tuple[Any, int]) -> Response:
    return _response(*outcome)


def _response(result: Any, revision: int) -> Response:
    body = b'{"result":%s,"revision":%d}' % (msgspec.json.encode(result), revision)
    return 200, UNCACHED_JSON, body, revision


def _arguments(call: Call, body: bytes) -> msgspec.Struct:
    try:
        found = msgspec.json.decode(body.strip() or b"{}", type=call.arguments)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as e:
        raise bad_request(f"{call.name}: {e}") from None
    if len(body) <= CHECKED_BYTES:
        check_duplicate_keys(body)
    return found


def _from_parameters(call: Call, given: dict[str, str]) -> msgspec.Struct:
    try:
        return msgspec.convert(given, call.arguments, strict=False)
    except msgspec.ValidationError as e:
        raise bad_request(f"{call.name}: {e}") from None


def _no_parameters(scope: Scope) -> None:
    if scope["query_string"]:
        raise bad_request("a command takes its arguments as JSON in the body, and no query parameters")


def _not_allowed(why: str, allow: bytes) -> ApiError:
    return ApiError("method_not_allowed", why, headers=[(b"allow", allow)])
