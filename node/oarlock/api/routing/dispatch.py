"""Binds declared routes to the objects that serve them, and defines the request that a handler receives."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import NamedTuple

from msgspec import Struct

from oarlock.api.http.asgi import Receive, Scope, Send
from oarlock.api.http.errors import ApiError
from oarlock.api.http.fast_path import Response
from oarlock.api.http.request_headers import RequestHeaders
from oarlock.api.routing.route import Route


class Request(Struct):
    name: bytes  # The lease, lock, election or table in the path. It is empty for all other routes.
    query: Mapping[str, bytes]  # It is filled only for routes with `QueryCheck.BEFORE_HANDLER`.
    scope: Scope
    headers: RequestHeaders
    receive: Receive
    send: Send


class Endpoint(NamedTuple):
    """A route with its bound handler. `label` is the name under which the metrics count a request."""

    route: Route
    handler: Callable[[Request], Awaitable[Response | int]]
    label: str


def bind_routes(routes: Iterable[Route], *arguments: object) -> list[Endpoint]:
    """Binds the first arguments of each handler. For a method, that is its object."""
    return [Endpoint(route, partial(route.handler, *arguments), route.label) for route in routes]


def index_endpoints(*endpoints: Endpoint) -> dict[str, dict[str, Endpoint]]:
    """Returns the endpoints by path template and method."""
    table: dict[str, dict[str, Endpoint]] = {}
    for endpoint in endpoints:
        table.setdefault(endpoint.route.path, {})[endpoint.route.method] = endpoint
    return table


def method_not_allowed(methods: Iterable[str], detail: str = "") -> ApiError:
    allow = ", ".join(methods)
    detail = detail or f"this route supports only {allow}"
    return ApiError("method_not_allowed", detail, headers=[(b"allow", allow.encode())])
