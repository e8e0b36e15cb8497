"""Builds the command tree of `oarlock`."""

from __future__ import annotations

import os
from importlib import import_module
from typing import Annotated

import typer

from oarlock.cli.command_base import OutputCommand, RootGroup
from oarlock.tls import CA_VARIABLE, CERT_VARIABLE, KEY_VARIABLE
from oarlock.version import __version__

COMMANDS = {  # Maps each command or command group to a module, and to the name that it has in that module.
    "serve": ("serve.command", "serve"),
    "dev": ("dev.command", "dev"),
    "get": ("kv.keys", "get"),
    "put": ("kv.keys", "put"),
    "delete": ("kv.keys", "delete"),
    "list": ("kv.keys", "list_keys"),
    "history": ("kv.history", "history"),
    "diff": ("undo.command", "diff"),
    "undo": ("undo.command", "undo"),
    "watch": ("kv.coordination", "watch"),
    "txn": ("kv.coordination", "txn"),
    "lock": ("lock.command", "lock"),
    "elect": ("lock.command", "elect"),
    "lease": ("kv.coordination", "lease"),
    "auth": ("cluster.auth", "auth"),
    "token": ("cluster.auth", "token"),
    "usage": ("usage.command", "usage"),
    "top": ("top.command", "top"),
    "cluster": ("cluster.command", "app"),
    "member": ("cluster.member", "app"),
    "machine": ("machine.command", "app"),
    "snapshot": ("backup.snapshot", "app"),
    "archive": ("backup.archive", "app"),
}


def build_app(command_name: str = "") -> typer.Typer:
    """Returns the Typer application. If `command_name` names a command, the application contains only that command.

    Loading only one command saves time. For a typical command, importing all commands would take longer than the
    command's own work.
    """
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
    for name in [command_name] if command_name in COMMANDS else COMMANDS:
        module, attribute = COMMANDS[name]
        target = getattr(import_module(f"oarlock.cli.{module}"), attribute)
        if isinstance(target, typer.Typer):
            app.add_typer(target, name=name)
        elif name in ("serve", "dev"):
            app.command(name)(target)
        elif module == "lock.command":
            from oarlock.cli.lock.command import WrapperCommand

            app.command(name, cls=WrapperCommand)(target)
        else:
            app.command(name, cls=OutputCommand)(target)
    return app


def _version(requested: bool) -> None:
    if requested:
        typer.echo(f"oarlock {__version__}")
        raise typer.Exit


def _root(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Print the version and exit.")
    ] = False,
    ca_file: Annotated[
        str,
        typer.Option(
            envvar=CA_VARIABLE,
            help="PEM file with the CA certificates for verifying members. By default, the system's CAs are used.",
        ),
    ] = "",
    cert_file: Annotated[
        str,
        typer.Option(envvar=CERT_VARIABLE, help="PEM file with a client certificate to present on the client port."),
    ] = "",
    key_file: Annotated[
        str,
        typer.Option(
            envvar=KEY_VARIABLE,
            help="PEM file with the private key for --cert-file. By default, the key is read from --cert-file.",
        ),
    ] = "",
) -> None:
    """A Raft consensus service: a durable, linearizable key-value store over HTTP."""
    for variable, file in ((CA_VARIABLE, ca_file), (CERT_VARIABLE, cert_file), (KEY_VARIABLE, key_file)):
        if file:
            os.environ[variable] = file  # Child processes inherit it too.
