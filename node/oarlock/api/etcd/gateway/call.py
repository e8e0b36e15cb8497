"""Implements `api.rpc.Call` for one HTTP request.

The call only queues the procedure's output. The task that serves the HTTP request converts and writes that output (see
responder.py). The methods of the call are therefore fast, regardless of the size of a response.
"""

import asyncio
from collections import deque
from collections.abc import Mapping
from typing import Final

from oarlock.api.etcd.errors import own_error
from oarlock.api.rpc import Code, Listener, RpcError
from oarlock.runtime.sharing.memory import out_of_memory
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.sharing.usage import RequestUsage

MAX_QUEUED_BYTES: Final = 64 << 10
_ENTRY_BYTES: Final = 64  # The approximate overhead of a queue entry, so that empty responses also fill the queue.


class GatewayCall:
    def __init__(
        self, metadata: Mapping[bytes, bytes], certificate_name: str | None, usage: RequestUsage, scheduler: Scheduler
    ) -> None:
        self.usage, self.account, self._scheduler = usage, usage.account, scheduler
        self.client = usage.client
        self.listener: Listener | None = None
        self.metadata, self.certificate_name = metadata, certificate_name
        self.ended = False
        self.error: RpcError | None = None
        self.disconnected = False
        self._queue: deque[int | bytes] = deque()  # Each response is its size, followed by its parts.
        self._queued_bytes = 0
        self._changed = asyncio.Event()
        self._wants_requests = asyncio.Event()
        self._wants_requests.set()

    # -- for the procedure ------------------------------------------------------------------------------------------

    @property
    def is_writable(self) -> bool:
        return self._queued_bytes < MAX_QUEUED_BYTES

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def send(self, message: bytes) -> None:
        self.begin_response(len(message))
        self.send_part(message)

    def begin_response(self, size: int) -> None:
        self._append(size)

    def send_part(self, part: bytes) -> None:
        if len(part) > MAX_QUEUED_BYTES and not self.ended and not self.account.allows(len(part)):
            self.finish(own_error(Code.UNAVAILABLE, f"oarlock: {out_of_memory().message}", "unknown"))
            if self.listener is not None:
                asyncio.get_running_loop().call_soon(self.listener.on_cancel)
        elif part:
            self._append(part)

    def finish(self, error: RpcError | None = None) -> None:
        if not self.ended:
            self.ended, self.error = True, error
            self._changed.set()
            self._wants_requests.set()

    def pause_requests(self) -> None:
        if not self.ended:
            self._wants_requests.clear()

    def resume_requests(self) -> None:
        self._wants_requests.set()

    def _append(self, entry: int | bytes) -> None:
        if not self.ended:
            self._queue.append(entry)
            self._queued_bytes += _weight(entry)
            self.usage.hold(_weight(entry))
            self._changed.set()

    # -- for the gateway --------------------------------------------------------------------------------------------

    async def share_loop(self) -> None:
        if not self._scheduler.has_time():
            await self._scheduler.turn(self.account.flow)

    def cancel(self, error: RpcError | None = None) -> None:
        """Ends the call without waiting for its procedure to finish.

        If the procedure is still running, this method calls the listener's `on_cancel`.
        """
        if not self.ended:
            self.finish(error)
            if self.listener is not None:
                self.listener.on_cancel()
        self.listener = None

    def disconnect(self) -> None:
        self.disconnected = True
        self._queue.clear()
        self.cancel()

    async def ready_listener(self) -> Listener | None:
        """Waits until the procedure is ready for the next request, and returns its listener.

        Returns None if the call has ended.
        """
        while not self._wants_requests.is_set():
            await self._wants_requests.wait()
        return None if self.ended else self.listener

    async def wait_for_output(self) -> None:
        """Waits until output is queued or the call has ended."""
        while not self._queue and not self.ended:
            self._changed.clear()
            await self._changed.wait()

    async def next_size(self) -> int | None:
        """Returns the size of the next response, or None if the call has ended."""
        entry = await self._next()
        assert not isinstance(entry, bytes), "the parts of a response exceed its announced size"
        return entry

    async def next_part(self) -> bytes | None:
        """Returns the next part of the current response, or None if the call has ended."""
        entry = await self._next()
        assert not isinstance(entry, int), "a response started before the previous response was complete"
        return entry

    async def _next(self) -> int | bytes | None:
        self.usage.hold(self._queued_bytes - self.usage.reserved_bytes)  # The previous entry has been converted.
        await self.wait_for_output()
        if not self._queue:
            return None
        was_writable, entry = self.is_writable, self._queue.popleft()
        self._queued_bytes -= _weight(entry)
        if self.is_writable and not was_writable and not self.ended and self.listener is not None:
            self.listener.on_writable()
        return entry


def _weight(entry: int | bytes) -> int:
    return len(entry) if isinstance(entry, bytes) else _ENTRY_BYTES
