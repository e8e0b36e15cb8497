"""Gives the options and arguments of all commands the same forms of values, and the same appearance in the help.

A command declares its parameters with Typer, and `command_base` passes each of them to `adopt`. The conventions below
therefore hold for every command, without further declarations:

* A parameter is a duration if it is a float, or if it is an integer whose name ends in `seconds` or `_ms`. It accepts a
  number, which is in milliseconds for `_ms` and otherwise in seconds, or a text with units such as `1h30m`.
* A connection option gets the value that was given before the command's name. Two different values are an error.
* The help shows no value after a flag. After any other option, it shows a word such as `URL`, `FILE` or `N`.
"""

import math
import re
from enum import Enum
from pathlib import Path
from typing import Any

import typer
from typer.core import TyperArgument, TyperOption

from oarlock.base.times import duration_seconds, format_duration

DURATION = "DURATION"

_BOUND = re.compile(r"[0-9.]+(?=<=x)|(?<=x[<>]=)[0-9.]+")
_INTEGER = re.compile(r"-?[0-9]{1,20}")
_MAY_BE_INFINITE = ("timeout", "wait")
# For these parameters, a smaller number needs a unit. A user who types `--keep 30` probably means days, and would lose
# all but the last 30 seconds.
_SMALLEST_WITHOUT_UNIT = {"keep": 3600}
_PLACEHOLDERS = {  # Any other option that takes text shows the last word of its name.
    **dict.fromkeys(("--endpoint", "--peer", "--peers", "--archive"), "URL"),
    **dict.fromkeys(("--listen", "--listen-client", "--listen-peer", "--listen-ops"), "HOST:PORT"),
    **dict.fromkeys(("--read", "--write", "--lock"), "PREFIX"),
    **dict.fromkeys(("--call", "--of", "--claim", "--schedule", "--credentials", "--identity"), "NAME"),
    **dict.fromkeys(("--since", "--until"), "TIME"),
    **dict.fromkeys(("--lease", "--gone"), "ID"),
    **dict.fromkeys(("--from", "--kubeconfig"), "FILE"),
    "--encrypt-to": "KEY",
    "--machine": "MODULE:CLASS",
    "--overrides": "JSON",
}


class _Parameter:
    """The behavior that options and arguments share."""

    def process_value(self: Any, ctx: Any, value: Any) -> Any:
        """Converts a value. Typer does that with pydantic, whose import is too slow for the commonest values."""
        if not self.expose_value and self.callback is None:  # See `leading_option`. The command converts the value.
            return value
        if ctx.resilient_parsing:  # A completion needs no values.
            return value
        kind = self.type_descriptor.annotation
        if value is not None and is_duration(self):
            value = _duration(self, str(value))
        elif isinstance(kind, type) and issubclass(kind, Enum) and value in list(kind):
            value = kind(value)
        elif kind is int and _is_plain_integer(self, str(value)):
            value = int(value)
        elif self.value_is_missing(value):
            if self.required or ((self.multiple or self.nargs == -1) and self.default != []):
                return super().process_value(ctx, value)  # type: ignore[misc]
        elif kind not in (str, list[str]):
            return super().process_value(ctx, value)  # type: ignore[misc]
        return value if self.callback is None else self.callback(ctx, self, value)


class _Option(_Parameter, TyperOption):
    def consume_value(self, ctx: Any, opts: Any) -> Any:
        if (name := self.opts[0]) in ctx.find_root().command.connection_options:
            given, value = given_connection_options(ctx), opts.get(self.name)
            if value is not None and given.setdefault(name, value) != value and not ctx.resilient_parsing:
                ctx.fail(f"{name} is given before and after the command's name, with different values: give it once")
            opts = {self.name: given.get(name)}
        return super().consume_value(ctx, opts)

    def display_type_rich(self, ctx: Any) -> str:
        return self.metavar or _placeholder(self)

    def get_help_record(self, ctx: Any) -> tuple[str, str] | None:
        """Shows the range of a duration with units."""
        record = super().get_help_record(ctx)
        if record is None or not is_duration(self):
            return record
        unit_seconds = _unit(self)[1]
        return record[0], _BOUND.sub(lambda bound: format_duration(float(bound[0]) * unit_seconds), record[1])


class _Argument(_Parameter, TyperArgument):
    def display_type_rich(self, ctx: Any) -> str:
        return ""


def adopt(parameter: Any) -> Any:
    """Returns a copy that follows the conventions. Typer has no setting for the class of the parameters it creates."""
    adopted: Any = object.__new__(_Option if isinstance(parameter, TyperOption) else _Argument)
    vars(adopted).update(vars(parameter))
    if isinstance(parameter.default, float):
        adopted.default = format_duration(parameter.default)
    return adopted


def given_connection_options(ctx: Any) -> dict[str, Any]:
    """Returns the connection options that have been parsed so far, by their long names."""
    given: dict[str, Any] = ctx.meta.setdefault("oarlock.connection_options", {})
    return given


def is_duration(parameter: Any) -> bool:
    kind = parameter.type_descriptor.annotation
    return kind is float or (kind is int and parameter.name.endswith(("seconds", "_ms")))


def _is_plain_integer(parameter: Any, text: str) -> bool:
    """Returns True for digits within the parameter's range. Typer converts or rejects any other text."""
    lowest = -math.inf if parameter.min is None else parameter.min
    highest = math.inf if parameter.max is None else parameter.max
    return bool(_INTEGER.fullmatch(text)) and lowest <= int(text) <= highest


def _unit(parameter: Any) -> tuple[str, float]:
    return ("milliseconds", 0.001) if parameter.name.endswith("_ms") else ("seconds", 1.0)


def _duration(parameter: Any, text: str) -> float:
    """Returns the duration in the parameter's own unit. Raises BadParameter."""
    unit, unit_seconds = _unit(parameter)
    try:
        amount = float(text)
    except ValueError:
        try:
            amount = round(duration_seconds(text) / unit_seconds, 6)
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None
    else:
        if 0 < amount < _SMALLEST_WITHOUT_UNIT.get(parameter.name, 0):
            raise typer.BadParameter(f"add a unit, as in {amount:g}d for days or {amount:g}s for seconds")
    if math.isnan(amount) or (math.isinf(amount) and parameter.name not in _MAY_BE_INFINITE):
        raise typer.BadParameter(f"the duration must be finite, not {text!r}")
    if parameter.min is not None and amount < parameter.min:
        raise typer.BadParameter(f"the duration must be at least {format_duration(parameter.min * unit_seconds)}")
    if parameter.max is not None and amount > parameter.max:
        raise typer.BadParameter(f"the duration must be at most {format_duration(parameter.max * unit_seconds)}")
    if parameter.type_descriptor.annotation is float:
        return amount
    if not amount.is_integer():
        raise typer.BadParameter(f"the duration must be a whole number of {unit}")
    return int(amount)


def _placeholder(option: TyperOption) -> str:
    described, name = option.type_descriptor, max(option.opts, key=len)
    if is_duration(option):
        return DURATION
    if described.choices:
        return "|".join(choice.value for choice in described.choices)
    if described.annotation in (int, list[int]):
        return "N"
    if described.annotation in (Path, list[Path]):
        return "DIR" if name.endswith("-dir") else "FILE"
    return _PLACEHOLDERS.get(name) or name.rpartition("-")[2].upper()
