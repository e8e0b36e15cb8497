"""Implements `oarlock import`, which writes the keys of an export in batches.

An import saves no progress, because the cluster may change before it is resumed. It finds out what is left to do by
reading the keys. Without `--overwrite`, each write only creates its key, so repeating a part changes nothing.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any, BinaryIO

import msgspec
import typer

from oarlock.cli.command_client import CommandClient
from oarlock.cli.connections import connect
from oarlock.cli.inputs import stdin
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import FAILED, UNKNOWN, CommandError, Output, print_change, print_note
from oarlock.cli.progress import counted
from oarlock.cli.safe_text import plural, text_field
from oarlock.cli.transfer.export_file import Entry, ExportReader
from oarlock.client import Item
from oarlock.errors import CallError, Conflict, Error

BATCH_KEYS = 1000
BATCH_BYTES = 256 << 10  # A longer line is written alone, because JSON could make its request too large.
COMPARED_KEYS = 100  # The existing values are held in memory.
MIN_TTL_SECONDS = 1.0
NAMED_KEYS = 10  # The error names this many of the keys that differ.


class Totals(msgspec.Struct):
    """The keys up to `line` of the file, by their result."""

    line: int = 0
    imported: int = 0
    identical: int = 0
    different: int = 0
    expired: int = 0
    not_exported: int = 0
    first_different: list[str] = msgspec.field(default_factory=list)

    def __str__(self) -> str:
        skipped = (
            (self.identical, "with the same value"),
            (self.different, "with a different value or TTL"),
            (self.expired, "expired"),
            (self.not_exported, "not exported"),
        )
        details = ", ".join(f"{count:,} {reason}" for count, reason in skipped if count)
        return f"Imported {plural(self.imported, 'key')}." + (details and f" Skipped {details}.")


def import_keys(
    file: Annotated[Path, typer.Argument(help="File from `oarlock export`, or - for stdin.", allow_dash=True)],
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the values of existing keys.")] = False,
    resume: Annotated[
        bool, typer.Option("--resume", help="Continue an interrupted import, by skipping the keys that it has written.")
    ] = False,
    output: OutputOption = Output.TEXT,
) -> None:
    """Write the keys from `oarlock export` into the cluster.

    A key with a TTL gets the time that is left, and expired keys are skipped. An existing key stays as it is. If it has
    a different value, or only one side has a TTL, the command fails after it has imported the other keys. An import is
    not atomic, but FILE is checked before anything is written. If the command fails after it has written keys, its exit
    status is 3.

    Examples:

      oarlock import app.jsonl

      oarlock import app.jsonl --resume

      gunzip < app.jsonl.gz | oarlock import - --overwrite
    """
    with ExitStack() as stack:
        name = "stdin" if str(file) == "-" else str(file)
        try:
            stream = stdin("the export") if name != str(file) else stack.enter_context(file.open("rb"))
        except OSError as error:
            raise CommandError(f"{file} cannot be read: {error.strerror}", reason="file_error") from None
        if name == str(file) and file.is_file():
            _check(stream, name)
        run = _Import(connect(endpoint, client_token), overwrite=overwrite, resume=resume)
        try:
            run.import_all(ExportReader(stream, name))
        except (CallError, Error) as error:
            raise run.failure(error) from None
        except KeyboardInterrupt:
            print_note(f"Interrupted. {run.progress()}")
            raise
    totals = run.totals
    if totals.different:
        message = (
            f"the cluster has a different value or TTL for {plural(totals.different, 'key')}, including"
            f" {', '.join(totals.first_different)}; to replace them, add --overwrite. {totals}"
        )
        raise CommandError(message, UNKNOWN if totals.imported else FAILED, reason="precondition_failed")
    counts = {name: getattr(totals, name) for name in ("imported", "identical", "expired", "not_exported")}
    print_change(str(totals), counts, output)


def _check(stream: BinaryIO, name: str) -> None:
    try:
        for _ in counted("checked keys", ExportReader(stream, name).entries()):
            pass
    except CommandError as error:
        raise CommandError(f"{error}. Nothing was imported.", reason=error.reason) from None
    stream.seek(0)


class _Import:
    def __init__(self, client: CommandClient, *, overwrite: bool, resume: bool) -> None:
        self.totals, self._client, self._overwrite = Totals(), client, overwrite
        self._reads_first = resume  # Where keys exist, as in a repeated import, a read is cheaper than a write.

    def import_all(self, reader: ExportReader) -> None:
        """Raises CallError and Error."""
        for batch, last_line in _batches(reader):
            self._import(batch)
            self.totals.line = last_line

    def failure(self, error: CallError | Error) -> CommandError:
        totals = self.totals
        is_unknown = error.unknown if isinstance(error, CallError) else error.outcome == "unknown"
        reason = error.reason if isinstance(error, CallError) else error.code
        if not totals.imported and not is_unknown:
            return CommandError(f"{str(error).rstrip('.')}. Nothing was imported.", reason=reason)
        return CommandError(f"{str(error).rstrip('.')}. {self.progress()}", UNKNOWN, reason=reason)

    def progress(self) -> str:
        return (
            f"{self.totals} The import is complete up to line {self.totals.line:,}, and up to {BATCH_KEYS:,} later keys"
            " may also have been written. To continue, add --resume."
        )

    def _import(self, batch: Sequence[Entry]) -> None:
        totals, now, writes = self.totals, datetime.now(UTC), list[tuple[Entry, float | None]]()
        for entry in batch:
            if entry.skipped:
                totals.not_exported += 1
            elif entry.expires_at is None:
                writes.append((entry, None))
            elif entry.expires_at > now:
                writes.append((entry, max(MIN_TTL_SECONDS, round((entry.expires_at - now).total_seconds(), 3))))
            else:
                totals.expired += 1
        count = len(writes)
        if self._reads_first:
            needed = {entry.key_bytes for entry in self._compare([entry for entry, _ in writes])}
            writes = [(entry, ttl) for entry, ttl in writes if entry.key_bytes in needed]
        existing = self._put_alone(*writes[0]) if len(writes) == 1 else self._put_together(writes) if writes else []
        for deleted in self._compare(existing):
            self._count_different(deleted)
        self._reads_first = len(writes) - len(existing) < count / 2

    def _put_alone(self, entry: Entry, ttl: float | None) -> list[Entry]:
        """Returns the entry if its key exists."""
        try:
            self._client.put(_key_text(entry), entry.value_bytes, ttl=ttl, if_revision=None if self._overwrite else 0)
        except Conflict:
            return [entry]
        except Error as error:
            raise _key_error(entry, error.message, error.code, is_unknown=error.outcome == "unknown") from None
        self.totals.imported += 1
        return []

    def _put_together(self, writes: Sequence[tuple[Entry, float | None]]) -> list[Entry]:
        """Returns the entries whose keys exist."""
        condition = {} if self._overwrite else {"if_revision": 0}
        results = self._client.write_batch([_operation(entry, ttl) | condition for entry, ttl in writes])
        errors = [
            (entry, result["error"]) for (entry, _), result in zip(writes, results, strict=True) if "error" in result
        ]
        self.totals.imported += len(writes) - len(errors)
        for entry, error in errors:
            if error["code"] != "precondition_failed":
                raise _key_error(entry, error["detail"], error["code"])
        return [entry for entry, _ in errors]

    def _compare(self, entries: Sequence[Entry]) -> list[Entry]:
        """Returns the entries that must be written, and counts the others."""
        needed = []
        for start in range(0, len(entries), COMPARED_KEYS):
            part = entries[start : start + COMPARED_KEYS]
            for entry, item in zip(part, self._client.get_many(map(_key_text, part)), strict=True):
                # An item does not show when it expires, so only a write can give it the entry's time.
                if item is None or (self._overwrite and (item.lease or not _matches(item, entry))):
                    needed.append(entry)
                elif _matches(item, entry):
                    self.totals.identical += 1
                else:
                    self._count_different(entry)
        return needed

    def _count_different(self, entry: Entry) -> None:
        self.totals.different += 1
        if self.totals.different <= NAMED_KEYS:
            self.totals.first_different.append(text_field(entry.key_bytes))


def _matches(item: Item, entry: Entry) -> bool:
    return item.value == entry.value_bytes and bool(item.lease) == (entry.expires_at is not None)


def _batches(reader: ExportReader) -> Iterator[tuple[list[Entry], int]]:
    """Yields each batch with the number of its last line."""
    batch: list[Entry] = []
    start = end = reader.offset
    last_line = 0
    for entry in counted("processed keys", reader.entries()):
        if batch and (len(batch) == BATCH_KEYS or reader.offset - start > BATCH_BYTES):
            yield batch, last_line
            batch, start = [], end
        batch.append(entry)
        last_line, end = reader.line, reader.offset
    yield batch, last_line


def _operation(entry: Entry, ttl: float | None) -> dict[str, Any]:
    operation: dict[str, Any] = {"put_b64": entry.key_b64} if entry.key is None else {"put": entry.key}
    operation |= {"value_b64": entry.value_b64} if entry.value is None else {"value": entry.value}
    return operation if ttl is None else operation | {"ttl_seconds": ttl}


def _key_text(entry: Entry) -> str:
    return entry.key_bytes.decode("utf-8", "surrogateescape")


def _key_error(entry: Entry, cause: str, code: str, *, is_unknown: bool = False) -> CommandError:
    return CommandError(
        f"the key {text_field(entry.key_bytes)} cannot be written: {cause}", reason=code, unknown=is_unknown
    )
