"""Generates the tables of routes in docs/reference/http-api.md from the declarations of the routes."""

from collections.abc import Iterable
from types import SimpleNamespace
from typing import cast

from fastapi.routing import APIRoute
from tools.generators.reference import MARKED

from oarlock.api.client_routes import client_app
from oarlock.api.framework.app_factory import STRICT_QUERY
from oarlock.api.http.strict_writes import WRITE_HEADERS
from oarlock.api.kv import app as kv_app
from oarlock.api.limits import Limits
from oarlock.api.machine import app as machine_app
from oarlock.api.routing.route import Route
from oarlock.kv import KvMachine
from oarlock.runtime.node import Node


def render(page: str) -> str:
    """Replaces the text between each pair of markers."""
    shared = [route for route in kv_app.ROUTES if route in machine_app.ROUTES]
    rows = {
        "store_routes": [_raw_row(route) for route in kv_app.ROUTES if route not in shared],
        "machine_routes": [_raw_row(route) for route in machine_app.ROUTES if route not in shared],
        "shared_routes": [*_fastapi_rows(), *map(_raw_row, shared)],
    }
    heading = "| Route | Purpose | Query parameters and headers | Success status |\n|---|---|---|---|\n"
    return MARKED.sub(lambda match: match[1] + heading + "".join(rows[match[2]]) + match[3], page)


def _raw_row(route: Route) -> str:
    summary, statuses = route.summary.format(name="`{name}`"), [one.status for one in route.responses]
    headers = [WRITE_HEADERS[name] for name in route.header_names if name in WRITE_HEADERS]
    return _row(route.label, summary, [*route.query_names, *headers], statuses)


def _fastapi_rows() -> list[str]:
    node = cast(Node, SimpleNamespace(machine=KvMachine(), cluster_id=None))  # No handler runs, so no member is needed.
    rows = []
    for route in client_app(node, Limits(), list).routes:
        if isinstance(route, APIRoute) and route.include_in_schema:
            (method,) = route.methods or ()
            is_strict = method not in ("GET", "HEAD") or STRICT_QUERY in route.dependencies
            names = [one.alias for one in route.dependant.query_params] if is_strict else None
            rows.append(_row(f"{method} {route.path}", route.summary or "", names, [route.status_code or 200]))
    return rows


def _row(label: str, summary: str, names: Iterable[str] | None, statuses: Iterable[int]) -> str:
    """Formats one route. `names` is None if the route ignores its query string."""
    query = "Ignored" if names is None else ", ".join(f"`{name}`" for name in sorted(names, key=str.swapcase)) or "None"
    return f"| `{label}` | {summary} | {query} | {', '.join(map(str, statuses))} |\n"
