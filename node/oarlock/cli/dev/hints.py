"""Builds the example commands that `oarlock dev` prints.

The examples for a user's state machine are derived from its OpenAPI document. This module cannot always construct valid
arguments, for instance if a string must match a pattern. In that case, it builds no example for the affected state
machine command or query.
"""

import contextlib
import itertools
import json
import math
import shlex
import typing
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote, urlencode

import msgspec

if TYPE_CHECKING:
    from oarlock.typed import Machine

Schema = Mapping[str, Any]

COMMANDS, QUERIES = "/v1/commands/", "/v1/queries/"
EXAMPLES_PER_KIND = 3
MAX_LENGTH = 64  # The length limit for a sample string or list, which keeps an example readable.
# A date and time, or a time, has no format in its schema unless it requires a time zone. These texts are tried in turn.
TEXTS = ("ann", "2030-01-01T12:00:00", "12:00:00")
FORMATS = {
    "date": "2030-01-01",
    "date-time": "2030-01-01T12:00:00Z",
    "time": "12:00:00Z",
    "duration": "PT60S",
    "decimal": "1",
    "uuid": "123e4567-e89b-42d3-a456-426614174000",
}


class Example(NamedTuple):
    """A valid request. `target` is the path with its query string, and `body` is JSON, or None for a GET request."""

    target: str
    body: str | None


class _NoSample(Exception):
    """Raised if this module cannot construct an example value that satisfies a JSON schema."""


def store_hints(first: str, last: str) -> list[str]:
    """Returns examples for the key-value store. `first` and `last` are client URLs, which may be the same."""
    return [
        f"curl -X PUT {first}/v1/kv/greeting -d hello",
        f"curl -i {last}/v1/kv/greeting",
        f"curl '{first}/v1/kv?prefix='",
    ]


def machine_hints(first: str, last: str, examples: Iterable[Example]) -> list[str]:
    """Returns the examples as lines for a shell.

    The state machine's commands are sent to the client URL `first`, and its queries are sent to `last`.
    """
    hints = []
    for target, body in examples:
        url = (first if target.startswith(COMMANDS) else last) + target
        hints.append(shlex.join(["curl", url, *([] if body is None else ["-d", body] if body else ["-X", "POST"])]))
    return hints


def examples_of(machine: type[Machine], document: Schema) -> list[Example]:
    """Returns requests for the first few commands and queries of a class. `document` is its OpenAPI document."""
    selected: list[Example] = []
    for prefix, calls in ((COMMANDS, machine._commands), (QUERIES, machine._queries)):
        examples = (_example(prefix + call.name, call.function, document) for call in calls.values())
        selected += itertools.islice(filter(None, examples), EXAMPLES_PER_KIND)
    return selected


def _example(path: str, function: Callable[..., Any], document: Schema) -> Example | None:
    if (methods := document["paths"].get(path)) is None:
        return None
    models = document["components"]["schemas"]
    schema = methods["post"]["requestBody"]["content"]["application/json"]["schema"]
    schema = models[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema
    try:
        types = typing.get_type_hints(function, include_extras=True)
        required = schema.get("required", ())
        arguments = {name: _argument(schema["properties"][name], models, types.get(name, Any)) for name in required}
    except _NoSample, NameError:
        return None
    # A query string can contain only scalars, and some of its names are reserved for the options of a read.
    options = {parameter["name"] for parameter in methods["post"].get("parameters", ())}
    if "get" in methods and all(n not in options and isinstance(v, str | int | float) for n, v in arguments.items()):
        query = urlencode({name: v if isinstance(v, str) else json.dumps(v) for name, v in arguments.items()})
        return Example(f"{quote(path)}?{query}" if query else quote(path), None)
    return Example(quote(path), json.dumps(arguments) if arguments else "")


def _argument(schema: Schema, models: Schema, annotation: Any) -> Any:
    """Returns a JSON value that the parameter's type accepts.

    The value is checked against the type itself, because the type can have constraints that its schema does not show.
    """
    for text in TEXTS:
        value = _sample(schema, models, text)
        with contextlib.suppress(msgspec.ValidationError):
            msgspec.json.decode(json.dumps(value), type=annotation, dec_hook=_pydantic_model)
            return value
    raise _NoSample


def _pydantic_model(model: Any, value: Any) -> Any:
    if not hasattr(model, "model_validate_json"):
        raise _NoSample
    return model.model_validate_json(json.dumps(value))


def _sample(schema: Schema, models: Schema, text: str, enclosing: frozenset[str] = frozenset()) -> Any:
    """Returns a small JSON value that satisfies `schema`.

    `text` is the sample value for a string that has no `format`. `models` holds the definitions that `$ref` can point
    to. `enclosing` names the definitions that are being expanded, so that recursion can be detected.
    """
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        if name in enclosing or name not in models:
            raise _NoSample
        return _sample(models[name], models, text, enclosing | {name})
    if "const" in schema:
        return schema["const"]
    if choices := schema.get("enum") or schema.get("examples"):
        return choices[0]
    if options := schema.get("anyOf") or schema.get("oneOf"):
        for option in sorted(options, key=lambda option: option.get("type") == "null"):
            try:
                return _sample(option, models, text, enclosing)
            except _NoSample:
                continue
        raise _NoSample
    match schema.get("type", "string"):
        case "object":
            if schema.get("minProperties"):
                raise _NoSample
            return {
                name: _sample(schema["properties"][name], models, text, enclosing)
                for name in schema.get("required", ())
            }
        case "array":
            length, items = schema.get("minItems", 0), schema.get("prefixItems", [])
            if length > MAX_LENGTH or (length > 1 and schema.get("uniqueItems")):
                raise _NoSample
            items = [*items, *[schema.get("items") or {}] * length][:length]
            return [_sample(item, models, text, enclosing) for item in items]
        case "string":
            return _string(schema, text)
        case "integer" | "number":
            return _number(schema)
        case "boolean":
            return True
        case "null":
            return None
    raise _NoSample


def _string(schema: Schema, text: str) -> str:
    shortest, longest = schema.get("minLength", 0), schema.get("maxLength", MAX_LENGTH)
    if "pattern" in schema or shortest > MAX_LENGTH:
        raise _NoSample
    if "format" in schema:
        if schema["format"] not in FORMATS:
            raise _NoSample
        return FORMATS[schema["format"]]
    if "contentEncoding" in schema:
        if "minLength" in schema or "maxLength" in schema:  # The limits of the decoded length are not known exactly.
            raise _NoSample
        return "YW5u"
    return text.ljust(shortest, "n")[:longest]


def _number(schema: Schema) -> float:
    low, above = schema.get("minimum", -math.inf), schema.get("exclusiveMinimum", -math.inf)
    high, below = schema.get("maximum", math.inf), schema.get("exclusiveMaximum", math.inf)
    step = schema.get("multipleOf", 1)
    limits = [limit for limit in (max(low, above), min(high, below)) if math.isfinite(limit)]
    candidates: list[float] = [step, *((int(limit // step) + shift) * step for limit in limits for shift in (0, 1, -1))]
    if schema["type"] == "number" and "multipleOf" not in schema and limits:
        candidates.append(sum(limits) / len(limits))
    for value in candidates:
        if low <= value <= high and above < value < below:
            return value
    raise _NoSample
