"""Builds the command tree of `oarlock`."""

import os
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Annotated, Any, ClassVar

import typer

from oarlock.base.credentials_directory import CREDENTIALS_VARIABLE, DEFAULT_DIRECTORY
from oarlock.cli.command_base import Command, Group, OutputCommand, RootGroup, leading_option
from oarlock.tls import CA_VARIABLE, CERT_VARIABLE, KEY_VARIABLE
from oarlock.version import __version__

# Under each heading of the help, maps a command or a group to a module, to the name that it has in that module, and to
# the first line of its help. That line is repeated here, so that the commands can be listed without importing them.
SECTIONS = {
    "Read and write keys": {
        "get": ("kv.keys", "get", "Print the value of a key."),
        "put": ("kv.keys", "put", "Write a key and print its revision."),
        "increment": ("kv.keys", "increment", "Add to an integer atomically, and print the new value."),
        "delete": ("kv.keys", "delete", "Delete a key, or all keys with a prefix."),
        "list": ("kv.keys", "list_keys", "List keys and their values by prefix."),
        "watch": ("kv.coordination", "watch", "Watch a key or a prefix, and print each change until interrupted."),
        "txn": ("kv.coordination", "txn", "Run a transaction and print the response as JSON."),
    },
    "Coordinate programs": {
        "lock": ("lock.command", "lock", "Run a command while holding a lock, and exit with the command's status."),
        "elect": (
            "lock.command",
            "elect",
            "Run a command while leading an election, and exit with the command's status.",
        ),
        "lease": ("kv.coordination", "lease", "Manage leases. When a lease expires, its keys are deleted."),
    },
    "Undo and back up": {
        "history": ("kv.history", "history", "Show who changed a key or the keys with a prefix, and when."),
        "diff": ("undo.command", "diff", "Show which keys differ from an earlier state."),
        "undo": ("undo.command", "undo", "Return keys to an earlier state while the cluster runs."),
        "export": (
            "transfer.export_keys",
            "export_keys",
            "Write the keys with a prefix as JSON lines, for `oarlock import`.",
        ),
        "import": ("transfer.import_keys", "import_keys", "Write the keys from `oarlock export` into the cluster."),
        "snapshot": ("backup.snapshot", "app", "Save, inspect and export backups."),
        "archive": ("backup.archive", "app", "Back up continuously, and restore to any time or revision."),
    },
    "Run a cluster": {
        "dev": ("dev.command", "dev", "Run a local development cluster and show its state until you press Ctrl-C."),
        "serve": ("serve.command", "serve", "Run one member of a cluster."),
        "cluster": (
            "cluster.command",
            "app",
            "Create a cluster and its credentials, or recover from a loss of quorum.",
        ),
        "member": ("cluster.member", "app", "Show and change the members of a cluster."),
        "machine": ("machine.command", "app", "Check and operate a custom state machine."),
        "health": ("health", "health", "Check the cluster's health, and report it in the exit code."),
        "top": (
            "top.command",
            "top",
            "Show the cluster's health, members, load and recent events, updated live. Press q to quit.",
        ),
        "usage": ("usage.command", "usage", "Show which prefixes and keys fill the store, largest first."),
    },
    "Control access": {
        "auth": ("cluster.auth", "auth", "Enable or disable client authentication."),
        "token": ("cluster.auth", "token", "Manage client tokens and their permissions."),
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
    app = _empty_app()
    for name in [command_name] if command_name in COMMANDS else [] if command_name == "--version" else COMMANDS:
        _add_command(app, name)
    return app


def build_outline() -> typer.Typer:
    """Returns an application whose commands cannot run, which is enough to list them and to complete their names."""
    app = _empty_app()
    for name, (heading, _, _, summary) in COMMANDS.items():
        app.command(name, help=summary, rich_help_panel=heading)(lambda: None)
    return app


def _empty_app() -> typer.Typer:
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
    return app


def _add_command(app: typer.Typer, name: str) -> None:
    heading, module, attribute, _ = COMMANDS[name]
    target = getattr(import_module(f"oarlock.cli.{module}"), attribute)
    if isinstance(target, typer.Typer):
        app.add_typer(target, name=name, cls=Group, rich_help_panel=heading)
    elif module == "lock.command":
        from oarlock.cli.lock.command import WrapperCommand

        app.command(name, cls=WrapperCommand, rich_help_panel=heading)(target)
    else:
        kind = Command if name in ("serve", "dev") else OutputCommand
        app.command(name, cls=kind, rich_help_panel=heading)(target)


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
