"""Performs the I/O of `AsyncClient`: the request attempts and pauses that `retries.py` yields.

Each attempt runs in its own asyncio task.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import httpx

from oarlock.base.http_clients import drop_tracebacks
from oarlock.client.cancellation import Cancellation, on_cancel, raise_if_canceled
from oarlock.client.http_requests import with_body
from oarlock.client.pools import Pools
from oarlock.client.retries import AttemptResult, AttemptStep, Steps, check_between_steps


async def perform[T](
    steps: Steps[T],
    pools: Pools[httpx.AsyncBaseTransport],
    background: set[asyncio.Task[Any]],
    check: Callable[[], None],
) -> T:
    """Performs the attempts and pauses that `steps` yields, and returns the generator's result.

    `check` is called between steps, and may raise an exception to abort the call. If an attempt is no longer needed,
    this function cancels its task. The set `background` holds that task until the task has closed its connection.
    """
    attempts = _Attempts(pools, background)
    reply: AttemptResult | None = None
    call = attempt = None
    try:
        while True:
            if reply is None or not reply.ends_wait:
                check_between_steps(check, attempt)
            try:
                step = steps.send(reply)
            except StopIteration as done:
                result: T = done.value
                return result
            if step.call is not call:
                attempts.abandon()
            call = step.call
            if isinstance(step, AttemptStep):
                attempts.start(attempt := step)
            reply = await attempts.next_result(step.seconds)
    finally:
        attempts.abandon()


class _Attempts:
    """The open attempts of one request. `asyncio.wait` would cost each call a further iteration of the event loop."""

    def __init__(self, pools: Pools[httpx.AsyncBaseTransport], background: set[asyncio.Task[Any]]) -> None:
        self._pools, self._background, self._loop = pools, background, asyncio.get_running_loop()
        self._tasks: dict[asyncio.Task[httpx.Response | httpx.HTTPError], AttemptStep] = {}
        self._woken: asyncio.Future[None] | None = None

    def start(self, step: AttemptStep) -> None:
        task = self._loop.create_task(self._run(step))
        self._tasks[task] = step
        task.add_done_callback(self._ended)  # A task that is canceled before it starts never enters `_run`.

    async def next_result(self, seconds: float) -> AttemptResult | None:
        """Waits for up to `seconds` until an attempt has ended."""
        if (reply := self._take_ended()) is not None:
            return reply
        self._woken = self._loop.create_future()
        timer = self._loop.call_later(seconds, self._wake)
        try:
            await self._woken
        finally:
            timer.cancel()
        return self._take_ended()

    def abandon(self) -> None:
        while self._tasks:
            task, _ = self._tasks.popitem()
            if task.cancel():
                self._background.add(task)
                task.add_done_callback(self._background.discard)

    async def _run(self, step: AttemptStep) -> httpx.Response | httpx.HTTPError:
        try:
            return await _attempt(step, self._pools)
        finally:
            self._ended(asyncio.current_task(self._loop))

    def _ended(self, task: asyncio.Task[Any] | None) -> None:
        if task in self._tasks:
            self._wake()

    def _wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    def _take_ended(self) -> AttemptResult | None:
        for task in self._tasks:
            if task.done():
                step = self._tasks.pop(task)
                return AttemptResult(
                    step, httpx.ReadError("the attempt was canceled") if task.cancelled() else task.result()
                )
        return None


async def _attempt(step: AttemptStep, pools: Pools[httpx.AsyncBaseTransport]) -> httpx.Response | httpx.HTTPError:
    loop = asyncio.get_running_loop()
    if loop not in pools.for_this_process():
        _drop_closed_loops(pools)
    transport = pools.borrow(loop)
    unused = [transport]
    try:
        response = await cancellable(_exchange(transport, step))
        unused = pools.give_back(transport, loop)
        return response
    except httpx.HTTPError as error:
        failure = error
    finally:
        for idle in unused:
            await idle.aclose()
    drop_tracebacks(failure)
    return failure


async def _exchange(transport: httpx.AsyncBaseTransport, step: AttemptStep) -> httpx.Response:
    request = step.build()
    # `perform` abandons the attempt at its deadline, so a timer for each read and write would only add to the cost.
    request.extensions["timeout"].update(read=None, write=None)
    response = await transport.handle_async_request(request)
    assert isinstance(response.stream, httpx.AsyncByteStream)
    pieces = [piece async for piece in response.stream]
    await response.stream.aclose()
    return with_body(response, request, pieces)


def _drop_closed_loops(pools: Pools[httpx.AsyncBaseTransport]) -> None:
    for loop in [*pools.for_this_process()]:
        if isinstance(loop, asyncio.AbstractEventLoop) and loop.is_closed():
            pools.for_this_process().pop(loop, None)


async def cancellable[T](call: Awaitable[T]) -> T:
    """Awaits an httpx call, and makes sure that a cancellation of this task is not lost.

    httpx uses anyio, which sometimes cancels the task and then catches its own cancellation. If the caller cancels the
    task at the same moment, anyio also swallows the caller's cancellation. This function raises it again.
    """
    task = asyncio.current_task()
    before = task.cancelling() if task else 0
    try:
        result = await call
    except httpx.HTTPError:
        if task is None or task.cancelling() <= before:
            raise
        raise asyncio.CancelledError from None
    if task is not None and task.cancelling() > before:
        raise asyncio.CancelledError
    return result


@asynccontextmanager
async def interrupted_by(cancel: Cancellation | None) -> AsyncIterator[None]:
    """Cancels the block and raises Canceled when any thread cancels `cancel`."""
    if cancel is None:
        yield
        return
    raise_if_canceled(cancel)
    loop, scope, is_running = asyncio.get_running_loop(), asyncio.timeout(None), True

    def expire() -> None:
        if is_running and not scope.expired():
            scope.reschedule(0)

    def notify_loop() -> None:
        with suppress(RuntimeError):  # The loop has been closed.
            loop.call_soon_threadsafe(expire)

    try:
        async with scope:
            with on_cancel(cancel, notify_loop):
                yield
    except TimeoutError:
        raise_if_canceled(cancel)
        raise
    finally:
        is_running = False
