"""What the FastAPI applications of this member have in common: every error is a problem, nothing is ignored."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.openapi.docs import get_swagger_ui_html
from fastapi.responses import Response
from fastapi.routing import APIRoute
from fastapi_offline import FastAPIOffline
from pydantic import BaseModel
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect

from oarlock.api.http.asgi import CACHE_CONTROL, CLIENT_CLOSED
from oarlock.api.http.errors import ApiError, bad_request, problem_body, to_problem
from oarlock.api.http.json_body import DuplicateKey, loads
from oarlock.runtime.errors import RequestError
from oarlock.version import __version__
from oarlock.wire.problem import Problem

T = TypeVar("T")

PROBLEM = "application/problem+json"

PROBLEMS: dict[int | str, dict[str, Any]] = {
    "default": {"model": Problem, "description": "Every error is a problem (RFC 9457)", "content": {PROBLEM: {}}}
}

_ASSETS = "static-offline-docs"
_CODES = {404: "no_such_route", 405: "method_not_allowed"}


def make_app(title: str, description: str, *, docs: bool) -> FastAPI:
    about: dict[str, Any] = {"title": title, "description": description, "version": __version__, "responses": PROBLEMS}
    if docs:  # the page brings its scripts along: a browser without the internet shows it too
        app = FastAPIOffline(None, None, openapi_url="/openapi.json", static_url=f"/{_ASSETS}", **about)
        app.add_api_route("/docs", partial(_docs_page, title), include_in_schema=False)
    else:
        app = FastAPI(docs_url=None, redoc_url=None, openapi_url=None, **about)
    app.router.route_class = _Route
    app.add_exception_handler(ApiError, _on_error)
    app.add_exception_handler(RequestError, _on_error)
    app.add_exception_handler(RequestValidationError, _on_invalid)
    app.add_exception_handler(HTTPException, _on_http)
    return app


async def _docs_page(title: str) -> Response:
    """All its URLs are relative, so that it also works behind a proxy with a path prefix."""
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


def known_parameters(*names: str) -> Any:
    """A dependency that refuses every query parameter but `names`: a misspelt one must not be ignored."""

    async def check(request: Request) -> None:  # else each request would take a thread for it
        for name in request.query_params:
            if name not in names:
                knows = ", ".join(names) or "none"
                why = f"unknown query parameter {name[:64]!r}; this call knows: {knows}"
                raise ApiError("unknown_parameter", why)
            if len(request.query_params.getlist(name)) > 1:
                raise bad_request(f"the query parameter {name!r} is given twice")

    return check


async def with_timeout(work: Awaitable[T], seconds: float, what: str, *, changes: bool = True) -> T:
    """The node keeps to its time-out by itself; this holds if it does not."""
    try:
        return await asyncio.wait_for(work, seconds + 1.0)
    except TimeoutError:
        outcome = "unknown" if changes else "not_applied"
        why = f"{what} was not done within {seconds:g} s" + ("; it may still happen" if changes else "")
        raise ApiError("timeout", why, outcome=outcome, retryable=not changes) from None


class _Request(Request):
    async def json(self) -> Any:
        """Raises what FastAPI makes a 400 of."""
        body = await self.body()
        try:
            return loads(body.decode(json.detect_encoding(body)))
        except DuplicateKey as e:
            raise HTTPException(400, f"the body: {e}") from None
        except (UnicodeDecodeError, RecursionError):
            raise HTTPException(400, "the body is no text, or is nested too deeply: send JSON in UTF-8") from None


class _Route(APIRoute):
    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        handler = super().get_route_handler()

        async def handle(request: Request) -> Response:
            request = _Request(request.scope, request.receive)
            if self.body_field is None and request.method not in ("GET", "HEAD"):
                try:  # an incomplete request must change nothing, also on a route that ignores the body
                    await request.body()
                except ClientDisconnect:
                    return Response(status_code=CLIENT_CLOSED)
            return await handler(request)

        return handle


async def _on_error(request: Request, error: Exception) -> Response:
    return problem_response(to_problem(error))


async def _on_invalid(request: Request, error: Exception) -> Response:
    """400, with the places and the reasons, without the input: it may be large, or a secret."""
    assert isinstance(error, RequestValidationError)
    errors = [{"at": ".".join(str(x) for x in e["loc"])[:200], "why": str(e["msg"])[:300]} for e in error.errors()[:20]]
    first = errors[0] if errors else {"at": "body", "why": "not understood"}
    detail = f"{first['at']}: {first['why']}"
    if isinstance(error.body, bytes):  # as it came: its content type does not say that it is JSON
        detail = "the body is JSON here, and its content type has to say so: send Content-Type: application/json"
    return problem_response(ApiError("invalid_argument", detail, extra={"errors": errors}))


async def _on_http(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    code = _CODES.get(error.status_code, "invalid_argument")
    headers = [(k.lower().encode(), v.encode()) for k, v in (error.headers or {}).items()]
    detail = "there is no such route; GET /docs on the client port lists them" if code == "no_such_route" else ""
    return problem_response(ApiError(code, detail or str(error.detail), status=error.status_code, headers=headers))
