"""Makes the unsent output of a TLS connection visible, so that it counts toward the memory budget and can time out.

The TLS layer passes a whole write to the TCP transport below it, and reports only the writes that it holds back later.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

PIECE_BYTES: Final = 64 << 10


class PiecewiseTransport:
    """Wraps a TLS transport. A large write is divided into pieces, and is followed by a call of `on_written`."""

    def __init__(self, transport: asyncio.Transport, on_written: Callable[[], None]) -> None:
        self._transport, self._on_written = transport, on_written
        self.is_closing = transport.is_closing
        transport.set_write_buffer_limits(high=PIECE_BYTES)

    def write(self, data: bytes) -> None:
        if len(data) <= PIECE_BYTES:
            self._transport.write(data)
            return
        for start in range(0, len(data), PIECE_BYTES):
            self._transport.write(data[start : start + PIECE_BYTES])
        self._on_written()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)
