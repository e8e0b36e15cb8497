"""Encodes watch events as server-sent events or as lines of JSON.

Each revision is one message, and a long message is written in pieces. Each piece is encoded only when the connection
can accept it, so no data piles up in memory for a slow client.
"""

from collections.abc import Iterator

import msgspec
from msgspec import UNSET, Struct, UnsetType

from oarlock.api.http.json_values import OptionalText, text_fields
from oarlock.api.kv.responses import KeyResponse, item_json
from oarlock.api.routing.event_stream import PIECE_BYTES, EventStream
from oarlock.runtime.clients.cold_reads import ColdRead
from oarlock.service.watch.events import Event, EventBatch


class PutEvent(KeyResponse, kw_only=True, tag="put"):
    """A key was written. With `prev=true`, `prev` is the key's previous state, if the key existed."""

    prev: KeyResponse | UnsetType = UNSET


class DeleteEvent(Struct, kw_only=True, tag="delete"):
    """A key was deleted. With `prev=true`, `prev` is the key's last state."""

    key: OptionalText = UNSET
    key_b64: OptionalText = UNSET
    mod_revision: int
    prev: KeyResponse | UnsetType = UNSET


class ChangeMessage(Struct):
    """The changes of one revision."""

    # `WatchStream` formats this message itself, so that it can send the message in pieces.
    revision: int
    events: list[PutEvent | DeleteEvent]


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
            try:
                text = self._encode(event)
            except ColdRead:
                break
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
            text = _event_json(event, self.with_previous)
            event.remember(("json", self.with_previous), text)
        return text

    def _opening(self, revision: int) -> bytes:
        start = b'{"revision":%d,"events":[' % revision
        return start if self.ndjson else b"id: %d\nevent: change\ndata: %s" % (revision, start)

    def _closing(self) -> bytes:
        return b"]}\n" if self.ndjson else b"]}\n\n"


def _event_json(event: Event, with_previous: bool) -> bytes:
    body: PutEvent | DeleteEvent
    if event.change.deleted:
        key, key_b64 = text_fields(event.change.key)
        body = DeleteEvent(key=key, key_b64=key_b64, mod_revision=event.change.revision)
    else:
        body = item_json(PutEvent, event.item())
    if with_previous and (previous := event.previous()) is not None:
        body.prev = item_json(KeyResponse, previous)
    return msgspec.json.encode(body)
