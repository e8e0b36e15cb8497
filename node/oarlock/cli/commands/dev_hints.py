"""Builds the example commands that `oarlock dev` prints."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable
from typing import TYPE_CHECKING
from urllib.parse import urlencode

import msgspec

if TYPE_CHECKING:
    from oarlock.typed import Machine
    from oarlock.typed.definition import Call

SAMPLES = {"string": "ann", "integer": 1, "number": 1.0, "boolean": True, "array": [], "object": {}}


def store_hints(first: str, last: str) -> list[str]:
    """Returns examples for the key-value store. `first` and `last` are client URLs, which may be the same."""
    return [
        f"curl -X PUT {first}/v1/kv/greeting -d hello",
        f"curl -i {last}/v1/kv/greeting",
        f"curl '{first}/v1/kv?prefix='",
    ]


def machine_hints(first: str, last: str, machine: type[Machine]) -> list[str]:
    commands = [f"curl {first}/v1/commands/{call.name}{_body(call)}" for call in _some(machine._commands.values())]
    return commands + [f"curl {shlex.quote(_asked(last, call))}" for call in _some(machine._queries.values())]


def _some(calls: Iterable[Call]) -> list[Call]:
    return list(calls)[:3]


def _body(call: Call) -> str:
    arguments = _arguments(call)
    return f" -d {shlex.quote(json.dumps(arguments))}" if arguments else " -X POST"


def _asked(url: str, call: Call) -> str:
    arguments = _arguments(call)
    return f"{url}/v1/queries/{call.name}{'?' if arguments else ''}{urlencode(arguments)}"


def _arguments(call: Call) -> dict[str, object]:
    """Returns a sample value for each required argument."""
    (schema,), components = msgspec.json.schema_components([call.arguments])
    schema = components.get(call.arguments.__name__, schema)
    kinds = schema.get("properties", {})
    return {name: SAMPLES.get(kinds[name].get("type", "")) for name in schema.get("required", [])}
