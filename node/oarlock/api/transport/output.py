"""Sends the output of one connection, counts it toward the memory budget, and closes the connection after it.

    protocol --> pieces (TLS only) --> TLS layer --> TCP transport --> kernel --> client

* The TLS layer passes all its output to the TCP transport whenever that has any room, and then no longer reports it.
  Large output therefore waits above the TLS layer, where it can be counted.
* A connection closes only after the kernel has sent its output. Closing earlier would lose output in two ways. The TLS
  layer discards it when its short shutdown timeout expires. The kernel discards it when a closed socket receives input,
  and an HTTP/2 client sends input while it reads.
"""

import asyncio
import contextlib
import select
import socket
from collections import deque
from collections.abc import Callable
from typing import Final

from oarlock.api.transport.tls_layer import NARROW_BYTES
from oarlock.base import system
from oarlock.runtime.sharing.memory import EVICTION_SECONDS, Account

PIECE_BYTES: Final = 64 << 10
UNCHARGED_BYTES: Final = 16 << 10  # A plaintext connection pauses, and is charged, beyond this much buffered output.
READING_BYTES: Final = 32 << 10  # A client with a full buffer makes progress by reading this much.
CLOSE_CHECK_SECONDS: Final = 0.05  # A closing connection checks this often whether its output has been sent.
CONFIRMATION_SECONDS: Final = 0.001  # A check that has found no output is repeated after this time.
LINGER_SECONDS: Final = 1.0  # After all output has been sent, the client has this long to close the connection.


def allowed_stall_seconds(account: Account, stall_seconds: float) -> float:
    """Returns how long a client may stop reading. The time is short while the member needs its memory back."""
    return EVICTION_SECONDS if account.must_release else stall_seconds


class _LostTransport(asyncio.Transport):
    """Replaces the transport of a lost connection, so that its TLS buffers are freed without a garbage collection."""

    def is_closing(self) -> bool:
        return True

    def abort(self) -> None:
        pass

    def pause_reading(self) -> None:
        pass

    def resume_reading(self) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0


LOST_TRANSPORT: Final = _LostTransport()


class ConnectionOutput:
    """The sending side of a connection. Its `write`, `is_closing`, `close` and `abort` replace those of `transport`.

    The protocol must call `on_paused`, `on_resumed`, `on_lost` and `sweep`. `rejected` counts the port's closed
    connections by reason.
    """

    __slots__ = (
        *("_charged_bytes", "_close_timer", "_is_tls", "_pieces", "_progress_at", "_rejected", "_stall_seconds"),
        *("_stalled_bytes", "_unsent_bytes", "account", "closed", "is_closing", "stalled_since", "transport", "write"),
        "_piece_bytes",
    )

    def __init__(
        self, transport: asyncio.Transport, account: Account, stall_seconds: float, rejected: dict[str, int]
    ) -> None:
        self.transport, self.account, self._stall_seconds, self._rejected = transport, account, stall_seconds, rejected
        self._is_tls = transport.get_extra_info("sslcontext") is not None
        # These two are attributes, so that a response on an open plaintext connection calls the transport directly.
        self.write: Callable[[bytes], None] = self._write_in_pieces if self._is_tls else transport.write
        self.is_closing: Callable[[], bool] = transport.is_closing
        self.closed = False  # Once it is True, further output is dropped, and the protocol must ignore further input.
        self.stalled_since: float | None = None  # When the client last made progress, while the buffer is full.
        self._stalled_bytes = 0  # The most unsent output that a sweep has found since then.
        self._pieces: deque[bytes] = deque()
        self._piece_bytes, self._charged_bytes = PIECE_BYTES, 0
        self._close_timer: asyncio.TimerHandle | None = None
        self._unsent_bytes, self._progress_at = 0, 0.0  # The output of a closing connection, and when it last changed.
        transport.set_write_buffer_limits(high=PIECE_BYTES if self._is_tls else UNCHARGED_BYTES)

    def narrow_tls_buffers(self) -> None:
        """Limits the size of each read and write, because the buffers of the TLS layer grow to it and never shrink."""
        self._piece_bytes = NARROW_BYTES
        self.transport.set_write_buffer_limits(high=NARROW_BYTES)
        self.transport.set_read_buffer_limits(high=NARROW_BYTES)  # type: ignore[attr-defined]  # TLS transports have it
        if (connection := self.transport.get_extra_info("socket")) is not None:
            system.try_socket_option(connection, socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * NARROW_BYTES)

    def _write_in_pieces(self, data: bytes) -> None:
        size = self._piece_bytes
        if len(data) <= size and not self._pieces:
            self.transport.write(data)
        else:
            self._pieces += [data[start : start + size] for start in range(0, len(data), size)]
            self._send_pieces()

    def _send_pieces(self) -> None:
        while self._pieces and self.stalled_since is None and not self.transport.is_closing():
            self.transport.write(self._pieces.popleft())
        self._charge()

    def _charge(self) -> None:
        # The transport keeps all of a partly sent piece, but reports only the unsent part.
        size = 0 if self.stalled_since is None else self._buffered_bytes() + self._piece_bytes
        self.account.add(size - self._charged_bytes)
        self._charged_bytes = size

    def _buffered_bytes(self) -> int:
        return self.transport.get_write_buffer_size() + sum(map(len, self._pieces))

    def unsent_bytes(self) -> int:
        """Estimates the output that has not left this host. The result is 0 only if there is none."""
        connection = self.transport.get_extra_info("socket")
        if connection is None or connection.fileno() < 0:
            return 0
        poller = select.poll()
        poller.register(connection.fileno(), select.POLLOUT)
        is_full = not poller.poll(0)  # This is the only sign of output in the TCP transport below a TLS layer.
        return self._buffered_bytes() + system.unsent_socket_bytes(connection.fileno()) + is_full

    def on_paused(self) -> None:
        self.stalled_since, self._stalled_bytes = asyncio.get_running_loop().time(), 0
        self._charge()

    def on_resumed(self) -> bool:
        """Sends the output that was held back. Returns True if the protocol may then write more."""
        self.stalled_since = None
        self._send_pieces()
        return self.stalled_since is None

    def on_lost(self) -> None:
        self._discard_output()
        self.transport = LOST_TRANSPORT

    def _discard_output(self) -> None:
        self._stop_writing()
        self._pieces.clear()
        self.stalled_since, self._unsent_bytes = None, 0
        self._charge()
        if self._close_timer is not None:
            self._close_timer.cancel()

    def _stop_writing(self) -> None:
        self.closed, self.write, self.is_closing = True, lambda data: None, lambda: True

    def close(self, *, linger: bool = False) -> None:
        """Closes the connection after its output has been sent.

        Pass `linger` if the client may still be sending. It then has LINGER_SECONDS to close the connection itself.
        Without this delay, its input would cause a TCP reset, which can make it lose the last responses.
        """
        if self.closed:
            return
        self._stop_writing()
        self._unsent_bytes, self._progress_at = self.unsent_bytes(), asyncio.get_running_loop().time()
        if self._is_tls:
            self._wait_until_sent(linger=False)  # TLS has no half-close, and its shutdown waits for the client anyway.
        elif self._unsent_bytes or linger:
            with contextlib.suppress(OSError, RuntimeError):  # The client may already have disconnected.
                self.transport.write_eof()
            if self._unsent_bytes:
                self._wait_until_sent(linger=linger)
        else:
            self.transport.close()

    def _wait_until_sent(self, *, linger: bool) -> None:
        delay_seconds = CLOSE_CHECK_SECONDS if self._unsent_bytes else CONFIRMATION_SECONDS
        self._close_timer = asyncio.get_running_loop().call_later(delay_seconds, self._check_sent, linger)

    def _check_sent(self, linger: bool) -> None:
        before, self._unsent_bytes = self._unsent_bytes, self.unsent_bytes()
        if self._unsent_bytes != before:
            self._progress_at = asyncio.get_running_loop().time()
        # One empty check is not enough, because the TCP transport may not have used the socket's new room yet.
        if before or self._unsent_bytes:
            self._wait_until_sent(linger=linger)
            return
        self._close_timer = None
        if not linger and not self.transport.is_closing():
            self.transport.close()

    def abort(self) -> None:
        """Closes the connection immediately, and discards its output."""
        self._discard_output()
        self.transport.abort()

    def sweep(self, now: float) -> None:
        """Aborts the connection if its client has stopped reading for too long, or has not closed its side in time."""
        if not self.closed and self.transport.is_closing():
            self.close()  # After a half-close by the client, the transport waits for its output without a time limit.
        if self._has_stalled(now):
            self._rejected["stalled_answer"] += 1
            self.abort()
        elif self.closed and self._close_timer is None and now - self._progress_at > LINGER_SECONDS:
            self.abort()

    def _has_stalled(self, now: float) -> bool:
        if self.stalled_since is not None:
            # A slow client may have to read megabytes before the socket becomes writable again.
            unsent_bytes = self.unsent_bytes()
            self._stalled_bytes = max(self._stalled_bytes, unsent_bytes)
            if self._stalled_bytes - unsent_bytes >= READING_BYTES and not self.account.is_heavy:
                self.stalled_since, self._stalled_bytes = now, unsent_bytes
            return now - self.stalled_since > allowed_stall_seconds(self.account, self._stall_seconds)
        return self._unsent_bytes > 0 and now - self._progress_at > self._stall_seconds
