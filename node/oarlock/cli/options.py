"""Defines the options that several commands share."""

from pathlib import Path
from typing import Annotated

import typer

from oarlock.cli.output import Output


class EnvironmentNames(list[str]):
    """The environment variables of an option, in order of precedence.

    Typer's messages should show the names as `'A' or 'B'`. Typer adds the two outer quotes itself, so `str()` omits
    them and returns `A' or 'B`.
    """

    def __str__(self) -> str:
        return "' or '".join(self)


TOKEN_FILE_VARIABLES = EnvironmentNames(["OARLOCK_TOKEN_FILE", "OARLOCK_CLUSTER_TOKEN_FILE"])

EndpointOption = Annotated[
    list[str],
    typer.Option(
        "--endpoint",
        "-e",
        envvar="OARLOCK_ENDPOINTS",
        help="Client URL or HOST:PORT of any member. To give several, repeat the option or separate them with commas.",
        show_default="from the credentials directory, or http://127.0.0.1:2379",
    ),
]

ClientTokenOption = Annotated[
    str | None,
    typer.Option(
        "--token",
        envvar="OARLOCK_CLIENT_TOKEN",
        help="Client token for a cluster with authentication enabled. Prefer the environment variable, which keeps the"
        " token out of the process list.",
        show_default=False,
    ),
]

PeerOption = Annotated[
    list[str],
    typer.Option(
        "--peer",
        "-p",
        envvar="OARLOCK_PEERS",
        help="Peer URL or HOST:PORT of any member (port 2380 by default). To give several, repeat the option or"
        " separate them with commas. The command finds the leader automatically.",
    ),
]

TokenFileOption = Annotated[
    Path,
    typer.Option(
        "--token-file",
        envvar=TOKEN_FILE_VARIABLES,
        help="File that contains the cluster token, as passed to the members with --cluster-token-file.",
    ),
]

OutputOption = Annotated[
    Output,
    typer.Option(
        "--output",
        "-o",
        help="Output format. With json (or --json), both the results on stdout and the errors on stderr are JSON.",
    ),
]

TimeoutOption = Annotated[float, typer.Option("--timeout", help="Timeout for the whole command.", min=1.0)]

ImpliedPrefixOption = Annotated[
    bool, typer.Option("--prefix", help="This flag is optional, because the command always takes a prefix.")
]

DEFAULT_ENDPOINTS: list[str] = []  # The client then chooses the endpoints.
DEFAULT_PEERS = ["http://127.0.0.1:2380"]
