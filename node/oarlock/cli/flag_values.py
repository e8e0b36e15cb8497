"""Detects a value that was given to a flag, as in `--yes false`.

A flag takes no value, so the parser would set the flag, and take `false` as an argument. That is a usage error, with
two exceptions for commands in which the word is likely to be data:

* The word is a required argument, as in `get --stale true` or `lock NAME --json true`, so it has no other meaning.
* The word is a value to store, as in `put KEY --create true`. The command then prints a warning.

Neither exception applies to a flag that replaces a confirmation.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from oarlock.cli.output import print_note

BOOLEANS = ("true", "false")
_CONFIRMATIONS = ("--yes", "--force")
_ANSWERS = (*BOOLEANS, "yes", "no", "y", "n", "on", "off", "1", "0")


def check_flag_values(
    ctx: Any,
    words: Sequence[str],
    flags: Collection[str],
    with_value: Collection[str],
    declared: Sequence[Any],
    *,
    wraps_command: bool,
) -> None:
    """Raises a usage error. `with_value` names the options that take a value, and `declared` has the arguments."""
    given = list(_arguments(words, flags, with_value))
    all_are_required = len(given) <= sum(argument.required for argument in declared)
    for position, (flag, word) in enumerate(given[: len(declared)] if wraps_command else given):
        if flag in _CONFIRMATIONS and word.lower() in _ANSWERS:
            ctx.fail(takes_no_value(flag, word))
        if not flag or word.lower() not in BOOLEANS or all_are_required:
            continue
        if position >= len(declared) or declared[position].name != "value":
            ctx.fail(takes_no_value(flag, word))
        print_note(f"warning: {flag} takes no value, so {word!r} is the value to store. Put it before {flag}.")


def takes_no_value(flag: str, word: str) -> str:
    return f"{flag} takes no value: give the flag alone, or omit it. If {word!r} is an argument, put it before the flag"


def _arguments(words: Sequence[str], flags: Collection[str], with_value: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yields (flag, word) for each argument. The flag is the one directly before the word, or an empty string."""
    flag, remaining = "", iter(words)
    for word in remaining:
        if word == "--":
            yield from (("", argument) for argument in remaining)
        elif word == "-" or not word.startswith("-"):
            yield flag, word
        elif word in with_value or (word[:2] in flags and f"-{word[-1]}" in with_value):  # The latter is `-kn 5`.
            next(remaining, None)
        flag = word if word in flags else ""
