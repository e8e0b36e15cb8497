"""Implements `oarlock top`, a terminal version of the web console's overview page."""

from __future__ import annotations

import contextlib
import time
from typing import Annotated, Final

import typer

from oarlock.cli.connections import connect, split_endpoints
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import Output, print_result, stdout_is_terminal
from oarlock.cli.redaction import redacted
from oarlock.cli.safe_text import json_text
from oarlock.cli.top import screen
from oarlock.cli.top.layout import Line, overview_lines
from oarlock.cli.top.source import OverviewSource
from oarlock.errors import CallError
from oarlock.stdio import printable
from oarlock.wire.overview_models import OverviewResponse

RETRY_SECONDS: Final = 0.5


def top(
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    token: ClientTokenOption = None,
    once: Annotated[
        bool,
        typer.Option("--once", help="Print the overview once and exit. This is automatic for JSON or piped output."),
    ] = False,
    output: OutputOption = Output.TEXT,
) -> None:
    """Show the cluster's health, members, load and recent events, updated live. Press q to quit.

    The command also works if the cluster has no quorum. If authentication is enabled, any valid client token is
    sufficient.

    Examples:

      oarlock top -e http://10.0.0.1:2379,http://10.0.0.2:2379

      oarlock top --json | jq -r .verdict.level
    """
    with connect(endpoint, token) as client:
        source = OverviewSource(client, split_endpoints(endpoint))
        overview = source.fetch()
        if output is Output.JSON:
            print_result(json_text(overview.model_dump_json().encode()))
        elif not stdout_is_terminal():
            print_result("\n".join(line.text for line in overview_lines(overview, charts=False)))
        elif once:
            print_result(
                "\n".join(map(screen.apply_style, overview_lines(overview, charts=False, width=screen.width())))
            )
        else:
            with contextlib.suppress(KeyboardInterrupt), screen.full_screen():
                _follow(source, overview)


def _follow(source: OverviewSource, overview: OverviewResponse) -> None:
    """Redraws the screen until the user quits.

    While no member responds, the last overview stays on the screen below a notice that it is outdated.
    """
    received_at, failure = time.monotonic(), ""
    while True:
        lines = overview_lines(overview, charts=True, width=screen.width())
        if failure:
            notice = f"No update for {time.monotonic() - received_at:.0f} s: {printable(redacted(failure))}"
            lines = [Line(notice, "critical"), Line("The last known status was:"), *(Line(line.text) for line in lines)]
        screen.draw(lines)
        if screen.wants_to_quit(RETRY_SECONDS if failure else 0):
            return
        try:
            overview = source.fetch(overview.time_ms)
        except CallError as error:
            if error.problem.get("code") == "unauthenticated":
                raise
            failure = str(error)
        else:
            received_at, failure = time.monotonic(), ""
