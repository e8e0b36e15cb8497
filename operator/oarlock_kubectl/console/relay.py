"""Passes the requests of local connections to a member, and adds the user's credentials to those of a session.

Every request is checked, because a browser reuses a connection for all pages. One connection to a member carries either
only signed-in requests or only anonymous requests, because a client certificate applies to the whole connection.
"""

import asyncio
import contextlib
import json
from dataclasses import replace

from oarlock.cli.output import CommandError, print_note
from oarlock_kubectl.console.messages import END_OF_HEAD, Request, Response, parse_request
from oarlock_kubectl.console.sessions import CONSOLE, Admitted, Sessions
from oarlock_kubectl.console.tunnel import Tunnel

SETTINGS = f"{CONSOLE}settings.json"
HEAD_SECONDS = 60.0
PIECE_BYTES = 1 << 16
_DISCONNECTED = (OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError)


class Relay:
    """`token` is the user's client token, or an empty string. The tunnel has the user's client certificate."""

    def __init__(self, tunnel: Tunnel, sessions: Sessions, token: str) -> None:
        self._tunnel, self._sessions, self._token = tunnel, sessions, token
        self._last_error = ""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            step: Admitted | Response | None = await asyncio.wait_for(self._receive(reader), HEAD_SECONDS)
            while isinstance(step, Admitted):
                if self._asks_for_settings(step):
                    step = await self._read_settings()
                else:
                    step = await self._relay(step, reader, writer)
            if step is not None:
                writer.write(step.encode())
        except CommandError as e:
            if str(e) != self._last_error:  # The page reconnects every second.
                print_note(str(e))
            self._last_error = str(e)
        except _DISCONNECTED:
            pass  # The client sent no request.
        finally:
            writer.close()

    async def _receive(self, reader: asyncio.StreamReader) -> Admitted | Response:
        return self._sessions.admit(parse_request(await reader.readuntil(END_OF_HEAD)))

    def _asks_for_settings(self, step: Admitted) -> bool:
        return step.signed_in and bool(self._token) and step.request.target == SETTINGS

    async def _read_settings(self) -> Response | None:
        """Returns the member's settings for the page, changed so that the page does not ask for a token."""
        response = await self._tunnel.get(SETTINGS)
        if response is None or response.status != 200:
            return response
        settings = json.loads(response.body) | {"needs_token": False}
        return Response(200, json.dumps(settings).encode(), (("content-type", "application/json"),))

    async def _relay(
        self, first: Admitted, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> Admitted | Response | None:
        """Uses one connection to a member. Returns the first step that it cannot take, or None if a side has closed."""
        member = await self._tunnel.connect(with_certificate=first.signed_in)
        self._last_error = ""
        requests = asyncio.create_task(self._send_requests(first, reader, member.writer))
        responses = asyncio.create_task(_copy(member.reader, writer))
        try:
            await asyncio.wait((requests, responses), return_when=asyncio.FIRST_COMPLETED)
            if requests.done():
                return requests.result()
            # kubectl accepts a connection even if the Pod is gone, and then closes it without a response.
            if not responses.result():
                self._tunnel.abandon(member.route)
            return None
        finally:
            requests.cancel()
            responses.cancel()
            member.writer.close()

    async def _send_requests(
        self, first: Admitted, reader: asyncio.StreamReader, member: asyncio.StreamWriter
    ) -> Admitted | Response | None:
        step: Admitted | Response = first
        with contextlib.suppress(*_DISCONNECTED):
            while isinstance(step, Admitted) and step.signed_in == first.signed_in:
                if self._asks_for_settings(step):
                    break
                member.write((self._add_token(step.request) if step.signed_in else step.request).encode())
                left = step.request.body_bytes
                if left is None:  # The next request cannot be found, so it gets no token. Browsers send a length.
                    await _copy(reader, member)
                    return None
                while left:
                    piece = await reader.readexactly(min(left, PIECE_BYTES))
                    left -= len(piece)
                    member.write(piece)
                    await member.drain()
                step = await self._receive(reader)
            return step
        return None

    def _add_token(self, request: Request) -> Request:
        """Keeps a token that the page sends, because the page asks for one if the relay's token has been revoked."""
        if not self._token or request.header("authorization"):
            return request
        return replace(request, headers=(*request.headers, ("authorization", f"Bearer {self._token}")))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
    """Copies bytes until either side closes. Returns True if any bytes were read."""
    has_read = False
    with contextlib.suppress(OSError):
        while piece := await reader.read(PIECE_BYTES):
            has_read = True
            writer.write(piece)
            await writer.drain()
    return has_read
