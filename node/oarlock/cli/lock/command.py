"""Implements `oarlock lock` and `oarlock elect`, which run a command while holding a lock or leading an election."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Annotated, Any, NoReturn

import typer

from oarlock.cli.command_base import OutputCommand
from oarlock.cli.inputs import argument_text
from oarlock.cli.kv.coordination import open_client
from oarlock.cli.kv.keys import key_text
from oarlock.cli.lock.launch import reserve_standard_descriptors
from oarlock.cli.lock.signals import SignalReceived, Signals, die_by
from oarlock.cli.lock.supervision import Supervisor, report
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import FAILED, CommandError, Output
from oarlock.client import Client, Error, Held, Lost
from oarlock.client.sync import Lock

WaitOption = Annotated[
    float | None,
    typer.Option("--wait", help="Give up after this time. By default, wait indefinitely.", min=0.0),
]
TtlOption = Annotated[
    float,
    typer.Option(
        "--ttl",
        help="Time until the lock or leadership expires if oarlock is killed, suspended or disconnected.",
        min=1.0,
    ),
]
CommandArgument = Annotated[
    list[str],
    typer.Argument(help="The command to run and its arguments. Put oarlock's options before it.", show_default=False),
]


class WrapperCommand(OutputCommand):
    """Parses options only up to the first word of the wrapped command. All later words belong to that command."""

    wraps_command = True

    def make_parser(self, ctx: Any) -> Any:
        parser = super().make_parser(ctx)
        parse = parser.parse_args

        def parse_until_command(args: list[str]) -> Any:
            failed = False
            for end in range(1, len(args) + 1):
                try:
                    values, rest, order = parse(args[:end])
                except typer.TyperException:
                    if failed:
                        raise
                    failed = True  # the last word may be an option, with its value in the next word
                    continue
                if values.get("command"):
                    return {**values, "command": args[end - 1 :]}, rest, order
                failed = False
            return parse(args)

        parser.parse_args = parse_until_command
        return parser


def lock(
    name: Annotated[str, typer.Argument(help="The name of the lock.", show_default=False)],
    command: CommandArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    ttl: TtlOption = 10.0,
    wait: WaitOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Run a command while holding a lock, and exit with the command's status.

    The lock is held until every process in the command's process group has exited. Signals are forwarded to the
    command.

    If the lock is lost, the process group is terminated, and the exit code is never 0.

    The command receives the fencing token in the environment variable OARLOCK_TOKEN_HELD.

    Examples:

      oarlock lock nightly -- ./backup.sh

      oarlock lock nightly --wait 0 -- ./backup.sh   # fail if the lock is held
    """
    name = key_text(name, "the name")
    connection = open_client(endpoint, client_token)
    _run(connection, lambda client, seconds: client.lock(name, ttl, seconds), f"the lock {name}", ttl, wait, command)


def elect(
    name: Annotated[str, typer.Argument(help="The name of the election.", show_default=False)],
    value: Annotated[str, typer.Argument(help="The value that observers see for this leader.", show_default=False)],
    command: CommandArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    ttl: TtlOption = 10.0,
    wait: WaitOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Run a command while leading an election, and exit with the command's status.

    Leadership is held until every process in the command's process group has exited. Signals are forwarded to the
    command.

    If leadership is lost, the process group is terminated, and the exit code is never 0.

    The command receives the fencing token in the environment variable OARLOCK_TOKEN_HELD.

    Examples:

      oarlock elect scheduler host-1 -- ./scheduler
    """
    name, value = key_text(name, "the name"), argument_text(value, "the value")
    connection, subject = open_client(endpoint, client_token), f"the leadership of {name}"
    _run(connection, lambda client, seconds: client.election(name, value, ttl, seconds), subject, ttl, wait, command)


def _run(
    connection: AbstractContextManager[Client],
    make_lock: Callable[[Client, float | None], Lock],
    subject: str,
    ttl: float,
    wait: float | None,
    command: list[str],
) -> NoReturn:
    """Acquires the lock, runs the command, and exits with the command's status.

    If another client holds the lock, prints a message before waiting for it.
    """
    reserve_standard_descriptors()
    signals = Signals()
    try:
        signals.interrupt_on_fatal()
        with connection as client:
            first = make_lock(client, 0)
            try:
                code = _run_locked(first, signals, subject, ttl, command, waited=False)
            except Held as e:
                holder = f"{e.owner or 'another client'} holds {first.name}"
                if wait == 0:
                    problem = {"code": e.code, "status": e.status, "owner": e.owner}
                    raise CommandError(f"{holder}: use --wait SECONDS to wait for it", problem=problem) from None
                report(f"{holder}: waiting")
                code = _run_locked(make_lock(client, wait), signals, subject, ttl, command, waited=True)
    except SignalReceived as e:
        code = -e.number
    if code < 0:
        die_by(-code)
    raise typer.Exit(code)


def _run_locked(held: Lock, signals: Signals, subject: str, ttl: float, command: list[str], *, waited: bool) -> int:
    """Returns the command's exit code, or the negated number of the signal that killed the command.

    Raises CommandError if the lock was lost.
    """
    supervisor = Supervisor(signals, lambda: held.lost, ttl, subject)
    code = None
    try:
        with held:
            signals.start_queueing()
            if waited:
                report(f"acquired {subject}")
            code = supervisor.run(command, {"OARLOCK_TOKEN_HELD": str(held.token)})
        lost = supervisor.lost
    except Error as e:
        if code is None:
            raise
        lost = supervisor.lost or isinstance(e, Lost)
        if not lost:
            report(f"warning: could not release {subject}, so it will expire within {ttl:g} seconds: {e}")
    if lost:
        raise CommandError(
            f"{subject} was lost, or may have been, before the command finished. "
            "Another holder may have run at the same time, so check the command's results.",
            128 - code if code < 0 else code or FAILED,
            problem={"code": Lost.code, "status": Lost.status},
            unknown=True,
        )
    return code
