"""The tree of commands."""

from __future__ import annotations

import os
from importlib import import_module
from typing import Annotated

import typer

from oarlock.cli.command_base import OutputCommand, RootGroup
from oarlock.tls import CA_VARIABLE
from oarlock.version import __version__

COMMANDS = {  # and groups of them: the module, and its name there
    "serve": ("serve", "serve"),
    "dev": ("dev", "dev"),
    "get": ("kv", "get"),
    "put": ("kv", "put"),
    "delete": ("kv", "delete"),
    "list": ("kv", "list_keys"),
    "watch": ("coordination", "watch"),
    "txn": ("coordination", "txn"),
    "lock": ("lock", "lock"),
    "elect": ("lock", "elect"),
    "lease": ("coordination", "lease"),
    "auth": ("auth", "auth"),
    "token": ("auth", "token"),
    "cluster": ("cluster", "app"),
    "member": ("member", "app"),
    "snapshot": ("snapshot", "app"),
}


def make(wanted: str = "") -> typer.Typer:
    """The whole tree; or with `wanted` alone, if it is in there: loading the others takes longer than most commands."""
    app = typer.Typer(
        name="oarlock",
        cls=RootGroup,
        help="A Raft consensus service: a durable, linearizable key-value store over HTTP.",
        no_args_is_help=True,
        pretty_exceptions_enable=False,
        rich_markup_mode="rich",
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    app.callback()(_root)
    for name in [wanted] if wanted in COMMANDS else COMMANDS:
        module, there = COMMANDS[name]
        found = getattr(import_module(f"oarlock.cli.commands.{module}"), there)
        if isinstance(found, typer.Typer):
            app.add_typer(found, name=name)
        elif name in ("serve", "dev"):
            app.command(name)(found)
        elif module == "lock":
            from oarlock.cli.commands.lock import WrapperCommand

            app.command(name, cls=WrapperCommand)(found)
        else:
            app.command(name, cls=OutputCommand)(found)
    return app


def _version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"oarlock {__version__}")
        raise typer.Exit


def _root(
    version: Annotated[bool, typer.Option("--version", callback=_version, is_eager=True, help="Print it.")] = False,
    ca_file: Annotated[
        str, typer.Option(envvar=CA_VARIABLE, help="Certificates of the authority that signs those of members (PEM).")
    ] = "",
) -> None:
    """A Raft consensus service: a durable, linearizable key-value store over HTTP."""
    if ca_file:
        os.environ[CA_VARIABLE] = ca_file  # also for the programs that a command starts
