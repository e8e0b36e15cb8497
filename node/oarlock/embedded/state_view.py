"""A read of the state within one turn of the loop (rule 25).

What stands behind it is a transaction, and while one is open, the file keeps every page that it could see. So the view
closes by itself as soon as the loop turns, and a read after an `await` says so.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Generic, TypeVar

from oarlock.machine.environment import Environment, Reader
from oarlock.typed import Machine, TypedMachine

M = TypeVar("M", bound=Machine)

TOO_LATE = "the state was read in an earlier turn of the loop: no `await` inside `async with member.read()`"


class StateView(Generic[M]):
    """`async with` gives the machine, for reading."""

    def __init__(self, machine: TypedMachine, confirmed: Callable[[], Awaitable[Environment]]) -> None:
        self._machine, self._confirmed = machine, confirmed
        self._reader: Reader | None = None
        self._state: Machine

    async def __aenter__(self) -> M:
        environment = await self._confirmed()
        self._reader = environment.reader()
        self._state = state = self._machine.view(self._reader.__enter__(), environment.applied.time_ms)
        asyncio.get_running_loop().call_soon(self._close)
        return state  # type: ignore[return-value]  # it is of the class that the member was made with

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close()

    def _close(self) -> None:
        if self._reader is not None:
            self._state._rows.over = TOO_LATE
            self._reader.__exit__(None, None, None)
            self._reader = None
