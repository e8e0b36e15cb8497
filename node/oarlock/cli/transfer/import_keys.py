"""Implements `oarlock import`, which writes the keys of an export in batches.

Without `--overwrite`, each write only creates its key, so repeating a part of an import changes nothing.
"""

import hashlib
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any, BinaryIO

import msgspec
import typer

from oarlock.cli.command_client import CommandClient
from oarlock.cli.connections import connect
from oarlock.cli.inputs import stdin
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock.cli.private_directory import private_directory
from oarlock.cli.progress import counted
from oarlock.cli.safe_text import text_field
from oarlock.cli.transfer.export_file import Entry, ExportReader
from oarlock.errors import CallError, Conflict, Error

BATCH_KEYS = 1000
BATCH_BYTES = 256 << 10  # A longer line is written alone, because JSON could make its request too large.
COMPARED_KEYS = 100  # The existing values are held in memory.
MIN_TTL_SECONDS = 1.0


class Totals(msgspec.Struct):
    """The keys up to `line` of the file, by their result."""

    line: int = 0
    imported: int = 0
    identical: int = 0
    different: int = 0
    expired: int = 0
    not_exported: int = 0
    first_different: str = ""

    def __str__(self) -> str:
        skipped = (
            (self.identical, "already have the same value"),
            (self.different, "have a different value"),
            (self.expired, "have expired"),
            (self.not_exported, "were not exported"),
        )
        details = ", ".join(f"{count:,} that {reason}" for count, reason in skipped if count)
        return f"Imported {self.imported:,} keys." + (details and f" Skipped {details}.")


def import_keys(
    file: Annotated[Path, typer.Argument(help="File from `oarlock export`, or - for stdin.", allow_dash=True)],
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the values of existing keys.")] = False,
    resume: Annotated[bool, typer.Option("--resume", help="Continue an interrupted import of FILE.")] = False,
    output: OutputOption = Output.TEXT,
) -> None:
    """Write the keys from `oarlock export` into the cluster.

    A key with a TTL gets the time that is left, and expired keys are skipped. An existing key with a different value
    stays as it is, and makes the command fail after it has imported the other keys. An import is not atomic, but FILE
    is checked before anything is written. If the command fails after it has written keys, its exit status is 3.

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
        is_file = name == str(file) and file.is_file()
        if resume and not is_file:
            raise CommandError("--resume needs a regular file; for a pipe, run the same import again", USAGE)
        if is_file:
            _check(stream, name)
        client = connect(endpoint, client_token)
        saved = _progress_file(client, file, overwrite=overwrite) if is_file else None
        run = _Import(client, _load(saved) if resume and saved else Totals(), saved, overwrite=overwrite)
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
            f"the cluster has a different value for {totals.different:,} of the keys, such as {totals.first_different};"
            f" to replace them, add --overwrite. {totals}"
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


def _progress_file(client: CommandClient, file: Path, *, overwrite: bool) -> Path | None:
    """Returns where to save the progress of this file in this cluster, or None if it cannot be saved."""
    status, cluster = file.stat(), client.read("/v1/permissions").headers.get("oarlock-cluster")
    identity = ascii((str(file.resolve()), status.st_size, status.st_mtime_ns, cluster, overwrite))
    try:
        return private_directory("import") / hashlib.sha256(identity.encode()).hexdigest()[:32]
    except CommandError as error:
        print_note(f"warning: --resume will start from the beginning, because {error}")
        return None


def _load(saved: Path) -> Totals:
    try:
        totals = msgspec.json.decode(saved.read_bytes(), type=Totals)
    except OSError, msgspec.DecodeError:
        print_note("No progress was saved for this file and cluster, so the import starts from the beginning.")
        return Totals()
    print_note(f"The import continues after line {totals.line:,}.")
    return totals


class _Import:
    def __init__(self, client: CommandClient, totals: Totals, saved: Path | None, *, overwrite: bool) -> None:
        self.totals, self._client, self._saved = totals, client, saved
        self._condition = {} if overwrite else {"if_revision": 0}
        self._reads_first = False  # Where keys exist, as in a repeated import, a read is cheaper than a failed write.

    def import_all(self, reader: ExportReader) -> None:
        """Raises CallError and Error."""
        for batch, last_line in _batches(reader, self.totals.line):
            self._import(batch)
            self.totals.line = last_line
            if self._saved is not None:
                with suppress(OSError):  # Without the file, a resumed import only takes longer.
                    self._saved.write_bytes(msgspec.json.encode(self.totals))
        if self._saved is not None:
            self._saved.unlink(missing_ok=True)

    def failure(self, error: CallError | Error) -> CommandError:
        totals = self.totals
        is_unknown = error.unknown if isinstance(error, CallError) else error.outcome == "unknown"
        reason = error.reason if isinstance(error, CallError) else error.code
        if not totals.imported and not is_unknown:
            return CommandError(f"{str(error).rstrip('.')}. Nothing was imported.", reason=reason)
        return CommandError(f"{str(error).rstrip('.')}. {self.progress()}", UNKNOWN, reason=reason)

    def progress(self) -> str:
        advice = "add --resume" if self._saved else "run the import again"
        return (
            f"{self.totals} The import is complete up to line {self.totals.line:,}, and may include the next"
            f" {BATCH_KEYS:,} keys; to continue, {advice}."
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
            missing = {entry.key_bytes for entry in self._compare([entry for entry, _ in writes])}
            writes = [(entry, ttl) for entry, ttl in writes if entry.key_bytes in missing]
        existing = self._put_alone(*writes[0]) if len(writes) == 1 else self._put_together(writes) if writes else []
        for deleted in self._compare(existing):
            self._count_different(deleted)
        self._reads_first = len(writes) - len(existing) < count / 2

    def _put_alone(self, entry: Entry, ttl: float | None) -> list[Entry]:
        """Returns the entry if its key exists."""
        try:
            self._client.put(
                _key_text(entry), entry.value_bytes, ttl=ttl, if_revision=self._condition.get("if_revision")
            )
        except Conflict:
            return [entry]
        except Error as error:
            raise _key_error(entry, error.message, error.code, is_unknown=error.outcome == "unknown") from None
        self.totals.imported += 1
        return []

    def _put_together(self, writes: Sequence[tuple[Entry, float | None]]) -> list[Entry]:
        """Returns the entries whose keys exist."""
        results = self._client.write_batch([_operation(entry, ttl) | self._condition for entry, ttl in writes])
        errors = [
            (entry, result["error"]) for (entry, _), result in zip(writes, results, strict=True) if "error" in result
        ]
        self.totals.imported += len(writes) - len(errors)
        for entry, error in errors:
            if error["code"] != "precondition_failed":
                raise _key_error(entry, error["detail"], error["code"])
        return [entry for entry, _ in errors]

    def _compare(self, entries: Sequence[Entry]) -> list[Entry]:
        """Counts the entries whose keys exist, and returns the others."""
        missing = []
        for start in range(0, len(entries), COMPARED_KEYS):
            part = entries[start : start + COMPARED_KEYS]
            for entry, item in zip(part, self._client.get_many(map(_key_text, part)), strict=True):
                if item is None:
                    missing.append(entry)
                elif item.value == entry.value_bytes:
                    self.totals.identical += 1
                else:
                    self._count_different(entry)
        return missing

    def _count_different(self, entry: Entry) -> None:
        self.totals.different += 1
        self.totals.first_different = self.totals.first_different or text_field(entry.key_bytes)


def _batches(reader: ExportReader, after_line: int) -> Iterator[tuple[list[Entry], int]]:
    """Yields the entries that follow a line, each batch with the number of its last line."""
    batch: list[Entry] = []
    start = end = reader.offset
    last_line = 0
    for entry in counted("processed keys", reader.entries()):
        if batch and (len(batch) == BATCH_KEYS or reader.offset - start > BATCH_BYTES):
            yield batch, last_line
            batch = []
        if reader.line > after_line:
            start = start if batch else end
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
