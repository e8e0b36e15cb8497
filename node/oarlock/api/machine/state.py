"""Serves `/v1/tables` and `/v1/timers`, which show the state of a custom state machine to administrators."""

import base64
from collections.abc import Mapping
from typing import Any, Final, Literal
from urllib.parse import unquote

from msgspec import UNSET, Struct, UnsetType

from oarlock.api.http.errors import bad_request
from oarlock.api.http.fast_path import Response
from oarlock.api.http.json_values import OptionalText
from oarlock.api.http.request_values import decode_base64, explicit_flag, number
from oarlock.api.http.responses import json_response
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.parameters import IDEMPOTENCY, LIMIT, page_limit
from oarlock.api.routing.route import Route, Success, json_of, path_parameter, query_parameter
from oarlock.service.machines.calls import MachineCalls
from oarlock.service.machines.state import MachineState
from oarlock.typed.calls import Call
from oarlock.typed.execution.timer_commands import DISCARD, MAX_ID, RETRY
from oarlock.typed.inspection import RowPage


class TableSummary(Struct):
    """A table or a single value of the state machine, with its number of rows."""

    name: str
    kind: Literal["table", "value"]
    rows: int


class TablesResponse(Struct):
    """The tables and single values, in the order of their declaration."""

    tables: list[TableSummary]
    revision: int


class TableRow(Struct, kw_only=True):
    """A row and its stored size in bytes. A single value has no `key`. `value_omitted` replaces a large value."""

    key: Any = UNSET
    value: Any = UNSET
    value_omitted: bool | UnsetType = UNSET
    size: int


class RowsResponse(Struct):
    """One page of rows. `count` is the number of rows in the whole table."""

    rows: list[TableRow]
    count: int
    revision: int
    more: bool
    next_cursor: OptionalText = UNSET


class PendingTimer(Struct, kw_only=True):
    """A scheduled command. `key` is null if the timer has no key. `arguments_omitted` replaces large arguments."""

    command: str
    key: Any
    due_in_seconds: float
    attempts: int
    arguments: Any = UNSET
    arguments_omitted: bool | UnsetType = UNSET
    size: int


class PeriodicCommand(Struct):
    """A periodic command. `due_in_seconds` is null until the leader has started to count the first interval."""

    command: str
    every_seconds: float
    due_in_seconds: float | None


class TimersResponse(Struct):
    """One page of timers, and all periodic commands. `count` is the number of all pending timers."""

    timers: list[PendingTimer]
    periodic: list[PeriodicCommand]
    count: int
    revision: int
    more: bool
    next_cursor: OptionalText = UNSET


class FailedTimer(Struct, kw_only=True):
    """A timer whose command has failed `attempts` times. `error` and `failed_at_ms` describe the last attempt."""

    id: int
    command: str
    key: str | None
    arguments: Any = UNSET
    arguments_omitted: bool | UnsetType = UNSET
    size: int
    error: str
    attempts: int
    failed_at_ms: int


class FailedTimersResponse(Struct):
    """One page of failed timers. `count` is the number of all failed timers."""

    timers: list[FailedTimer]
    count: int
    revision: int
    more: bool
    next_cursor: OptionalText = UNSET


class HandledTimersResponse(Struct):
    """`count` is the number of timers that the request has retried or discarded."""

    count: int
    more: bool
    next_cursor: OptionalText = UNSET


class StateRoutes:
    def __init__(self, calls: MachineCalls) -> None:
        self._node, self._state = calls.node, MachineState(calls)

    async def list_tables(self, request: Request) -> Response:
        tables = [TableSummary(**table) for table in await self._state.tables(request.headers.context)]
        return json_response(TablesResponse(tables, self._node.revision))

    async def list_rows(self, request: Request) -> Response:
        query = request.query
        if "cursor" in query and "start" in query:
            raise bad_request("cursor and start cannot be used together")
        cursor, limit = _page_request(query)
        page = await self._state.rows(request.headers.context, unquote(request.name), cursor, query.get("start"), limit)
        return json_response(RowsResponse([TableRow(**row) for row in page.rows], *self._page_fields(page)))

    async def list_timers(self, request: Request) -> Response:
        page, commands = await self._state.timers(request.headers.context, *_page_request(request.query))
        timers = [PendingTimer(**timer) for timer in page.rows]
        periodic = [PeriodicCommand(**command) for command in commands]
        return json_response(TimersResponse(timers, periodic, *self._page_fields(page)))

    async def list_failed_timers(self, request: Request) -> Response:
        page = await self._state.failed_timers(request.headers.context, *_page_request(request.query))
        return json_response(FailedTimersResponse([FailedTimer(**row) for row in page.rows], *self._page_fields(page)))

    async def retry_failed_timers(self, request: Request) -> Response:
        return await self._run_timer_command(RETRY, request)

    async def discard_failed_timers(self, request: Request) -> Response:
        return await self._run_timer_command(DISCARD, request)

    async def _run_timer_command(self, call: Call, request: Request) -> Response:
        query = request.query
        timer_id, cursor = number(query, "id", 1, MAX_ID), number(query, "cursor", 1, MAX_ID)
        if explicit_flag(query, "all") == (timer_id is not None):
            raise bad_request("select the failed timers with either id=ID or all=true")
        if timer_id and cursor:
            raise bad_request("cursor and id cannot be used together")
        context = request.headers.write_context()
        handled = await self._state.run_timer_command(context, call, timer_id, cursor or 0)
        next_cursor = str(handled.cursor) if handled.cursor else UNSET
        return json_response(HandledTimersResponse(handled.count, bool(handled.cursor), next_cursor))

    def _page_fields(self, page: RowPage) -> tuple[int, int, bool, OptionalText]:
        """Returns the fields `count`, `revision`, `more` and `next_cursor`."""
        if page.next_row is None:
            return page.total, self._node.revision, False, UNSET
        return page.total, self._node.revision, True, base64.urlsafe_b64encode(page.next_row).decode().rstrip("=")


def _page_request(query: Mapping[str, bytes]) -> tuple[bytes, int]:
    return decode_base64(query.get("cursor", b""), "cursor"), page_limit(query)


_CURSOR = query_parameter("cursor", {"type": "string"}, "To get the next page, pass the previous `next_cursor`.")
_SELECTION = (
    query_parameter("id", {"type": "integer", "minimum": 1}, "Select the failed timer with this ID."),
    query_parameter("all", {"type": "boolean"}, "Select all failed timers. One request handles up to 1,000 of them."),
    query_parameter("cursor", {"type": "string"}, "To continue with the next batch, pass the previous `next_cursor`."),
    IDEMPOTENCY,
)

ROUTES: Final = (
    Route(
        "GET",
        "/v1/tables",
        StateRoutes.list_tables,
        tag="State",
        summary="List the tables and values",
        description="Lists the state machine's tables and single values, each with its name, kind and number of rows.",
        responses=(Success(200, "The tables and values.", json_of(TablesResponse)),),
    ),
    Route(
        "GET",
        "/v1/tables/{table}",
        StateRoutes.list_rows,
        tag="State",
        summary="Read the rows of a table",
        description="Returns one page of rows in key order. If the name refers to a single value instead of a table, "
        "the page has one row without a key.",
        parameters=(
            path_parameter("table", "The name of a table or of a single value in the state machine."),
            query_parameter("start", {"type": "string"}, "Start at this key, written as JSON."),
            _CURSOR,
            LIMIT,
        ),
        responses=(Success(200, "A page of rows.", json_of(RowsResponse)),),
    ),
    Route(
        "GET",
        "/v1/timers",
        StateRoutes.list_timers,
        tag="State",
        summary="List the pending timers",
        description="Returns one page of timers in the order in which they are due, and all periodic commands.",
        parameters=(_CURSOR, LIMIT),
        responses=(Success(200, "A page of timers.", json_of(TimersResponse)),),
    ),
    Route(
        "GET",
        "/v1/timers/failed",
        StateRoutes.list_failed_timers,
        tag="State",
        summary="List the failed timers",
        description="Returns one page of failed timers, oldest first. Secrets in their arguments are masked.",
        parameters=(_CURSOR, LIMIT),
        responses=(Success(200, "A page of failed timers.", json_of(FailedTimersResponse)),),
    ),
    Route(
        "POST",
        "/v1/timers/failed/retry",
        StateRoutes.retry_failed_timers,
        tag="State",
        summary="Retry failed timers",
        description="Makes the selected timers due now. The response does not wait for their commands.",
        parameters=_SELECTION,
        responses=(Success(200, "The number of timers.", json_of(HandledTimersResponse)),),
        writes=True,
    ),
    Route(
        "POST",
        "/v1/timers/failed/discard",
        StateRoutes.discard_failed_timers,
        tag="State",
        summary="Discard failed timers",
        description="Permanently deletes the selected timers, without running their commands.",
        parameters=_SELECTION,
        responses=(Success(200, "The number of timers.", json_of(HandledTimersResponse)),),
        writes=True,
    ),
)
