"""What the commands print: results to stdout, everything else to stderr, nothing that could drive a terminal.

Exit codes: 0 done; 1 refused or failed, and certainly not applied; 2 wrong usage; 3 the outcome is unknown.
"""

from __future__ import annotations

import errno
import json
import os
import select
import sys
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, NoReturn

import typer

from oarlock.cli.redaction import redacted
from oarlock.errors import CallError
from oarlock.stdio import printable

FAILED = 1
USAGE = 2
UNKNOWN = 3


class Output(StrEnum):
    TEXT = "text"
    JSON = "json"


class CommandError(CallError):
    """Ends the command with a message on stderr and the exit code `code`.

    `unknown` marks the outcome as unknown for an error whose exit code is not UNKNOWN.
    """

    def __init__(
        self,
        message: str,
        code: int = FAILED,
        *,
        reason: str = "",
        problem: Mapping[str, Any] | None = None,
        unknown: bool = False,
    ) -> None:
        reason = reason or ("usage" if code == USAGE else "failed")
        super().__init__(message, reason=reason, problem=problem, unknown=unknown or code == UNKNOWN)
        self.code = code


def exit_code(error: CallError) -> int:
    if isinstance(error, CommandError):
        return error.code
    return UNKNOWN if error.unknown else USAGE if error.reason == "usage" else FAILED


def error_json(error: CallError) -> str:
    """Returns the error on one line, in the form of a member's problems."""
    outcome = "unknown" if error.unknown else "not_applied"
    body = {"code": error.reason, **error.problem, "outcome": outcome, "detail": str(error)}
    return json.dumps({name: redacted(one) if isinstance(one, str) else one for name, one in body.items()})


def print_note(text: str) -> None:
    """Prints progress or a remark on stderr, as one line."""
    _to_stderr(printable(redacted(text)))


def _to_stderr(line: str) -> None:
    """A closed or full stderr loses the line. It neither interrupts the command nor changes its exit code."""
    if sys.stderr is None:
        return
    try:
        typer.echo(line, err=True)
    except OSError:
        sys.stderr = None  # Python would otherwise flush it again at exit, and exit with 120.


def stdout_is_terminal() -> bool:
    return sys.stdout is not None and sys.stdout.isatty()


def print_result(result: str | bytes, *, changed: bool = False) -> None:
    """A result, on stdout. `changed`: it tells of a change that is done, so that a failure here is none of the change.

    Raises CommandError.
    """
    data = result if isinstance(result, bytes) else result.encode("utf-8", "surrogateescape") + b"\n"
    try:
        _to_stdout(data)
    except OSError as e:
        if e.errno == errno.EPIPE and not changed:
            raise  # `oarlock list | head`: the reader has enough, and the command ends without a word
        done = "the change is done, but " if changed else ""
        raise CommandError(f"{done}stdout takes no result: {e.strerror}", UNKNOWN if changed else FAILED) from None


def _to_stdout(data: bytes) -> None:
    """Writes all of the data, also to a descriptor that another process has made non-blocking. Raises OSError."""
    if sys.stdout is None:
        raise OSError(errno.EBADF, "it is closed")
    sys.stdout.flush()
    raw = getattr(sys.stdout.buffer, "raw", sys.stdout.buffer)
    rest = memoryview(data)
    while rest:
        written = raw.write(rest)
        if written is None:
            select.select((), (raw,), ())
        rest = rest[written or 0 :]
    raw.flush()


def print_change(text: str, data: Mapping[str, Any], output: Output) -> None:
    """What a change that is done has made; as text, there may be nothing to say."""
    if output is Output.JSON:
        print_result(json.dumps(data), changed=True)
    elif text:
        print_result(printable(text), changed=True)


def fail(error: CallError, output: Output = Output.TEXT) -> NoReturn:
    if output is Output.JSON:
        _to_stderr(error_json(error))
    else:
        label = "error:" if os.environ.get("NO_COLOR") else typer.style("error:", fg="red", bold=True)
        _to_stderr(f"{label} {printable(redacted(str(error)))}")
    raise typer.Exit(exit_code(error))
