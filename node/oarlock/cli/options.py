"""The options that several commands share."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from oarlock.cli.output import Output


class EnvironmentNames(list[str]):
    """Environment variables of one option, in order; an error shows them as it shows a single one, within quotes."""

    def __str__(self) -> str:
        return "' or '".join(self)


EndpointOption = Annotated[
    list[str],
    typer.Option(
        "--endpoint",
        "-e",
        envvar="OARLOCK_ENDPOINTS",
        help="Client URL of any member. Repeatable, or separated by commas.",
    ),
]

ClientTokenOption = Annotated[
    str | None,
    typer.Option(
        "--token",
        envvar="OARLOCK_CLIENT_TOKEN",
        help="Token for a cluster with access rights. The variable keeps it out of the list of processes.",
        show_default=False,
    ),
]

PeerOption = Annotated[
    list[str],
    typer.Option(
        "--peer",
        "-p",
        envvar="OARLOCK_PEERS",
        help="Peer URL (port 2380) of any member. Repeatable. The command finds the leader.",
    ),
]

TokenFileOption = Annotated[
    Path,
    typer.Option(
        "--token-file",
        envvar=EnvironmentNames(["OARLOCK_TOKEN_FILE", "OARLOCK_CLUSTER_TOKEN_FILE"]),
        help="File with the cluster's token, the same as the members' --cluster-token-file.",
    ),
]

OutputOption = Annotated[
    Output,
    typer.Option(
        "--output", "-o", help="json (or `--json`) prints the result to stdout and errors to stderr, both as JSON."
    ),
]

TimeoutOption = Annotated[float, typer.Option("--timeout", help="Timeout of the whole command in seconds.", min=1.0)]

DEFAULT_ENDPOINTS = ["http://127.0.0.1:2379"]
DEFAULT_PEERS = ["http://127.0.0.1:2380"]
