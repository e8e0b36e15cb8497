"""Implements `oarlock history`, which shows when keys were changed and by which caller."""

import base64
from collections.abc import Iterator, Mapping
from typing import Annotated, Any
from urllib.parse import quote, urlencode

import msgspec
import typer

from oarlock.base.times import format_time
from oarlock.cli.command_client import CommandClient
from oarlock.cli.connections import connect
from oarlock.cli.kv.keys import KeyArgument, key_bytes
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_note, print_result
from oarlock.cli.safe_text import caller_text, json_text, table, text_field
from oarlock.cli.undo.live_store import bytes_in
from oarlock.client.diagnostics import call_error

PAGE_CHANGES = 100  # A member returns at most this many changes in one response.

_COLUMNS = ("REVISION", "TIME", "CALLER", "CHANGE", "BYTES", "VALUE")
_UNKNOWN = "(unknown)"


class _History(msgspec.Struct, omit_defaults=True):
    """One or more pages of `GET /v1/history`."""

    changes: list[dict[str, Any]]
    more: bool
    compact_revision: int
    revision: int
    recording: bool
    next_start: str = ""


def history(
    key: KeyArgument,
    prefix: Annotated[
        bool, typer.Option("--prefix", help="Show all keys that start with KEY, including deleted keys.")
    ] = False,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    limit: Annotated[int, typer.Option("--limit", "-n", help="Maximum number of changes to show.", min=1)] = 100,
    before: Annotated[int | None, typer.Option(help="Show only the changes before this revision.", min=1)] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Show who changed a key or the keys with a prefix, and when.

    The command lists the key's retained writes and deletions, newest first, with times in UTC. Callers have names only
    if authentication is enabled, and only an administrator sees the names of other tokens.

    Examples:

      oarlock history app/config

      oarlock history app/ --prefix

      oarlock history app/config --limit 1 --json

      oarlock history app/config --before 42
    """
    if not (data := key_bytes(key)) and not prefix:
        raise CommandError("the key is empty", USAGE)
    subject = "prefix" if prefix else "key"
    found = _read_history(connect(endpoint, client_token), subject, data, before, limit)
    if output is Output.JSON:
        print_result(json_text(msgspec.json.encode(found)))
        return
    if found.changes:
        rows = [_COLUMNS, *map(_row, found.changes)]
        if prefix:
            keys = ["KEY", *(text_field(bytes_in(change, "key")) for change in found.changes)]
            rows = [(*row[:4], key, *row[4:]) for row, key in zip(rows, keys, strict=True)]
        print_result(table(rows))
    for note in _notes(found, before, subject):
        print_note(note)


def _read_history(client: CommandClient, subject: str, name: bytes, before: int | None, limit: int) -> _History:
    """Returns up to `limit` changes of a key or a prefix, with the other fields of the last page. Raises CallError."""
    changes: list[dict[str, Any]] = []
    position: dict[str, object] = {} if before is None else {"before": before}
    while True:
        parameters = {subject: name, "limit": min(limit - len(changes), PAGE_CHANGES), **position}
        response = client.read("/v1/history?" + urlencode(parameters, quote_via=quote))
        if response.status_code == 400 and subject == "prefix" and "'prefix'" in response.text:
            raise CommandError("the history of a prefix needs members of 0.8 or later: finish the upgrade first")
        if response.status_code != 200:
            raise call_error(response, write=False)
        try:
            page = msgspec.json.decode(response.content, type=_History)
        except msgspec.DecodeError:
            raise CommandError("the response was truncated: run the command again", reason="no_answer") from None
        changes += page.changes
        if not page.more or len(changes) >= limit:
            return msgspec.structs.replace(page, changes=changes, next_start="")
        position = {"start": page.next_start} if page.next_start else {"before": changes[-1]["mod_revision"]}


def _row(change: Mapping[str, Any]) -> tuple[object, ...]:
    when = format_time(change["time_ms"]) if "time_ms" in change else _UNKNOWN
    caller = caller_text(change.get("caller", ""), change.get("caller_type", ""))
    action = "create" if change.get("version") == 1 else change["type"]
    return change["mod_revision"], when, caller, action, change.get("size", "-"), _value_preview(change)


def _value_preview(change: Mapping[str, Any]) -> str:
    if "size" not in change:  # The member omits the previews after several large values.
        return "..." if change["type"] == "put" else ""
    start = change["preview"].encode() if "preview" in change else base64.b64decode(change["preview_b64"])
    return text_field(start) + ("..." if len(start) < change["size"] else "")


def _notes(found: _History, before: int | None, subject: str) -> Iterator[str]:
    """Yields an explanation for each kind of information that is missing from the table."""
    if not found.changes:
        yield f"The {subject} has no retained changes" + (f" before revision {before}." if before else ".")
    if found.more and subject == "prefix":  # One revision can have many changes, so --before could skip some.
        yield "More changes exist. To see them, raise --limit, or give a longer prefix."
    elif found.more:
        yield f"Older changes exist. To see them, raise --limit, or pass --before {found.changes[-1]['mod_revision']}."
    elif found.compact_revision:
        # Even if the oldest change created the key, the key may have existed and been deleted before.
        lost = (
            "Older changes"
            if subject == "key" and found.changes and found.changes[-1].get("version") != 1
            else "Any older changes"
        )
        when = f"when the history was compacted at revision {found.compact_revision}"
        yield f"{lost} of the {subject} were discarded {when}."
    if not all("time_ms" in change for change in found.changes):
        yield "The time and the caller are unknown for changes from before an upgrade or an import from etcd."
