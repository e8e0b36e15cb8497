"""Limits how many reconciles compete for the operator's CPU and for the API server.

Invariants:

* Running clusters and new clusters have separate slots, and each group is served in the order of arrival. A running
  cluster therefore never waits for a new one, and no cluster waits forever.
* A reconcile that takes long is probably waiting for a timeout, which costs nothing. It continues without its slot.
* A reconcile waits only before it starts, so waiting neither ages its observations nor shortens its deadline. Leases
  and health drains are renewed by tasks that need no slot.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext
from contextvars import ContextVar

RUNNING_SLOTS, NEW_SLOTS = 8, 2
# A reconcile loses its slot after this time. A new cluster needs longer, because it creates all of its objects.
RUNNING_SECONDS, NEW_SECONDS = 1.0, 5.0
MEMBER_SECONDS = 0.1  # A reconcile also loses its slot if its members need longer to respond.


class _Slot:
    def __init__(self, slots: asyncio.Semaphore):
        self._slots, self._is_held = slots, True

    def release(self) -> None:
        if self._is_held:
            self._is_held = False
            self._slots.release()

    @contextmanager
    def released_after(self, seconds: float) -> Iterator[None]:
        """Releases the slot if the block takes longer than `seconds`."""
        timer = asyncio.get_running_loop().call_later(seconds, self.release)
        try:
            yield
        finally:
            timer.cancel()


_current_slot: ContextVar[_Slot | None] = ContextVar("reconcile slot", default=None)


class ReconcileLimiter:
    """The slots that a group of reconcile loops shares."""

    def __init__(self) -> None:
        self._running, self._new = asyncio.Semaphore(RUNNING_SLOTS), asyncio.Semaphore(NEW_SLOTS)

    @asynccontextmanager
    async def slot(self, *, is_new: bool) -> AsyncIterator[None]:
        """Waits for a slot, and holds it during the block. `is_new` means that the cluster is not bootstrapped."""
        slots, seconds = (self._new, NEW_SECONDS) if is_new else (self._running, RUNNING_SECONDS)
        await slots.acquire()
        slot = _Slot(slots)
        token = _current_slot.set(slot)
        try:
            with slot.released_after(seconds):
                yield
        finally:
            slot.release()
            _current_slot.reset(token)


@contextmanager
def waiting_for_members() -> Iterator[None]:
    """Releases the current reconcile's slot if the block takes longer than responsive members need."""
    slot = _current_slot.get()
    with nullcontext() if slot is None else slot.released_after(MEMBER_SECONDS):
        yield
