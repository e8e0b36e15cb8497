"""Defines the objects that `Client.waiting` and `AsyncClient.waiting` return."""

from collections.abc import Awaitable, Callable
from typing import Any, Concatenate, overload

from oarlock.base.wait_time import checked_wait
from oarlock.client.calls import Calls
from oarlock.client.retries import Steps
from oarlock.client.typed_calls import Method


class Waiting:
    """Runs commands. If a command raises `NotYet`, the call waits for it to succeed, up to a time limit.

    `Client.waiting` returns this object, and you can reuse it.
    """

    def __init__(self, run: Callable[[Steps[Any]], Any], calls: Calls, seconds: float) -> None:
        self._run, self._calls, self._seconds = run, calls, checked_wait(seconds)

    @overload
    def do(self, command: str, /, **named: Any) -> Any: ...
    @overload
    def do[R, **P](self, command: Callable[Concatenate[Any, P], R], /, *arguments: P.args, **named: P.kwargs) -> R: ...
    def do(self, command: Method, /, *arguments: Any, **named: Any) -> Any:
        """Works like `Client.do`, but raises `NotYet` only after the wait time has expired."""
        return self._run(self._calls.do(command, named, arguments, self._seconds))


class AsyncWaiting:
    """Runs commands. If a command raises `NotYet`, the call waits for it to succeed, up to a time limit.

    `AsyncClient.waiting` returns this object, and you can reuse it.
    """

    def __init__(self, run: Callable[[Steps[Any]], Awaitable[Any]], calls: Calls, seconds: float) -> None:
        self._run, self._calls, self._seconds = run, calls, checked_wait(seconds)

    @overload
    async def do(self, command: str, /, **named: Any) -> Any: ...
    @overload
    async def do[R, **P](
        self, command: Callable[Concatenate[Any, P], R], /, *arguments: P.args, **named: P.kwargs
    ) -> R: ...
    async def do(self, command: Method, /, *arguments: Any, **named: Any) -> Any:
        """Works like `AsyncClient.do`, but raises `NotYet` only after the wait time has expired.

        Cancelling the task ends the wait.
        """
        return await self._run(self._calls.do(command, named, arguments, self._seconds))
