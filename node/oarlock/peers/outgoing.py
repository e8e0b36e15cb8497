"""Implements the sending end of a stream: a bounded queue that is written to the response of a peer's GET request.

Invariants:
* `put` never waits. It accepts a payload or drops it, as safety rule 33 (bounded resources) requires. An accepted
  payload is sent once or lost with the stream. It is never resent on another stream, because a forwarded command must
  not be duplicated.
* While the queue is empty, a message is written to the connection immediately, through the function `direct`. Handing
  the message to a writer task would cost as much time as the write itself. It would also add an event loop iteration to
  every commit.
* If the connection cannot accept messages, they are queued and later sent as one batch. The batch is split into pieces
  of `chunk_bytes`, so that flow control can pause the sending after each piece.
* Time is counted in the transport's timer ticks, one per heartbeat interval. No ticks occur while this process is
  paused, so a pause is not mistaken for a stalled peer.
"""

import asyncio
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

import google_crc32c

from oarlock.peers.frames import EMPTY_FRAME, HEADER, HEADER_BYTES, MAX_FRAME_BYTES
from oarlock.peers.messages import StreamKind
from oarlock.peers.options import PeerCounters
from oarlock.raft.types import NodeId

Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]

DIRECT_KEY = "oarlock.direct"
"""The key under which the ASGI scope may provide a function that writes to the response body synchronously.

The function can be used once the response has started. It returns False, and writes nothing, if the connection cannot
accept data at the moment.
"""

LARGE_FRAME_BYTES = 2 << 20
"""One larger frame does not count toward the window. Otherwise, the replies to forwarded writes would be dropped while
that frame is being sent, and the outcomes of those writes would be unknown."""


class Outbox:
    """The queue of one open stream to one peer."""

    __slots__ = (
        "_chunk_bytes",
        "_closed",
        "_counters",
        "_frames",
        "_large_bytes",
        "_queued_bytes",
        "_sending",
        "_stalled_ticks",
        "_waiter",
        "_window_bytes",
        "_wrote",
        "direct",
        "kind",
        "peer",
    )

    def __init__(
        self, peer: NodeId, kind: StreamKind, *, window_bytes: int, chunk_bytes: int, counters: PeerCounters
    ) -> None:
        self.peer = peer
        self.kind = kind
        self.direct: Callable[[bytes], bool] = _never_write
        self._window_bytes = window_bytes
        self._large_bytes = 0  # the largest frame above LARGE_FRAME_BYTES since the queue was last empty
        self._chunk_bytes = chunk_bytes
        self._counters = counters
        self._frames: list[bytes] = []
        self._queued_bytes = 0  # in _frames and in the chunk that is being written
        self._waiter: asyncio.Future[None] | None = None
        self._closed = False
        self._wrote = False  # True if anything was written since the last tick
        self._sending = False
        self._stalled_ticks = 0

    @property
    def queued_bytes(self) -> int:
        return self._queued_bytes

    @property
    def closed(self) -> bool:
        return self._closed

    def put(self, payload: bytes) -> bool:
        """Sends or queues one message.

        Returns False, and drops the message, if the queue is full, the message is too long, or the stream is closed.
        The queue holds up to `window_bytes`, but an empty queue also accepts a single larger message. The Raft core
        notices a dropped message later, when it exchanges heartbeats with the peer.
        """
        length = len(payload)
        size = HEADER_BYTES + length
        if self._closed:
            self._counters.dropped["no_stream"] += 1
            return False
        if size > HEADER_BYTES + MAX_FRAME_BYTES:
            self._counters.dropped["oversized"] += 1
            return False
        large_bytes = self._large_bytes if self._queued_bytes else 0
        if size > LARGE_FRAME_BYTES:
            large_bytes = max(large_bytes, size)
        if self._queued_bytes and self._queued_bytes + size > self._window_bytes + large_bytes:
            self._counters.dropped["window"] += 1
            return False
        self._large_bytes = large_bytes
        frame = HEADER.pack(length, google_crc32c.value(payload)) + payload
        self._counters.frames_sent += 1
        if not self._queued_bytes and size <= self._chunk_bytes and self.direct(frame):
            self._wrote = True
            self._counters.bytes_sent += size
            return True
        self._frames.append(frame)
        self._queued_bytes += size
        self._wake()
        return True

    def close(self) -> None:
        """Ends the stream after the queued messages have been sent."""
        self._closed = True
        self._wake()

    def abandon(self) -> None:
        """Discards the queue and ends the stream, because the peer has disconnected or opened a newer stream."""
        self._frames.clear()
        self.close()

    def queue_keepalive(self) -> None:
        """Queues an empty frame, which shows the peer that the stream works end to end."""
        self._frames.append(EMPTY_FRAME)
        self._queued_bytes += HEADER_BYTES

    def tick(self) -> int:
        """Sends an empty frame if nothing was written during or since the previous tick.

        Returns the number of ticks for which the current write has been blocked.
        """
        wrote, self._wrote = self._wrote, False
        if self._sending:
            self._stalled_ticks += 1
        elif not wrote and not self._frames and not self._closed:
            if self.direct(EMPTY_FRAME):
                self._wrote = True
                self._counters.bytes_sent += HEADER_BYTES
            else:
                self.queue_keepalive()
                self._wake()
        return self._stalled_ticks

    async def pump(self, send: Send) -> None:
        """Writes the response body with the ASGI function `send` until the stream is closed."""
        while True:
            frames = self._frames
            if not frames:
                if self._closed:
                    break
                self._waiter = asyncio.get_running_loop().create_future()
                try:
                    await self._waiter
                finally:
                    self._waiter = None
                continue
            self._frames = []
            chunk = b"".join(frames)
            self._sending = True
            for start in range(0, len(chunk), self._chunk_bytes):
                piece = chunk if len(chunk) <= self._chunk_bytes else chunk[start : start + self._chunk_bytes]
                self._stalled_ticks = 0
                await send({"type": "http.response.body", "body": piece, "more_body": True})
                self._wrote = True
                self._counters.bytes_sent += len(piece)
                self._queued_bytes -= len(piece)
            self._sending = False
            self._stalled_ticks = 0
        await send({"type": "http.response.body", "body": b"", "more_body": False})

    def _wake(self) -> None:
        """Wakes `pump` if it is waiting for frames."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


def _never_write(_: bytes) -> bool:
    """The default for `direct`. It never writes anything, so all frames are queued and then sent by `pump`."""
    return False
