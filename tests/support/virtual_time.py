"""Runs asyncio code that does no real I/O without waiting for its timers."""

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any


def run_in_virtual_time(clock: Any, test: Coroutine[Any, Any, None]) -> None:
    """Runs `test` on an event loop whose time is `clock.now`, and which advances that time instead of waiting."""

    class Selector(selectors.SelectSelector):
        def select(self, timeout: float | None = None) -> list[Any]:
            assert timeout is not None, "every task waits forever"
            clock.now += timeout
            return []

    class EventLoop(asyncio.SelectorEventLoop):
        def time(self) -> float:
            return clock.now

    with asyncio.Runner(loop_factory=lambda: EventLoop(Selector())) as runner:
        runner.run(test)
