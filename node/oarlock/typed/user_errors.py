"""Inspects and converts the exceptions of user code, so that no such exception can terminate a member.

An exception is itself user code. It may lack the attributes of its base class, its properties and its `__str__` may
raise, and its text may not be valid Unicode. The functions in this module tolerate all of that.
"""

import signal
import threading
from collections.abc import Callable
from typing import Final

from oarlock.base.delays import delay_seconds, to_milliseconds
from oarlock.errors import CODE_PATTERN, NotYet, Rejected


def is_a(error: BaseException, *classes: type[BaseException]) -> bool:
    """Works like `isinstance`, but does not read `error.__class__`, which could run user code."""
    return issubclass(type(error), classes)


def is_ctrl_c(error: BaseException) -> bool:
    """Returns True if Ctrl-C may have raised the exception, which must then reach the program that embeds a member."""
    return (
        type(error) is KeyboardInterrupt
        and threading.current_thread() is threading.main_thread()
        and signal.getsignal(signal.SIGINT) is signal.default_int_handler
    )


def valid_text(text: str) -> str:
    """Returns a plain `str` in which each character that UTF-8 cannot encode is replaced with a question mark."""
    return str.encode(text, errors="replace").decode()


def describe(error: BaseException, formatter: Callable[[object], str] = repr) -> str:
    """Formats an exception. Returns the name of its class if the formatting fails or produces no text."""
    try:
        return valid_text(formatter(error)) or type(error).__name__
    except BaseException:
        return type(error).__name__


def text_attribute(error: BaseException, name: str) -> str | None:
    """Returns an attribute of an exception, or None if the attribute cannot be read or is not a string."""
    try:
        return valid_text(getattr(error, name))
    except BaseException:
        return None


def valid_code(code: str | None) -> str:
    """Returns `code`, or the default code of `Rejected` if `code` is not a valid error code."""
    return code if code and CODE_PATTERN.fullmatch(code) else Rejected.code


def plain_rejection(error: BaseException) -> Rejected:
    """Copies an instance of a subclass of `Rejected` to a plain `Rejected`, whose attributes are all valid.

    A subclass that does not call `Rejected.__init__`, such as a dataclass, may have no message. `str(error)` is used
    in that case.
    """
    message, code = text_attribute(error, "message"), valid_code(text_attribute(error, "code"))
    rejection = Rejected(describe(error, str) if message is None else message, code=code)
    rejection.status = _status(error)
    return rejection


def retry_after_ms(error: BaseException, wall_time: float) -> int:
    """Returns the delay that a `NotYet` asks for, which is at least 1, or 0 if the exception has no valid delay."""
    try:
        delay = (error._retry_at or error.retry_after) if isinstance(error, NotYet) else None
        return 0 if delay is None else max(1, to_milliseconds(delay_seconds(delay, wall_time, "`retry_after`")))
    except BaseException:
        return 0


def _status(error: BaseException) -> int:
    try:
        status = int(getattr(error, "status", 0))
    except BaseException:
        return Rejected.status
    return status if 400 <= status < 600 else Rejected.status


class _ContainedExits:
    # This is a class because `contextlib.contextmanager` assigns to the exception, which a frozen dataclass forbids.

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if error is not None and not is_a(error, Exception) and not is_ctrl_c(error):
            raise RuntimeError(f"the code of the state machine raised {type(error).__name__}") from error


contained_exits: Final = _ContainedExits()
"""A context manager for user code on the event loop. Its block must not contain `await` or `yield`.

It converts each exception that is not an `Exception` to a RuntimeError. SystemExit, for example, would stop the loop.
"""
