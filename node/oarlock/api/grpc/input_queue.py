"""Holds a connection's input until the scheduler has time to parse it (safety rule 53, fair sharing).

One read from a socket can contain thousands of calls. While input is waiting, the connection stops reading, so further
requests stay with the client.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from oarlock.runtime.sharing.memory import Account
from oarlock.runtime.sharing.scheduler import Scheduler

PIECE_BYTES: Final = 16 << 10
FULL_BYTES: Final = 64 << 10


class InputQueue:
    """`on_change` is called when `is_full` may have changed."""

    def __init__(
        self, scheduler: Scheduler, account: Account, parse: Callable[[bytes], None], on_change: Callable[[], None]
    ) -> None:
        self._scheduler, self._account, self._parse, self._on_change = scheduler, account, parse, on_change
        self.data = bytearray()

    @property
    def is_full(self) -> bool:
        return len(self.data) >= FULL_BYTES

    def add(self, data: bytes) -> None:
        """Queues input. If the budget is exhausted, parses everything now, which refuses the calls in it."""
        budget = self._account.budget
        if budget.used_bytes >= budget.limit_bytes:
            self._parse(self.take(len(self.data)) + data)
        else:
            if not self.data:
                self._scheduler.submit(self._account.input_flow, self._step)
            self.data += data
            self._account.add(len(data))
        self._on_change()

    def take(self, size: int) -> bytes:
        piece = bytes(memoryview(self.data)[:size])
        del self.data[:size]
        self._account.add(-len(piece))
        return piece

    def _step(self) -> None:
        while self.data:
            self._parse(self.take(PIECE_BYTES))
            if self.data and not self._scheduler.has_time():
                self._scheduler.submit(self._account.input_flow, self._step)
                break
        self._on_change()
