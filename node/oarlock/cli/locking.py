"""`oarlock lock | elect`: run a command while holding a lock or leading an election."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from typing import Annotated

import typer

from oarlock.cli.coordination import _client
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import CommandError, Output, say
from oarlock.cli.processes import die_with_parent
from oarlock.cli.supervision import supervise
from oarlock.client import Error, Held
from oarlock.client.threads import Lock

WaitOption = Annotated[float | None, typer.Option("--wait", help="Wait so many seconds at most.", min=0.0)]
TtlOption = Annotated[float, typer.Option("--ttl", help="Seconds until it ends if this command is killed.", min=1.0)]


def lock(
    name: Annotated[str, typer.Argument(help="The lock.", show_default=False)],
    command: Annotated[list[str], typer.Argument(help="What to run while it is held.", show_default=False)],
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    ttl: TtlOption = 10.0,
    wait: WaitOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Run a command while holding a lock, and return its exit code. If the lock is lost, the command is terminated.

    What the command has started itself may go on: let it use the token in OARLOCK_TOKEN_HELD.

    Examples:

      oarlock lock nightly -- ./backup.sh

      oarlock lock nightly --wait 0 -- ./backup.sh      # not at all if another runs it
    """
    with _client(endpoint, client_token) as client:
        _run(partial(client.lock, name, ttl), wait, command)


def elect(
    name: Annotated[str, typer.Argument(help="The election.", show_default=False)],
    value: Annotated[str, typer.Argument(help="What others are told of the leader.", show_default=False)],
    command: Annotated[list[str], typer.Argument(help="What to run while leading.", show_default=False)],
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    ttl: TtlOption = 10.0,
    wait: WaitOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Run a command while leading, and return its exit code. If the lead is lost, the command is terminated.

    Examples:

      oarlock elect scheduler host-1 -- ./scheduler
    """
    with _client(endpoint, client_token) as client:
        _run(partial(client.election, name, value, ttl), wait, command)


def _run(get: Callable[[float | None], Lock], wait: float | None, command: list[str]) -> None:
    """`OARLOCK_TOKEN_HELD`: the fencing token, for the command."""
    with _held(get, wait) as held:
        received: list[int] = []
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):  # they are for the command; then it is released
            signal.signal(number, lambda said, _: received.append(said))
        environment = {**os.environ, "OARLOCK_TOKEN_HELD": str(held.token)}
        ends_with_us = die_with_parent(os.getpid())  # or a kill -9 of this process would leave it without the lock
        try:
            child = subprocess.Popen(command, env=environment, preexec_fn=ends_with_us)
        except OSError as e:
            raise CommandError(f"{command[0]} cannot be run: {e.strerror}", reason="file_error") from None
        code = supervise(child, held, received)
    raise typer.Exit(code if code >= 0 else 128 - code)


@contextlib.contextmanager
def _held(get: Callable[[float | None], Lock], wait: float | None) -> Iterator[Lock]:
    """Until the end. Says so if it has to wait; that it was lost is told by then."""
    held = get(0)
    try:
        held.__enter__()
    except Held as e:
        holder = f"{e.owner or 'another'} holds {held.name}"
        if wait == 0:
            text = f"{holder}: --wait SECONDS waits for it"
            raise CommandError(text, problem={"code": e.code, "status": e.status, "owner": e.owner}) from None
        say(f"{holder}: waiting")
        held = get(wait)
        held.__enter__()
        say(f"{held.name} is held now")
    try:
        yield held
    finally:
        with contextlib.suppress(Error):
            held.__exit__(None, None, None)
