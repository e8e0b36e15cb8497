"""Defines and reads the file of an export, which has one JSON object on each line.

    {"oarlock_export": 1, "prefix": "app/", "cluster": "...", "revision": 42}
    {"key": "app/a", "value": "text"}
    {"key_b64": "YXBwL/8=", "value_b64": "/w==", "expires_at": "2027-01-31T14:05:00Z"}
    {"key": "app/lock/1f", "skipped": "lease"}
    {"count": 3}

The last line counts the keys, so that a truncated file is detected. Skipped keys have a line too, so that the totals of
a resumed export are complete. No error message quotes a value.
"""

import codecs
from collections.abc import Iterator
from datetime import datetime
from functools import partial
from typing import Annotated, BinaryIO, Final, Literal

import msgspec
from msgspec import Meta, Struct

from oarlock.cli.output import CommandError
from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES, KEY_BYTES

MAX_LINE_BYTES: Final = 7 * CEILING_REQUEST_BYTES  # JSON needs up to six bytes for each byte of a value.


class Header(Struct, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    oarlock_export: Literal[1]
    prefix: str | None = None
    prefix_b64: bytes | None = None
    cluster: str
    revision: int


class Entry(Struct, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    key: str | None = None
    key_b64: bytes | None = None
    value: str | None = None
    value_b64: bytes | None = None
    expires_at: Annotated[datetime, Meta(tz=True)] | None = None
    skipped: Literal["lease", "expired"] | None = None

    @property
    def key_bytes(self) -> bytes:
        return self.key_b64 or (self.key or "").encode()

    @property
    def value_bytes(self) -> bytes:
        return self.value_b64 or (self.value or "").encode()


class Trailer(Struct, forbid_unknown_fields=True):
    count: int


class Truncated(CommandError):
    """The file ends before its trailer. Its complete lines have `intact_bytes`."""

    intact_bytes = 0


_decode_entry = msgspec.json.Decoder(Entry).decode


class ExportReader:
    """Reads an export in constant memory. Every method raises CommandError, which names the line."""

    def __init__(self, stream: BinaryIO, name: str) -> None:
        self.line = self.offset = 0  # the number and the end of the latest line
        self._name, self._lines = name, self._nonblank_lines(stream)
        first = next(self._lines, b"").removeprefix(codecs.BOM_UTF8).strip() or next(self._lines, b"")
        if not first:
            raise CommandError(f"{name} is empty", reason="invalid_file")
        if b"\0" in first:
            raise self._malformed("it is not UTF-8 text; if the file is compressed or in UTF-16, convert it first")
        try:
            self.header = msgspec.json.decode(first, type=Header)
        except ValueError as error:
            raise self._malformed(f"it is not the first line that `oarlock export` writes ({error})") from None

    def entries(self) -> Iterator[Entry]:
        """Yields the keys, and checks the trailer. Raises Truncated if there is none."""
        count, intact_bytes = 0, self.offset
        for line in self._lines:
            try:
                entry = _decode_entry(line)
            except ValueError as error:
                if (trailer := _trailer(line)) is not None:
                    return self._check_end(trailer, count)
                if line.endswith(b"\n"):
                    raise self._malformed(_syntax_error(line) or str(error)) from None
                break
            if not line.endswith(b"\n"):
                break
            if not (entry.key or entry.key_b64) or (entry.key is not None and entry.key_b64 is not None):
                raise self._malformed("it needs either `key` or `key_b64`, which must not be empty")
            if len(entry.key_bytes) > KEY_BYTES:
                raise self._malformed(f"its key is longer than {KEY_BYTES:,} bytes")
            if (entry.value is None) + (entry.value_b64 is None) + (entry.skipped is None) != 2:
                raise self._malformed("it needs exactly one of `value`, `value_b64` and `skipped`")
            yield entry
            count, intact_bytes = count + 1, self.offset
        truncated = Truncated(
            f"{self._name} is truncated at line {self.line}: the last line, which counts the keys, is missing; if the"
            " export was interrupted, complete it with `oarlock export --resume`",
            reason="invalid_file",
        )
        truncated.intact_bytes = intact_bytes
        raise truncated

    def _check_end(self, trailer: Trailer, count: int) -> None:
        if trailer.count != count:
            raise self._malformed(
                f"it counts {trailer.count} keys, but the file has {count}; if you have added or removed keys on"
                " purpose, correct the count"
            )
        if next(self._lines, None) is not None:
            raise self._malformed("it follows the end of the export; import each export separately")

    def _nonblank_lines(self, stream: BinaryIO) -> Iterator[bytes]:
        try:
            for line in iter(partial(stream.readline, MAX_LINE_BYTES), b""):
                self.line, self.offset = self.line + 1, self.offset + len(line)
                if len(line) == MAX_LINE_BYTES:
                    raise self._malformed(f"it is longer than {MAX_LINE_BYTES:,} bytes")
                if not line.isspace():
                    yield line
        except OSError as error:
            raise CommandError(f"{self._name} cannot be read: {error.strerror}", reason="file_error") from None

    def _malformed(self, cause: str) -> CommandError:
        return CommandError(f"line {self.line} of {self._name} is invalid: {cause}", reason="invalid_file")


def header_of(prefix: bytes, cluster: str, revision: int) -> Header:
    try:
        return Header(oarlock_export=1, prefix=prefix.decode(), cluster=cluster, revision=revision)
    except UnicodeDecodeError:
        return Header(oarlock_export=1, prefix_b64=prefix, cluster=cluster, revision=revision)


def _syntax_error(line: bytes) -> str:
    """A typed decoder stops at the first unexpected field, which can hide that the line is not JSON at all."""
    try:
        msgspec.json.decode(line, type=msgspec.Raw)
    except ValueError as error:
        return str(error)
    return ""


def _trailer(line: bytes) -> Trailer | None:
    try:
        return msgspec.json.decode(line, type=Trailer)
    except ValueError:
        return None
