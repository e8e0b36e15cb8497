"""Declares the options of `oarlock serve` on the dataclass fields that receive their values.

The command and its reference page derive from these declarations (`cli/serve/option_parameters.py`). This module does
not import Typer, because an embedded member uses the same dataclasses without a command line.
"""

from dataclasses import MISSING, Field, field, fields
from enum import IntEnum, auto
from typing import Any, NamedTuple


class Section(IntEnum):
    """The order of the options in `--help`."""

    FILES = auto()
    MACHINE = auto()
    ADDRESSES = auto()
    RAFT = auto()
    HISTORY = auto()
    REQUEST_SIZES = auto()
    CLIENT_FEATURES = auto()
    CONNECTIONS = auto()
    TLS = auto()
    COMPATIBILITY = auto()
    PROCESS = auto()


class Unit(IntEnum):
    """The unit of an option whose field is in seconds or bytes."""

    MILLISECONDS = auto()
    MIB = auto()

    def to_field(self, value: int) -> float:
        return value / 1000 if self is Unit.MILLISECONDS else value << 20

    def to_option(self, value: float) -> int:
        return round(1000 * value) if self is Unit.MILLISECONDS else int(value) >> 20


class Option(NamedTuple):
    flag: str
    section: Section
    help: str
    unit: Unit | None
    details: dict[str, Any]

    @property
    def name(self) -> str:
        return self.flag.removeprefix("--").replace("-", "_")

    @property
    def variable(self) -> str:
        """The environment variable that sets the option."""
        return f"OARLOCK_{self.name.upper()}"


def option(
    flag: str, section: Section, help: str, *, default: object = MISSING, unit: Unit | None = None, **details: Any
) -> Any:
    """Returns a dataclass field that the option `flag` sets. Without a default, the option is required.

    `default` is in the unit of the field. `details` are further arguments of `typer.Option`, such as `min` and `max`,
    which are in the unit of the option.
    """
    return field(default=default, metadata={"option": Option(flag, section, help, unit, details)})


def declared_options(cls: Any) -> list[tuple[Field[Any], Option]]:
    """Returns the fields of a dataclass that an option sets, each with its option."""
    return [(one, one.metadata["option"]) for one in fields(cls) if "option" in one.metadata]
