"""Accepts the connections of a port. On a port with TLS, a client's first byte tells TLS from plain HTTP.

    accepted --> its first byte is looked at, and stays in the socket --> TLS or plain HTTP, as uvicorn knows it

Rules of this module:
* A turn of the loop accepts many connections. uvloop's own server accepts one, and a busy member takes few turns: the
  clients that come back after a failover would wait for seconds.
* Nobody holds a place here for long: not who says nothing, nor who does not finish the handshake.
* The certificate is the present one: a new file counts for the next connection.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from oarlock.api.http.errors import ApiError, problem_body
from oarlock.event_logging import log
from oarlock.tls import Mode

HANDSHAKE: Final = 0x16  # the type of the first TLS record
MAX_AT_THE_DOOR: Final = 1024
MAX_AT_ONCE: Final = 128  # accepted in one turn of the loop
SILENT_SECONDS: Final = 60.0
MAX_REASONS: Final = 100
MAX_READ: Final = 64 * 1024
GOODBYE_SECONDS: Final = 1.0  # for the other side to close as well
AGAIN_SECONDS: Final = 0.2  # after the machine refused a socket


@dataclass(frozen=True, slots=True)
class TlsPolicy:
    """How a port lets in. `context` is asked for each connection."""

    mode: Mode
    context: Callable[[], ssl.SSLContext]


class Acceptor:
    """In the place of asyncio's server. Without a `door` the port speaks plain HTTP. `make` makes a connection's
    protocol; `refused` counts those that the door turned away; `room` says how many more the port may have."""

    def __init__(
        self,
        listener: socket.socket,
        door: TlsPolicy | None,
        make: Callable[[], asyncio.Protocol],
        refused: Callable[[], None],
        room: Callable[[], int],
        seconds: float,
    ) -> None:
        self._listener, self._door, self._make, self._refused, self._room = listener, door, make, refused, room
        self._seconds = seconds
        self._loop = asyncio.get_running_loop()
        self._silent_until: dict[str, float] = {}
        self._at_the_door: dict[asyncio.Task[None], socket.socket] = {}  # the first one first
        self._paused: asyncio.TimerHandle | None = None
        self._listen()

    def close(self) -> None:
        """A plain connection that was accepted is still served."""
        self._loop.remove_reader(self._listener.fileno())
        if self._paused is not None:
            self._paused.cancel()
        if self._door is not None:
            for task in self._at_the_door:
                task.cancel()

    async def wait_closed(self) -> None:
        if self._at_the_door:
            await asyncio.wait(self._at_the_door)

    def _listen(self) -> None:
        self._loop.add_reader(self._listener.fileno(), self._accept)

    def _accept(self) -> None:
        """A full port accepts only one connection a turn. More could use up the descriptors that the log needs."""
        room = min(self._room(), MAX_AT_THE_DOOR) - len(self._at_the_door)
        for _ in range(max(1, min(room, MAX_AT_ONCE))):
            try:
                connection, _ = self._listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as e:
                log.warning("connection_not_accepted", why=str(e))
                self._loop.remove_reader(self._listener.fileno())
                self._paused = self._loop.call_later(AGAIN_SECONDS, self._listen)
                return
            connection.setblocking(False)
            if len(self._at_the_door) >= MAX_AT_THE_DOOR:
                self._drop_oldest()
            task = self._loop.create_task(self._let_in(connection))
            self._at_the_door[task] = connection
            task.add_done_callback(self._left)

    def _drop_oldest(self) -> None:
        for task in self._at_the_door:
            if not task.cancelling() and task.cancel():
                return

    def _left(self, task: asyncio.Task[None]) -> None:
        connection = self._at_the_door.pop(task)
        if task.cancelled():  # perhaps before it began
            connection.close()

    async def _let_in(self, connection: socket.socket) -> None:
        try:
            if self._door is None:
                await self._loop.connect_accepted_socket(self._make, connection)
            else:
                async with asyncio.timeout(self._seconds):
                    await self._through(self._door, connection)
        except OSError as e:
            connection.close()
            if self._door is not None:
                self._refused()
            if isinstance(e, ssl.SSLError):
                self._tell(e.verify_message if isinstance(e, ssl.SSLCertVerificationError) else e.reason or str(e))

    async def _through(self, door: TlsPolicy, connection: socket.socket) -> None:
        first = await self._first_byte(connection)
        if first == HANDSHAKE:
            await self._loop.connect_accepted_socket(
                self._make, connection, ssl=door.context(), ssl_shutdown_timeout=GOODBYE_SECONDS
            )
        elif first is not None and door.mode is Mode.PERMISSIVE:
            await self._loop.connect_accepted_socket(self._make, connection)
        else:
            if first is not None:
                connection.recv(MAX_READ)  # what is unread at the close resets the connection
                connection.send(NEEDS_TLS)
            raise ConnectionError

    def _tell(self, why: str) -> None:
        """Once a minute for each reason: anybody may try."""
        now = self._loop.time()
        if now >= self._silent_until.get(why, 0.0) and len(self._silent_until) < MAX_REASONS:
            self._silent_until[why] = now + SILENT_SECONDS
            log.warning("handshake_failed", why=why, port=self._listener.getsockname()[1])

    async def _first_byte(self, connection: socket.socket) -> int | None:
        """It is read again by whoever speaks with the client. None: there is none, the client has gone."""
        while True:
            try:
                data = connection.recv(1, socket.MSG_PEEK)
            except BlockingIOError:
                readable: asyncio.Future[None] = self._loop.create_future()
                self._loop.add_reader(connection.fileno(), _wake, readable)
                try:
                    await readable
                finally:
                    self._loop.remove_reader(connection.fileno())
            else:
                return data[0] if data else None


def _wake(readable: asyncio.Future[None]) -> None:
    if not readable.done():
        readable.set_result(None)


def _needs_tls() -> bytes:
    body = problem_body(ApiError("tls_required", "this port speaks TLS alone: use https://"))
    head = b"HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\n"
    return head + b"content-length: %d\r\nconnection: close\r\n\r\n%s" % (len(body), body)


NEEDS_TLS: Final = _needs_tls()
