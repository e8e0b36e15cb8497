"""Accepts the connections of a port. On a TLS port, the client's first byte distinguishes TLS from plaintext HTTP.

    accept --> peek at the first byte --> hand the socket to uvicorn, with or without TLS

* Each event loop iteration accepts many connections, whereas uvloop's own server accepts only one. A busy member runs
  only a few iterations per second. With uvloop's server, reconnecting clients would therefore wait seconds after a
  failover.
* A connection is closed after a timeout if the client sends nothing or does not finish the TLS handshake.
* Each connection uses the current certificate, so a new certificate file takes effect with the next connection.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from oarlock.api.http.errors import ApiError, problem_body
from oarlock.api.transport.client_certificates import CertifiedConnections
from oarlock.api.transport.tls_layer import accept_tls
from oarlock.base.event_logging import log
from oarlock.tls import Mode

HANDSHAKE: Final = 0x16  # The content type of a TLS handshake record.
MAX_PENDING: Final = 1024
ACCEPTS_PER_ITERATION: Final = 128  # The most connections to accept in one event loop iteration.
HANDSHAKES_PER_ITERATION: Final = 8  # Each TLS handshake takes a few milliseconds of CPU time.
LOG_INTERVAL_SECONDS: Final = 60.0
MAX_REASONS: Final = 100
MAX_READ_BYTES: Final = 64 * 1024
LAST_HANDSHAKE_SECONDS: Final = 0.5
ACCEPT_RETRY_SECONDS: Final = 0.2  # How long to pause after the operating system fails to accept a connection.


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

    `tls_policy` is the TLS policy, or None for plaintext HTTP. `make_protocol` creates the protocol of a connection.
    `on_rejected` is called for each connection to a TLS port that neither completes the handshake nor is accepted as
    plaintext. `count_free_slots` returns the number of connections that the port can still accept before it reaches its
    limit.
    """

    def __init__(
        self,
        listener: socket.socket,
        tls_policy: TlsPolicy | None,
        make_protocol: Callable[[], asyncio.Protocol],
        on_rejected: Callable[[], None],
        count_free_slots: Callable[[], int],
        handshake_seconds: float,
    ) -> None:
        self._listener, self._tls_policy, self._make_protocol, self._on_rejected, self._count_free_slots = (
            listener,
            tls_policy,
            make_protocol,
            on_rejected,
            count_free_slots,
        )
        self._handshake_seconds, self._port = handshake_seconds, listener.getsockname()[1]
        self._loop = asyncio.get_running_loop()
        self._log_suppressed_until: dict[str, float] = {}
        self._pending: dict[asyncio.Task[None], socket.socket] = {}  # The pending connections, oldest first.
        self._handing_over: set[socket.socket] = set()  # See `_serve_plaintext`.
        self._handshake_order = asyncio.Semaphore(HANDSHAKES_PER_ITERATION)
        self._retry_timer: asyncio.TimerHandle | None = None
        self._certified = (
            CertifiedConnections(tls_policy.client_authorities)
            if tls_policy and tls_policy.client_authorities
            else None
        )
        self._listen()

    async def close_listener(self) -> None:
        """Makes the operating system refuse new connections, and waits briefly for the pending TLS handshakes."""
        self._accept()  # Closing the listener would reset the connections in its backlog.
        self._stop_accepting()
        self._listener.close()
        if self._pending:
            await asyncio.wait(self._pending, timeout=LAST_HANDSHAKE_SECONDS)

    def _stop_accepting(self) -> None:
        if self._listener.fileno() >= 0:
            self._loop.remove_reader(self._listener.fileno())
        if self._retry_timer is not None:
            self._retry_timer.cancel()

    def close(self) -> None:
        """Stops accepting connections.

        On a TLS port, connections that have not finished the handshake are dropped. On a plaintext port, all
        connections that were already accepted are still served.
        """
        self._stop_accepting()
        if self._certified is not None:
            self._certified.close()
        if self._tls_policy is not None:
            for task in self._pending:
                self._cancel(task)

    async def wait_closed(self) -> None:
        if self._pending:
            await asyncio.wait(self._pending)

    def _listen(self) -> None:
        self._loop.add_reader(self._listener.fileno(), self._accept)

    def _accept(self) -> None:
        """Accepts pending connections.

        A port that is at its connection limit accepts only one connection per event loop iteration. Accepting more
        could use up the file descriptors that the Raft log needs.
        """
        free_slots = min(self._count_free_slots(), MAX_PENDING) - len(self._pending)
        for _ in range(max(1, min(free_slots, ACCEPTS_PER_ITERATION))):
            try:
                connection, _ = self._listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as e:
                log.warning("connection_not_accepted", why=str(e))
                self._loop.remove_reader(self._listener.fileno())
                self._retry_timer = self._loop.call_later(ACCEPT_RETRY_SECONDS, self._listen)
                return
            connection.setblocking(False)
            if len(self._pending) >= MAX_PENDING:
                self._drop_oldest()
            task = self._loop.create_task(self._set_up_connection(connection))
            self._pending[task] = connection
            task.add_done_callback(self._on_setup_done)

    def _drop_oldest(self) -> None:
        for task in self._pending:
            if not task.cancelling() and self._cancel(task):
                return

    def _cancel(self, task: asyncio.Task[None]) -> bool:
        return self._pending[task] not in self._handing_over and task.cancel()

    def _on_setup_done(self, task: asyncio.Task[None]) -> None:
        connection = self._pending.pop(task)
        self._handing_over.discard(connection)
        if task.cancelled():  # If the task was canceled before it started, it could not close the socket itself.
            connection.close()

    async def _set_up_connection(self, connection: socket.socket) -> None:
        try:
            if self._tls_policy is None:
                await self._serve_plaintext(connection)
            else:
                async with asyncio.timeout(self._handshake_seconds):
                    await self._negotiate_tls(self._tls_policy, connection)
        except OSError as e:
            connection.close()
            if self._tls_policy is not None:
                self._on_rejected()
            if isinstance(e, ssl.SSLError):
                self._log_handshake_failure(
                    e.verify_message if isinstance(e, ssl.SSLCertVerificationError) else e.reason or str(e)
                )

    async def _serve_plaintext(self, connection: socket.socket) -> None:
        """This short step must not be canceled, because uvloop would close the socket without telling the protocol."""
        self._handing_over.add(connection)
        await self._loop.connect_accepted_socket(self._make_protocol, connection)

    async def _negotiate_tls(self, tls_policy: TlsPolicy, connection: socket.socket) -> None:
        first_byte = await self._peek_first_byte(connection)
        if first_byte == HANDSHAKE:
            async with self._handshake_order:
                await asyncio.sleep(0)
            # The CAs are read before the context, so a concurrent reload can only cause an unnecessary check.
            authorities = self._certified.authorities() if self._certified is not None else b""
            transport = await accept_tls(connection, tls_policy.context(), self._make_protocol())
            if self._certified is not None:
                self._certified.add(transport, authorities)
        elif first_byte is not None and tls_policy.mode is Mode.PERMISSIVE:
            await self._serve_plaintext(connection)
        else:
            if first_byte is not None:
                connection.recv(MAX_READ_BYTES)  # Closing a socket with unread data would reset the connection.
                connection.send(NEEDS_TLS)
            raise ConnectionError

    def _log_handshake_failure(self, failure: str) -> None:
        """Logs a failed handshake at most once per minute for each reason, because anyone can cause such failures."""
        now = self._loop.time()
        self._log_suppressed_until = {
            reason: until for reason, until in self._log_suppressed_until.items() if until > now
        }
        if failure not in self._log_suppressed_until and len(self._log_suppressed_until) < MAX_REASONS:
            self._log_suppressed_until[failure] = now + LOG_INTERVAL_SECONDS
            log.warning("handshake_failed", why=failure, port=self._port)

    async def _peek_first_byte(self, connection: socket.socket) -> int | None:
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


def _tls_required_response() -> bytes:
    body = problem_body(ApiError("tls_required", "this port accepts only TLS connections; use https://"))
    head = b"HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\n"
    return head + b"content-length: %d\r\nconnection: close\r\n\r\n%s" % (len(body), body)


NEEDS_TLS: Final = _tls_required_response()
