"""Builds the command tree of `oarlock`."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Annotated, Any, ClassVar

import typer

from oarlock.base.credentials_directory import CREDENTIALS_VARIABLE, DEFAULT_DIRECTORY
from oarlock.cli.command_base import Command, Group, OutputCommand, RootGroup, leading_option
from oarlock.tls import CA_VARIABLE, CERT_VARIABLE, KEY_VARIABLE
from oarlock.version import __version__

# Under each heading of the help, maps a command or a group to a module, and to the name that it has in that module.
SECTIONS = {
    "Read and write keys": {
        "get": ("kv.keys", "get"),
        "put": ("kv.keys", "put"),
        "increment": ("kv.keys", "increment"),
        "delete": ("kv.keys", "delete"),
        "list": ("kv.keys", "list_keys"),
        "watch": ("kv.coordination", "watch"),
        "txn": ("kv.coordination", "txn"),
    },
    "Coordinate programs": {
        "lock": ("lock.command", "lock"),
        "elect": ("lock.command", "elect"),
        "lease": ("kv.coordination", "lease"),
    },
    "Undo and back up": {
        "history": ("kv.history", "history"),
        "diff": ("undo.command", "diff"),
        "undo": ("undo.command", "undo"),
        "snapshot": ("backup.snapshot", "app"),
        "archive": ("backup.archive", "app"),
    },
    "Run a cluster": {
        "dev": ("dev.command", "dev"),
        "serve": ("serve.command", "serve"),
        "cluster": ("cluster.command", "app"),
        "member": ("cluster.member", "app"),
        "machine": ("machine.command", "app"),
        "health": ("health", "health"),
        "top": ("top.command", "top"),
        "usage": ("usage.command", "usage"),
    },
    "Control access": {
        "auth": ("cluster.auth", "auth"),
        "token": ("cluster.auth", "token"),
    },
}
COMMANDS = {name: (heading, *place) for heading, section in SECTIONS.items() for name, place in section.items()}

_RESTORE = "To restore a backup into a new cluster, run `oarlock cluster bootstrap --from FILE`"
_RESTORE_ARCHIVE = "To restore an archive into a new cluster, run `oarlock cluster bootstrap --archive URL`"
_OR_UNDO = ". To bring keys back in a running cluster, run `oarlock undo`"


class _Root(RootGroup):
    connection_options: ClassVar[Sequence[str]] = (
        *("--endpoint", "--peer", "--token", "--token-file"),
        *("--credentials", "--ca-file", "--cert-file", "--key-file"),
    )
    advice_by_unknown_command: ClassVar[Mapping[str, str]] = {
        **dict.fromkeys(("restore", "snapshot restore", "cluster restore"), _RESTORE + _OR_UNDO),
        "archive restore": _RESTORE_ARCHIVE + _OR_UNDO,
        "backup": "To save a backup, run `oarlock snapshot save FILE`",
        **dict.fromkeys(
            ("status", "endpoint", "cluster status", "cluster health"),
            "To see the cluster's health, run `oarlock health` or `oarlock top`",
        ),
        "set": "To write a key, run `oarlock put KEY VALUE`",
        **dict.fromkeys(("del", "rm", "remove"), "To delete a key, run `oarlock delete KEY`"),
        "ls": "To list keys, run `oarlock list PREFIX`",
    }


def build_app(command_name: str = "") -> typer.Typer:
    """Returns the Typer application. If `command_name` names a command, the application contains only that command.

    Loading only one command saves time. For a typical command, importing all commands would take longer than the
    command's own work. For `--version`, no command is loaded.
    """
    app = typer.Typer(
        name="oarlock",
        cls=_Root,
        help="A Raft consensus service: a durable, linearizable key-value store over HTTP.",
        no_args_is_help=True,
        pretty_exceptions_enable=False,
        rich_markup_mode="rich",
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    app.callback()(_root)
    for name in [command_name] if command_name in COMMANDS else [] if command_name == "--version" else COMMANDS:
        heading, module, attribute = COMMANDS[name]
        target = getattr(import_module(f"oarlock.cli.{module}"), attribute)
        if isinstance(target, typer.Typer):
            app.add_typer(target, name=name, cls=Group, rich_help_panel=heading)
        elif module == "lock.command":
            from oarlock.cli.lock.command import WrapperCommand

            app.command(name, cls=WrapperCommand, rich_help_panel=heading)(target)
        else:
            kind = Command if name in ("serve", "dev") else OutputCommand
            app.command(name, cls=kind, rich_help_panel=heading)(target)
    return app


def _version(requested: bool) -> None:
    if requested:
        typer.echo(f"oarlock {__version__}")
        raise typer.Exit


def _file_option(variable: str, text: str, metavar: str | None = None) -> Any:
    """Declares an option that sets an environment variable, which the clients and any child processes read."""

    def export(file: str | None) -> None:
        if file or (file is not None and variable == CREDENTIALS_VARIABLE):  # An empty name selects no directory.
            os.environ[variable] = file

    return typer.Option(envvar=variable, help=text, metavar=metavar, callback=export, expose_value=False)


def _root(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Print the version and exit.")
    ] = False,
    endpoint: Annotated[list[str] | None, leading_option("--endpoint", "-e")] = None,
    peer: Annotated[list[str] | None, leading_option("--peer", "-p")] = None,
    token: Annotated[str | None, leading_option("--token")] = None,
    token_file: Annotated[str | None, leading_option("--token-file")] = None,
    credentials: Annotated[
        str | None,
        _file_option(
            CREDENTIALS_VARIABLE,
            "Directory with the files endpoint, ca.crt, token, tls.crt and tls.key, as in a RaftUser's Secret. By"
            f" default, {DEFAULT_DIRECTORY} is used if it exists. Other options override single files.",
            "DIR",
        ),
    ] = None,
    ca_file: Annotated[
        str | None,
        _file_option(
            CA_VARIABLE,
            "PEM file with the CA certificates for verifying members. The default is the credentials directory's CA, or"
            " the system's CAs.",
        ),
    ] = None,
    cert_file: Annotated[
        str | None, _file_option(CERT_VARIABLE, "PEM file with a client certificate to present on the client port.")
    ] = None,
    key_file: Annotated[
        str | None,
        _file_option(
            KEY_VARIABLE, "PEM file with the private key for --cert-file. By default, the key is read from --cert-file."
        ),
    ] = None,
) -> None:
    """A Raft consensus service: a durable, linearizable key-value store over HTTP."""
