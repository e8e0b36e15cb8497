"""Creates the FastAPI applications of a member.

These applications return every error as RFC 9457 problem details, and reject input that they do not understand.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any, cast

from fastapi import APIRouter, Depends, FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.openapi.docs import get_swagger_ui_html
from fastapi.responses import Response
from fastapi.routing import APIRoute
from fastapi_offline import FastAPIOffline
from pydantic import BaseModel
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect

from oarlock.api.http.asgi import CACHE_CONTROL, CLIENT, CLIENT_CLOSED
from oarlock.api.http.errors import ApiError, bad_request, problem_body, to_problem
from oarlock.api.http.json_body import DuplicateKey, loads
from oarlock.api.http.strict_writes import check_no_body, check_write_headers
from oarlock.api.limits import Limits
from oarlock.api.routing.route import reference_to
from oarlock.runtime.errors import RequestError, client_left
from oarlock.runtime.node import Node
from oarlock.runtime.replica.types import NO_CLIENT
from oarlock.version import __version__
from oarlock.wire.problem import Problem

PROBLEM = "application/problem+json"
PROBLEM_RESPONSE = {
    "description": "An error, as problem details (RFC 9457).",
    "content": {PROBLEM: {"schema": reference_to(Problem.__name__)}},
}
BINARY_SCHEMA = {"type": "string", "format": "binary"}

_ASSETS = "static-offline-docs"
_CODES = {404: "no_such_route", 405: "method_not_allowed"}


def make_app(
    node: Node, limits: Limits, title: str, description: str, tags: Mapping[str, str], *, docs: bool
) -> FastAPI:
    """Creates a FastAPI application.

    `tags` maps each OpenAPI tag to its description. With `docs`, the application serves /docs and /openapi.json.
    """
    options: dict[str, Any] = {"title": title, "description": description, "version": __version__}
    options["responses"] = {"default": PROBLEM_RESPONSE}
    options["openapi_tags"] = [{"name": name, "description": text} for name, text in tags.items()]
    if docs:  # The member itself serves the scripts of the /docs page, so the page works without internet access.
        app = FastAPIOffline(None, None, openapi_url="/openapi.json", static_url=f"/{_ASSETS}", **options)
        app.add_api_route("/docs", partial(_docs_page, title), include_in_schema=False)
    else:
        app = FastAPI(docs_url=None, redoc_url=None, openapi_url=None, **options)
    app.state.node, app.state.limits = node, limits
    app.router.route_class = _Route
    app.add_exception_handler(ApiError, _on_error)
    app.add_exception_handler(RequestError, _on_error)
    app.add_exception_handler(RequestValidationError, _on_validation_error)
    app.add_exception_handler(HTTPException, _on_http_exception)
    return app


def make_router() -> APIRouter:
    """Creates a router for routes that are the same for every member. They use `node_of` and `limits_of`."""
    return APIRouter(route_class=_Route, responses={"default": PROBLEM_RESPONSE})


def add_routes(app: FastAPI, router: APIRouter) -> None:
    """Adds a router's routes. Unlike `include_router`, this adds no level that every request would pass through."""
    app.router.routes.extend(router.routes)


def node_of(request: Request) -> Node:
    return cast(Node, request.app.state.node)


def limits_of(request: Request) -> Limits:
    return cast(Limits, request.app.state.limits)


async def _docs_page(title: str) -> Response:
    """Returns the Swagger UI page. Its URLs are relative, so that it also works behind a proxy with a path prefix."""
    return get_swagger_ui_html(
        openapi_url="openapi.json",
        title=f"{title} - Swagger UI",
        swagger_js_url=f"{_ASSETS}/swagger-ui-bundle.js",
        swagger_css_url=f"{_ASSETS}/swagger-ui.css",
        swagger_favicon_url=f"{_ASSETS}/favicon.png",
    )


def problem_response(error: ApiError) -> Response:
    headers = {name.decode(): value.decode("latin-1") for name, value in error.headers}
    return Response(problem_body(error), error.status, {**headers, "cache-control": CACHE_CONTROL}, PROBLEM)


def json_response(model: BaseModel, headers: dict[str, str] | None = None) -> Response:
    return Response(
        model.model_dump_json(), 200, {**(headers or {}), "cache-control": CACHE_CONTROL}, "application/json"
    )


async def _reject_unknown_parameters(request: Request) -> None:
    """A dependency that rejects the query parameters that the route's function lacks, so that no typo is ignored.

    It is asynchronous because FastAPI would run a synchronous dependency in a thread.
    """
    for name in request.query_params:
        supported = [parameter.alias for parameter in request.scope["route"].dependant.query_params]
        if name not in supported:
            detail = f"unknown query parameter {name[:64]!r}; supported parameters: {', '.join(supported) or 'none'}"
            raise ApiError("unknown_parameter", detail)
        if len(request.query_params.getlist(name)) > 1:
            raise bad_request(f"the query parameter {name!r} is given twice")


STRICT_QUERY = Depends(_reject_unknown_parameters)
"""The dependency of a read that rejects unknown query parameters. Routes that write always do."""


async def with_timeout[T](work: Awaitable[T], seconds: float, operation: str, *, changes: bool = True) -> T:
    """Awaits `work`, and raises a timeout error if it has not finished after `seconds` plus one second.

    `work` is expected to time out after `seconds` on its own. This function is a safeguard in case it does not.
    """
    try:
        return await asyncio.wait_for(work, seconds + 1.0)
    except TimeoutError:
        outcome = "unknown" if changes else "not_applied"
        detail = f"{operation} did not complete within {seconds:g} s" + (
            "; it may still take effect" if changes else ""
        )
        raise ApiError("timeout", detail, outcome=outcome, retryable=not changes) from None


class _Request(Request):
    async def json(self) -> Any:
        """Parses the body. For an invalid body, raises an exception that FastAPI turns into a 400 response."""
        body = await self.body()
        try:
            return loads(body.decode(json.detect_encoding(body)))
        except DuplicateKey as e:
            raise HTTPException(400, f"invalid request body: {e}") from None
        except UnicodeDecodeError, RecursionError:
            detail = "the request body is not valid text, or is nested too deeply; send JSON encoded as UTF-8"
            raise HTTPException(400, detail) from None


class _Route(APIRoute):
    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        handler = super().get_route_handler()

        async def handle(request: Request) -> Response:
            request = _Request(request.scope, request.receive)
            if request.method not in ("GET", "HEAD") and self.include_in_schema:  # Hidden routes only return errors.
                try:
                    await self._check_write(request)
                except ClientDisconnect:
                    return Response(status_code=CLIENT_CLOSED)
            return await handler(request)

        return handle

    async def _check_write(self, request: Request) -> None:
        await _reject_unknown_parameters(request)
        check_write_headers(name for name, _ in request.scope["headers"])
        if self.body_field is None:  # An incomplete request must change nothing, even on a route without a body.
            check_no_body(await request.body())
        if request.scope.get(CLIENT, NO_CLIENT).has_left():  # Most of these changes are not commands in the log.
            raise client_left()


async def _on_error(request: Request, error: Exception) -> Response:
    return problem_response(to_problem(error))


async def _on_validation_error(request: Request, error: Exception) -> Response:
    """Returns 400 with the location and reason of each error. The input is omitted, as it may be large or secret."""
    assert isinstance(error, RequestValidationError)
    errors = [
        {"at": ".".join(str(part) for part in e["loc"])[:200], "why": str(e["msg"])[:300]} for e in error.errors()[:20]
    ]
    first = errors[0] if errors else {"at": "body", "why": "invalid value"}
    detail = f"{first['at']}: {first['why']}"
    if isinstance(error.body, bytes):  # FastAPI did not parse the body, because its content type is not JSON.
        detail = "this route requires a JSON body and a matching content type; send Content-Type: application/json"
    return problem_response(ApiError("invalid_argument", detail, extra={"errors": errors}))


async def _on_http_exception(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    code = _CODES.get(error.status_code, "invalid_argument")
    headers = [(name.lower().encode(), value.encode()) for name, value in (error.headers or {}).items()]
    detail = "there is no such route; see /docs on the client port for the routes" if code == "no_such_route" else ""
    return problem_response(ApiError(code, detail or str(error.detail), status=error.status_code, headers=headers))
