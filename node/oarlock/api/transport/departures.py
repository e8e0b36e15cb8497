"""Finds out whether the client of a connection has left, so that its waiting writes can be dropped.

The kernel is asked, because a member that was paused reads a request before it reads the close that follows it.

A plaintext HTTP/1.1 client may close only its sending side, and still wait for its response, as `nc -N` does. Until the
member sends something, that looks exactly like a client that has given up. Such a client therefore counts as present
while its request, or the previous response, is recent. After that time, its write gets an error with the outcome
`not_applied`, which is safe in both cases.
"""

import asyncio
from math import inf
from typing import Final

from oarlock.base import system

HALF_CLOSE_SECONDS: Final = 0.25  # This is longer than a healthy member delays a write, and shorter than most timeouts.


def silence_of_closed(transport: asyncio.BaseTransport) -> float | None:
    """Returns for how many seconds a connection has carried no data, or None unless its client is known to have closed
    it."""
    if transport.is_closing():
        return inf
    connection = transport.get_extra_info("socket")
    return None if connection is None else system.silence_of_closed_socket(connection)


class Http1Client:
    """Implements `runtime.replica.types.Client` for all requests of an HTTP/1.1 connection."""

    __slots__ = ("_is_tls", "_transport", "ended")

    def __init__(self, transport: asyncio.BaseTransport, *, is_tls: bool) -> None:
        self._transport: asyncio.BaseTransport | None = transport
        self._is_tls = is_tls
        self.ended = False  # The protocol sets this flag when the input ends.

    def mark_left(self) -> None:
        """Also releases the transport, because the header cache can keep this object."""
        self.ended, self._transport = True, None

    def has_left(self) -> bool:
        if self._transport is not None:
            seconds = silence_of_closed(self._transport)
            if seconds is not None and (self._is_tls or seconds > HALF_CLOSE_SECONDS):
                self.mark_left()  # The error response must not make the next pipelined write look recent.
        return self._transport is None
