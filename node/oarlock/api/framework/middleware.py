"""Provides ASGI middleware that checks the cluster token, limits the request body, and counts requests by route.

* The token is checked first and in constant time. A request without a valid token gets 401 and changes no state.
* Each request is counted under the template of its route, never under the requested path.
"""

from time import perf_counter
from typing import NamedTuple

from oarlock.api.counters import OTHER, HttpCounts
from oarlock.api.http.asgi import App, Message, Receive, Scope, Send, reject_body, respond_problem
from oarlock.api.http.errors import CHALLENGE, ApiError, BodyRejected, to_problem, too_large
from oarlock.api.http.request_body import body_too_large
from oarlock.peers.tokens import ClusterTokens

UNAUTHORIZED = ApiError(
    "unauthorized",
    "this port requires the cluster token; send it as Authorization: Bearer <token>",
    headers=[CHALLENGE],
)


class RouteName(NamedTuple):
    """The name of a route, which a raw ASGI application stores in `scope["route"]`.

    The request metrics use `path` as the route label.
    """

    path: str


class RequireToken:
    """Returns 401 for every request without a valid cluster token, regardless of its path and method."""

    def __init__(self, app: App, tokens: ClusterTokens, counts: HttpCounts) -> None:
        self._app = app
        self._tokens = tokens
        self._counts = counts

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        authorization = [value for name, value in scope["headers"] if name == b"authorization"]
        if len(authorization) == 1 and self._tokens.admits(authorization[0]):
            await self._app(scope, receive, send)
            return
        self._counts.add(OTHER, 401, 0.0)
        await respond_problem(send, UNAUTHORIZED, [(b"connection", b"close")])


class RequestGuard:
    """Limits the size of the request body, updates the request metrics, and turns exceptions into error responses."""

    def __init__(self, app: App, counts: HttpCounts, max_body_bytes: int) -> None:
        self._app = app
        self._counts = counts
        self._limit = max_body_bytes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        started = perf_counter()
        status = 0
        received = 0

        async def counted_receive() -> Message:
            nonlocal received
            message = await receive()
            received += len(message.get("body", b""))
            if received > self._limit:
                raise body_too_large(self._limit)
            return message

        async def watched_send(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
            await send(message)

        error: ApiError | None = None
        try:
            for name, value in scope["headers"]:
                if name == b"content-length" and int(value) > self._limit:
                    raise too_large(f"the request body exceeds the limit of {self._limit} bytes")
            await self._app(scope, counted_receive, watched_send)
        except Exception as raised:
            # Keeping the traceback would create a reference cycle.
            error = to_problem(raised, writes=True).with_traceback(None)
        if error is not None:
            if status:  # The response has already started, so it can only be aborted.
                raise error
            status = error.status
            if isinstance(error, BodyRejected):
                await reject_body(scope, receive, send, error, [])
            else:
                await respond_problem(send, error, [])
        route = scope.get("route")
        template = getattr(route, "path", None)
        name = f"{scope['method']} {template}" if template else OTHER
        self._counts.add(name, status, perf_counter() - started)
