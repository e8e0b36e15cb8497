"""Provides the httpx clients that all of Oarlock uses. They free a response as soon as nothing refers to it.

httpx puts each response into a reference cycle with its stream, so both bodies of an exchange stay in memory until the
garbage collector runs. The collector counts objects instead of bytes, and an application may have disabled it. A
program that reads large pages would therefore keep hundreds of them, or all of them.
"""

import sys
from types import SimpleNamespace
from typing import Any

import httpx


class HttpClient(httpx.Client):
    def __init__(self, **options: Any) -> None:
        super().__init__(event_hooks={"response": [_break_cycle]}, **options)


class AsyncHttpClient(httpx.AsyncClient):
    def __init__(self, **options: Any) -> None:
        super().__init__(event_hooks={"response": [_break_cycle_async]}, **options)


def drop_tracebacks(error: BaseException) -> None:
    """Frees a failed request. The frames of its errors refer to these errors, and to the request's body.

    Call this after the `except` block. An exception that is still being handled belongs to the application, and keeps
    its traceback.
    """
    pending: list[BaseException | None] = [error]
    while pending:
        if (one := pending.pop()) is not None and one is not sys.exception() and one.__traceback__ is not None:
            one.__traceback__ = None
            pending += (one.__cause__, one.__context__, *getattr(one, "exceptions", ()))


def _break_cycle(response: httpx.Response) -> None:
    """The stream uses its private reference only to set `response.elapsed`, which is therefore not available.

    A weak reference would not work, because the collector clears it before an abandoned generator closes the response.
    """
    response.stream._response = SimpleNamespace()  # type: ignore[union-attr]


async def _break_cycle_async(response: httpx.Response) -> None:
    _break_cycle(response)
