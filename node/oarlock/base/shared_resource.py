"""Keeps a file or a connection open for as long as a thread uses it.

A thread continues after the task that waits for it has been canceled. If that task closed a descriptor, the kernel
would give its number to the next file or socket, and the thread would read or write the wrong one.

* Only a function that is passed to `call` or `run` gets the resource. It must not keep the resource after it returns.
* The resource is closed once, when the `with` block has ended and no such function runs anymore. The end of the block
  never waits for a thread.
"""

import errno
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Self, Unpack


class SharedResource[R]:
    """Enters the context manager that `opener` returns. `async with` does that in a thread, and `with` directly."""

    _resource: R

    def __init__(self, opener: Callable[[], AbstractContextManager[R]]) -> None:
        self._opener, self._cleanup, self._lock = opener, ExitStack(), threading.Lock()
        self._users, self._has_ended = 1, False  # The `with` block counts as a user.

    def __enter__(self) -> Self:
        with self._in_use():
            self._resource = self._cleanup.enter_context(self._opener())
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended = True
        self._release()

    async def __aenter__(self) -> Self:
        import asyncio  # The caller has loaded it already, and the commands start faster without it.

        try:
            return await asyncio.to_thread(self.__enter__)
        except BaseException:  # After a cancellation, the thread may still open the resource. It then closes it too.
            self.__exit__()
            raise

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()

    def call[T, *Ts](self, function: Callable[[R, Unpack[Ts]], T], *arguments: *Ts) -> T:
        """Calls `function(resource, *arguments)` in the current thread. Raises OSError if the block has ended."""
        with self._in_use():
            return function(self._resource, *arguments)

    async def run[T, *Ts](self, function: Callable[[R, Unpack[Ts]], T], *arguments: *Ts) -> T:
        """Works like `call`, but in a different thread."""
        import asyncio

        return await asyncio.to_thread(lambda: self.call(function, *arguments))

    @contextmanager
    def _in_use(self) -> Iterator[None]:
        with self._lock:
            if self._has_ended:
                raise OSError(errno.EBADF, "the file or connection has been closed")
            self._users += 1
        try:
            yield
        finally:
            self._release()

    def _release(self) -> None:
        with self._lock:
            self._users -= 1
            is_last = not self._users
        if is_last:
            self._cleanup.close()
