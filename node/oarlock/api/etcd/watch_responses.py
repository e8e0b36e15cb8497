"""Encodes the events of etcd's Watch service, and sends the responses for revisions that contain a lot of event data.

A protobuf parser treats concatenated messages as one merged message. Each event is therefore encoded as a
`WatchResponse` that contains only that event, and a complete response is built by concatenating the header, the watch
ID and the encoded events. This lets the responses of different watchers reuse the same encoded event.
"""

from collections.abc import Sequence
from typing import Final

from oarlock.api.rpc import Call
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_messages import mvccpb
from oarlock.kv import KeyValue
from oarlock.kv.leases.lease_ids import signed
from oarlock.service.watch.events import Event, EventBatch

FRAGMENT_BYTES: Final = 1536 << 10  # A larger response is never held in memory, unless it has only one event.
OPENING_BYTES: Final = 128  # more than the size of the fields of a response other than its events
CACHED_EVENT_BYTES: Final = 32 << 10  # The hub keeps hundreds of events at a time, so larger ones are not cached.

_FRAGMENT: Final = pb.WatchResponse(fragment=True).SerializeToString()


def encode_event(event: Event, with_previous: bool) -> bytes:
    form = "protobuf", with_previous
    encoded = event.encoded.get(form)
    if encoded is None:
        response, change = pb.WatchResponse(), event.change
        message = response.events.add()
        if change.deleted:
            message.type, message.kv.key, message.kv.mod_revision = mvccpb.Event.DELETE, change.key, change.revision
        else:
            _fill_key_value(message.kv, event.item())
        if with_previous and (previous := event.previous()) is not None:
            _fill_key_value(message.prev_kv, previous)
        encoded = response.SerializeToString()
        if len(encoded) <= CACHED_EVENT_BYTES:
            event.remember(form, encoded)
    return encoded


def _fill_key_value(message: mvccpb.KeyValue, item: KeyValue) -> None:
    message.key, message.value, message.version = item.key, item.value, item.version
    message.create_revision, message.mod_revision = item.create_revision, item.mod_revision
    message.lease = signed(item.lease)


def encode_batch(batch: EventBatch, with_previous: bool) -> bytes:
    """Encodes the batch's events as protobuf. Returns empty bytes if the response would exceed FRAGMENT_BYTES."""
    form = "protobuf", with_previous
    encoded = batch.encoded.get(form)
    if encoded is None:
        events, size = [], OPENING_BYTES
        for event in batch.events:
            events.append(encode_event(event, with_previous))
            size += len(events[-1])
            if size > FRAGMENT_BYTES:
                events = []
                break
        encoded = batch.encoded[form] = b"".join(events)
    return encoded


class EventsChanged(Exception):
    """A revision's events changed after they were measured, because a compaction deleted a key's previous value."""


class FragmentedResponse:
    """Sends the events of one revision as several watch responses (fragments).

    `begun` is True once the client has received one of them.
    """

    def __init__(self, call: Call, opening: bytes) -> None:
        self._call, self._opening = call, opening
        self._events: list[bytes] = []
        self._fragment_bytes = OPENING_BYTES
        self.begun = False

    def add(self, events: Sequence[bytes]) -> None:
        for event in events:
            if self._events and self._fragment_bytes + len(event) > FRAGMENT_BYTES:
                self._call.send(b"".join((self._opening, _FRAGMENT, *self._events)))
                self._events, self._fragment_bytes, self.begun = [], OPENING_BYTES, True
            self._events.append(event)
            self._fragment_bytes += len(event)

    def end_pass(self) -> bool:
        """Sends the last fragment.

        Always returns True, because a fragmented response never needs to read the events twice.
        """
        self._call.send(b"".join((self._opening, *self._events)))
        return True


class SingleResponse:
    """Sends a revision as one response of any size. `begun` is True once the client has received a part of it.

    gRPC sends the size of a response before its content, so events that are too large to keep in memory are read twice.
    The first pass only measures them, and the second pass sends them.
    """

    def __init__(self, call: Call, opening: bytes) -> None:
        self._call, self._opening = call, opening
        self._kept: list[bytes] = []
        self._count = self._size = 0  # The first pass counts up, and the second pass counts down.
        self.begun = False

    def add(self, events: Sequence[bytes]) -> None:
        """Adds encoded events to the response.

        The caller supplies all events of the revision twice: this method adds up their sizes the first time, and sends
        them the second time.

        Raises EventsChanged if the total size of the events differs between the two passes. The response would then not
        have the size that was announced to the client.
        """
        size = sum(map(len, events))
        if not self.begun:
            self._count, self._size = self._count + len(events), self._size + size
            if self._size <= FRAGMENT_BYTES or self._count == 1:
                self._kept += events
            else:
                self._kept.clear()
        elif events:
            self._count, self._size = self._count - len(events), self._size - size
            if self._size < 0 or (self._count == 0) != (self._size == 0):
                raise EventsChanged
            self._call.send_part(b"".join(events))

    def end_pass(self) -> bool:
        """Finishes one pass over the revision's events.

        Returns True if the response is complete. Returns False if this pass only measured the events. The caller must
        then pass them to `add` again.
        """
        if self.begun:
            return True
        if self._kept:
            self._call.send(b"".join((self._opening, *self._kept)))
            return True
        self._call.begin_response(len(self._opening) + self._size)
        self._call.send_part(self._opening)
        self.begun = True
        return False
