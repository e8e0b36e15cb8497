"""Detects a value that was given to a flag, as in `--yes false`, and an option whose value is missing.

A flag takes no value, so the parser would set the flag, and take `false` as an argument. That is a usage error, with
two exceptions for commands in which the word is likely to be data:

* The word is a required argument, as in `get --stale true` or `lock NAME --json true`, so it has no other meaning.
* The word is a value to store, as in `put KEY --create true`. The command then prints a warning.

Neither exception applies to a flag that replaces a confirmation.

Answers such as `no` and `0` are more often data than `true` and `false` are. They count as a flag's value only in a
command that takes a prefix or asks for confirmation.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from oarlock.cli.output import print_note

BOOLEANS = ("true", "false")
_CONFIRMATIONS = ("--yes", "--force")
_ANSWERS = (*BOOLEANS, "yes", "no", "y", "n", "on", "off", "1", "0")


class Line(NamedTuple):
    """The words after a command's name."""

    arguments: list[tuple[str, str]]  # Each is (flag, word). The flag is the one directly before the word, or empty.
    options: list[tuple[str, str]]  # Each is (name, value).


def read_line(
    ctx: Any, words: Sequence[str], flags: Collection[str], with_value: Collection[str], max_arguments: int | None
) -> Line:
    """Raises a usage error if an option would take another as its value. No option follows `max_arguments`."""
    line, flag, rest = Line([], []), "", list(words)
    while rest and len(line.arguments) != max_arguments:
        word = rest.pop(0)
        if word == "--":
            break
        if word == "-" or not word.startswith("-"):
            line.arguments.append((flag, word))
        name, value = split_option(word, flags)
        if name in with_value and value is None and rest:
            value = rest.pop(0)
            check_value(ctx, name, value, {*flags, *with_value})
        if name in with_value and value is not None:
            line.options.append((name, value))
        flag = word if word in flags else ""
    line.arguments.extend(("", word) for word in rest)
    return line


def split_option(word: str, flags: Collection[str] = ()) -> tuple[str, str | None]:
    """Returns the name and the attached value, as in `--limit=5` or `-n5`. It skips short flags, as in `-kn5`."""
    if word.startswith("--"):
        name, equals, value = word.partition("=")
        return name, value if equals else None
    while word[2:] and word[:2] in flags:
        word = f"-{word[2:]}"
    return word[:2], word[2:] or None


def check_value(ctx: Any, name: str, value: str, options: Collection[str]) -> None:
    """Raises a usage error if `value`, the word after the option `name`, is itself one of `options`."""
    if (following := value.partition("=")[0]) in options:
        form = f"{name}=VALUE" if name.startswith("--") else f"{name}VALUE"
        ctx.fail(
            f"{name} needs a value, but the option {following} follows it. If that is the value, use the form {form}"
        )


def check_flag_values(ctx: Any, line: Line, flags: Collection[str], declared: Sequence[Any]) -> None:
    """Raises a usage error. `declared` has the command's arguments."""
    given = line.arguments
    all_are_required = len(given) <= sum(argument.required for argument in declared)
    is_strict = any(flag in flags for flag in ("--prefix", *_CONFIRMATIONS))
    for position, (flag, word) in enumerate(given):
        if flag in _CONFIRMATIONS and word.lower() in _ANSWERS:
            ctx.fail(takes_no_value(flag, word))
        names_prefix = flag in ("--prefix", "-p") and len(given) == 1  # An example is `watch --prefix 1`.
        values = _ANSWERS if is_strict and not names_prefix else BOOLEANS
        if not flag or word.lower() not in values or all_are_required:
            continue
        if position >= len(declared) or declared[position].name != "value":
            ctx.fail(takes_no_value(flag, word))
        print_note(f"warning: {flag} takes no value, so {word!r} is the value to store. Put it before {flag}.")


def takes_no_value(flag: str, word: str) -> str:
    return f"{flag} takes no value: give the flag alone, or omit it. If {word!r} is an argument, put it before the flag"
