"""Handles the signals that the wrapper receives.

While the wrapper waits for the lock, a fatal signal raises `SignalReceived`, so that the client leaves the lock's wait
queue. Once the lock is held, every signal is instead stored until it can be forwarded to the command.
"""

import contextlib
import os
import signal
import socket
import time
from collections.abc import Iterable, Iterator
from typing import NoReturn

from oarlock.base import system


def _signals_by_name(*names: str) -> frozenset[int]:
    return frozenset(getattr(signal, f"SIG{name}") for name in names if hasattr(signal, f"SIG{name}"))


TERMINATING = _signals_by_name("HUP", "INT", "QUIT", "TERM")
IGNORED_BY_PYTHON = _signals_by_name("PIPE", "XFSZ")
# The signals named here are excluded because they cannot be caught, or because they report a fault of the wrapper.
CAUGHT = (
    frozenset(signal.valid_signals())
    - IGNORED_BY_PYTHON
    - _signals_by_name("KILL", "STOP", "SEGV", "BUS", "ILL", "FPE")
)
_NOT_FATAL = _signals_by_name("CHLD", "CONT", "INFO", "TSTP", "TTIN", "TTOU", "URG", "WINCH")

# If the same terminating signal arrives twice within this time, it is forwarded only once. The `timeout` program
# signals its child and then its process group. Without the wrapper, the kernel would merge those two signals.
MERGE_SECONDS = 0.05
# After the first signal, further signals are ignored for this long, so that the client can leave the lock's wait queue.
CLEANUP_SECONDS = 1.0


class SignalReceived(BaseException):
    """A fatal signal arrived before the command was started."""

    def __init__(self, number: int) -> None:
        self.number = number


class Signals:
    """Installs the wrapper's signal handlers, and queues the signals that arrive.

    `ignored` and `blocked` are the signals that were ignored or blocked when the process started.
    """

    def __init__(self) -> None:
        self.ignored = frozenset(number for number in CAUGHT if signal.getsignal(number) == signal.SIG_IGN)
        self.blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
        self._interrupted_by: int | None = None
        self._quiet_until = 0.0
        self._queue, self._wakeup = socket.socketpair()
        self._wakeup.setblocking(False)

    def interrupt_on_fatal(self) -> None:
        """Installs handlers that raise `SignalReceived` for every signal that would otherwise kill this process."""
        for number in CAUGHT - _NOT_FATAL - self.ignored:
            signal.signal(number, self._interrupt)

    def _interrupt(self, number: int, frame: object) -> None:
        if time.monotonic() >= self._quiet_until:
            self._interrupted_by, self._quiet_until = number, time.monotonic() + CLEANUP_SECONDS
            raise SignalReceived(number)

    def start_queueing(self) -> None:
        """From now on, queues each incoming signal, so that `receive` can return it.

        This includes the signals that were ignored or blocked when the wrapper started. They must be forwarded too,
        because the command may install handlers for them.
        """
        signal.set_wakeup_fd(self._wakeup.fileno(), warn_on_full_buffer=False)
        for number in CAUGHT:
            signal.signal(number, lambda *_: None)
        # An earlier SignalReceived may have been lost, because Python discards exceptions raised inside a finalizer.
        if self._interrupted_by is not None:
            raise SignalReceived(self._interrupted_by)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, CAUGHT)

    def receive(self, seconds: float) -> list[int]:
        """Returns the queued signals. Waits up to `seconds` if there are none.

        SIGHUP, SIGINT, SIGQUIT and SIGTERM come first in the result.
        """
        received = self._read(seconds)
        if TERMINATING.intersection(received):
            time.sleep(MERGE_SECONDS)
            received += self._read(0)
        terminating = dict.fromkeys(number for number in received if number in TERMINATING)
        return [*terminating, *(number for number in received if number not in TERMINATING)]

    def _read(self, seconds: float) -> list[int]:
        self._queue.settimeout(seconds)
        try:
            return list(self._queue.recv(4096))
        except TimeoutError, BlockingIOError:
            return []


@contextlib.contextmanager
def blocking(numbers: Iterable[int]) -> Iterator[None]:
    """Blocks signals in this thread during the `with` block. Child processes started there inherit the signal mask."""
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous)


@contextlib.contextmanager
def _disposition(number: int, handler: signal.Handlers) -> Iterator[None]:
    previous = signal.signal(number, handler)
    try:
        yield
    finally:
        signal.signal(number, previous)


def signal_callers(number: int) -> None:
    """Sends a signal to the other processes in the wrapper's group, such as the calling script or a pipeline."""
    with _disposition(number, signal.SIG_IGN):
        os.kill(0, number)


def suspend(number: int, *, with_callers: bool) -> None:
    """Suspends the wrapper with the stop signal `number` until it receives SIGCONT.

    If the wrapper's process group is orphaned, the kernel discards the stop signal, and the wrapper keeps running.
    """
    with _disposition(number, signal.SIG_DFL):
        os.kill(0 if with_callers else os.getpid(), number)


def die_by(number: int) -> NoReturn:
    """Kills the wrapper with the signal `number`, instead of letting it exit with an exit code.

    The difference matters after Ctrl-C. A shell aborts its loop or script if SIGINT killed its child, but continues if
    the child exited with a code.
    """
    system.disable_core_dumps()  # a core file of the wrapper would replace the command's
    if number != signal.SIGKILL:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])
    signal.raise_signal(number)
    os._exit(128 + number)  # the first process of a container cannot kill itself
