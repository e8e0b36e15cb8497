"""Orders the responses of all watchers of one Watch stream.

Most responses are sent immediately. Sending a large response takes several event loop iterations, and no other response
may be sent between its parts or fragments. The watcher that sends a large response therefore has exclusive use of the
stream until the response is complete. That watcher is called the owner. Meanwhile, the other watchers are paused, and
the watch hub remembers where each of them must resume. Responses without events (control responses), such as `created`,
wait in a queue.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Final

from oarlock.api.rpc import Call

HELD_BYTES: Final = 1 << 20  # the total size of the events that the watchers of a stream may hold back
MAX_CONTROL_BACKLOG: Final = 64  # No further request is read while this many control responses wait for the client.
RESUMED_PER_ITERATION: Final = 128


class WatchOutput:
    def __init__(self, call: Call, loop: asyncio.AbstractEventLoop) -> None:
        self.call, self._loop = call, loop
        self.owner: object | None = None
        self._control: list[bytes] = []
        self._backlog = 0
        self._flushes: dict[Callable[[], None], int] = {}  # the bytes that each function will send
        self._held_bytes = 0
        self._paused: dict[object, Callable[[], None]] = {}
        self._resume_scheduled = False
        self._changed = asyncio.Event()

    def is_blocked(self, watcher: object) -> bool:
        """Returns True if the watcher must not send events now."""
        return self.call.ended or not self.call.is_writable or (self.owner is not None and self.owner is not watcher)

    # -- control responses ------------------------------------------------------------------------------------------

    def send_control(self, response: bytes) -> None:
        """Sends a response that has no events. If a large response is in progress, this response is sent after it."""
        if self.owner is not None:
            self._control.append(response)
        else:
            self.call.send(response)
        if self.is_blocked(None):
            self._backlog += 1

    async def wait_for_client(self) -> None:
        """Waits until the client has read enough of the queued control responses, such as `created` responses.

        This wait keeps the stream from processing requests faster than the client reads the responses. The method does
        not wait for `is_writable`, because a steady flow of events can keep the output buffer full. The stream would
        then never process the client's next request.
        """
        while self._backlog >= MAX_CONTROL_BACKLOG:
            await self.next_change()

    async def next_change(self) -> None:
        """Waits until the call can accept output again, or until a watcher gives up its exclusive use of the stream."""
        self._changed.clear()
        await self._changed.wait()

    # -- events that are held back ----------------------------------------------------------------------------------

    def flush_if_full(self, size: int) -> None:
        if self._held_bytes + size > HELD_BYTES:
            self._flush_all()

    def hold(self, flush: Callable[[], None], size: int) -> None:
        """Records that a watcher has buffered `size` more bytes of events.

        `flush` is the watcher's callback. It must send the buffered events and call `forget_held`.
        """
        self._flushes[flush] = self._flushes.get(flush, 0) + size
        self._held_bytes += size

    def forget_held(self, flush: Callable[[], None]) -> None:
        self._held_bytes -= self._flushes.pop(flush, 0)

    def _flush_all(self) -> None:
        for flush in list(self._flushes):
            flush()

    # -- ownership --------------------------------------------------------------------------------------------------

    def acquire(self, watcher: object) -> None:
        """Sends the buffered events of all watchers, and then gives `watcher` exclusive use of the Watch stream.

        Call this method only if `is_blocked` returns False for `watcher`. Until `release` is called, no watcher buffers
        events.
        """
        self._flush_all()
        self.owner = watcher

    def release(self, watcher: object) -> None:
        """Ends this watcher's exclusive use of the Watch stream, and sends the queued responses.

        Does nothing for a watcher that does not have exclusive use.
        """
        if self.owner is watcher:
            self.owner = None
            queued, self._control = self._control, []
            for response in queued:
                self.call.send(response)
            self.on_writable()

    # -- paused watchers --------------------------------------------------------------------------------------------

    def when_unblocked(self, watcher: object, callback: Callable[[], None]) -> None:
        self._paused[watcher] = callback

    def forget(self, watcher: object) -> None:
        self._paused.pop(watcher, None)
        self.release(watcher)

    def on_writable(self) -> None:
        if self.call.is_writable:
            self._backlog = len(self._control)
        self._changed.set()
        self._schedule_resume()

    def _schedule_resume(self) -> None:
        """Schedules the paused watchers to resume in the next event loop iteration.

        Resuming a watcher changes the watch hub's data structures, so it must not happen while the hub is sending.
        """
        if self._paused and not self._resume_scheduled:
            self._resume_scheduled = True
            self._loop.call_soon(self._resume)

    def _resume(self) -> None:
        """Resumes at most RESUMED_PER_ITERATION paused watchers.

        Resuming all of them would be wasteful if the client is slow, because most of them would have to pause again.
        """
        self._resume_scheduled = False
        if self.is_blocked(self.owner):
            return
        if self.owner is None:
            for watcher in list(islice(self._paused, RESUMED_PER_ITERATION)):
                self._paused.pop(watcher)()
            self._schedule_resume()
        elif self.owner in self._paused:
            self._paused.pop(self.owner)()
