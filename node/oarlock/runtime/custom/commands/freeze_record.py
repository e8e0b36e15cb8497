"""Saves the stack traces to a file when a command holds the GIL for so long that the process must exit.

No other Python code can run while the command holds the GIL, so the signal handler of `faulthandler` writes the file.
After the restart, the member reads the file to identify the command. Without this record, a client's retry or a timer
would run the same command again, and the command would freeze each new process.
"""

import faulthandler
import os
import signal
from contextlib import suppress
from pathlib import Path

FILE_NAME = "frozen-stacks"


class FreezeRecord:
    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / FILE_NAME
        self._descriptor: int | None = None

    def previous(self) -> str:
        """Returns the stacks that the previous process recorded, or an empty string."""
        try:
            return self._path.read_text(errors="replace")
        except OSError:
            return ""

    def open(self) -> None:
        """Creates or empties the file for the stack traces. The caller must hold the lock of the data directory.

        Nothing is recorded if the file cannot be written, or if the user's code handles SIGALRM itself.
        """
        with suppress(OSError):
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
            if signal.getsignal(signal.SIGALRM) != signal.SIG_DFL:
                os.close(descriptor)
                return
            faulthandler.register(signal.SIGALRM, descriptor)
            self._descriptor = descriptor

    def write_after(self, seconds: float | None) -> None:
        """Sets a timer that writes the stack traces to the file after `seconds`.

        Each call replaces the previous timer, and None cancels it.
        """
        if self._descriptor is None:
            return
        signal.setitimer(signal.ITIMER_REAL, seconds or 0)
        with suppress(OSError):
            if os.lseek(self._descriptor, 0, os.SEEK_CUR):  # The process has recovered just before its exit.
                os.ftruncate(self._descriptor, 0)
                os.lseek(self._descriptor, 0, os.SEEK_SET)
