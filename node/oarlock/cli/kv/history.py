"""Implements `oarlock history`, which shows when keys were changed and by which caller."""

from __future__ import annotations

import base64
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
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
from oarlock.cli.safe_text import caller_text, json_field, json_text, table, text_field
from oarlock.cli.undo.live_store import LiveStore, bytes_in
from oarlock.client.diagnostics import call_error

PAGE_CHANGES = 100  # A member returns at most this many changes in one response.
SORT_KIB = 16 << 10

_COLUMNS = ("REVISION", "TIME", "CALLER", "CHANGE", "BYTES", "VALUE")
_UNKNOWN = "(unknown)"


class _History(msgspec.Struct):
    """One or more pages of `GET /v1/history`."""

    changes: list[dict[str, Any]]
    more: bool
    compact_revision: int
    revision: int
    recording: bool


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
    found = (_read_prefix_history if prefix else _read_history)(connect(endpoint, client_token), data, before, limit)
    if output is Output.JSON:
        print_result(json_text(msgspec.json.encode(found)))
        return
    if found.changes:
        rows = [_COLUMNS, *map(_row, found.changes)]
        if prefix:
            keys = ["KEY", *(text_field(bytes_in(change, "key")) for change in found.changes)]
            rows = [(*row[:4], key, *row[4:]) for row, key in zip(rows, keys, strict=True)]
        print_result(table(rows))
    for note in _notes(found, before, "prefix" if prefix else "key"):
        print_note(note)


def _read_prefix_history(client: CommandClient, prefix: bytes, before: int | None, limit: int) -> _History:
    """Merges the histories of the keys, beginning with the key that changed last. Raises CallError."""
    store = LiveStore(client, [prefix])
    revision = store.revision()
    found = _History([], False, store.compact_revision(), revision, recording=True)
    for last_revision, key in _newest_first(store.last_changes(revision)):
        if found.more and found.changes[-1]["mod_revision"] >= last_revision:
            break
        page = _read_history(client, key, before, limit)
        changes = [*found.changes, *(change | json_field("key", key) for change in page.changes)]
        changes.sort(key=lambda change: -change["mod_revision"])
        more = found.more or page.more or len(changes) > limit
        found = msgspec.structs.replace(found, changes=changes[:limit], more=more, recording=page.recording)
    return found


def _newest_first(last_changes: Iterable[tuple[int, bytes]]) -> Iterator[tuple[int, bytes]]:
    """Sorts pairs of a revision and a key. SQLite moves them to a private temporary file if they exceed its cache."""
    try:
        with closing(sqlite3.connect("")) as database:
            database.execute(f"PRAGMA cache_size = -{SORT_KIB}")
            database.execute("CREATE TABLE changes (revision INTEGER, key BLOB)")
            database.executemany("INSERT INTO changes VALUES (?, ?)", last_changes)
            yield from database.execute("SELECT revision, key FROM changes ORDER BY revision DESC, key")
    except sqlite3.Error as error:
        message = f"the keys cannot be sorted: {error}. Set TMPDIR to a writable directory with enough free space"
        raise CommandError(message, reason="file_error") from None


def _read_history(client: CommandClient, key: bytes, before: int | None, limit: int) -> _History:
    """Returns up to `limit` changes, with the other fields of the last page. Raises CallError."""
    changes: list[dict[str, Any]] = []
    while True:
        parameters: dict[str, str | bytes] = {"key": key, "limit": str(min(limit - len(changes), PAGE_CHANGES))}
        if before is not None:
            parameters["before"] = str(before)
        response = client.read("/v1/history?" + urlencode(parameters, quote_via=quote))
        if response.status_code != 200:
            raise call_error(response, write=False)
        try:
            page = msgspec.json.decode(response.content, type=_History)
        except msgspec.DecodeError:
            raise CommandError("the response was truncated: run the command again", reason="no_answer") from None
        changes += page.changes
        if not page.more or len(changes) >= limit:
            return msgspec.structs.replace(page, changes=changes)
        before = changes[-1]["mod_revision"]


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
