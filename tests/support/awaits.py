"""Stops a procedure at each of its awaits in turn, so that a test can cancel it, fail it or let another event happen.

    for stop in every_await():
        task = asyncio.create_task(stop.watch(procedure()))
        ...  # Run until the task is done, or until `stop.reached` is set. Then cancel the task, or call `stop.resume`.

An await is identified by its call stack, so a loop is stopped in its first iteration only, and the runs need not be
identical. An await that does not suspend cannot be interrupted, and is skipped. Any asyncio event loop works.
"""

import asyncio
import types
from collections.abc import Coroutine, Generator, Iterator
from pathlib import Path
from typing import Any


class Stop:
    """Stops the first watched coroutine that suspends at an await which is not in `visited`.

    The awaited operation continues, but its result is withheld until `resume` is called.
    """

    def __init__(self, visited: set[str]) -> None:
        self.where = ""  # the call stack of the await, once it is reached
        self.reached = asyncio.Event()
        self._visited, self._resumed = visited, asyncio.Event()
        self._error: Exception | None = None

    def resume(self, error: Exception | None = None) -> None:
        """Lets the await return, or raise `error`. A stop that has not been reached is disabled."""
        self._error = self._error or error
        self._resumed.set()

    async def watch[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return await self._drive(coroutine)

    @types.coroutine
    def _drive[T](self, coroutine: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
        error: BaseException | None = None
        while True:
            try:
                awaited = coroutine.throw(error) if error else coroutine.send(None)
            except StopIteration as end:
                return end.value
            stops, error = self._stops_at(coroutine), None
            try:
                try:
                    yield awaited
                except Exception as failure:
                    error = failure
                if stops:
                    yield from self._resumed.wait().__await__()
                    error = self._error or error
            except asyncio.CancelledError as cancellation:
                error = cancellation

    def _stops_at(self, coroutine: Any) -> bool:
        if self.where or self._resumed.is_set() or (where := _call_stack(coroutine)) in self._visited:
            return False
        self._visited.add(where)
        self.where = where
        self.reached.set()
        return True


def _call_stack(coroutine: Any) -> str:
    """The stack ends at an asynchronous generator, whose frame is not accessible."""
    calls = []
    while frame := getattr(coroutine, "cr_frame", None):
        calls.append(f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} ({frame.f_code.co_name})")
        coroutine = coroutine.cr_await
    return " > ".join(calls)


def every_await(*, at_least: int = 1) -> Iterator[Stop]:
    """Yields a stop for each run, until a run finds no new await. Fails if it has found fewer than `at_least`."""
    visited: set[str] = set()
    while True:
        yield (stop := Stop(visited))
        if not stop.where:
            break
    assert len(visited) >= at_least, f"the procedure has only these awaits: {sorted(visited)}"
