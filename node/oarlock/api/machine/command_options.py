"""Parses the query parameters of `POST /v1/commands/NAME`, which control waiting after a command raises `NotYet`."""

from typing import NamedTuple
from urllib.parse import parse_qsl

from oarlock.api.http.errors import bad_request
from oarlock.api.routing.route import query_parameter
from oarlock.service.machines.calls import MAX_WAIT_SECONDS

COMMAND_OPTIONS = (
    query_parameter(
        "wait_seconds",
        {"type": "number", "minimum": 0, "maximum": MAX_WAIT_SECONDS},
        "How long to wait while the command raises `NotYet`. After this time, the response is 409 `not_yet`.",
    ),
    query_parameter(
        "wait_order",
        {"type": "integer", "minimum": 0},
        "Pass the `wait_order` from an earlier `not_yet` response to keep your position among the waiting commands.",
    ),
    query_parameter(
        "last_attempt",
        {"type": "boolean"},
        "Set this on your last attempt of the command. Even a `not_yet` result is then stored under the idempotency"
        " key. If an earlier attempt was delayed and arrives afterward, it gets this result and cannot take effect.",
    ),
)

_NAMES = tuple(parameter.name for parameter in COMMAND_OPTIONS)
_ORDER_DIGITS = 18


class CommandOptions(NamedTuple):
    wait_seconds: float = 0.0
    wait_order: int = 0
    last_attempt: bool = False


def command_options(query: bytes) -> CommandOptions:
    """Parses the query string. Raises ApiError with status 400 if a parameter is unknown, repeated or invalid."""
    pairs = parse_qsl(query.decode("ascii", "replace"), keep_blank_values=True)
    parameters = dict(pairs)
    if unknown := [name for name in parameters if name not in _NAMES]:
        raise bad_request(
            f"unknown query parameter {unknown[0][:64]!r}; the only query parameters of a command are"
            f" {', '.join(_NAMES)}; send the arguments as JSON in the body"
        )
    if len(parameters) < len(pairs):
        raise bad_request("a query parameter is given twice")
    try:
        seconds = float(parameters.get("wait_seconds", 0))
    except ValueError:
        seconds = -1.0
    if not 0 <= seconds <= MAX_WAIT_SECONDS:
        raise bad_request(
            f"wait_seconds must be a number from 0 to {MAX_WAIT_SECONDS:g}; for a longer wait, use several requests"
        )
    order, last_attempt = parameters.get("wait_order", "0"), parameters.get("last_attempt", "false")
    if not (order.isascii() and order.isdigit() and len(order) <= _ORDER_DIGITS):
        raise bad_request("wait_order must be the wait_order value from an earlier not_yet response")
    if last_attempt not in ("true", "false"):
        raise bad_request("last_attempt must be true or false")
    if last_attempt == "true" and seconds:
        raise bad_request("wait_seconds cannot be used with last_attempt=true; remove one of them")
    return CommandOptions(seconds, int(order), last_attempt == "true")
