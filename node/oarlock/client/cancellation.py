"""Defines `Cancellation`, with which any thread ends a watch or the wait for a lock.

The class uses no mutex, so a signal handler can cancel while its own thread is inside one of these methods.
"""

import os
import queue
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from oarlock.errors import Canceled


class Cancellation:
    """Ends watches and waits for locks, without closing their client. Pass it to these calls as `cancel`.

    One object can serve any number of calls, threads and clients. It stays canceled once `cancel` has been called.
    """

    def __init__(self) -> None:
        self._is_canceled = False
        self._callbacks: dict[object, tuple[int, Callable[[], object]]] = {}  # with the ID of the waiting process

    @property
    def canceled(self) -> bool:
        """True if `cancel` has been called."""
        return self._is_canceled

    def cancel(self) -> None:
        """Ends the calls that use this object. Any thread, task or signal handler may call this method."""
        self._is_canceled = True
        for pid, callback in self._callbacks.copy().values():
            if pid == os.getpid():  # A forked child must not disturb its parent's connections.
                callback()

    def wait(self, seconds: float | None = None) -> bool:
        """Blocks until `cancel` is called, for at most `seconds`, and returns `canceled`. Use it instead of a sleep."""
        woken: queue.SimpleQueue[None] = queue.SimpleQueue()
        with on_cancel(self, lambda: woken.put(None)), suppress(queue.Empty):
            woken.get(timeout=None if seconds is None else min(max(0.0, seconds), threading.TIMEOUT_MAX))
        return self._is_canceled


@contextmanager
def on_cancel(cancel: Cancellation | None, callback: Callable[[], object]) -> Iterator[None]:
    """Calls `callback` if `cancel` is canceled before the block ends. A call may be repeated, or come late."""
    if cancel is None:
        yield
        return
    key = object()
    try:
        cancel._callbacks[key] = os.getpid(), callback
        if cancel.canceled:
            callback()
        yield
    finally:
        cancel._callbacks.pop(key, None)


def check_type(cancel: Cancellation | None) -> Cancellation | None:
    if cancel is not None and not isinstance(cancel, Cancellation):
        raise TypeError(f"cancel must be an oarlock.client.Cancellation, not {type(cancel).__name__}")
    return cancel


def raise_if_canceled(cancel: Cancellation | None) -> None:
    if cancel is not None and cancel.canceled:
        raise Canceled("the wait was canceled")
