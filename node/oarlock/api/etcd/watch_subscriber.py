"""Turns the events that the watch hub delivers to one watcher into the responses of etcd's Watch service.

* A watcher that is up to date gets one response for each revision, with that revision in the header. If many watchers
  receive the same events, or if the watcher lags, one response can combine several revisions. The header then has the
  last included revision.
* While the watcher catches up, one response can contain the events of many complete revisions. Its header then has the
  member's current revision.
* If a revision contains a lot of event data, the hub delivers its events in several pieces. The watcher sends them as
  one response or in fragments (see `watch_responses.py`).
"""

from collections.abc import Callable, Iterator
from typing import Final, Protocol

from oarlock.api.etcd.errors import own_error
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.watch_output import WatchOutput
from oarlock.api.etcd.watch_responses import (
    EventsChanged,
    FragmentedResponse,
    SingleResponse,
    encode_batch,
    encode_event,
)
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.clients.cold_reads import ColdRead
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.service.errors import WatchCompacted
from oarlock.service.watch.events import Event, EventBatch

BATCH_REVISIONS: Final = 1000  # Revisions that the hub has merged count as one.
PIECE_BYTES: Final = 256 << 10


class SubscriberOwner(Protocol):
    """The interface that a subscriber requires from its stream."""

    node: Node
    headers: Headers
    output: WatchOutput

    def on_compacted(self, watch_id: int, error: WatchCompacted) -> None: ...
    def abort(self, error: Exception) -> None: ...


class EtcdSubscriber:
    """Sends one watcher's events as etcd watch responses. It implements `service.watch.events.Subscriber`."""

    __slots__ = (
        *("_catching_up", "_fragment", "_id_field", "_large", "_output", "_stream", "_watch_id", "_with_previous"),
        *("_held", "delivered", "repeats_revision", "revision_without_previous", "sent_events"),
    )

    merges_revisions = True

    def __init__(self, stream: SubscriberOwner, watch_id: int, request: pb.WatchCreateRequest) -> None:
        self._stream, self._output, self._watch_id = stream, stream.output, watch_id
        self._id_field = pb.WatchResponse(watch_id=watch_id).SerializeToString()
        self._with_previous, self._fragment = request.prev_kv, request.fragment
        # The events of this revision have no previous versions, even if the sweep has not reached them.
        self.revision_without_previous = 0
        self.sent_events = False  # The stream resets this flag in each progress interval.
        # The client would resume after this revision, or after a later one that it has seen in a progress response.
        self.delivered = (request.start_revision or stream.node.revision) - 1
        self.repeats_revision = self._catching_up = False
        self._held: list[bytes] = []
        self._large: FragmentedResponse | SingleResponse | None = None

    @property
    def paused(self) -> bool:
        return self._output.call.ended or not self._output.call.is_writable

    def on_resume(self, callback: Callable[[], None]) -> None:
        self._output.on_resume = callback

    def start(self) -> None:
        header = self._stream.headers.of(self._stream.node.revision)
        self._send_control(pb.WatchResponse(header=header, watch_id=self._watch_id, created=True))

    def set_catching_up(self, catching_up: bool) -> None:
        self._catching_up = catching_up
        if not catching_up:
            self._flush()

    def send(self, batch: EventBatch) -> int | None:
        events = encode_batch(batch, self._with_previous and batch.revision != self.revision_without_previous)
        if not events:
            return None
        self.sent_events, self.delivered = True, batch.revision
        if self._catching_up:
            self._output.flush_if_full(len(events))
            self._held.append(events)
            if not self._output.hold(self._flush, len(events)) or len(self._held) >= BATCH_REVISIONS:
                self._flush()
        else:
            header = batch.encoded.get("header")
            if header is None:
                header = batch.encoded["header"] = self._stream.headers.encoded(batch.revision)
            self._output.call.send(b"".join((header, self._id_field, events)))
        return len(events)

    def _flush(self) -> None:
        if self._held:
            held, self._held = self._held, []
            self._output.forget_held(self._flush)
            header = self._stream.headers.encoded(self._stream.node.revision)
            self._output.call.send(b"".join((header, self._id_field, *held)))

    def send_piece(self, revision: int, events: Iterator[Event], *, last: bool) -> int:
        response = self._large or self._open_large(revision)
        with_previous = self._with_previous and revision != self.revision_without_previous
        encoded: list[bytes] = []
        size = 0
        for event in events:
            if size >= PIECE_BYTES:
                last = False
                break
            try:
                encoded.append(encode_event(event, with_previous))
            except ColdRead:
                last = False
                break
            size += len(encoded[-1])
        try:
            response.add(encoded)
        except EventsChanged:
            self._abort_response()
            return size
        if last:
            self.repeats_revision = not response.end_pass()
            if not self.repeats_revision:
                self._large, self.sent_events, self.delivered = None, True, revision
                self._output.release(self)
        return size

    def _open_large(self, revision: int) -> FragmentedResponse | SingleResponse:
        self._flush()
        self._output.acquire(self)
        header = self._stream.headers.encoded(self._stream.node.revision if self._catching_up else revision)
        kind = FragmentedResponse if self._fragment else SingleResponse
        self._large = kind(self._output.call, header + self._id_field)
        return self._large

    def _abort_response(self) -> None:
        """Ends the stream, because a partly sent response cannot be withdrawn. The client resumes on a new stream."""
        message = "oarlock: a revision was compacted while it was being sent; open the watch again"
        self._stream.abort(own_error(Code.UNAVAILABLE, message))

    def send_progress(self, revision: int, *, resumable: bool = True) -> None:
        if resumable:
            self._send_control(pb.WatchResponse(header=self._stream.headers.of(revision), watch_id=self._watch_id))

    def _send_control(self, response: pb.WatchResponse) -> None:
        self._output.send_control(response.SerializeToString())

    def fail(self, error: RequestError) -> None:
        if not isinstance(error, WatchCompacted):
            self._stream.abort(error)
        elif self._large is not None and self._large.begun:
            self._abort_response()
        else:
            self._flush()
            self._stream.on_compacted(self._watch_id, error)

    async def complete_response(self) -> None:
        """Waits until a partly sent response has been sent completely."""
        while self._large is not None and self._large.begun:
            await self._output.next_change()

    def close(self) -> None:
        self._held, self._large = [], None
        self._output.forget_held(self._flush)
        self._output.release(self)
