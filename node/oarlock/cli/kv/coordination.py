"""Implements `oarlock watch`, `txn` and `lease` on top of the Python client."""

import contextlib
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from oarlock.base.text import decode_text, position_after
from oarlock.cli.command_base import OutputCommand
from oarlock.cli.command_client import CommandClient
from oarlock.cli.connections import connect
from oarlock.cli.inputs import read_body
from oarlock.cli.kv.keys import key_text
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import (
    ELSE_APPLIED,
    FAILED,
    UNKNOWN,
    USAGE,
    CommandError,
    Output,
    print_change,
    print_note,
    print_result,
)
from oarlock.cli.safe_text import json_field, number, text_field
from oarlock.client import Change, Conflict, Error
from oarlock.client.diagnostics import NOT_APPLIED_SENTENCE, with_unknown_outcome
from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES

lease = typer.Typer(help="Manage leases. When a lease expires, its keys are deleted.", no_args_is_help=True)

LeaseArgument = Annotated[
    str, typer.Argument(help="The lease ID, as printed by `oarlock lease grant`.", show_default=False)
]


@contextlib.contextmanager
def open_client(endpoints: list[str], token: str | None, *, write: bool = True) -> Iterator[CommandClient]:
    """Yields a client, and converts its errors to CommandError.

    Pass `write=False` for a command that only reads. Its errors then never say that a write may have been applied.
    """
    client = connect(endpoints, token)
    try:
        with client:
            yield client
    except Error as e:
        problem = {"code": e.code, "status": e.status, "retryable": e.retryable}
        if write and e.outcome == "unknown":
            raise CommandError(with_unknown_outcome(f"{e} ({e.code})"), UNKNOWN, problem=problem) from None
        raise CommandError(f"{e} ({e.code}).", FAILED, problem=problem) from None


def watch(
    key: Annotated[str, typer.Argument(help="The key to watch, or the key prefix with --prefix.")] = "",
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    prefix: Annotated[
        bool, typer.Option("--prefix", "-p", help="Treat KEY as a prefix, and watch all keys that start with it.")
    ] = False,
    since: Annotated[
        int | None, typer.Option("--from", help="Start at this revision instead of with the next change.", min=1)
    ] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Watch a key or a prefix, and print each change until interrupted.

    Each line contains these tab-separated fields: the revision, `put` or `delete`, and the key. The line for a put has
    the value as a fourth field. One revision can have several lines, so resume with --from and the revision of the last
    line that you processed.

    Examples:

      oarlock watch app/config

      oarlock watch app/ --prefix --from 42
    """
    if not key and not prefix:
        raise CommandError("no key was given: name a key, or use --prefix to watch all keys", USAGE)
    key = key_text(key)
    with open_client(endpoint, client_token, write=False) as client:
        changes = client.watch(prefix=key, since=since) if prefix else client.watch(key, since=since)
        for change in changes:
            print_result(_format_change(change, output))


def _format_change(change: Change, output: Output) -> str:
    key = change.key.encode("utf-8", "surrogateescape")
    if output is Output.JSON:
        body = {"revision": change.revision, "type": change.type, **json_field("key", key)}
        if change.type == "put":
            body |= {**json_field("value", change.value), "version": change.version}
        return json.dumps(body)
    fields = (key, change.value) if change.type == "put" else (key,)
    return "\t".join([str(change.revision), change.type, *map(text_field, fields)])


def txn(
    file: Annotated[
        Path | None,
        typer.Argument(help="JSON file with the request body of POST /v1/txn. If it is '-' or omitted, stdin is read."),
    ] = None,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Run a transaction and print the response as JSON.

    If all comparisons in "if" are true, the operations in "then" are applied. Otherwise, the operations in "else" are
    applied. If a comparison is false, the exit code is 1, or 4 if "else" has changed keys.

    Examples:

      echo '{"if": [{"key": "a", "exists": false}], "then": [{"put": "a", "value": "1"}]}' | oarlock txn

      oarlock txn move.json

      oarlock txn claim.json && ./run-job
    """
    source = None if file == Path("-") else file
    saved = read_body(source, "the transaction", CEILING_REQUEST_BYTES)
    body = _transaction(saved, f"the transaction in {source or 'stdin'}")
    with open_client(endpoint, client_token) as client:
        response = client.transact(body)
    has_changed = _has_changed_keys(response)
    print_result(json.dumps(response), changed=has_changed or response["succeeded"])
    if response["succeeded"]:
        return
    if has_changed:
        print_note('A comparison was false, so the operations in "else" were applied.')
        raise typer.Exit(ELSE_APPLIED)
    problem = {"code": Conflict.code, "status": Conflict.status, "retryable": False}
    raise CommandError(f"a comparison was false ({Conflict.code}). {NOT_APPLIED_SENTENCE}", problem=problem)


def _has_changed_keys(result: dict[str, Any]) -> bool:
    """Takes the response of a transaction, or the result of one of its operations."""
    has_written = "put" in result or "put_b64" in result or bool(result.get("deleted"))
    return has_written or any(map(_has_changed_keys, result.get("results", ())))


def _transaction(saved: bytes, subject: str) -> bytes:
    """Returns the user's JSON text without changing its content. Raises CommandError if it is not JSON.

    The JSON is not decoded into Python values and serialized again, because that could round numbers. It would also
    drop a duplicate JSON key, which the member must see in order to reject the request.
    """
    try:
        text = decode_text(saved, subject)
    except ValueError as e:
        raise CommandError(str(e), USAGE) from None
    if not text.strip():
        raise CommandError(f"{subject} is empty: for an example, see `oarlock txn --help`", USAGE)
    try:
        return bytes(msgspec.json.decode(text, type=msgspec.Raw))
    except (msgspec.DecodeError, RecursionError) as e:
        raise CommandError(f"{subject} is not valid JSON: {_syntax_error(text, str(e))}", USAGE) from None


def _syntax_error(text: str, message: str) -> str:
    """Replaces the byte offset in a message of msgspec by a line and a column."""
    if found := re.fullmatch(r"JSON is malformed: (.*) \(byte (\d+)\)", message):
        return f"{found[1]} at {position_after(text.encode()[: int(found[2])].decode(errors='ignore'))}"
    if "truncated" in message:
        return f"it ends at {position_after(text.rstrip())}, where a closing bracket or quote is missing"
    return message


def _lease_id(argument: str) -> str:
    """Returns the argument unchanged if it is a hexadecimal lease ID, and raises CommandError otherwise."""
    if not re.fullmatch(r"[0-9A-Fa-f]{1,16}", argument):
        raise CommandError(f"{argument!r} is not a lease ID: give the hexadecimal ID that `lease grant` printed", USAGE)
    return argument


@lease.command("grant", cls=OutputCommand)
def grant(
    ttl: Annotated[
        float, typer.Argument(help="Time until the lease expires, unless it is kept alive.", show_default=False)
    ],
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Create a lease and print its lease ID.

    Examples:

      oarlock lease grant 5m

      oarlock put services/web/1 10.0.0.7:80 --lease $(oarlock lease grant 60)
    """
    with open_client(endpoint, client_token) as client:
        name = client.grant_lease(ttl)
        print_change(name, {"lease": name, "ttl_seconds": ttl}, output)


@lease.command("keepalive", cls=OutputCommand)
def keepalive(
    name: LeaseArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Renew a lease once, which restarts its TTL.

    Examples:

      oarlock lease keepalive 6422f970532205b6
    """
    with open_client(endpoint, client_token) as client:
        client.renew_lease(_lease_id(name))


@lease.command("list", cls=OutputCommand)
def list_leases(
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """List all leases with their TTL in seconds.

    Examples:

      oarlock lease list
    """
    with open_client(endpoint, client_token, write=False) as client:
        for info in client.list_leases():
            print_result(
                json.dumps(info) if output is Output.JSON else f"{info['lease']}\t{number(info['ttl_seconds'])}"
            )


@lease.command("revoke", cls=OutputCommand)
def revoke(
    name: LeaseArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Revoke a lease and delete its keys.

    Examples:

      oarlock lease revoke 6422f970532205b6
    """
    with open_client(endpoint, client_token) as client:
        client.revoke_lease(_lease_id(name))
