"""Provides non-blocking stdout and stderr for long-running processes: a member, the operator and `oarlock dev`.

Invariants:

* A write never blocks and never raises, even if the reader is slow, stuck or gone, or if the log file's disk is full.
* Each stream has a writer thread that writes the lines in order, with one write(2) per line. The thread's queue is
  bounded. On overflow, the oldest lines are dropped. The newest lines are kept because they may explain why the process
  is exiting. Every lost line is counted.
* The process can exit even if a writer thread is stuck in a write. A forked child has no writer thread, so it produces
  no output before it calls `exec`.
* Untrusted text, such as a key or an error message, is escaped so that it cannot move the cursor or forge a log line.
"""

import atexit
import io
import os
import select
import sys
import threading
import time
from collections import deque
from collections.abc import MutableMapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

WAITING_BYTES = 1 << 20
FLUSH_SECONDS = 1.0

_writers: list[BackgroundWriter] = []


def printable(text: str, keep: str = "") -> str:
    """Returns `text` with its unprintable characters escaped, except for those in `keep`."""
    if text.isprintable():  # For a large value, the loop below is slow, and needs eight bytes for each character.
        return text
    return "".join(c if c.isprintable() or c in keep else c.encode("unicode_escape").decode() for c in text)


def escape_values(logger: object, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """A structlog processor that escapes values for the console format. A traceback keeps its line breaks."""
    for key, value in event.items():
        if isinstance(value, str):
            event[key] = printable(value, keep="\n" if key == "exception" else "")
    return event


def write_in_background() -> None:
    """Sends all later output on `sys.stdout` and `sys.stderr`, including tracebacks, through writer threads."""
    # Open /dev/null on each standard descriptor that is closed. Otherwise a data file could get that descriptor, and
    # the output of a crash would be written into the data file.
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(descriptor)
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None:  # The process was started with this stream closed.
            setattr(sys, name, open(os.devnull, "w"))  # noqa: SIM115
            continue
        writer = BackgroundWriter(stream.fileno())
        _writers.append(writer)
        setattr(sys, name, io.TextIOWrapper(writer, stream.encoding, "backslashreplace", line_buffering=True))
    atexit.register(_end)


def flush() -> None:
    """Waits up to `FLUSH_SECONDS` until the queued output has been written.

    Call this function before `os._exit`. A normal exit flushes automatically.
    """
    deadline = time.monotonic() + FLUSH_SECONDS
    for writer in _writers:
        writer.drain(deadline - time.monotonic())


def _end() -> None:
    flush()
    for writer in _writers:
        writer.ended = True


def dropped_lines() -> int:
    """Returns the number of lines that have been dropped since the process started."""
    return sum(writer.dropped_lines for writer in _writers)


class BackgroundWriter(io.RawIOBase):
    """Writes to `descriptor` from a dedicated thread."""

    def __init__(self, descriptor: int, waiting_bytes: int = WAITING_BYTES) -> None:
        self.dropped_lines = 0
        self.ended = False  # Set at interpreter shutdown, when the writer thread may be stopped with the lock held.
        self._descriptor = descriptor
        self._max_bytes = waiting_bytes
        self._waiting: deque[bytes] = deque()
        self._size = 0  # The total number of queued bytes.
        self._busy = False
        self._line_incomplete = False  # True if only the beginning of the last line was written, as on a full disk.
        # The lock is reentrant because the garbage collector may run in the middle of `write`, and a finalizer may log.
        # Any function call can trigger such a nested `write`. The code below therefore never calls a function in the
        # middle of updating a field.
        self._changed = threading.Condition()
        threading.Thread(target=self._run, name=f"writer of {descriptor}", daemon=True).start()

    def write(self, data: ReadableBuffer, /) -> int:
        text = bytes(data)
        size = len(text)
        if self.ended:
            return size
        with self._changed:
            self._waiting.append(text)
            self._size += size
            while self._size > self._max_bytes and self._waiting:
                self._drop(self._take())
            self._changed.notify_all()
        return size

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def drain(self, seconds: float) -> None:
        """Waits up to `seconds` until all queued output has been written or dropped."""
        with self._changed:
            self._changed.wait_for(lambda: not self._waiting and not self._busy, seconds)

    def _take(self) -> bytes:
        text = self._waiting.popleft()
        size = len(text)
        self._size -= size
        return text

    def _drop(self, text: bytes) -> None:
        lines = text.count(b"\n")
        self.dropped_lines += lines

    def _run(self) -> None:
        while True:
            with self._changed:
                self._busy = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._waiting)
                text = self._take()
                self._busy = True
            try:
                self._write_out(text)
            except OSError:  # The reader is gone or the disk is full. Either may change before the next line.
                with self._changed:
                    self._drop(text)

    def _write_out(self, text: bytes) -> None:
        rest = output = b"\n" + text if self._line_incomplete else text
        try:
            while rest:
                try:
                    rest = rest[os.write(self._descriptor, rest) :]
                except BlockingIOError:  # Another process that shares the descriptor has made it non-blocking.
                    select.select((), (self._descriptor,), ())
        finally:
            self._line_incomplete = bool(rest) and (self._line_incomplete or len(rest) < len(output))
