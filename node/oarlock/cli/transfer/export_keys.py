"""Implements `oarlock export`, which writes the keys of a prefix at one revision."""

import os
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import chain
from pathlib import Path
from typing import Annotated, BinaryIO
from urllib.parse import unquote, urlencode

import msgspec
import typer
from msgspec import UNSET, UnsetType

from oarlock.base import system
from oarlock.cli.command_client import CommandClient
from oarlock.cli.connections import connect
from oarlock.cli.kv.keys import key_bytes
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_change, print_note, print_result, stdout_is_terminal
from oarlock.cli.progress import counted
from oarlock.cli.safe_text import json_text, plural
from oarlock.cli.transfer.export_file import Entry, ExportReader, Header, Trailer, Truncated, header_of
from oarlock.client.diagnostics import call_error
from oarlock.errors import CallError

WRITE_BYTES = 1 << 20

_encode = msgspec.json.Encoder().encode


class _Item(msgspec.Struct, gc=False):
    key: str | None = None
    key_b64: bytes | None = None
    value: str | None = None
    value_b64: bytes | None = None
    lease: str = ""
    remaining_seconds: float | UnsetType | None = UNSET


class _Page(msgspec.Struct):
    items: list[_Item]
    revision: int
    more: bool


@dataclass
class _Progress:
    """What an export has written so far. `counts` has the keys by the reason for skipping them, or by None."""

    header: Header | None = None
    last_key: bytes = b""
    counts: Counter[str | None] = field(default_factory=Counter)


def export_keys(
    prefix: Annotated[str, typer.Argument(help="Export the keys with this prefix. An empty prefix selects all keys.")],
    file: Annotated[Path | None, typer.Argument(help="New file to write.", show_default="stdout")] = None,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    resume: Annotated[bool, typer.Option("--resume", help="Continue an interrupted export into FILE.")] = False,
    output: OutputOption = Output.TEXT,
) -> None:
    """Write the keys with a prefix as JSON lines, for `oarlock import`.

    All values are from one revision. A key with its own TTL gets its time of expiry. The keys of locks and other leases
    are skipped and counted. Only you can read FILE.

    Examples:

      oarlock export app/ app.jsonl

      oarlock export app/ app.jsonl --resume

      oarlock export app/ | gzip > app.jsonl.gz
    """
    data, progress = key_bytes(prefix, "the prefix"), _Progress()
    file = None if str(file) == "-" else file
    if file is None:
        if resume:
            raise CommandError("--resume needs the FILE of the interrupted export", USAGE)
        _write(_lines(connect(endpoint, client_token), data, progress), _print)
    else:
        try:
            _export_to_file(connect(endpoint, client_token), data, progress, file, resume=resume)
        except FileExistsError:
            message = f"{file} already exists: choose a new name, or continue an interrupted export with --resume"
            raise CommandError(message, reason="file_error") from None
        except OSError as error:
            raise CommandError(f"{file} cannot be written: {error.strerror}", reason="file_error") from None
    assert progress.header is not None
    revision, exported = progress.header.revision, progress.counts[None]
    leased, expired = progress.counts["lease"], progress.counts["expired"]
    skipped = ((leased, "of locks and other leases"), (expired, "whose TTL or lease had ended"))
    details = ", and ".join(f"{plural(count, 'key')} {reason}" for count, reason in skipped if count)
    summary = f"Exported {plural(exported, 'key')} at revision {revision}." + (details and f" Skipped {details}.")
    if file is None:
        print_note(summary)
    else:
        print_change(
            summary, {"revision": revision, "exported": exported, "leased": leased, "expired": expired}, output
        )


def _export_to_file(client: CommandClient, prefix: bytes, progress: _Progress, file: Path, *, resume: bool) -> None:
    """Raises OSError and CallError."""
    if resume and file.exists():
        with file.open("r+b") as stream:
            if _is_complete(stream, str(file), prefix, progress):
                return
    lines = _lines(client, prefix, progress)
    first = next(lines)  # A cluster that cannot be read must leave no file behind.
    with open(file, "ab" if resume else "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as stream:
        try:
            _write(chain([first], lines), stream.write)
        except CallError as error:
            error.args = (f"{error}. {file} is incomplete; to continue, add --resume",)
            raise
        except KeyboardInterrupt:
            print_note(f"Interrupted. {file} is incomplete; to continue, add --resume.")
            raise
        stream.flush()
        system.sync(stream.fileno())


def _is_complete(stream: BinaryIO, name: str, prefix: bytes, progress: _Progress) -> bool:
    """Reads an earlier export into `progress`, and removes its last line if that line is incomplete."""
    if not os.fstat(stream.fileno()).st_size:
        return False
    reader = ExportReader(stream, name)
    header = progress.header = reader.header
    if header != header_of(prefix, header.cluster, header.revision):
        raise CommandError(f"{name} is the export of a different prefix: choose a new file", USAGE)
    try:
        for entry in reader.entries():
            progress.last_key = entry.key_bytes
            progress.counts[entry.skipped] += 1
    except Truncated as truncated:
        stream.truncate(truncated.intact_bytes)
        stream.seek(-1, os.SEEK_END)
        if stream.read() != b"\n":  # The header can be complete without its line break.
            stream.write(b"\n")
        return False
    return True


def _lines(client: CommandClient, prefix: bytes, progress: _Progress) -> Iterator[bytes]:
    """Yields the remaining lines of the export. Raises CallError."""
    return counted("exported keys", map(_encode, _records(client, prefix, progress)))


def _records(client: CommandClient, prefix: bytes, progress: _Progress) -> Iterator[Header | Entry | Trailer]:
    while True:
        now = datetime.now(UTC)
        page, cluster = _read_page(client, prefix, progress)
        if progress.header is None:
            progress.header = header_of(prefix, cluster, page.revision)
            yield progress.header
        entries = [_entry(item, now) for item in page.items]
        yield from entries
        progress.counts.update(entry.skipped for entry in entries)
        progress.last_key = entries[-1].key_bytes if entries else progress.last_key
        if not page.more:
            yield Trailer(progress.counts.total())
            return


def _read_page(client: CommandClient, prefix: bytes, progress: _Progress) -> tuple[_Page, str]:
    """Returns the next page and the cluster's ID."""
    query: dict[str, object] = {"prefix": prefix, "after": progress.last_key, "remaining_ttl": "true"}
    if (header := progress.header) is not None:
        query["revision"] = header.revision
    response = client.read(f"/v1/kv?{urlencode(query)}")
    cluster = unquote(response.headers.get("oarlock-cluster", ""))
    if header is not None and cluster not in ("", header.cluster):
        raise CommandError("the export began in a different cluster, or before a restore: start again with a new file")
    if response.status_code == 410:
        raise CommandError("the export's revision has been compacted: start again with a new file", reason="compacted")
    if response.status_code == 400 and "remaining_ttl" in response.text:
        raise CommandError("an export needs members of 0.8 or later: finish the upgrade first")
    if response.status_code != 200:
        raise call_error(response, write=False)
    try:
        return msgspec.json.decode(response.content, type=_Page), cluster
    except msgspec.DecodeError:
        raise CommandError("the response was truncated", reason="no_answer") from None


def _entry(item: _Item, now: datetime) -> Entry:
    """The value is that of the export's revision, but the key's lease is the current one."""
    seconds = item.remaining_seconds
    if seconds == 0:
        return Entry(item.key, item.key_b64, skipped="expired")
    if seconds is UNSET and item.lease:
        return Entry(item.key, item.key_b64, skipped="lease")
    expires_at = None if seconds is None or seconds is UNSET else now + timedelta(seconds=seconds)
    return Entry(item.key, item.key_b64, item.value, item.value_b64, expires_at)


def _write(lines: Iterator[bytes], write: Callable[[bytes], object]) -> None:
    pending = bytearray()
    try:
        for line in lines:
            pending += line + b"\n"
            if len(pending) >= WRITE_BYTES:
                chunk, pending = bytes(pending), bytearray()
                write(chunk)
    finally:
        write(bytes(pending))


def _print(lines: bytes) -> None:
    if stdout_is_terminal():
        lines = "".join(json_text(line) + "\n" for line in lines.split(b"\n")[:-1]).encode()
    print_result(lines)
