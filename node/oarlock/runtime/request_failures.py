"""Confines a failure to the request that met it. Only a fault of the log, the state or Raft may halt the driver.

Waiters and subscribers run a request's code inside an iteration of the driver. They handle their own errors, but that
can fail too, for example without memory. Such a request gets no response until its deadline.

Details of safety rule 33 (bounded resources):

* A lack of reader slots, descriptors, threads or memory fails the request with `overloaded`, whose outcome is `unknown`
  once a write has been proposed.
"""

import asyncio
import errno
from collections.abc import Callable, Iterable
from typing import Final

import lmdb

from oarlock.base.event_logging import log
from oarlock.machine.errors import ReaderUnavailable, StateOutOfSpace
from oarlock.runtime.errors import RequestError, overloaded

_RESOURCES_BY_TYPE: Final = {
    MemoryError: "memory",
    lmdb.MemoryError: "memory",
    ReaderUnavailable: "read transactions",
    StateOutOfSpace: "space for its state",
}
_RESOURCES_BY_ERRNO: Final[dict[int | None, str]] = {
    errno.EMFILE: "file descriptors",
    errno.ENFILE: "file descriptors",
    errno.ENOMEM: "memory",
    errno.ENOBUFS: "memory",
    errno.EAGAIN: "threads or processes",
}


def lack_of_resources(error: BaseException) -> RequestError | None:
    """Returns the retryable error for an exception that means that a resource is exhausted, and otherwise None.

    The error has the outcome `not_applied`, which the caller must change if a write has been proposed.
    """
    kind = type(error)  # `isinstance` could run code of a user-defined exception.
    resource = next((name for base, name in _RESOURCES_BY_TYPE.items() if issubclass(kind, base)), None)
    if kind.__module__ == "builtins" and isinstance(error, OSError):
        resource = _RESOURCES_BY_ERRNO.get(error.errno)
    elif kind is RuntimeError and error.args == ("can't start new thread",):
        resource = "threads"
    return overloaded(f"the member has run out of {resource}; retry later") if resource else None


def request_error(error: BaseException) -> RequestError:
    """Returns the error for a request that has changed nothing, and logs the exception if it is unexpected."""
    if (lack := lack_of_resources(error)) is not None:
        return lack
    log.error("request_failed", exc_info=error)
    return RequestError("internal", "the member failed unexpectedly; see its log for the cause", retryable=False)


def report_callback_failure(error: Exception) -> None:
    """Reports the exception of a waiter or a subscriber, as the event loop does for its own callbacks."""
    asyncio.get_running_loop().call_exception_handler({"message": "a request's callback failed", "exception": error})


def notify_all(subscribers: Iterable[Callable[[], None]]) -> None:
    """Calls every subscriber, even if an earlier subscriber fails or unsubscribes."""
    for subscriber in tuple(subscribers):
        try:
            subscriber()
        except Exception as error:
            report_callback_failure(error)
