"""Orders the responses of all watchers of one Watch stream.

Most responses are sent immediately. Sending a large response takes several event loop iterations, and no other response
may be sent between its parts or fragments. The watcher that sends a large response therefore has exclusive use of the
stream until the response is complete. That watcher is called the owner. Meanwhile, the watch hub serves no other
watcher of the stream, and responses without events (control responses), such as `created`, wait in a queue.

Details of safety rule 42 (watch progress):

* A watcher that catches up sends its last batch before it joins the live feed.
* Nothing is sent between the parts of one response, because the Go client would drop it.
* If a compaction deletes data of a partly sent response, the stream ends with `Unavailable`, so the client never
  mistakes a partial revision for a complete one.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from oarlock.api.etcd.watch_responses import FRAGMENT_BYTES
from oarlock.api.rpc import Call
from oarlock.runtime.sharing.memory import WAITING, Account

HELD_BYTES: Final = 1 << 20  # the total size of the events that the watchers of a stream may hold back
MAX_CONTROL_BACKLOG: Final = 64  # No further request is read while this many control responses wait for the client.
HOLDING_WATCHERS: Final = 256  # This limits the time that it takes to send all events that are held back.


class WatchOutput:
    def __init__(self, call: Call, account: Account) -> None:
        self.call, self._account = call, account
        self.owner: object | None = None
        self._control: list[bytes] = []
        self._backlog = 0
        self._flushes: dict[Callable[[], None], int] = {}  # the bytes that each function will send
        self._held_bytes = 0
        self.on_resume: Callable[[], None] | None = None
        self._changed = asyncio.Event()

    # -- control responses ------------------------------------------------------------------------------------------

    def send_control(self, response: bytes) -> None:
        """Sends a response that has no events. If a large response is in progress, this response is sent after it."""
        if self.owner is not None:
            self._control.append(response)
        else:
            self.call.send(response)
        if self.owner is not None or self.call.ended or not self.call.is_writable:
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
            for flush in list(self._flushes):
                flush()

    def hold(self, flush: Callable[[], None], size: int) -> bool:
        """Records that a watcher has buffered `size` more bytes of events. Returns False if it must send them now.

        `flush` is the watcher's callback. It must send the buffered events and call `forget_held`.
        """
        if flush not in self._flushes and len(self._flushes) >= HOLDING_WATCHERS:
            return False
        if not self._account.reserve(size, WAITING):
            return False
        self._flushes[flush] = self._flushes.get(flush, 0) + size
        self._held_bytes += size
        return True

    def forget_held(self, flush: Callable[[], None]) -> None:
        size = self._flushes.pop(flush, 0)
        self._held_bytes -= size
        self._account.add(-size)

    # -- ownership --------------------------------------------------------------------------------------------------

    def acquire(self, watcher: object) -> None:
        """Gives a watcher exclusive use of the stream, and counts the events that its response may collect."""
        if self.owner is None:
            self._account.add(FRAGMENT_BYTES)
        self.owner = watcher

    def release(self, watcher: object) -> None:
        """Ends this watcher's exclusive use of the Watch stream, and sends the queued responses.

        Does nothing for a watcher that does not have exclusive use.
        """
        if self.owner is watcher:
            self.owner = None
            self._account.add(-FRAGMENT_BYTES)
            queued, self._control = self._control, []
            for response in queued:
                self.call.send(response)
            self.on_writable()

    def on_writable(self) -> None:
        if self.call.is_writable:
            self._backlog = len(self._control)
            resume, self.on_resume = self.on_resume, None
            if resume is not None:
                resume()
        self._changed.set()
