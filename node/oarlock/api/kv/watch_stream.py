"""Encodes watch events as server-sent events or as lines of JSON.

Each revision is one message, and a long message is written in pieces. Each piece is encoded only when the connection
can accept it, so no data piles up in memory for a slow client.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

import msgspec

from oarlock.api.http.asgi import NO_STORE, UNBUFFERED, Scope
from oarlock.api.http.base_app import RawApp
from oarlock.api.http.connection import UNTIL_CLOSED
from oarlock.api.http.errors import ApiError, Headers, problem_body, to_problem
from oarlock.api.http.json_values import text_or_base64
from oarlock.api.http.request_headers import RequestHeaders
from oarlock.api.http.response_writer import STREAM_KEY, ResponseStream
from oarlock.api.kv.parameters import HEARTBEAT, heartbeat_of
from oarlock.api.kv.responses import NDJSON, item_json
from oarlock.service.watch.events import Event, EventBatch

PIECE_BYTES: Final = 32 << 10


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
        self._stream.end(whole=not self._within_message)


class WatchStream(EventStream):
    """Streams the events of one watch to an HTTP client. It implements `service.watch.events.Subscriber`."""

    with_previous = repeats_revision = merges_revisions = False
    _sent_bytes = 0  # How much of the current event has been sent in earlier pieces.
    _separator = b""

    def set_catching_up(self, catching_up: bool) -> None:
        """Does nothing, because the HTTP API sends past revisions and live revisions in the same format."""

    def send(self, batch: EventBatch) -> int | None:
        form = self.ndjson, self.with_previous
        message = batch.encoded.get(form)
        if message is None:
            message = batch.encoded[form] = self._short_message(batch)
        if not message:
            return None
        self._stream.write(message)
        return len(message)

    def _short_message(self, batch: EventBatch) -> bytes:
        """Encodes `batch` as one message. Stops and returns empty bytes as soon as the events exceed PIECE_BYTES."""
        events, size = [], 0
        for event in batch.events:
            events.append(self._encode(event))
            size += len(events[-1])
            if size > PIECE_BYTES:
                return b""
        return b"".join((self._opening(batch.revision), b",".join(events), self._closing()))

    def send_piece(self, revision: int, events: Iterator[Event], *, last: bool) -> int:
        parts, size = [], 0
        if not self._within_message:
            parts.append(self._opening(revision))
            self._within_message, self._separator = True, b""
        for event in events:
            if size >= PIECE_BYTES:
                break
            text = self._encode(event)
            if not self._sent_bytes:
                parts.append(self._separator)
                self._separator = b","
            parts.append(text[self._sent_bytes : self._sent_bytes + PIECE_BYTES])
            size += len(parts[-1])
            self._sent_bytes += len(parts[-1])
            if self._sent_bytes < len(text):
                break
            self._sent_bytes = 0
        else:
            if last:
                parts.append(self._closing())
                self._within_message = False
        if piece := b"".join(parts):  # An empty chunk would end the response.
            self._stream.write(piece)
        return len(piece)

    def _encode(self, event: Event) -> bytes:
        text = event.encoded.get(("json", self.with_previous))
        if text is None:
            text = event.encoded["json", self.with_previous] = _event_json(event, self.with_previous)
        return text

    def _opening(self, revision: int) -> bytes:
        start = b'{"revision":%d,"events":[' % revision
        return start if self.ndjson else b"id: %d\nevent: change\ndata: %s" % (revision, start)

    def _closing(self) -> bytes:
        return b"]}\n" if self.ndjson else b"]}\n\n"


def _event_json(event: Event, with_previous: bool) -> bytes:
    body: dict[str, Any]
    if event.change.deleted:
        name, text = text_or_base64("key", event.change.key)
        body = {"type": "delete", name: text, "mod_revision": event.change.revision}
    else:
        body = {"type": "put", **item_json(event.item())}
    if with_previous and (previous := event.previous()) is not None:
        body["prev"] = item_json(previous)
    return msgspec.json.encode(body)


S = TypeVar("S", bound=EventStream)


def open_stream(kind: type[S], app: RawApp, scope: Scope, headers: RequestHeaders, accept: bytes = b"") -> S:
    """Creates the stream for a request. Nothing is written until the stream is started.

    If `accept` is given, it selects the stream's format, and the request's Accept header is ignored.
    """
    ndjson, heartbeat = NDJSON in (accept or headers.get(b"accept", b"")), heartbeat_of(headers)

    def on_start() -> Headers:
        scope[UNTIL_CLOSED] = True  # Before the stream starts, a half-closed connection must still get a response.
        content_type = b"content-type", NDJSON if ndjson else b"text/event-stream"
        confirmed = [(HEARTBEAT, b"%d" % heartbeat)] if heartbeat else []
        return [*app.common_with_cluster(headers), content_type, NO_STORE, UNBUFFERED, *confirmed]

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

    def end(self, *, whole: bool = True) -> None:
        raise AssertionError("the stream has not started")
