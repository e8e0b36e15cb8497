"""Serves a live query as server-sent events or as lines of JSON.

Nothing is sent until the first result is available. If the query fails before then, the client gets an ordinary error
response. All subscribers share one copy of a result. A long message is written in pieces, as fast as the connection
accepts them.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from oarlock.api.http.asgi import ResponseStream, Scope
from oarlock.api.http.errors import ApiError, Headers
from oarlock.api.routing.event_stream import NDJSON, PIECE_BYTES, EventStream
from oarlock.service.live.subscriptions import QueryResult
from oarlock.service.long_operations import Disconnected

EVENT_STREAM: Final = b"text/event-stream"
_JSON: Final = b"application/json"


def stream_type(scope: Scope) -> bytes | None:
    """Returns the media type of the stream that the request asks for, or None for an ordinary response.

    The Accept header must list a streaming media type explicitly. If it also lists JSON, the streaming type must have a
    higher quality value (`q`).
    """
    accept = b",".join([value for name, value in scope["headers"] if name == b"accept"]).lower()
    if EVENT_STREAM not in accept and NDJSON not in accept:
        return None
    weights = dict(map(_parse_accept_item, accept.split(b",")))
    best = max((_JSON, NDJSON, EVENT_STREAM), key=lambda media_type: weights.get(media_type, 0.0))
    return None if best == _JSON else best


def _parse_accept_item(item: bytes) -> tuple[bytes, float]:
    media_type, *parameters = (part.strip() for part in item.split(b";"))
    try:
        return media_type, next((float(parameter[2:]) for parameter in parameters if parameter.startswith(b"q=")), 1.0)
    except ValueError:
        return media_type, 0.0


class QueryStream(EventStream):
    """Streams the results of a live query to an HTTP client, as a `QuerySubscriber`.

    The future `opened` completes with None when the response starts. If the query fails before that, the future's
    result is the error.
    """

    convert_error: Callable[[Exception], Exception]

    def __init__(self, stream: ResponseStream, on_start: Callable[[], Headers], *, ndjson: bool) -> None:
        super().__init__(stream, on_start, ndjson=ndjson)
        self.opened: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self._is_open = False
        self._sent_bytes = 0  # how much of the current result has been written

    @property
    def paused(self) -> bool:
        return self._is_open and super().paused  # The stream reports that it has drained only after it has started.

    def send(self, result: QueryResult) -> bool:
        if not self.opened.done():
            self._open()
        if not self._is_open:
            return True
        end = self._sent_bytes + PIECE_BYTES
        self._stream.write(_encode_piece(result, self._sent_bytes, end, ndjson=self.ndjson))
        self._within_message = end < len(result.data)
        self._sent_bytes = end if self._within_message else 0
        return not self._within_message

    def _open(self) -> None:
        try:
            self.start()
        except ApiError as error:
            self.opened.set_result(error)
        except OSError, RuntimeError:  # The transport rejects any use if the client has already disconnected.
            self.opened.set_result(Disconnected())
        else:
            self._is_open = True
            self.opened.set_result(None)

    def fail(self, error: Exception) -> None:
        if self._is_open:
            super().fail(self.convert_error(error))
        elif not self.opened.done():
            self.opened.set_result(self.convert_error(error))


def _encode_piece(result: QueryResult, start: int, end: int, *, ndjson: bool) -> bytes:
    """Returns a slice of the result. The first and the last slice include the rest of the message."""
    # A result that the query has encoded itself may have line breaks, which in JSON can only be white space.
    piece = result.data[start:end].replace(b"\n", b" ").replace(b"\r", b" ")
    head = tail = b""
    if not start:
        head = b'{"result":' if ndjson else b'id: %d\nevent: result\ndata: {"result":' % result.revision
    if end >= len(result.data):
        tail = b',"revision":%d}%s' % (result.revision, b"\n" if ndjson else b"\n\n")
    return b"".join((head, piece, tail))
