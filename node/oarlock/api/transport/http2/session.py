"""Wraps ngh2, the binding of libnghttp2, which implements frames, HPACK and flow control. No other module imports it.

* An operation on a closed stream or session does nothing. Such operations are normal, because ngh2 processes all of its
  input before it reports any event. The handler can therefore receive an event for a stream that has since closed.
* Once a request has been passed to the handler, its stream is never reset with REFUSED_STREAM. Nor does a GOAWAY frame
  ever report that stream as unprocessed. Otherwise, the client would assume that the request was not processed, and
  would repeat a write that may have taken effect (safety rule 8, write outcomes).
"""

import struct
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

import ngh2
from ngh2 import (
    ConnectionClosed,
    DataReceived,
    ErrorCode,
    NGH2Error,
    PingAcknowledged,
    RequestReceived,
    Setting,
    StreamClosed,
    StreamReset,
    TrailersReceived,
)

from oarlock.api.counters import GrpcTransportCounts
from oarlock.api.limits import Limits
from oarlock.runtime.sharing.memory import Account

type Fields = Sequence[tuple[bytes, bytes]]

STREAM_WINDOW_BYTES: Final = 2 << 20  # With the default limits, this window holds the largest request.
DEFAULT_WINDOW_BYTES: Final = 65_535  # See RFC 9113, 6.9.2.
CONNECTION_WINDOW_BYTES: Final = 4 << 20
UNCHARGED_BYTES: Final = 4096
# ngh2 keeps all of a queued piece until its last byte is sent, but reports only the unsent part. Long data is
# therefore queued in pieces of this size, and one more piece is charged for its stream.
PIECE_BYTES: Final = 16 << 10
MAX_HEADER_FIELDS: Final = 128
FIELD_OVERHEAD_BYTES: Final = 32  # See RFC 9113, 6.5.2.
# Headers up to this multiple of their limits are still decoded, so that HPACK stays in sync and only their stream
# fails. Larger headers end the session.
HEADER_TOLERANCE: Final = 4
MAX_CONTINUATIONS: Final = 8
MAX_PENDING_SETTINGS: Final = 4
MAX_PENDING_ACKNOWLEDGMENTS: Final = 1000  # This limit applies to PING and SETTINGS frames together.
# A client resets a stream for each call that it cancels, and etcd's client exceeds libnghttp2's default of 1,000.
RESET_BURST: Final = 20_000
RESETS_PER_SECOND: Final = 5000

_UNLIMITED: Final = 1 << 40
_GOAWAY: Final = 7
_SHUTDOWN_PING: Final = b"shutdown"
_CREDIT_PING: Final = b"uploads?"
_HTTPX_SETTINGS: Final = {Setting.MAX_CONCURRENT_STREAMS: 100, Setting.MAX_HEADER_LIST_SIZE: 65_536}
# When grpc-go closes a connection, its GOAWAY frame names one of its own streams. libnghttp2 reports that as an error.
_GRPC_GO_CLOSES: Final = b"GOAWAY: invalid last_stream_id"


class SessionFailed(Exception):
    """The session cannot continue. `reason` is the label value in the metric for rejected connections."""

    def __init__(self, reason: str, farewell: bytes = b"") -> None:
        """`farewell` is a GOAWAY frame that tells the client the cause."""
        super().__init__(reason)
        self.reason, self.farewell = reason, farewell


class Handler(Protocol):
    """Receives the events of a session, during `Session.receive` and `Session.dispatch`."""

    def on_headers(self, stream: int, fields: Fields) -> None: ...

    def on_data(self, stream: int, data: bytes, end: bool) -> None: ...

    def on_stream_closed(self, stream: int) -> None: ...

    def on_shutdown_acknowledged(self) -> None: ...

    def on_credit_ping_acknowledged(self) -> None: ...

    def on_window_changed(self) -> None: ...

    def on_session_closed(self, reason: str | None) -> None:
        """Reports that the session has ended and has nothing more to send.

        If the session ended because the client misbehaved, `reason` names the violation. Otherwise `reason` is None.
        """


class Session:
    """The server's side of one HTTP/2 connection. It does no I/O."""

    def __init__(self, limits: Limits, counts: GrpcTransportCounts, account: Account) -> None:
        self._counts, self._account = counts, account
        self._charged_bytes = 0  # Small responses are charged to the account only if a write leaves them behind.
        self.accepted_bytes = 0  # the output of all streams that has left the queue
        self.queued_bytes = 0  # This session's share of `counts.queued_bytes`.
        self._long_streams: set[int] = set()  # the streams that may hold a partly sent piece
        self.last_stream = 0
        self._accepting, self._awaits_credit_ping = True, False
        self._client_error = 0  # The error code in the client's own GOAWAY frame.
        self._resets_left, self._resets_counted_at = float(RESET_BURST), time.monotonic()
        self._window_bytes = STREAM_WINDOW_BYTES if self.can_afford_credit else DEFAULT_WINDOW_BYTES
        self._sent_window_bytes = self._window_bytes
        self._unacknowledged_settings, self.is_changing_window = 1, False
        self._stopped: set[int] = set()  # See `set_receiving`.
        configuration = ngh2.Configuration(
            max_inbound_header_list_size=HEADER_TOLERANCE * limits.max_head_bytes,
            max_inbound_header_count=HEADER_TOLERANCE * MAX_HEADER_FIELDS,
            max_continuations=MAX_CONTINUATIONS,
            max_outbound_ack=MAX_PENDING_ACKNOWLEDGMENTS,
            # At its own limit, libnghttp2 queues a GOAWAY frame but still reports later requests, which that frame
            # then declares unprocessed. `_count_reset` enforces the limit instead.
            stream_reset_rate_limit=(_UNLIMITED, _UNLIMITED),
        )
        self._h2 = ngh2.Connection(ngh2.Role.SERVER, configuration)
        self._h2.initiate_connection(
            {
                Setting.MAX_CONCURRENT_STREAMS: limits.max_connection_streams,
                Setting.INITIAL_WINDOW_SIZE: self._window_bytes,
                Setting.MAX_HEADER_LIST_SIZE: limits.max_head_bytes,
                Setting.NO_RFC7540_PRIORITIES: 1,
            }
        )
        self._h2.set_local_window_size(CONNECTION_WINDOW_BYTES)
        self.backlog = self._h2.queued_body_size

    def receive(self, data: bytes, handler: Handler) -> None:
        """Parses bytes from the client, and passes the resulting HTTP/2 events to `handler`. Raises SessionFailed."""
        try:
            self._h2.receive_data(data)
        except ngh2.ConnectionStateError:
            return  # The session is sending its final GOAWAY frame.
        except ngh2.DenialOfServiceError as error:
            about_headers = "header" in str(error) or "CONTINUATION" in str(error)
            raise SessionFailed("head_too_large" if about_headers else "flood") from None
        except NGH2Error, ValueError:
            raise SessionFailed("malformed") from None
        self.dispatch(handler)

    def take_output(self, max_bytes: int) -> bytes:
        """Returns the next bytes to send. The caller must write them, and then call `dispatch`."""
        try:
            return self._h2.data_to_send(max_bytes)
        except NGH2Error:
            raise SessionFailed("malformed") from None

    def dispatch(self, handler: Handler) -> None:
        """Passes the pending HTTP/2 events, such as received headers and closed streams, to `handler`.

        Raises SessionFailed.
        """
        queued = self._h2.queued_body_size()
        self._counts.queued_bytes += queued - self.queued_bytes
        self.accepted_bytes += self.queued_bytes - queued
        self.queued_bytes = queued
        if queued != self._charged_bytes:
            self._charge()
        events: list[Any] = self._h2.events()
        closed = {event.stream_id for event in events if type(event) is StreamClosed} if len(events) > 1 else ()
        for event in events:
            kind = type(event)
            if kind is StreamClosed:
                handler.on_stream_closed(event.stream_id)
            elif kind is RequestReceived:
                stream = event.stream_id
                if self._accepting and stream not in closed:
                    self.last_stream = stream
                    handler.on_headers(stream, event.headers)
                    if event.end_stream:
                        handler.on_data(stream, b"", True)
            elif kind is DataReceived:
                if event.stream_id not in closed:
                    handler.on_data(event.stream_id, event.data, event.end_stream)
            else:
                self._dispatch_rare(event, handler)
        if self._stopped:
            self._stopped.difference_update(event.stream_id for event in events if type(event) is StreamClosed)

    def _dispatch_rare(self, event: ngh2.Event, handler: Handler) -> None:
        if isinstance(event, StreamReset):
            self._count_reset()
        elif isinstance(event, TrailersReceived):
            handler.on_data(event.stream_id, b"", True)
        elif isinstance(event, PingAcknowledged) and event.opaque_data == _SHUTDOWN_PING:
            handler.on_shutdown_acknowledged()
        elif isinstance(event, PingAcknowledged) and event.opaque_data == _CREDIT_PING and self._awaits_credit_ping:
            self._awaits_credit_ping = False
            handler.on_credit_ping_acknowledged()
        elif isinstance(event, ngh2.SettingsAcknowledged):
            self._unacknowledged_settings -= 1
            handler.on_window_changed()
            if not self._unacknowledged_settings:
                self.is_changing_window = False
                self._set_windows(self._stopped, 0)
            self.set_initial_window(self._window_bytes)
        elif isinstance(event, ngh2.GoAwayReceived):
            self._client_error = event.error_code
        elif isinstance(event, ConnectionClosed):
            if event.error_code in (ErrorCode.NO_ERROR, self._client_error) or event.debug_data == _GRPC_GO_CLOSES:
                handler.on_session_closed(None)
            else:
                handler.on_session_closed("flood" if event.error_code == ErrorCode.ENHANCE_YOUR_CALM else "malformed")

    def _count_reset(self) -> None:
        now = time.monotonic()
        refill = (now - self._resets_counted_at) * RESETS_PER_SECOND
        self._resets_left, self._resets_counted_at = min(self._resets_left + refill, RESET_BURST) - 1, now
        if self._resets_left < 0:
            limit = b"oarlock: the limit is %d canceled calls per second, and %d in a burst"
            payload = struct.pack(">II", self.last_stream, ErrorCode.ENHANCE_YOUR_CALM)
            payload += limit % (RESETS_PER_SECOND, RESET_BURST)
            raise SessionFailed("flood", struct.pack(">IBI", len(payload) << 8 | _GOAWAY, 0, 0) + payload)

    def respond(self, stream: int, head: Fields, body: bytes, trailers: Fields) -> None:
        """Queues a complete response."""
        h2 = self._h2
        try:
            h2.send_response(stream, head)
            h2.send_data(stream, body)
            h2.send_trailers(stream, trailers)
        except NGH2Error:
            return
        self.queued_bytes += len(body)
        self._counts.queued_bytes += len(body)

    def send_headers(self, stream: int, fields: Fields, *, end: bool = False) -> None:
        self._attempt(self._h2.send_response, stream, fields, end_stream=end)

    def send_continue(self, stream: int) -> None:
        self._attempt(self._h2.send_informational_response, stream, ((b":status", b"100"),))

    def send_data(self, stream: int, data: bytes, *, end: bool = False) -> None:
        try:
            if len(data) <= PIECE_BYTES:
                self._h2.send_data(stream, data, end_stream=end)
            else:
                self._send_pieces(stream, data, end)
        except NGH2Error:
            return
        self.queued_bytes += len(data)
        self._counts.queued_bytes += len(data)
        if self.queued_bytes - self._charged_bytes > UNCHARGED_BYTES:
            self._charge()

    def _send_pieces(self, stream: int, data: bytes, end: bool) -> None:
        for start in range(0, len(data), PIECE_BYTES):
            stop = start + PIECE_BYTES
            self._h2.send_data(stream, data[start:stop], end_stream=end and stop >= len(data))
        if stream not in self._long_streams:
            self._long_streams.add(stream)
            self._account.add(PIECE_BYTES)

    def _charge(self) -> None:
        self._account.add(self.queued_bytes - self._charged_bytes)
        self._charged_bytes = self.queued_bytes
        if self._long_streams and not self.queued_bytes:
            self.forget_sent_pieces()

    def forget_sent_pieces(self) -> None:
        """Releases the extra charge of the streams that have no backlog."""
        sent = [stream for stream in self._long_streams if not self.queued_bytes or not self.backlog(stream)]
        self._long_streams.difference_update(sent)
        self._account.add(-PIECE_BYTES * len(sent))

    def interleave(self, stream: int) -> None:
        """Sends the stream's output after small responses, and in turns with the other long streams."""
        self._attempt(self._h2.set_stream_priority, stream, ngh2.Priority(4, True))

    def has_stream_window(self, stream: int) -> bool:
        """Returns True if the client would accept more data for this stream."""
        try:
            return self._h2.stream_remote_window_size(stream) > 0
        except NGH2Error:
            return False

    def send_trailers(self, stream: int, fields: Fields) -> None:
        self._attempt(self._h2.send_trailers, stream, fields)

    def can_send(self, stream: int) -> bool:
        """Returns True if the stream has no backlog, and flow control would allow more data."""
        h2 = self._h2
        try:
            return not self.backlog(stream) and min(h2.remote_window_size, h2.stream_remote_window_size(stream)) > 0
        except NGH2Error:
            return False

    def set_receiving(self, stream: int, receiving: bool) -> None:
        """Stops or resumes the flow control window updates for one stream. Other streams are unaffected."""
        if receiving:
            self._stopped.discard(stream)
            self._set_windows((stream,), STREAM_WINDOW_BYTES)
        else:
            self._stopped.add(stream)
            if not self._unacknowledged_settings:
                self._set_windows((stream,), 0)

    def reopen_windows(self, streams: Iterable[int]) -> None:
        """Gives credit to the streams that a change of the initial window has left without any.

        libnghttp2 does that itself, except for a stream with an unsent WINDOW_UPDATE. When it sends that frame, it
        mistakes the negative window for the client's error, and closes the connection.
        """
        for stream in streams:
            with suppress(NGH2Error):
                if self._h2.stream_local_window_size(stream) <= 0:
                    self._h2.set_local_window_size(2 * STREAM_WINDOW_BYTES, stream_id=stream)

    def _set_windows(self, streams: Iterable[int], size_bytes: int) -> None:
        for stream in streams:
            self._attempt(self._h2.set_local_window_size, size_bytes, stream_id=stream)

    def set_initial_window(self, size_bytes: int) -> bool:
        """Sets the window of new streams, and shifts those of existing streams. Returns True if it queued a frame.

        Go's net/http can send a frame for the previous window after it has acknowledged the new one. A stopped stream
        would have no room for that frame, which is a connection error. No stream is therefore stopped during a change.
        """
        self._window_bytes = size_bytes
        if size_bytes == self._sent_window_bytes or self._unacknowledged_settings >= MAX_PENDING_SETTINGS:
            return False
        if not self._unacknowledged_settings:
            self._set_windows(self._stopped, self._sent_window_bytes)
        self._sent_window_bytes, self.is_changing_window = size_bytes, True
        self._unacknowledged_settings += 1
        self._attempt(self._h2.update_settings, {Setting.INITIAL_WINDOW_SIZE: size_bytes})
        return True

    @property
    def can_afford_credit(self) -> bool:
        """True if the member has so few connections that all of them could fill their windows at once.

        Otherwise, a connection's windows grow only with its first large request, as they do in etcd.
        """
        return self._account.budget.has_plenty(8 * max(0, self._counts.connections - 1) * CONNECTION_WINDOW_BYTES)

    @property
    def may_be_proxy(self) -> bool:
        """True if the peer's settings limit the server's streams, as HAProxy's do. gRPC libraries send 0 or nothing."""
        return 0 < self._h2.remote_settings.get(Setting.MAX_CONCURRENT_STREAMS, 0) < 1 << 30

    @property
    def may_be_httpx(self) -> bool:
        """True if the peer has the settings of httpx, which fails its requests if their windows become negative."""
        return _HTTPX_SETTINGS.items() <= self._h2.remote_settings.items()

    def ping_for_credit(self) -> None:
        self._awaits_credit_ping = True
        self._attempt(self._h2.ping, _CREDIT_PING)

    def stop_request(self, stream: int) -> None:
        """Resets a stream with NO_ERROR, which tells the client to stop sending.

        A reset discards queued output, so call this method only after the response has been sent.
        """
        self._attempt(self._h2.reset_stream, stream, ErrorCode.NO_ERROR)

    def abort_stream(self, stream: int) -> None:
        """Resets a stream and discards its output.

        The error code is INTERNAL_ERROR, because clients would repeat the call after CANCEL or REFUSED_STREAM.
        """
        self._attempt(self._h2.reset_stream, stream, ErrorCode.INTERNAL_ERROR)

    def announce_shutdown(self) -> None:
        """Queues the first GOAWAY frame of a graceful shutdown. Requests are still accepted (RFC 9113, 6.8)."""
        self._attempt(self._h2.send_shutdown_notice)

    def ping_for_shutdown(self) -> None:
        """Queues the ping that follows the first GOAWAY frame.

        A ping is sent ahead of other queued frames, so the caller must first fetch the GOAWAY frame with `take_output`.
        """
        self._attempt(self._h2.ping, _SHUTDOWN_PING)

    def go_away(self) -> None:
        """Queues the final GOAWAY frame, and accepts no further requests.

        The session closes after its last stream has closed.
        """
        if self._accepting:
            self._accepting = False  # libnghttp2 still reports requests until it has sent the frame.
            self._attempt(self._h2.send_goaway, last_stream_id=self.last_stream)

    def release(self) -> None:
        """Subtracts this session's unsent output from the member's count of queued bytes.

        Call it after the connection has closed.
        """
        self._accepting = False
        self._attempt(self._h2.terminate_connection)
        self._counts.queued_bytes -= self.queued_bytes
        self.queued_bytes = 0
        self._charge()

    @staticmethod
    def _attempt(operation: Any, *arguments: object, **keywords: object) -> None:
        try:  # noqa: SIM105  # `contextlib.suppress` would add three Python calls.
            operation(*arguments, **keywords)
        except NGH2Error:
            pass
