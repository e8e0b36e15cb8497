"""Provides the view of the state for `Member.read`. The view lasts for one iteration of the event loop.

The view is backed by an LMDB read transaction, and LMDB cannot reuse old pages while that transaction might still read
them. A long transaction would therefore make the state file grow. To uphold safety rule 25 (short read transactions),
the view closes automatically in the next iteration of the event loop. A read after an `await` raises an error, which
explains that the view is closed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Generic, TypeVar

from oarlock.embedded.lifecycle import public_error
from oarlock.machine.environment import Environment
from oarlock.machine.errors import is_damage
from oarlock.machine.interface import Trees
from oarlock.machine.shared_transaction import Reader
from oarlock.runtime.errors import DamagedState
from oarlock.typed import Machine

M = TypeVar("M", bound=Machine)

VIEW_CLOSED = (
    "this view of the state is closed; read it only inside `async with member.read()`, and do not `await` there"
)


class StateView(Generic[M]):
    """An async context manager that provides a read-only instance of the state machine. `Member.read` returns it."""

    def __init__(self, view: Callable[[Trees], Machine], confirm_read: Callable[[], Awaitable[Environment]]) -> None:
        self._view, self._confirm_read = view, confirm_read
        self._reader: Reader | None = None
        self._state: Machine

    async def __aenter__(self) -> M:
        environment = self._environment = await self._confirm_read()
        reader = environment.reader()
        trees = reader.__enter__()
        try:
            self._state = state = self._view(trees)
        except BaseException as error:
            reader.__exit__(None, None, None)
            self._raise_if_damage(error)
            raise
        self._reader = reader
        asyncio.get_running_loop().call_soon(self._close)
        return state  # type: ignore[return-value]  # it is an instance of the class that was passed to Member

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close()
        self._raise_if_damage(error)

    def _raise_if_damage(self, error: BaseException | None) -> None:
        if error is not None and is_damage(error):
            self._environment.on_damage(error)
            raise public_error(DamagedState()) from error

    def _close(self) -> None:
        if self._reader is not None:
            self._state._rows.closed_reason = VIEW_CLOSED
            self._reader.__exit__(None, None, None)
            self._reader = None
