"""Makes Ctrl-C quiet while a command is starting.

A KeyboardInterrupt during an import would print a traceback. It could also be lost, or become a different error. If the
parent process has chosen to ignore SIGINT, these functions change nothing.
"""

import os
import signal

INTERRUPTED = 130


def handles_interrupt() -> bool:
    return signal.getsignal(signal.SIGINT) in (signal.default_int_handler, _exit_at_once)


def exit_at_once_on_interrupt() -> None:
    if handles_interrupt():
        signal.signal(signal.SIGINT, _exit_at_once)


def raise_on_interrupt() -> None:
    """Restores Python's handling of Ctrl-C, so that a command can clean up."""
    if signal.getsignal(signal.SIGINT) is _exit_at_once:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def _exit_at_once(*_: object) -> None:
    os._exit(INTERRUPTED)
