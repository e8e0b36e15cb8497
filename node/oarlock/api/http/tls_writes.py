"""Makes the unsent output of a TLS connection visible, so that it counts toward the memory budget and can time out.

The TLS layer passes all its output to the TCP transport below it whenever that has any room, and then no longer
reports it. The output must therefore wait above the TLS layer.

Closing must also wait, because the TLS layer discards its unsent output when its short shutdown timeout expires.
"""

from __future__ import annotations

import asyncio
import select
from collections import deque
from collections.abc import Callable
from typing import Any, Final

PIECE_BYTES: Final = 64 << 10
CLOSE_CHECK_SECONDS: Final = 0.05


class PiecewiseTransport:
    """Wraps a TLS transport, and passes large writes on in pieces. `on_held` is called when it holds some back."""

    def __init__(self, transport: asyncio.Transport, on_held: Callable[[], None], stall_seconds: float) -> None:
        self._transport, self._on_held, self._stall_seconds = transport, on_held, stall_seconds
        self._pieces: deque[bytes] = deque()
        self.is_closing: Callable[[], bool] = transport.is_closing
        self.closer: asyncio.Task[None] | None = None  # It is set if `close` has to wait for the client.
        self.is_paused = False  # The protocol sets this in `pause_writing`.
        transport.set_write_buffer_limits(high=PIECE_BYTES)

    def write(self, data: bytes) -> None:
        if self.closer is not None:
            return
        if len(data) <= PIECE_BYTES and not self._pieces:
            self._transport.write(data)
        else:
            self._pieces += [data[start : start + PIECE_BYTES] for start in range(0, len(data), PIECE_BYTES)]
            self.send_pieces()

    def send_pieces(self) -> None:
        while self._pieces and not self.is_paused and not self._transport.is_closing():
            self._transport.write(self._pieces.popleft())
        self._on_held()

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size() + sum(map(len, self._pieces))

    def close(self) -> None:
        """Closes the connection after its output. It is aborted if the client reads nothing for `stall_seconds`."""
        if self.is_closing():
            return
        if self._has_output():
            self.is_closing = lambda: True
            self.closer = asyncio.create_task(self._close_after_output())
        else:
            self._transport.close()

    async def _close_after_output(self) -> None:
        loop = asyncio.get_running_loop()
        unsent_bytes, progress_at, empty_checks = self.get_write_buffer_size(), loop.time(), 0
        while empty_checks < 2:  # At the first check, the TCP transport may not have used the socket's new room yet.
            await asyncio.sleep(CLOSE_CHECK_SECONDS)
            empty_checks = 0 if self._has_output() else empty_checks + 1
            if (size := self.get_write_buffer_size()) != unsent_bytes:
                unsent_bytes, progress_at = size, loop.time()
            elif loop.time() - progress_at > self._stall_seconds:
                self._transport.abort()
                return
        self._transport.close()

    def _has_output(self) -> bool:
        """Returns whether output may be waiting. A full socket is the only sign of output in the TCP transport."""
        connection = self._transport.get_extra_info("socket")
        if connection is None or connection.fileno() < 0:
            return False
        poller = select.poll()
        poller.register(connection.fileno(), select.POLLOUT)
        return self.get_write_buffer_size() > 0 or not poller.poll(0)

    def discard(self) -> None:
        self._pieces.clear()
        if self.closer is not None:
            self.closer.cancel()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)
