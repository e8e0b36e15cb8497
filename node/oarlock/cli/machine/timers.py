"""Implements `oarlock machine timers`, which lists, retries and discards the failed timers of a state machine."""

import time
from typing import Annotated, Any

import msgspec
import typer

from oarlock.cli.command_base import Group, OutputCommand
from oarlock.cli.command_client import CommandClient
from oarlock.cli.connections import connect
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, print_change, print_note, print_result
from oarlock.cli.safe_text import escaped, json_text, plural, table
from oarlock.client.diagnostics import call_error
from oarlock.client.encoding import query_of
from oarlock.errors import CallError, WrongEndpoint

PAGE_TIMERS = 100  # A member returns at most this many timers in one response.

_PATH = "/v1/timers/failed"
_COLUMNS = ("ID", "FAILED", "ATTEMPTS", "COMMAND", "KEY", "ERROR", "ARGUMENTS")

IdArgument = Annotated[
    int | None, typer.Argument(metavar="[ID]", help="ID of a failed timer.", min=1, show_default=False)
]
AllOption = Annotated[bool, typer.Option("--all", help="Select all timers that have failed so far.")]

app = typer.Typer(help="List, retry or discard failed timers.", cls=Group, no_args_is_help=True)


class _Page(msgspec.Struct):
    count: int
    timers: list[dict[str, Any]] = []
    next_cursor: str = ""


@app.command("failed", cls=OutputCommand)
def list_failed(
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    limit: Annotated[int, typer.Option("--limit", "-n", help="Maximum number of timers to show.", min=1)] = 100,
    output: OutputOption = Output.TEXT,
) -> None:
    """List the failed timers, oldest first, with their errors and arguments.

    Examples:

      oarlock machine timers failed

      oarlock machine timers failed --limit 100000 --json
    """
    client, timers, parameters = connect(endpoint, client_token), list[dict[str, Any]](), dict[str, str]()
    while True:
        parameters["limit"] = str(min(limit - len(timers), PAGE_TIMERS))
        page = _request(client, _PATH + query_of(parameters), write=False)
        timers += page.timers
        if not page.next_cursor or len(timers) >= limit:
            break
        parameters["cursor"] = page.next_cursor
    if output is Output.JSON:
        listing = {"timers": timers, "count": page.count, "more": bool(page.next_cursor)}
        print_result(json_text(msgspec.json.encode(listing)))
    elif not timers:
        print_note("There are no failed timers.")
    else:
        print_result(table([_COLUMNS, *map(_row, timers)]))
        if page.next_cursor:
            print_note(f"The list has {len(timers):,} of {page.count:,} failed timers. To see more, raise --limit.")


@app.command("retry", cls=OutputCommand)
def retry(
    timer_id: IdArgument = None,
    select_all: AllOption = False,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Make failed timers due now.

    The command does not wait for the timers to run. A timer that fails again is listed with a new ID.

    Examples:

      oarlock machine timers retry 42

      oarlock machine timers retry --all
    """
    count = _run_batches(connect(endpoint, client_token), "retry", _selection(timer_id, select_all))
    print_change(f"scheduled {plural(count, 'timer')} to run again", {"count": count}, output)


@app.command("discard", cls=OutputCommand)
def discard(
    timer_id: IdArgument = None,
    select_all: AllOption = False,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Permanently delete failed timers, without running their commands.

    Examples:

      oarlock machine timers discard 42

      oarlock machine timers discard --all
    """
    count = _run_batches(connect(endpoint, client_token), "discard", _selection(timer_id, select_all))
    print_change(f"discarded {plural(count, 'timer')}", {"count": count}, output)


def _selection(timer_id: int | None, select_all: bool) -> dict[str, str]:
    if select_all == (timer_id is not None):
        raise CommandError("give either the ID of a failed timer or --all", USAGE)
    return {"all": "true"} if select_all else {"id": str(timer_id)}


def _run_batches(client: CommandClient, action: str, parameters: dict[str, str]) -> int:
    """Returns the number of timers that were handled. Raises CallError."""
    count = 0
    while True:
        try:
            page = _request(client, f"{_PATH}/{action}{query_of(parameters)}", write=True)
        except CallError as error:
            if not count:
                raise
            message = (
                f"the command stopped after {plural(count, 'timer')}; run it again. The next batch failed: {error}"
            )
            raise CommandError(message, UNKNOWN, reason=error.reason) from None
        count += page.count
        if not page.next_cursor:
            return count
        parameters = {**parameters, "cursor": page.next_cursor}


def _request(client: CommandClient, path: str, *, write: bool) -> _Page:
    try:
        response = client.write_once("POST", path) if write else client.read(path)
    except WrongEndpoint as error:
        if error.unknown or "oarlock-member" not in client.read("/v1/status").headers:
            raise
        message = "the member does not serve failed timers: they exist only for a custom state machine (--machine)"
        raise CommandError(message, reason="no_such_route") from None
    if response.status_code != 200:
        raise call_error(response, write=write)
    try:
        return msgspec.json.decode(response.content, type=_Page)
    except msgspec.DecodeError:
        message = "the response was truncated: run the command again"
        raise CallError(message, reason="no_answer", unknown=write) from None


def _row(timer: dict[str, Any]) -> tuple[object, ...]:
    failed_at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(timer["failed_at_ms"] // 1000))
    key = "-" if timer["key"] is None else escaped(timer["key"])
    arguments = (
        json_text(msgspec.json.encode(timer["arguments"])) if "arguments" in timer else f"({timer['size']:,} bytes)"
    )
    return timer["id"], failed_at, timer["attempts"], timer["command"], key, escaped(timer["error"]), arguments
