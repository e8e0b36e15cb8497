"""Implements `oarlock top`, which shows the cluster's overview or its load by caller in a terminal."""

import contextlib
import sys
import time
from collections.abc import Callable
from typing import Annotated, Final

import msgspec
import typer

from oarlock.base.stdio import printable
from oarlock.cli.connections import connect
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_result, stdout_is_terminal
from oarlock.cli.redaction import redacted
from oarlock.cli.safe_text import json_text
from oarlock.cli.top import screen
from oarlock.cli.top.layout import Line, overview_lines
from oarlock.cli.top.load_layout import load_lines
from oarlock.cli.top.source import ClusterSource
from oarlock.errors import CallError
from oarlock.wire.load_models import DEFAULT_SECONDS, MAX_SECONDS, MIN_SECONDS

RETRY_SECONDS: Final = 0.5
LOAD_INTERVAL_SECONDS: Final = 1.0


def top(
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    token: ClientTokenOption = None,
    once: Annotated[
        bool,
        typer.Option("--once", help="Print the overview once and exit. This is automatic for JSON or piped output."),
    ] = False,
    callers: Annotated[
        bool,
        typer.Option("--callers", help="Show the load by caller and key prefix, and the latest slow requests."),
    ] = False,
    seconds: Annotated[
        int | None,
        typer.Option(
            min=MIN_SECONDS,
            max=MAX_SECONDS,
            help=f"With --callers, average the rates over this time. The default is {DEFAULT_SECONDS}s.",
        ),
    ] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Show the cluster's health, members, load and recent events, updated live. Press q to quit.

    The command also works if the cluster has no quorum. If authentication is enabled, any valid client token is
    sufficient, but --callers requires an administrator token.

    Examples:

      oarlock top -e http://10.0.0.1:2379,http://10.0.0.2:2379

      oarlock top --json | jq -r .verdict.level

      oarlock top --callers
    """
    if seconds is not None and not callers:
        raise CommandError("--seconds applies only to the load by caller; add --callers", USAGE)
    with connect(endpoint, token, one_cluster=callers) as client:
        source = ClusterSource(client)
        if callers:
            _show_load(source, seconds or DEFAULT_SECONDS, output, once=once)
        else:
            _show_overview(source, output, once=once)


def _show_overview(source: ClusterSource, output: Output, *, once: bool) -> None:
    overview = source.overview()
    if output is Output.JSON:
        print_result(json_text(overview.model_dump_json().encode()))
    elif once or not stdout_is_terminal():
        _print_once(lambda width: overview_lines(overview, charts=False, width=width))
    else:
        _follow(
            overview,
            lambda previous: source.overview(previous.time_ms),
            lambda latest: overview_lines(latest, charts=True, width=screen.width()),
            pause_seconds=0,  # The member waits until it has a newer overview.
        )


def _show_load(source: ClusterSource, seconds: int, output: Output, *, once: bool) -> None:
    load = source.load(seconds)
    if output is Output.JSON:
        print_result(json_text(msgspec.json.encode(load)))
    elif once or not stdout_is_terminal():
        _print_once(lambda width: load_lines(load, width))
    else:
        _follow(
            load,
            lambda _: source.load(seconds),
            lambda latest: load_lines(latest, screen.width(), screen.height()),
            pause_seconds=LOAD_INTERVAL_SECONDS,
        )


def _print_once(lines_for_width: Callable[[int], list[Line]]) -> None:
    if stdout_is_terminal():
        print_result("\n".join(map(screen.apply_style, lines_for_width(screen.width()))))
    else:
        print_result("\n".join(line.text for line in lines_for_width(sys.maxsize)))


def _follow[T](
    report: T, fetch_next: Callable[[T], T], layout: Callable[[T], list[Line]], pause_seconds: float
) -> None:
    """Redraws the screen until the user quits.

    While no member responds, the last report stays on the screen below a notice that it is outdated.
    """
    received_at, failure = time.monotonic(), ""
    with contextlib.suppress(KeyboardInterrupt), screen.full_screen():
        while True:
            lines = layout(report)
            if failure:
                notice = f"No update for {time.monotonic() - received_at:.0f} s: {printable(redacted(failure))}"
                unstyled = [Line(line.text) for line in lines]
                lines = [Line(notice, "critical"), Line("The last known status was:"), *unstyled]
            screen.draw(lines)
            if screen.wants_to_quit(RETRY_SECONDS if failure else pause_seconds):
                return
            try:
                report = fetch_next(report)
            except CallError as error:
                if error.problem.get("code") in ("unauthenticated", "forbidden"):
                    raise
                failure = str(error)
            else:
                received_at, failure = time.monotonic(), ""
