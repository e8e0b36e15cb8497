"""Runs a user's commands in a thread, so that a slow command does not stop the leader's heartbeats.

After it hands a batch of commands to the thread, the event loop waits up to INLINE_SECONDS for the result. Most batches
finish in that time. The event loop does not run while it waits, so the two threads do not compete for the GIL. See
safety rule 11 (heartbeats before data).

Details of safety rule 11 (heartbeats before data):

* Background threads run only code that releases the GIL. One CPU-bound thread raises the p90 latency of a batch from
  1.7 ms to 11-15 ms (measured on two cores with Python 3.11). User code is the exception (see also rule 53, fair
  sharing).
"""

import asyncio
import contextlib
import faulthandler
import queue
import sys
import threading
import time
import traceback
from collections.abc import Callable

from oarlock.base import system
from oarlock.machine.execution import Round
from oarlock.runtime.custom.commands.freeze_record import FreezeRecord
from oarlock.runtime.errors import thread_failure_as_os_error

INLINE_SECONDS = 0.02
RECORD_SECONDS = 1.0  # how long before its exit a frozen process records its stacks


class CommandInterrupted(BaseException):
    """Raised inside a command that has exceeded its time limit."""


class Job:
    """One batch of commands for the command thread to execute. `outcome` is None until the batch has finished."""

    def __init__(self, work: Callable[[], Round]) -> None:
        self.outcome: Round | BaseException | None = None
        self._work = work

    def run(self) -> None:
        try:
            self.outcome = self._work()
        except BaseException as error:
            self.outcome = error


class CommandThread:
    """Runs one job (a batch of commands) at a time in a background thread.

    `run` waits only briefly for a job. If the job takes longer, `on_late` is called on the event loop when the job
    finishes.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, on_late: Callable[[], None]) -> None:
        self._loop, self._on_late = loop, on_late
        self._jobs: queue.SimpleQueue[tuple[Job, threading.Lock] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        self._late = False

    def run(self, job: Job) -> None:
        """Starts a job, and waits briefly for it. Raises OSError if the thread cannot be started."""
        if self._thread is None:
            thread = threading.Thread(target=self._serve, args=(self._jobs,), name="commands", daemon=True)
            with thread_failure_as_os_error():
                thread.start()
            self._thread = thread
        done = threading.Lock()
        done.acquire()
        self._late = False
        self._jobs.put((job, done))
        # The caller checks `job.outcome` after this assignment, and the thread checks `_late` after setting the
        # outcome. At least one of the two therefore notices that the job has finished.
        self._late = not done.acquire(timeout=INLINE_SECONDS)

    def _serve(self, jobs: queue.SimpleQueue[tuple[Job, threading.Lock] | None]) -> None:
        with contextlib.suppress(CommandInterrupted):
            while (item := jobs.get()) is not None:
                item[0].run()
                item[1].release()
                item = None  # An idle thread must not keep the last round in memory.
                if self._late:
                    with contextlib.suppress(RuntimeError):  # The event loop may have been closed.
                        self._loop.call_soon_threadsafe(self._on_late)

    def cpu_seconds(self) -> float:
        """Returns the CPU time that the process has used."""
        return time.process_time()

    def exit_unless_called_within(self, seconds: float | None) -> None:
        """Does nothing in this class. `ExitingCommandThread` overrides it with a watchdog that exits the process.

        This class is for a member that is embedded in another program. Such a member must not terminate that program.
        """

    def stack(self) -> str:
        """Returns the innermost frames of the running command, as in a traceback."""
        frame = sys._current_frames().get(self._thread.ident or 0) if self._thread is not None else None
        return "".join(traceback.format_stack(frame, limit=10)) if frame is not None else ""

    def interrupt(self) -> None:
        """Aborts the running job. The next job gets a new thread.

        The job is interrupted as soon as it runs Python code. A thread that is blocked in a system call stays blocked.
        """
        thread = self._thread
        self.close()
        if thread is not None and thread.ident is not None and thread.is_alive():
            system.raise_in_thread(thread.ident, CommandInterrupted)

    def close(self) -> None:
        """Lets the thread end after its current job."""
        self._jobs.put(None)
        self._jobs, self._thread = queue.SimpleQueue(), None


class ExitingCommandThread(CommandThread):
    """A command thread with a watchdog that can exit the process.

    It is for a member that runs in its own process. A member that is embedded in another program uses `CommandThread`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, on_late: Callable[[], None], record: FreezeRecord) -> None:
        super().__init__(loop, on_late)
        self._record = record

    def exit_unless_called_within(self, seconds: float | None) -> None:
        """Prints all stacks and exits after `seconds`, unless this method is called again. None cancels the exit.

        A call into C code, such as a regular expression, can hold the GIL indefinitely. No Python code runs then, so
        the command cannot be interrupted. This method therefore uses the watchdog of `faulthandler`, which does not
        need the GIL.
        """
        self._record.write_after(None if seconds is None else seconds - RECORD_SECONDS)
        with contextlib.suppress(RuntimeError, OSError):  # There may be no thread to spare, or no standard error.
            if seconds is None:
                faulthandler.cancel_dump_traceback_later()
            else:
                faulthandler.dump_traceback_later(seconds, exit=True, file=2)
