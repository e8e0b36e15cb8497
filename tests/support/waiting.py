"""Polls a condition in real time. Harnesses bind their own timeout and interval with `functools.partial`."""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any

Description = str | Callable[[], object]


def wait_until[T](
    condition: Callable[[], T],
    description: Description = "",
    *,
    seconds: float = 30,
    interval: float = 0.05,
    ignore: tuple[type[Exception], ...] = (),
) -> T:
    """Returns the first true result of `condition`. An exception in `ignore` counts as a false result.

    Raises TimeoutError with the last result. A callable `description` is called only then, so it can read a log.
    """
    deadline = time.monotonic() + seconds
    while True:
        try:
            if last := condition():
                return last
        except ignore as error:
            last = error
        if time.monotonic() >= deadline:
            raise _timeout_error(description, seconds, last)
        time.sleep(interval)


async def async_wait_until(
    condition: Callable[[], Any], description: Description = "", *, seconds: float = 30, interval: float = 0.05
) -> Any:
    """Works like `wait_until`, on the event loop's clock. An awaitable result is awaited, until the timeout at most."""
    last = None
    try:
        async with asyncio.timeout(seconds) as timeout:
            while True:
                result = condition()
                if last := await result if inspect.isawaitable(result) else result:
                    return last
                await asyncio.sleep(interval)
    except TimeoutError as error:
        if not timeout.expired():
            raise
        raise _timeout_error(description, seconds, last) from error


def _timeout_error(description: Description, seconds: float, last: object) -> TimeoutError:
    text = description() if callable(description) else description
    return TimeoutError(f"The condition was not met within {seconds:g} s (last result: {last!r}). {text}".rstrip())
