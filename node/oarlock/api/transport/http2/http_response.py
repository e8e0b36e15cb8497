"""Writes an ordinary HTTP response to an HTTP/2 stream, at the pace of the client.

* An incomplete response resets its stream, so a client never mistakes it for a complete response.
* Where HTTP/1.1 would close the connection, only the stream ends, because other requests share the connection.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from oarlock.api.http.asgi import Message, ResponseStream
from oarlock.api.http.errors import Headers
from oarlock.api.http.header_bytes import HeaderBytes, decode_headers
from oarlock.api.transport.departures import silence_of_closed
from oarlock.api.transport.endpoint import PortState
from oarlock.api.transport.http2.call import PROGRESS_BYTES, CallOwner
from oarlock.api.transport.http2.port import SMALL_BYTES
from oarlock.api.transport.output import allowed_stall_seconds

MAX_QUEUED_BYTES: Final = 64 << 10  # A response with this much queued output waits for its client.
_WITHOUT_BODY: Final = (204, 304)


class HttpResponse:
    """Implements ASGI's `send`, `WriteResponse` and `ResponseStream`. All of them do nothing after the end."""

    def __init__(self, owner: CallOwner, stream: int, state: PortState, *, is_head: bool) -> None:
        self._owner, self._stream, self._state, self._omits_body = owner, stream, state, is_head
        self.started = self.ended = False
        self.changed = asyncio.Event()  # The application's tasks wait for this event, both to read and to write.
        self.on_drained: Callable[[], None] = _do_nothing
        self.needs_sweep = False
        self._sent_bytes = self._stalled_at_bytes = 0
        self._stalled_since: float | None = None

    def __call__(self, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bool:
        """Writes a complete response."""
        length = [] if status in _WITHOUT_BODY else [(b"content-length", b"%d" % len(body))]
        self.begin(decode_headers(lines) + length, status)
        self.write(body, last=True)
        return True

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self.begin(message.get("headers", []), message["status"])
            return
        # The first part never waits, because it counts toward the memory budget only when it is queued.
        while self._sent_bytes and self.paused:
            self.changed.clear()
            await self.changed.wait()
        self.write(message.get("body", b""), last=not message.get("more_body", False))

    def has_left(self) -> bool:
        """Implements `runtime.replica.types.Client`. HTTP/2 has no half-close of a connection."""
        return self.ended or silence_of_closed(self._owner.output.transport) is not None

    def stream(self) -> ResponseStream:
        return self

    @property
    def paused(self) -> bool:
        owner = self._owner
        if self.ended:
            return False
        if owner.session.backlog(self._stream) >= MAX_QUEUED_BYTES or (
            owner.session.queued_bytes > SMALL_BYTES and owner.account.is_heavy
        ):
            owner.after_flush[self._report_drained] = None
            return True
        return False

    def _report_drained(self) -> None:
        if not self.paused:
            self.changed.set()
            self.on_drained()

    def begin(self, headers: Headers, status: int = 200) -> None:
        if self.ended:
            return
        owner, self.started = self._owner, True
        self._omits_body = self._omits_body or status in _WITHOUT_BODY
        allowed = [header for header in headers if header[0] != b"connection"]  # See RFC 9113, 8.2.2.
        fields = [(b":status", b"%d" % status), *self._state.default_headers, *allowed]
        owner.session.send_headers(self._stream, fields, end=self._omits_body)
        owner.port.call_soon(owner.flush)
        if self._omits_body:
            self.close()

    def write(self, data: bytes, *, last: bool = False) -> None:
        if self.ended or not (data or last):
            return
        owner = self._owner
        owner.session.send_data(self._stream, data, end=last)
        sent_before, self._sent_bytes = self._sent_bytes, self._sent_bytes + len(data)
        if sent_before <= SMALL_BYTES < self._sent_bytes:
            owner.session.interleave(self._stream)
        self.needs_sweep = True
        owner.port.call_soon(owner.flush)
        if last:
            self.close()

    def end(self, *, complete: bool = True) -> None:
        if complete:
            self.write(b"", last=True)
        elif not self.ended:
            self.abort()

    def abort(self) -> None:
        """Resets the stream, which discards the queued output."""
        self._owner.session.abort_stream(self._stream)
        self._owner.port.call_soon(self._owner.flush)
        self.close()

    def close(self) -> None:
        """Accepts no more output. The application's `receive` then reports a disconnect."""
        self.ended = self.needs_sweep = True
        self.on_drained = _do_nothing
        self.changed.set()

    def sweep(self, now: float) -> None:
        """Resets the stream if its client has stopped reading. Waiting behind other streams does not count."""
        owner = self._owner
        backlog = owner.session.backlog(self._stream)
        if not backlog and not self.ended:
            self.needs_sweep, self._stalled_since = False, None
            return
        accepted = self._sent_bytes - backlog
        waits_for_others = backlog > 0 and owner.is_reading and owner.session.has_stream_window(self._stream)
        if self._stalled_since is None or waits_for_others or accepted - self._stalled_at_bytes >= PROGRESS_BYTES:
            self._stalled_since, self._stalled_at_bytes = now, accepted
        seconds = owner.port.limits.stalled_write_seconds
        if backlog > SMALL_BYTES:
            seconds = allowed_stall_seconds(owner.account, seconds)
        if now - self._stalled_since > seconds:
            owner.port.counts.rejected["stalled_answer"] += 1
            self.abort()
            owner.flush()  # This frees the backlog before the sweep examines the next stream.


def _do_nothing() -> None:
    """The default `on_drained` callback."""
