"""Lets the caller of a long read interrupt it (safety rule 25, short read transactions).

A loop over records calls `current.check()` between its steps. The call does nothing, unless the caller of the read has
installed a check. Entries are never applied under a check, so an interruption cannot affect the result of a command.
"""

import threading
from collections.abc import Callable
from typing import Final

CHECK_STEPS: Final = 8
"""A loop whose steps are very short checks, or yields to the event loop, only once in this many steps."""


class ReadInterrupted(Exception):
    """A read was abandoned, because it would block its thread for too long. It can be repeated."""


def never() -> None:
    """Lets a read continue."""


class _Current(threading.local):
    def __init__(self) -> None:
        self.check: Callable[[], None] = never


current: Final = _Current()


def interruptible[*Arguments, T](
    check: Callable[[], None], read: Callable[[*Arguments], T], *arguments: *Arguments
) -> T:
    """Calls `read`, whose loops call `check`, which may raise ReadInterrupted.

    Open the transaction first, because opening it can apply entries again (rule 49, shared transactions).
    """
    current.check = check
    try:
        return read(*arguments)
    finally:
        current.check = never
