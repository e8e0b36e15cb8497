"""Implements `oarlock get`, `put`, `increment`, `delete` and `list`, which read and write keys from a shell."""

import base64
import re
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from oarlock.base.stdio import printable
from oarlock.cli.command_client import CommandClient
from oarlock.cli.connections import connect
from oarlock.cli.inputs import argument_bytes, read_body, stdin_is_terminal, too_large
from oarlock.cli.kv.read_ahead import read_ahead
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, ImpliedPrefixOption, OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_change, print_note, print_result, stdout_is_terminal
from oarlock.cli.safe_text import json_text, number, plural, text_field
from oarlock.client.diagnostics import call_error
from oarlock.client.encoding import key_path, query_of
from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES, KEY_BYTES
from oarlock.errors import CallError

PAGE_KEYS = 1000  # A member returns at most this many keys in one response.
PREVIEW_KEYS = 20
_KEY_AND_VALUE = "To give a key and a value, separate them with a space."

KeyArgument = Annotated[str, typer.Argument(help="The key. It may contain slashes.", show_default=False)]
StaleOption = Annotated[
    bool,
    typer.Option(
        "--stale", help="Read the member's local state. This works without a leader, but may return old data."
    ),
]
IdempotencyOption = Annotated[
    str | None,
    typer.Option(
        "--idempotency-key",
        help="Unique ID of this write, which makes it safe to retry. Use a UUIDv7.",
    ),
]
IfMatchOption = Annotated[
    int | None, typer.Option("--if-match", help="Change the key only if it was last modified at this revision.", min=1)
]


class _Page(msgspec.Struct):
    items: list[msgspec.Raw]
    revision: int
    next: str = ""


def key_bytes(argument: str, description: str = "the key") -> bytes:
    """Returns the bytes of a key or a prefix. Raises CommandError if it is too long."""
    raw = argument_bytes(argument)
    if len(raw) > KEY_BYTES:
        raise too_large(description, KEY_BYTES)
    return raw


def key_text(argument: str, description: str = "the key") -> str:
    """Converts a key argument to a string for the Python client. Raises CommandError.

    Invalid UTF-8 becomes surrogate escapes, so the client sends exactly the bytes that the shell passed.
    """
    return key_bytes(argument, description).decode("utf-8", "surrogateescape")


def _path(key: str, **parameters: str | None) -> str:
    text = key_text(key)
    if not text:
        raise CommandError("the key is empty", USAGE)
    return key_path(text, _omit_none(parameters))


def _omit_none(parameters: dict[str, str | None]) -> dict[str, str]:
    return {name: value for name, value in parameters.items() if value is not None}


def _idempotency(idempotency_key: str | None, client: CommandClient) -> dict[str, str]:
    """Returns the idempotency header, if one is needed.

    The header is needed if the user gave an idempotency key, or if the write may be retried on a different member.
    Raises CommandError.
    """
    if idempotency_key is None:
        return {"idempotency-key": str(uuid.uuid4())} if client.has_several_endpoints else {}
    if not re.fullmatch(r"[!-~]+", idempotency_key.strip()):
        raise CommandError("--idempotency-key takes visible ASCII characters without spaces, such as a UUID", USAGE)
    return {"idempotency-key": idempotency_key.strip()}


def get(
    key: KeyArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    stale: StaleOption = False,
    revision: Annotated[int | None, typer.Option(help="Read the key as it was at this revision.", min=1)] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Print the value of a key.

    Examples:

      oarlock get app/config

      oarlock get app/config --json     # include the key's revisions

      oarlock get app/config --stale    # works without a leader
    """
    path = _path(
        key,
        consistency="stale" if stale else None,
        revision=str(revision) if revision is not None else None,
    )
    headers = {"accept": "application/json"} if output is Output.JSON else {}
    response = connect(endpoint, client_token).read(path, headers=headers)
    if response.status_code != 200:
        raise _with_prefix_advice(call_error(response, write=False), key, "list them with `oarlock list PREFIX`")
    if output is Output.JSON:
        print_result(json_text(response.content))
    elif stdout_is_terminal():
        print_result(printable(response.content.decode("utf-8", "backslashreplace"), keep="\n\t"))
    else:
        print_result(response.content)


def _with_prefix_advice(error: CallError, key: str, advice: str) -> CallError:
    """Extends the error for a missing key that looks like a prefix."""
    if error.problem.get("code") != "key_not_found" or not key.endswith(("/", "*")):
        return error
    return CommandError(
        f"{str(error).rstrip('.')}. If you mean all keys with a prefix, {advice}.", problem=error.problem
    )


def put(
    key: KeyArgument,
    value: Annotated[
        str | None,
        typer.Argument(
            help="The value. If it is '-' or omitted, the value is read from stdin, which must not be empty."
        ),
    ] = None,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    file: Annotated[Path | None, typer.Option("--file", "-f", help="Read the value from this file.")] = None,
    if_match: IfMatchOption = None,
    create: Annotated[bool, typer.Option("--create", help="Write only if the key does not exist.")] = False,
    lease: Annotated[
        str | None,
        typer.Option("--lease", help="Attach the key to this lease ID. The key is deleted when the lease expires."),
    ] = None,
    ttl: Annotated[float | None, typer.Option("--ttl", help="Delete the key after this time.", min=1)] = None,
    idempotency_key: IdempotencyOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Write a key and print its revision.

    Examples:

      oarlock put app/config '{"debug": true}'

      oarlock put app/config --file config.json

      oarlock put app/config new --if-match 42      # only if last modified at revision 42

      oarlock put jobs/7 host-1 --create            # only if the key does not exist

      oarlock put services/web/1 10.0.0.7:80 --ttl 30
    """
    if file is not None and value is not None:
        raise CommandError("give a value or --file, not both", code=2)
    if create and if_match is not None:
        raise CommandError("--create and --if-match are mutually exclusive", code=2)
    if value is None and file is None and "=" in key and stdin_is_terminal():
        print_note(f"warning: the key is {key!r}. {_KEY_AND_VALUE}")
    content = _value(value, file)
    if not content and value != "" and not (file and file.is_file()):  # A variable is unset, or a pipe has failed.
        advice = _KEY_AND_VALUE if "=" in key else "To store an empty value, give '' as the value."
        raise CommandError(f"{file or 'stdin'} is empty, so {key!r} was not written. {advice}", USAGE)
    headers = {"content-type": "application/octet-stream"}
    if if_match is not None:
        headers["if-match"] = f'"{if_match}"'
    if create:
        headers["if-none-match"] = "*"
    path = _path(
        key,
        lease=argument_bytes(lease).decode("utf-8", "surrogateescape") if lease is not None else None,
        ttl_seconds=number(ttl) if ttl is not None else None,
    )
    client = connect(endpoint, client_token)
    response = client.write("PUT", path, content, headers=headers | _idempotency(idempotency_key, client))
    if response.status_code not in (200, 201):
        raise call_error(response, write=True)
    result = response.json()
    print_change(str(result["revision"]), result, output)


def _value(value: str | None, file: Path | None) -> bytes:
    if value is None or value == "-":
        return read_body(file, "the value", CEILING_REQUEST_BYTES)
    return argument_bytes(value)


def increment(
    key: KeyArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    by: Annotated[int, typer.Option("--by", help="The integer to add. It may be negative.")] = 1,
    ttl: Annotated[
        float | None, typer.Option("--ttl", help="If the key is created, delete it after this time.", min=1)
    ] = None,
    idempotency_key: IdempotencyOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Add to an integer atomically, and print the new value.

    A missing key counts as 0. An existing key keeps its lease or its TTL.

    Examples:

      oarlock increment builds/last

      oarlock increment stock/apples --by -3

      oarlock increment requests/alice --ttl 60     # starts again after a minute
    """
    if not (name := key_bytes(key)):
        raise CommandError("the key is empty", USAGE)
    body = msgspec.json.encode({"key_b64": name, "by": by} | ({} if ttl is None else {"ttl_seconds": ttl}))
    client = connect(endpoint, client_token)
    response = client.write("POST", "/v1/increment", body, headers=_idempotency(idempotency_key, client))
    if response.status_code != 200:
        raise call_error(response, write=True)
    result = response.json()
    print_change(str(result["value"]), result, output)


def delete(
    key: KeyArgument,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    if_match: IfMatchOption = None,
    idempotent: Annotated[bool, typer.Option("--idempotent", help="Succeed even if the key does not exist.")] = False,
    prefix: Annotated[bool, typer.Option("--prefix", help="Delete all keys that start with KEY.")] = False,
    every_key: Annotated[
        bool, typer.Option("--all", help="Like --prefix, but delete every key. KEY must be ''.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="With --prefix, print the keys, and delete nothing.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="With --prefix, do not ask for confirmation.")] = False,
    idempotency_key: IdempotencyOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Delete a key, or all keys with a prefix.

    With --prefix, the command shows the keys and asks for confirmation. It then deletes all keys that have the prefix
    at that moment, at one revision, and prints their number.

    Examples:

      oarlock delete app/config

      oarlock delete app/config --if-match 42

      oarlock delete app/ --prefix
    """
    if every_key and key:
        raise CommandError("--all deletes every key, so it takes only '' as KEY: for a prefix, use --prefix", USAGE)
    if prefix and not key and not every_key:  # It usually comes from an unset variable in a script.
        raise CommandError("the prefix is empty, so it would match every key: give a prefix, or add --all", USAGE)
    if prefix or every_key:
        if if_match is not None:
            raise CommandError(
                "--if-match applies to one key: to delete a prefix conditionally, use `oarlock txn`", USAGE
            )
        _delete_prefix(connect(endpoint, client_token), key, idempotency_key, output, dry_run=dry_run, yes=yes)
        return
    if dry_run:
        raise CommandError("--dry-run works only with --prefix", USAGE)
    headers = {}
    if if_match is not None:
        headers["if-match"] = f'"{if_match}"'
    path = _path(key, idempotent="true" if idempotent else None)
    client = connect(endpoint, client_token)
    response = client.write("DELETE", path, headers=headers | _idempotency(idempotency_key, client))
    if response.status_code != 204:
        raise _with_prefix_advice(call_error(response, write=True), key, "add --prefix")


def _delete_prefix(
    client: CommandClient, prefix: str, idempotency_key: str | None, output: Output, *, dry_run: bool, yes: bool
) -> None:
    path = "/v1/kv" + query_of({"prefix": key_text(prefix, "the prefix")})
    # A large deletion can outlast the member's request timeout. A retry with the same key then waits for its result.
    headers = _idempotency(str(uuid.uuid4()) if idempotency_key is None else idempotency_key, client)
    if dry_run:
        _print_items(client, f"{path}&keys_only=true", None, output, keys_only=True)
        return
    if not yes and not stdin_is_terminal():
        raise CommandError(
            "stdin is not a terminal, so the deletion cannot be confirmed: add --yes or --dry-run", USAGE
        )
    if not yes and not _confirm_deletion(client, path, "with this prefix" if prefix else "in the store"):
        raise CommandError("the deletion was not confirmed, so nothing was changed", reason="declined")
    response = client.write("DELETE", path if prefix else "/v1/kv?all=true", headers=headers)
    if response.status_code != 200:
        raise call_error(response, write=True)
    result = response.json()
    if result["deleted"]:
        print_note(
            f"Deleted {plural(result['deleted'], 'key')}. The state before is revision {result['revision'] - 1}."
        )
    print_change(str(result["deleted"]), result, output)


def _confirm_deletion(client: CommandClient, path: str, scope: str) -> bool:
    count = _count(client, f"{path}&count_only=true")
    for page in _pages(client, f"{path}&keys_only=true&limit={PREVIEW_KEYS}", PREVIEW_KEYS):
        for line in _format_page(page, Output.TEXT, keys_only=True):
            print_note(line)
    if count > PREVIEW_KEYS:
        print_note("... To see all keys, add --dry-run.")
    return typer.confirm(f"Delete all keys {scope} (now {plural(count, 'key')})?", err=True)


def list_keys(
    prefix: Annotated[
        str, typer.Argument(help="List only the keys with this prefix. By default, all keys are listed.")
    ] = "",
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    keys_only: Annotated[bool, typer.Option("--keys-only", "-k", help="Print keys without values.")] = False,
    count: Annotated[bool, typer.Option("--count", help="Print only the number of keys.")] = False,
    limit: Annotated[int | None, typer.Option("--limit", "-n", help="Maximum number of keys to list.", min=1)] = None,
    revision: Annotated[int | None, typer.Option(help="List the keys as they were at this revision.", min=1)] = None,
    stale: StaleOption = False,
    is_prefix: ImpliedPrefixOption = False,
    output: OutputOption = Output.TEXT,
) -> None:
    """List keys and their values by prefix.

    Each line contains one key and its value, separated by a tab. The command reads all keys before it prints them, so a
    long listing needs temporary space in TMPDIR.

    Examples:

      oarlock list app/

      oarlock list app/ --keys-only --limit 10

      oarlock list --count
    """
    parameters = {
        "prefix": key_text(prefix, "the prefix") or None,
        "keys_only": "true" if keys_only and not count else None,
        "count_only": "true" if count else None,
        "limit": str(min(limit, PAGE_KEYS)) if limit is not None and not count else None,
        "revision": str(revision) if revision is not None else None,
        "consistency": "stale" if stale else None,
    }
    path = "/v1/kv" + query_of(_omit_none(parameters))
    client = connect(endpoint, client_token)
    if count:
        print_result(str(_count(client, path)))
    else:
        _print_items(client, path, limit, output, keys_only=keys_only)


def _count(client: CommandClient, path: str) -> int:
    response = client.read(path)
    if response.status_code != 200:
        raise call_error(response, write=False)
    return int(response.json()["count"])


def _print_items(client: CommandClient, path: str, limit: int | None, output: Output, *, keys_only: bool) -> None:
    for page in read_ahead(_pages(client, path, limit)):
        if lines := _format_page(page, output, keys_only=keys_only):
            print_result("\n".join(lines))


def _pages(client: CommandClient, path: str, limit: int | None) -> Iterator[bytes]:
    """Yields the items of each page as a JSON array. Raises CommandError.

    The items are requested in pages instead of as one stream, because a proxy can make a truncated stream look
    complete.
    """
    count = 0
    while path and count != limit:
        response = client.read(path)
        if response.status_code != 200:
            raise call_error(response, write=False)
        try:
            page = msgspec.json.decode(response.content, type=_Page)
        except msgspec.DecodeError:
            raise CommandError("the response was truncated: run the command again", reason="no_answer") from None
        items = page.items if limit is None else page.items[: limit - count]
        count += len(items)
        yield msgspec.json.encode(items)
        path = page.next
        if path and "&min_revision=" not in path:  # The next page may come from a member that lags.
            path += f"&min_revision={page.revision}"


def _format_page(page: bytes, output: Output, *, keys_only: bool) -> list[str]:
    if output is Output.JSON:
        return [json_text(bytes(item)) for item in msgspec.json.decode(page, type=list[msgspec.Raw])]
    return [_format_item(item, keys_only) for item in msgspec.json.decode(page)]


def _format_item(item: dict[str, Any], keys_only: bool) -> str:
    names = ("key",) if keys_only else ("key", "value")
    fields = (item[name].encode() if name in item else base64.b64decode(item[f"{name}_b64"]) for name in names)
    return "\t".join(map(text_field, fields))
