"""Turns the options that are declared on dataclass fields into the parameters of a Typer command, and back."""

import inspect
from collections.abc import Callable, Iterator, Mapping
from dataclasses import MISSING
from typing import Any, get_type_hints

import typer

from oarlock.runtime.options import Section, declared_options

Command = Callable[..., None]


def with_options(*groups: type) -> Callable[[Command], Command]:
    """Gives a command the options of some dataclasses. The command receives their values as keyword arguments.

    Within a section, the options are in the order of `groups` and of their fields.
    """

    def decorate(command: Command) -> Command:
        ordered = sorted((pair for group in groups for pair in _parameters(group)), key=lambda pair: pair[0])
        command.__signature__ = inspect.Signature([parameter for _, parameter in ordered])  # type: ignore[attr-defined]
        return command

    return decorate


def from_options[T](group: Callable[..., T], values: Mapping[str, Any], **other_fields: Any) -> T:
    """Creates a dataclass from the values that a command received, and from the fields that no option sets."""
    converted = {}
    for field, option in declared_options(group):
        value = values[option.name]
        converted[field.name] = option.unit.to_field(value) if option.unit and value is not None else value
    return group(**converted, **other_fields)


def _parameters(group: type) -> Iterator[tuple[Section, inspect.Parameter]]:
    types = get_type_hints(group)
    for field, option in declared_options(group):
        kind, default = types[field.name], ... if field.default is MISSING else field.default
        if option.unit and default is not None:
            kind, default = int, option.unit.to_option(field.default)  # type: ignore[arg-type]
        flags = f"{option.flag}/--no-{option.flag[2:]}" if default is True else option.flag
        declaration = typer.Option(default, flags, envvar=option.variable, help=option.help, **option.details)
        parameter = inspect.Parameter(option.name, inspect.Parameter.KEYWORD_ONLY, default=declaration, annotation=kind)
        yield option.section, parameter
