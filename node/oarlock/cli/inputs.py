"""Reads the input of the commands: arguments, files and standard input.

* An argument is treated as the exact bytes that the shell passed, regardless of the locale.
* Reading stops as soon as the input exceeds its size limit, so a huge file or an endless device is rejected
  immediately.
"""

import contextlib
import io
import ipaddress
import os
import sys
from pathlib import Path
from typing import BinaryIO

from oarlock.cli.output import USAGE, CommandError, print_note


def argument_bytes(argument: str) -> bytes:
    return os.fsencode(argument)


def argument_text(argument: str, description: str) -> str:
    """Returns an argument as text for a JSON body, which must be valid UTF-8. Raises CommandError."""
    try:
        return argument_bytes(argument).decode()
    except UnicodeDecodeError:
        raise CommandError(
            f"{description} must be UTF-8 text, and {argument_bytes(argument)!r} is not", USAGE
        ) from None


def ip_argument(argument: str, description: str) -> str:
    """Returns an IP address without brackets, or an empty string for an empty argument. Raises CommandError."""
    text = argument_text(argument, description).strip()
    try:
        return text and str(ipaddress.ip_address(text.removeprefix("[").removesuffix("]")))
    except ValueError:
        raise CommandError(
            f"{description} takes one IPv4 or IPv6 address without a port, not {text!r}", USAGE
        ) from None


def stdin(description: str) -> BinaryIO:
    """Returns standard input as a binary stream. Raises CommandError if it is closed or non-blocking.

    On a terminal, the function says what the command is waiting for.
    """
    if sys.stdin is None:
        raise CommandError("stdin is closed: redirect it, or name a file", reason="file_error")
    with contextlib.suppress(io.UnsupportedOperation):  # A stream in memory has no descriptor.
        if not os.get_blocking(sys.stdin.fileno()):  # A pause in the input would look like its end.
            raise CommandError("stdin is non-blocking: pipe it through `cat`, or name a file", reason="file_error")
    if stdin_is_terminal():
        print_note(f"Reading {description} from the terminal. Press Ctrl-D to finish, or Ctrl-C to cancel.")
    return sys.stdin.buffer


def stdin_is_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def read_body(file: Path | None, description: str, limit: int) -> bytes:
    """Returns the content of the file, or of stdin if `file` is None.

    Raises CommandError if the content cannot be read or is larger than `limit` bytes.
    """
    if file == Path():  # Both an empty argument and "." become this path.
        raise CommandError(f"the file name is empty or '.': name the file with {description}", reason="file_error")
    source = file or "stdin"
    try:
        if file is None:
            data = stdin(description).read(limit + 1)
        else:
            with file.open("rb") as stream:
                data = stream.read(limit + 1)
    except OSError as e:
        raise CommandError(f"{source} cannot be read: {e.strerror}", reason="file_error") from None
    if len(data) > limit:
        raise too_large(f"{description} in {source}", limit)
    return data


def too_large(description: str, limit: int) -> CommandError:
    """Returns the error for input that exceeds `limit` bytes.

    The error code is `request_too_large`, as in a member's response.
    """
    text = f"{description} is too large: the limit is {limit:,} bytes. Nothing was sent."
    return CommandError(text, problem={"code": "request_too_large", "status": 413, "retryable": False})
