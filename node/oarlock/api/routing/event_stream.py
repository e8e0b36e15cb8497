"""Sends the messages of a watch, an observed election or a live query as server-sent events or as lines of JSON."""

from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from oarlock.api.http.asgi import NO_STORE, STREAM_KEY, UNBUFFERED, UNTIL_CLOSED, ResponseStream
from oarlock.api.http.errors import ApiError, Headers, bad_request, problem_body, to_problem
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request

NDJSON: Final = b"application/x-ndjson"
HEARTBEAT: Final = b"oarlock-heartbeat"
MAX_HEARTBEAT_SECONDS: Final = 60
PIECE_BYTES: Final = 32 << 10


class ProgressMessage(msgspec.Struct):
    """The stream is up to date at this revision."""

    revision: int


class EventStream:
    """A streaming response that consists of messages. `start` calls `on_start` to get the headers."""

    def __init__(self, stream: ResponseStream, on_start: Callable[[], Headers], *, ndjson: bool) -> None:
        self._stream, self._on_start, self.ndjson = stream, on_start, ndjson
        self._within_message = False

    @property
    def paused(self) -> bool:
        return self._stream.paused

    def on_resume(self, callback: Callable[[], None]) -> None:
        self._stream.on_drained = callback

    def start(self) -> None:
        self._stream.begin(self._on_start())

    def write_message(self, kind: bytes, data: bytes, event_id: int | None) -> None:
        if self.ndjson:
            self._stream.write(data + b"\n")
        else:
            id_line = b"" if event_id is None else b"id: %d\n" % event_id
            self._stream.write(b"%sevent: %s\ndata: %s\n\n" % (id_line, kind, data))

    def send_progress(self, revision: int, *, resumable: bool = True) -> None:
        self.write_message(b"progress", b'{"revision":%d}' % revision, revision if resumable else None)

    def fail(self, error: Exception) -> None:
        """Ends the stream with an error message. If a message is partly written, the response is aborted instead."""
        if not self._within_message:
            self.write_message(b"problem", problem_body(to_problem(error)), None)
        self._stream.end(complete=not self._within_message)


def heartbeat_of(headers: Mapping[bytes, bytes]) -> int | None:
    """Returns the heartbeat interval in seconds from the Oarlock-Heartbeat header, or None if the header is absent.

    If the member has had nothing to send for one interval, it sends a progress message on a stream, or a 202 response
    to a request that is waiting for a lock or an election.

    Without heartbeats, a client cannot distinguish a member that has nothing to send from an unresponsive member.
    Proxies also close silent connections.
    """
    header = headers.get(HEARTBEAT)
    if header is None:
        return None
    if not header.isdigit() or len(header) > 2 or not 1 <= int(header) <= MAX_HEARTBEAT_SECONDS:
        raise bad_request(f"Oarlock-Heartbeat must be a whole number of seconds from 1 to {MAX_HEARTBEAT_SECONDS}")
    return int(header)


def open_stream[S: EventStream](kind: type[S], app: RawApp, request: Request, accept: bytes = b"") -> S:
    """Creates the stream for a request. Nothing is written until the stream is started.

    If `accept` is given, it selects the stream's format, and the request's Accept header is ignored.
    """
    scope, headers = request.scope, request.headers
    ndjson, heartbeat = NDJSON in (accept or headers.get(b"accept", b"")), heartbeat_of(headers)

    def on_start() -> Headers:
        scope[UNTIL_CLOSED] = True  # Before the stream starts, a half-closed connection must still get a response.
        content_type = b"content-type", NDJSON if ndjson else b"text/event-stream"
        heartbeat_headers = [(HEARTBEAT, b"%d" % heartbeat)] if heartbeat else []
        return [*app.common_headers(headers), content_type, NO_STORE, UNBUFFERED, *heartbeat_headers]

    make_stream = scope.pop(STREAM_KEY, None)
    return kind(make_stream() if make_stream is not None else _NoStream(), on_start, ndjson=ndjson)


class _NoStream:
    """A placeholder for the response stream on third-party ASGI servers. Only Oarlock's own server supports streams.

    It raises the error `no_streams` only when `begin` is called. The request has been validated by then, so an invalid
    request still gets its validation error.
    """

    paused = False

    def __init__(self) -> None:
        self.on_drained: Callable[[], None] = self.end

    def begin(self, headers: Headers) -> None:
        raise ApiError("no_streams", "the ASGI server that hosts this member does not support streams")

    def write(self, data: bytes) -> None:
        raise AssertionError("the stream has not started")

    def end(self, *, complete: bool = True) -> None:
        raise AssertionError("the stream has not started")
