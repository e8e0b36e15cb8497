"""Prints results to stdout and all other messages to stderr, with terminal control characters escaped.

The exit code is 0 for success and 2 for a usage error. It is 1 if the request failed and was certainly not applied, and
3 if the outcome is unknown. It is 4 if a transaction's comparison was false, and its `else` branch changed keys.
"""

import errno
import json
import os
import select
import sys
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, NoReturn

import typer

from oarlock.base.stdio import printable
from oarlock.cli.redaction import redacted
from oarlock.errors import CallError

FAILED = 1
USAGE = 2
UNKNOWN = 3
ELSE_APPLIED = 4


class Output(StrEnum):
    TEXT = "text"
    JSON = "json"


class CommandError(CallError):
    """Terminates the command with a message on stderr and the exit code `code`.

    Set `unknown` if the request may have been applied. It is set automatically if the exit code is UNKNOWN.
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
    """Returns the error as one line of JSON, in the format of a member's error responses."""
    outcome = "unknown" if error.unknown else "not_applied"
    body = {"code": error.reason, **error.problem, "outcome": outcome, "detail": str(error)}
    return json.dumps({name: redacted(value) if isinstance(value, str) else value for name, value in body.items()})


def print_note(text: str) -> None:
    """Prints a progress message or a warning to stderr, on one line."""
    _to_stderr(printable(redacted(text)))


def _to_stderr(line: str) -> None:
    """Writes a line to stderr. If stderr is closed or full, the line is dropped and the command is not affected."""
    if sys.stderr is None:
        return
    try:
        typer.echo(line, err=True)
    except OSError:
        sys.stderr = None  # Python would otherwise flush stderr again at exit, and change the exit code to 120.


def stdout_is_terminal() -> bool:
    return sys.stdout is not None and sys.stdout.isatty()


def print_result(result: str | bytes, *, changed: bool = False) -> None:
    """Prints a result to stdout. Raises CommandError.

    Set `changed` if the result describes a change that was applied. If printing then fails, the error states that the
    change was applied.
    """
    data = result if isinstance(result, bytes) else result.encode("utf-8", "surrogateescape") + b"\n"
    try:
        _to_stdout(data)
    except OSError as e:
        if e.errno == errno.EPIPE and not changed:
            raise  # As in `oarlock list | head`, the reader needs no more output, so the command exits silently.
        applied_note = "the change was applied, but " if changed else ""
        raise CommandError(
            f"{applied_note}the result cannot be written to stdout: {e.strerror}", UNKNOWN if changed else FAILED
        ) from None


def _to_stdout(data: bytes) -> None:
    """Writes all of the data, even if another process has made the descriptor non-blocking. Raises OSError."""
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
    """Prints the result of an applied change: `data` in JSON mode, and `text` otherwise. Empty text is skipped."""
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
