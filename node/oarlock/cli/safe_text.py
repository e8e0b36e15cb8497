"""Formats user data for output.

The output is unambiguous, so two different values never look the same. It contains no terminal control characters.
"""

import base64
import json
import re
import shlex
from collections.abc import Iterable, Sequence

from oarlock.base.stdio import printable

_BINARY = "base64:"
_BACKSLASH = re.compile(r"\\(?=(.))", re.DOTALL)
_UNSAFE_IN_JSON = re.compile("[\x7f-\x9f\u2028-\u202e\u2066-\u2069]")  # Controls, line separators, bidi overrides.


def escaped(text: str) -> str:
    r"""Returns the text on one line, with \n, \t, \r, \xNN, \uNNNN or \UNNNNNNNN for each unprintable character.

    A backslash is doubled only where it could be mistaken for the start of such an escape.
    """

    def doubled(match: re.Match[str]) -> str:
        return "\\\\" if match[1] in "\\ntrxuU" or not match[1].isprintable() else "\\"

    return printable(_BACKSLASH.sub(doubled, text))


def text_field(data: bytes) -> str:
    """Returns a key or a value as one field of a tab-separated line. Bytes that are not UTF-8 are shown in base64."""
    try:
        text = escaped(data.decode())
    except UnicodeDecodeError:
        return _BINARY + base64.b64encode(data).decode()
    return text.replace(":", r"\x3a", 1) if text.startswith(_BINARY) else text


def json_field(name: str, data: bytes) -> dict[str, str]:
    """Returns a key or a value as a JSON field, in the format of the HTTP API.

    The field is called `name` if the data is UTF-8. Otherwise, it is called `<name>_b64` and contains base64.
    """
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_b64": base64.b64encode(data).decode()}


def json_text(encoded: bytes) -> str:
    """Returns a member's JSON response as text that is safe to print on a terminal.

    JSON allows some control characters to appear unescaped. This function escapes them, which does not change the JSON
    value.
    """
    return _UNSAFE_IN_JSON.sub(lambda match: f"\\u{ord(match[0]):04x}", encoded.decode("utf-8", "surrogateescape"))


def number(value: float) -> str:
    """Formats a number at full precision, and omits the decimal point for a whole number."""
    return json.dumps(value).removesuffix(".0")


def plural(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def format_size(size_bytes: float) -> str:
    for unit, shift in (("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size_bytes >= 1 << shift:
            return f"{size_bytes / (1 << shift):.1f} {unit}"
    return f"{size_bytes:.0f} B"


def words(names: Iterable[str]) -> str:
    """Joins names with spaces. Adds shell quotes to a name that is empty or contains a space or a single quote."""
    return " ".join(shlex.quote(name) if not name or {" ", "'"} & set(name) else name for name in map(escaped, names))


def table(rows: Iterable[Sequence[object]]) -> str:
    """Returns the rows in aligned columns. A row is always one line, and no cell is shortened."""
    from rich.cells import cell_len  # Imported here because most commands print no table.

    cells = [[printable(str(cell)) for cell in row] for row in rows]
    widths = [max(map(cell_len, column)) for column in zip(*cells, strict=True)]
    padded = ([cell + " " * (width - cell_len(cell)) for cell, width in zip(row, widths, strict=True)] for row in cells)
    return "\n".join("  ".join(row).rstrip(" ") for row in padded)


# A token's name cannot contain parentheses, so these labels are unambiguous.
_UNNAMED_CALLERS = {
    "token": "(another token)",
    "anonymous": "(anonymous)",
    "lease_expiry": "(lease expiry)",
    "cluster": "(cluster)",
}


def caller_text(token_name: str, caller_type: str) -> str:
    return escaped(token_name) or _UNNAMED_CALLERS.get(caller_type, "(unknown)")
