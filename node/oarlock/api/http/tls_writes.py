"""Makes the unsent output of a TLS connection visible, so that it counts toward the memory budget and can time out.

The TLS layer passes all its output to the TCP transport below it whenever that has any room, and then no longer
reports it. The output must therefore wait above the TLS layer.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final

PIECE_BYTES: Final = 64 << 10


class PiecewiseTransport:
    """Wraps a TLS transport, and passes large writes on in pieces. `on_held` is called when it holds some back."""

    def __init__(self, transport: asyncio.Transport, on_held: Callable[[], None]) -> None:
        self._transport, self._on_held = transport, on_held
        self._pieces: deque[bytes] = deque()
        self.is_closing = transport.is_closing
        self.is_paused = False  # The protocol sets this in `pause_writing`.
        transport.set_write_buffer_limits(high=PIECE_BYTES)

    def write(self, data: bytes) -> None:
        if len(data) <= PIECE_BYTES and not self._pieces:
            self._transport.write(data)
        else:
            self._pieces += [data[start : start + PIECE_BYTES] for start in range(0, len(data), PIECE_BYTES)]
            self.send_pieces()

    def send_pieces(self) -> None:
        while self._pieces and not self.is_paused and not self.is_closing():
            self._transport.write(self._pieces.popleft())
        self._on_held()

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size() + sum(map(len, self._pieces))

    def close(self) -> None:
        rest = b"".join(self._pieces)
        self._pieces.clear()
        if rest and not self.is_closing():
            self._transport.write(rest)
        self._transport.close()

    def discard(self) -> None:
        self._pieces.clear()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)
