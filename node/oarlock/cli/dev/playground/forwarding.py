"""Forwards the console's API requests to a responsive member, so that the page survives the failure of any member.

* The forwarder has no credentials. A member sees the browser's own `Authorization`, `Host` and `Origin` headers, and
  applies all of its usual checks.
* All requests go to the same member for as long as it responds, so that the page shows one consistent history.
* A write is retried on another member only if the forwarder could not connect to the first member.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import httpx

from oarlock.api.http.asgi import Receive, Scope, Send, until_disconnected
from oarlock.api.http.errors import ApiError, Headers
from oarlock.cli.dev.members import POLL_SECONDS, MemberProcess
from oarlock.cli.dev.monitor import DISABLED
from oarlock.wire.admin_models import Role, State

NOT_SERVING = (*DISABLED, State.IDLE, State.REPLAYING, State.DRAINING)
MISSED_CHECKS = 2  # One late response to a status request can be caused by a busy host.
READS = ("GET", "HEAD")
# These headers describe a connection or the framing of a body, which differ on the two sides of the forwarder.
NOT_FORWARDED = (b"connection", b"keep-alive", b"te", b"transfer-encoding", b"upgrade", b"expect", b"date")


class _MemberLost(Exception):
    """The member was killed or paused, or stopped responding, during a request."""


def candidates(processes: Sequence[MemberProcess]) -> list[MemberProcess]:
    """Returns the members that serve requests.

    If there are none, returns all members that are running and not paused, because their errors may explain the outage.
    """
    running = [p for p in processes if p.child is not None and not p.paused]
    responsive = [p for p in running if p.missed_checks < MISSED_CHECKS]
    return [p for p in responsive if (status := p.last_status) and status.state not in NOT_SERVING] or running


class Forwarder:
    def __init__(self, processes: Sequence[MemberProcess], transport: httpx.AsyncBaseTransport) -> None:
        self.current: MemberProcess | None = None  # The member that the latest request was sent to.
        self._processes, self._transport = processes, transport

    async def call(self, method: str, target: bytes, headers: Headers, body: bytes = b"") -> httpx.Response:
        """Sends a request, and returns the complete response. Raises ApiError if no member responds."""
        member, response = await self._open(method, target, headers, body)
        try:
            await self._unless_lost(member, method, response.aread)
        except httpx.TransportError, _MemberLost:
            raise _broken(member, method) from None
        finally:
            await response.aclose()
        return response

    async def forward(self, scope: Scope, body: bytes, receive: Receive, send: Send) -> None:
        """Relays a request until its response ends or the browser disconnects. Raises ApiError if no member
        responds."""
        relaying = asyncio.ensure_future(self._relay(scope, body, send))
        disconnected = asyncio.ensure_future(until_disconnected(receive))
        try:
            await asyncio.wait([relaying, disconnected], return_when=asyncio.FIRST_COMPLETED)
        finally:
            disconnected.cancel()
            relaying.cancel()
            await asyncio.wait([relaying])
        if not relaying.cancelled():
            relaying.result()

    async def _relay(self, scope: Scope, body: bytes, send: Send) -> None:
        method, query = scope["method"], scope["query_string"]
        target = scope["raw_path"] + (b"?" + query if query else b"")
        member, response = await self._open(method, target, _end_to_end(scope["headers"]), body)

        async def copy_body() -> None:
            async for chunk in response.aiter_raw():
                await send({"type": "http.response.body", "body": chunk, "more_body": True})

        try:
            headers = _end_to_end(response.headers.raw)
            await send({"type": "http.response.start", "status": response.status_code, "headers": headers})
            await self._unless_lost(member, method, copy_body)
        except httpx.TransportError, _MemberLost:
            # An event stream can end at any point, and the page then reconnects. Any other body is left unfinished,
            # which closes the connection, so that the browser does not mistake it for a complete body.
            if not response.headers.get("content-type", "").startswith(("text/event-stream", "application/x-ndjson")):
                return
        finally:
            await response.aclose()
        await send({"type": "http.response.body", "body": b""})

    async def _open(
        self, method: str, target: bytes, headers: Headers, body: bytes
    ) -> tuple[MemberProcess, httpx.Response]:
        """Returns the first member that responds, and its response. The caller reads the body. Raises ApiError."""
        tried: list[str] = []
        while (member := self._choose(tried)) is not None:
            tried.append(member.name)
            # The extension sends the target unchanged. httpx would otherwise resolve a key such as `a/../b`.
            request = httpx.Request(method, member.client_url, headers=headers, content=body)
            request.extensions["target"] = target
            try:
                opening = partial(self._transport.handle_async_request, request)
                return member, await self._unless_lost(member, method, opening)
            except httpx.ConnectError:
                continue
            except httpx.TransportError, _MemberLost:
                if method not in READS:
                    raise _broken(member, method) from None
        raise ApiError("not_ready", "no member is responding; resume or restart one in the playground", retryable=True)

    def _choose(self, tried: Sequence[str]) -> MemberProcess | None:
        """Returns the member to forward a request to, or None if all candidates are in `tried`.

        The forwarder stays with its current member if possible. When it has to switch, it prefers a follower, because
        the user is likely to kill the leader.
        """
        choices = [p for p in candidates(self._processes) if p.name not in tried]
        if self.current not in choices:
            self.current = min(
                choices, key=lambda p: bool((status := p.last_status) and status.role is Role.LEADER), default=None
            )
        return self.current

    async def _unless_lost[T](self, member: MemberProcess, method: str, step: Callable[[], Awaitable[T]]) -> T:
        """Awaits `step`, which is part of a request to `member`, and raises _MemberLost instead of hanging.

        If the user has paused the member, both reads and writes are abandoned. If the member is unresponsive for any
        other reason, only reads are abandoned. A write keeps waiting, in order to learn whether it was applied.
        """
        task = asyncio.ensure_future(step())
        try:
            while not (await asyncio.wait([task], timeout=POLL_SECONDS))[0]:
                if member.paused or (method in READS and member not in candidates(self._processes)):
                    raise _MemberLost
            return task.result()
        finally:
            if task.cancel():
                await asyncio.wait([task])


def _end_to_end(headers: Headers) -> Headers:
    return [(name.lower(), value) for name, value in headers if name.lower() not in NOT_FORWARDED]


def _broken(member: MemberProcess, method: str) -> ApiError:
    if method in READS:
        return ApiError("not_ready", f"{member.name} stopped responding; try again", retryable=True)
    reason = f"{member.name} stopped responding after it received the write, which may or may not have been applied"
    return ApiError("forward_broken", reason, outcome="unknown")
