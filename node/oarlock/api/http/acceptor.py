"""Accepts the connections of a port. On a TLS port, the client's first byte distinguishes TLS from plaintext HTTP.

    accept --> peek at the first byte --> hand the socket to uvicorn, with or without TLS

* Each event loop iteration accepts many connections, whereas uvloop's own server accepts only one. A busy member runs
  only a few iterations per second. With uvloop's server, reconnecting clients would therefore wait seconds after a
  failover.
* A connection is closed after a timeout if the client sends nothing or does not finish the TLS handshake.
* Each connection uses the current certificate, so a new certificate file takes effect with the next connection.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from oarlock.api.http.client_certificates import CertifiedConnections
from oarlock.api.http.errors import ApiError, problem_body
from oarlock.event_logging import log
from oarlock.tls import Mode

HANDSHAKE: Final = 0x16  # The content type of a TLS handshake record.
MAX_AT_THE_DOOR: Final = 1024
MAX_AT_ONCE: Final = 128  # The most connections to accept in one event loop iteration.
SILENT_SECONDS: Final = 60.0
MAX_REASONS: Final = 100
MAX_READ: Final = 64 * 1024
GOODBYE_SECONDS: Final = 1.0  # How long to wait for the client to complete a TLS shutdown.
LAST_HANDSHAKE_SECONDS: Final = 0.5
AGAIN_SECONDS: Final = 0.2  # How long to pause after the operating system fails to accept a connection.


@dataclass(frozen=True, slots=True)
class TlsPolicy:
    """The TLS settings of a port. `context` is called for each new connection.

    `client_authorities` is a function that returns the client CAs as PEM. It is set only if the port verifies
    certificates against those CAs.
    """

    mode: Mode
    context: Callable[[], ssl.SSLContext]
    client_authorities: Callable[[], bytes] | None = None


class Acceptor:
    """Replaces asyncio's server for one listening socket.

    `door` is the TLS policy, or None for plaintext HTTP. `make` creates the protocol of a connection. `refused` is
    called for each connection to a TLS port that neither completes the handshake nor is accepted as plaintext. `room`
    returns the number of connections that the port can still accept before it reaches its limit.
    """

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
        self._seconds, self._port = seconds, listener.getsockname()[1]
        self._loop = asyncio.get_running_loop()
        self._silent_until: dict[str, float] = {}
        self._at_the_door: dict[asyncio.Task[None], socket.socket] = {}  # The pending connections, oldest first.
        self._paused: asyncio.TimerHandle | None = None
        self._certified = CertifiedConnections(door.client_authorities) if door and door.client_authorities else None
        self._listen()

    async def close_listener(self) -> None:
        """Makes the operating system refuse new connections, and waits briefly for the pending TLS handshakes."""
        self._accept()  # Closing the listener would reset the connections in its backlog.
        self._stop_accepting()
        self._listener.close()
        if self._at_the_door:
            await asyncio.wait(self._at_the_door, timeout=LAST_HANDSHAKE_SECONDS)

    def _stop_accepting(self) -> None:
        if self._listener.fileno() >= 0:
            self._loop.remove_reader(self._listener.fileno())
        if self._paused is not None:
            self._paused.cancel()

    def close(self) -> None:
        """Stops accepting connections.

        On a TLS port, connections that have not finished the handshake are dropped. On a plaintext port, all
        connections that were already accepted are still served.
        """
        self._stop_accepting()
        if self._certified is not None:
            self._certified.close()
        if self._door is not None:
            for task in self._at_the_door:
                task.cancel()

    async def wait_closed(self) -> None:
        if self._at_the_door:
            await asyncio.wait(self._at_the_door)

    def _listen(self) -> None:
        self._loop.add_reader(self._listener.fileno(), self._accept)

    def _accept(self) -> None:
        """Accepts pending connections.

        A port that is at its connection limit accepts only one connection per event loop iteration. Accepting more
        could use up the file descriptors that the Raft log needs.
        """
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
        if task.cancelled():  # If the task was canceled before it started, it could not close the socket itself.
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
            # The CAs are read before the context, so a concurrent reload can only cause an unnecessary check.
            authorities = self._certified.authorities() if self._certified is not None else b""
            transport, _ = await self._loop.connect_accepted_socket(
                self._make, connection, ssl=door.context(), ssl_shutdown_timeout=GOODBYE_SECONDS
            )
            if self._certified is not None:
                self._certified.add(transport, authorities)
        elif first is not None and door.mode is Mode.PERMISSIVE:
            await self._loop.connect_accepted_socket(self._make, connection)
        else:
            if first is not None:
                connection.recv(MAX_READ)  # Closing a socket with unread data would reset the connection.
                connection.send(NEEDS_TLS)
            raise ConnectionError

    def _tell(self, why: str) -> None:
        """Logs a failed handshake at most once per minute for each reason, because anyone can cause such failures."""
        now = self._loop.time()
        self._silent_until = {reason: until for reason, until in self._silent_until.items() if until > now}
        if why not in self._silent_until and len(self._silent_until) < MAX_REASONS:
            self._silent_until[why] = now + SILENT_SECONDS
            log.warning("handshake_failed", why=why, port=self._port)

    async def _first_byte(self, connection: socket.socket) -> int | None:
        """Returns the client's first byte without consuming it, or None if the client has disconnected."""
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
    body = problem_body(ApiError("tls_required", "this port accepts only TLS connections; use https://"))
    head = b"HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\n"
    return head + b"content-length: %d\r\nconnection: close\r\n\r\n%s" % (len(body), body)


NEEDS_TLS: Final = _needs_tls()
