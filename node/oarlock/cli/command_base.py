"""Provides the base classes of the commands, which parse arguments and report errors as text or JSON.

If a word starts with a dash but cannot be an option, it is treated as an argument, as in `put KEY -1`. A word that
looks like an option is accepted as an argument only after `--`. Without this restriction, the typo in `put KEY --crate`
would write the value "--crate".
"""

from __future__ import annotations

import contextlib
import math
import re
import sys
from collections.abc import Iterator, Sequence
from typing import Any

import typer
from typer.core import TyperArgument, TyperCommand, TyperGroup

from oarlock.cli.output import USAGE, CommandError, Output, fail
from oarlock.cli.redaction import redacted_usage
from oarlock.errors import CallError

_NO_OPTION = re.compile(r"-[^-A-Za-z]|--[^A-Za-z]|-h.", re.DOTALL)
_GUARD = "\0"  # This prefix hides the dash from the parser. A real argument cannot contain a NUL.
_MAY_BE_INFINITE = ("timeout", "wait")


class RootGroup(TyperGroup):
    """The root of a command tree. It redacts tokens from every usage error."""

    def make_context(self, *args: Any, **kwargs: Any) -> Any:
        with _redact_errors(), _printing_help():
            return super().make_context(*args, **kwargs)

    def invoke(self, ctx: Any) -> Any:
        with _redact_errors():
            return super().invoke(ctx)


@contextlib.contextmanager
def _redact_errors() -> Iterator[None]:
    try:
        yield
    except typer.TyperException as e:
        e.message = redacted_usage(e.message)
        raise


@contextlib.contextmanager
def _printing_help() -> Iterator[None]:
    """Reports an error if the output of `--help` or `--version` cannot be written, for example to a full disk.

    These options print their output while the arguments are being parsed.
    """
    try:
        yield
    except BrokenPipeError:
        raise  # Typer exits silently.
    except OSError as e:
        sys.stdout = None  # Python would otherwise flush it again at exit.
        fail(CommandError(f"stdout cannot be written: {e.strerror}"))


class OutputCommand(TyperCommand):
    """The base class for commands that have an `output` option (`options.OutputOption`)."""

    def make_parser(self, ctx: Any) -> Any:
        parser: Any = super().make_parser(ctx)
        output = next(p for p in self.params if p.name == "output")
        parser.add_option(output, ["--json"], dest="output", action="store_const", const=Output.JSON.value)
        parse = parser.parse_args

        def guarded(args: list[str]) -> tuple[dict[str, Any], Any, Any]:
            values, rest, order = parse([_GUARD + a if _NO_OPTION.match(a) else a for a in args])
            return {name: _remove_guards(value) for name, value in values.items()}, _remove_guards(rest), order

        parser.parse_args = guarded
        return parser

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        try:
            with _printing_help():
                return super().parse_args(ctx, list(args))
        except typer.TyperException as e:
            if e.message.startswith("No such option") and any(isinstance(p, TyperArgument) for p in self.params):
                e.message += "; to pass it as a value, put -- before it"
            if _wants_json(args):
                e.message = redacted_usage(e.message)
                fail(CommandError(e.format_message(), USAGE), Output.JSON)
            raise

    def invoke(self, ctx: Any) -> Any:
        try:
            _check_numbers(ctx.params)
            return super().invoke(ctx)
        except CallError as e:
            fail(e, ctx.params["output"])


def _check_numbers(parameters: dict[str, Any]) -> None:
    """Raises CommandError for `nan` and `inf`. Python accepts them as numbers, but JSON cannot represent them.

    The parameters in `_MAY_BE_INFINITE` accept `inf`.
    """
    for name, value in parameters.items():
        if isinstance(value, float) and (math.isnan(value) or (math.isinf(value) and name not in _MAY_BE_INFINITE)):
            raise CommandError(f"the {name} must be a finite number of seconds, not {value}", USAGE)


def _remove_guards(value: Any) -> Any:
    if isinstance(value, str):
        return value.removeprefix(_GUARD)
    return [_remove_guards(item) for item in value] if isinstance(value, list) else value


def _wants_json(args: Sequence[str]) -> bool:
    """Guesses whether JSON output was requested, for arguments that could not be parsed."""
    return bool(re.search(r"(^|\n)(--json|(-o|--output)[\n=]?json)(\n|$)", "\n".join(args)))
