"""Decides which uploads of an HTTP/2 connection get flow control credit (safety rule 53, fair sharing).

While memory is plentiful, a new stream's window holds a whole request. Once an upload has to wait, the windows become
narrow, and the waiting streams get no credit, so a burst stays with its client.

That is safe only if the streams are independent. When one stream has no credit, HAProxy stops reading its client's
whole connection, including the keepalives. Such a peer still acknowledges pings, but sends nothing on the streams that
do have credit. All streams then get credit, and `Upload.receive` rejects what the member cannot hold. Pings, unlike a
timer, do not mistake a distant or paused client for such a proxy.

If all uploads of a connection wait, one has to get credit to reveal the blockage. That costs memory, so it is done only
for a peer that may be a proxy.
"""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from oarlock.api.transport.http2.session import STREAM_WINDOW_BYTES, Session
from oarlock.runtime.sharing.uploads import Upload

NARROW_WINDOW_BYTES: Final = 32 << 10  # A window is renewed at half of its size, so a whole frame always fits.
PING_SECONDS: Final = 0.15
SILENT_PINGS: Final = 3
COUPLED_SECONDS: Final = 60.0  # After this time, the streams are assumed to be independent again.


class InputWait(NamedTuple):
    """The wait for an incomplete request."""

    since: float
    last_stream: int  # The client may send the streams up to this one first.


class UploadCredit:
    """Tracks the incomplete uploads of one connection. `flush` causes a write."""

    def __init__(self, session: Session, flush: Callable[[], None]) -> None:
        self._session, self._flush = session, flush
        self._loop = asyncio.get_running_loop()
        self._held: dict[int, None] = {}  # the streams without credit, oldest first
        self._open: set[int] = set()
        self._silent: set[int] = set()  # the open streams that have sent nothing during `_silent_pings` pings
        self._silent_pings = 0
        self._is_checking = self._needs_probe = False
        self._coupled_until = -inf
        self._progressing = self._progressed = inf  # the lowest stream with progress, after and before the last sweep

    def add(self, stream: int, upload: Upload, *, may_narrow: bool = True) -> None:
        """Controls a stream's credit until `remove` is called."""
        if upload.ready.done() or self._loop.time() < self._coupled_until:
            self._give(stream)
            return
        self._held[stream] = None
        self._needs_probe = self._session.may_be_proxy
        self._session.set_receiving(stream, False)
        if may_narrow:
            self._set_window(NARROW_WINDOW_BYTES)
        upload.ready.add_done_callback(lambda _: self._give(stream) if stream in self._held else None)
        self._check_soon()

    def receive(self, stream: int, upload: Upload, size_bytes: int, end: bool) -> bool:
        """Counts a DATA frame of an upload. Returns False if the request must be rejected."""
        if stream in self._silent:
            self._silent.clear()
        if stream < self._progressing and upload.is_progress(size_bytes):
            self._progressing = stream
        if end:
            self.remove(stream)
            if not self._held and not upload.account.budget.waiting and upload.account.budget.has_plenty(0):
                self._set_window(STREAM_WINDOW_BYTES)
        return upload.receive(size_bytes)

    def remove(self, stream: int) -> None:
        self._held.pop(stream, None)
        self._open.discard(stream)
        self._silent.discard(stream)

    def release(self) -> None:
        """Drops the reference to the closed connection, which would otherwise wait for the garbage collector."""
        self._flush = lambda: None

    def _give(self, stream: int) -> None:
        self.remove(stream)
        self._open.add(stream)
        self._session.set_receiving(stream, True)
        self._flush()
        self._check_soon()

    def _set_window(self, size_bytes: int) -> None:
        if self._session.set_initial_window(size_bytes):
            self._flush()

    def on_window_changed(self) -> None:
        """Restores the windows of the open streams, because a new initial window also changes existing streams."""
        for stream in self._open:
            self._session.set_receiving(stream, True)

    def _check_soon(self) -> None:
        if self._held and (self._open or self._needs_probe) and not self._is_checking:
            self._is_checking = True
            self._loop.call_later(PING_SECONDS, self._ping)

    def _ping(self) -> None:
        self._session.ping_for_credit()
        self._flush()

    def on_ping_acknowledged(self) -> None:
        self._is_checking = False
        self._silent_pings += 1
        if not self._silent:
            if self._held and not self._open and self._needs_probe:
                self._needs_probe = False
                self._give(next(iter(self._held)))
            self._silent, self._silent_pings = set(self._open), 0
        elif self._held and self._silent_pings >= SILENT_PINGS:
            self._coupled_until = self._loop.time() + COUPLED_SECONDS
            for stream in list(self._held):
                self._give(stream)
        self._check_soon()

    def begin_sweep(self) -> None:
        self._progressed, self._progressing = self._progressing, inf
        if not self._held and self._session.can_afford_credit:
            self._set_window(STREAM_WINDOW_BYTES)

    def continue_wait(self, wait: InputWait | None, now: float) -> InputWait:
        """Starts a wait, or restarts it after progress of its stream or of a stream that the client sends first.

        Streams that open later do not count, so that a stalled request expires on a busy connection too.
        """
        if wait is None:
            return InputWait(now, self._session.last_stream)
        return wait._replace(since=now) if self._progressed <= wait.last_stream else wait
