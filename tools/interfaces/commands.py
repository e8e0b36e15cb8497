"""Describes the programs, with their commands, options, arguments and environment variables."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import Any, get_args

import typer
from tools.interfaces.items import Attributes, Item, present
from tools.interfaces.schemas import SchemaReader
from tools.versions import VERSION

from oarlock.cli.app import build_app
from oarlock_kubectl.app import app as kubectl_app
from oarlock_operator.settings import PREFIX, Settings

_TYPES = {bool: ["boolean"], int: ["integer"], float: ["number"]}  # Any other parameter takes text.
_VARIABLE = r"(?:OARLOCK|AWS)_[A-Z0-9_]*[A-Z0-9]"


def describe(root: Path) -> Iterator[Item]:
    for script in tomllib.loads((root / "pyproject.toml").read_text())["project"]["scripts"]:
        yield f"program {script}", {}
    items = [*describe_app("oarlock", build_app()), *describe_app("kubectl raft", kubectl_app), *_operator()]
    yield from items
    declared = {variable for _, attributes in items for variable in attributes.get("variables", ())}
    yield from ((f"variable {variable}", {}) for variable in declared | _documented_variables(root))


def describe_app(program: str, app: typer.Typer) -> Iterator[Item]:
    """Includes hidden commands and options, because they keep former names working."""
    return _command(f"command {program}", typer.main.get_command(app))


def _command(name: str, command: Any) -> Iterator[Item]:
    yield name, {}
    arguments = [parameter for parameter in command.params if parameter.param_type_name == "argument"]
    for position, argument in enumerate(arguments):
        yield f"{name} <{argument.name}>", _parameter(argument) | {"position": position}
    for option in command.params:
        if option not in arguments:
            attributes = _parameter(option) | {"flag": option.is_flag}
            first, *aliases = option.opts + option.secondary_opts
            yield f"{name} {first}", attributes
            optional = {key: value for key, value in attributes.items() if key != "required"}
            yield from ((f"{name} {alias}", optional) for alias in aliases)
    declared = {spelling for option in command.params for spelling in option.opts + option.secondary_opts}
    parser = command.make_parser(command.context_class(command))  # Only the parser knows shorthands such as `--json`.
    yield from ((f"{name} {spelling}", {}) for spelling in parser._long_opt.keys() - declared - {"--help"})
    for word, child in getattr(command, "commands", {}).items():
        yield from _command(f"{name} {word}", child)


def _parameter(parameter: Any) -> Attributes:
    kind, default = parameter.type_descriptor.annotation, parameter.default
    attributes = present(
        type=_TYPES.get((*get_args(kind), kind)[0]),
        enum=[_plain(choice) for choice in parameter.type_descriptor.choices or ()],
        minimum=parameter.min,
        maximum=parameter.max,
        required=parameter.required,
        repeatable=parameter.multiple or parameter.nargs == -1,
        variables=[parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar,
    )
    return attributes if default is None or callable(default) else attributes | {"default": _plain(default)}


def _plain(value: Any) -> Any:
    return value.value if isinstance(value, Enum) else str(value) if isinstance(value, Path) else value


def _operator() -> Iterator[Item]:
    name, schema = "command oarlock-operator", Settings.model_json_schema()
    yield name, {}
    usage = subprocess.check_output([sys.executable, "-m", "oarlock_operator", "--help"], text=True)
    yield from ((f"{name} {option}", {}) for option in re.findall(r"--[a-z-]+", usage))
    reader = SchemaReader(schema.get("$defs", {}))
    for key, setting in schema["properties"].items():
        if isinstance(setting.get("default"), str):
            setting["default"] = setting["default"].replace(VERSION, "VERSION")
        yield from reader.items(f"{name} {PREFIX}{key.upper()}", setting, required=key in schema.get("required", ()))


def _documented_variables(root: Path) -> set[str]:
    """Finds variables that belong to no option: those that the manual names, and the member's sources quote."""
    manual = "".join(page.read_text() for page in root.glob("docs/**/*.md") if page.parent.name != "development")
    sources = "".join(file.read_text() for file in root.glob("node/**/*.py"))
    return set(re.findall(_VARIABLE, manual)) & set(re.findall(f'"({_VARIABLE})"', sources))
