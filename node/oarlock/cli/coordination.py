"""`oarlock watch | txn | lease`: what the client for programs does, from a shell."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from oarlock.cli.command import Command
from oarlock.cli.http import split_endpoints
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError, Output, show, show_change
from oarlock.client import Change, Client, Error
from oarlock.stdio import printable

lease = typer.Typer(help="Leases: keys that end with whoever made them.", no_args_is_help=True)

LeaseArgument = Annotated[str, typer.Argument(help="The lease, as `lease grant` has printed it.", show_default=False)]


@contextlib.contextmanager
def _client(endpoints: list[str], token: str | None) -> Iterator[Client]:
    """What its calls raise ends the command, with what the member said."""
    try:
        with Client(*split_endpoints(endpoints), token=token) as client:
            yield client
    except Error as e:
        problem = {"code": e.code, "status": e.status, "retryable": e.retryable}
        unknown = e.outcome == "unknown"
        end = " The write may have been applied: read before you repeat it." if unknown else ""
        raise CommandError(f"{e} ({e.code}).{end}", UNKNOWN if unknown else FAILED, problem=problem) from None


def watch(
    key: Annotated[str, typer.Argument(help="The key, or with --prefix what keys begin with.")] = "",
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    prefix: Annotated[bool, typer.Option("--prefix", "-p", help="Watch all keys that begin so.")] = False,
    since: Annotated[int | None, typer.Option("--from", help="Begin at this revision.", min=1)] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Print every change of a key, until Ctrl-C: revision, put or delete, key, value.

    Examples:

      oarlock watch app/config

      oarlock watch app/ --prefix --from 42
    """
    if not key and not prefix:
        raise CommandError("name a key; or watch all of them with --prefix", USAGE)
    with _client(endpoint, client_token) as client:
        changes = client.watch(prefix=key, since=since) if prefix else client.watch(key, since=since)
        for change in changes:
            show(_line(change, output))


def _line(change: Change, output: Output) -> str:
    value = change.value.decode("utf-8", "backslashreplace")
    if output is Output.JSON:
        body = {"revision": change.revision, "type": change.type, "key": change.key}
        return json.dumps(body | ({"value": value, "version": change.version} if change.type == "put" else {}))
    parts = [str(change.revision), change.type, printable(change.key)]
    return "\t".join([*parts, printable(value)] if change.type == "put" else parts)


def txn(
    file: Annotated[Path | None, typer.Argument(help="JSON as for POST /v1/txn; without it, stdin.")] = None,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Run a transaction: if all comparisons hold, do one thing, else another. It prints the answer as JSON.

    Examples:

      echo '{"if": [{"key": "a", "exists": false}], "then": [{"put": "a", "value": "1"}]}' | oarlock txn

      oarlock txn move.json
    """
    try:
        text = file.read_bytes() if file is not None else sys.stdin.buffer.read()
    except OSError as e:
        raise CommandError(f"{file} cannot be read: {e.strerror}", reason="file_error") from None
    try:
        body = msgspec.json.decode(text.removeprefix(b"\xef\xbb\xbf"))
    except (msgspec.DecodeError, UnicodeDecodeError) as e:
        raise CommandError(f"this is no JSON: {e}", USAGE) from None
    with _client(endpoint, client_token) as client:
        show(json.dumps(client.run(client._calls.transact(body))), changed=True)


@lease.command("grant", cls=Command)
def grant(
    ttl: Annotated[float, typer.Argument(help="Seconds until it ends, if it is not kept alive.", show_default=False)],
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Make a lease, and print its name.

    Examples:

      oarlock lease grant 60

      oarlock put services/web/1 10.0.0.7:80 --lease $(oarlock lease grant 60)
    """
    with _client(endpoint, client_token) as client:
        name = client.run(client._calls.grant(ttl))
        show_change(name, {"lease": name, "ttl_seconds": ttl}, output)


@lease.command("keepalive", cls=Command)
def keepalive(
    name: LeaseArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Keep a lease alive: its time starts again.

    Examples:

      oarlock lease keepalive 6422f970532205b6
    """
    with _client(endpoint, client_token) as client:
        client.run(client._calls.keep(name))


@lease.command("list", cls=Command)
def list_leases(
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Print all leases, and their time in seconds.

    Examples:

      oarlock lease list
    """
    with _client(endpoint, client_token) as client:
        for one in client.run(client._calls.leases()):
            show(json.dumps(one) if output is Output.JSON else f"{one['lease']}\t{one['ttl_seconds']:g}")


@lease.command("revoke", cls=Command)
def revoke(
    name: LeaseArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """End a lease, and delete its keys.

    Examples:

      oarlock lease revoke 6422f970532205b6
    """
    with _client(endpoint, client_token) as client:
        client.run(client._calls.revoke(name))
