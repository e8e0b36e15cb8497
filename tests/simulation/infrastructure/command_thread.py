"""Replaces the leader's command thread with a deterministic one, in which a round can take any amount of virtual time.

A round either runs immediately, starts late, or is suspended in the middle of a command. Only a suspended round uses a
real thread. That thread and the scheduler never run at the same time, so a seed still determines the run.
"""

import random
import threading
from collections.abc import Callable

from tests.simulation.infrastructure.scheduler import Loop

from oarlock.runtime.custom.commands.command_thread import CommandInterrupted, Job


def draw_delay(rng: random.Random) -> float:
    """Returns the duration of a round. Most rounds take no time, and a few exceed the time limit of the simulation."""
    (longest,) = rng.choices((0.0, 0.05, 2.5), (85, 13, 2))
    return rng.uniform(0.0, longest)


def take_time() -> None:
    """Lets the round's duration pass. A test's state machine calls this function in its commands."""
    if isinstance(thread := threading.current_thread(), _SuspendedRound):
        thread.suspend()


class _SuspendedRound(threading.Thread):
    def __init__(self, job: Job) -> None:
        super().__init__(daemon=True)
        self.job = job
        self._has_waited = False
        self._error: type[BaseException] | None = None
        self._may_run, self._has_stopped = threading.Semaphore(0), threading.Semaphore(0)

    def run(self) -> None:
        self.job.run()
        self._has_stopped.release()

    def begin(self) -> None:
        """Runs the job until it finishes or calls `take_time`."""
        self.start()
        self._has_stopped.acquire()

    def suspend(self) -> None:
        if self._has_waited:
            return
        self._has_waited = True
        self._has_stopped.release()
        self._may_run.acquire()
        if self._error is not None:
            raise self._error

    def finish(self, error: type[BaseException] | None = None) -> None:
        """Runs the rest of the job. If `error` is given, `take_time` raises it."""
        self._error = error
        self._may_run.release()
        self.join()


class SimulatedCommandThread:
    """Has the methods of `CommandThread`. `delay` returns the duration of the next round in seconds."""

    def __init__(self, loop: Loop, on_late: Callable[[], None], delay: Callable[[], float]) -> None:
        self._loop, self._world, self._on_late, self._delay = loop, loop.world, on_late, delay
        self._job: Job | None = None  # the late job that has neither finished nor been interrupted
        self._suspended: _SuspendedRound | None = None

    def run(self, job: Job) -> None:
        assert self._job is None, "only one round may run at a time"
        if not (seconds := self._delay()):
            job.run()
            return
        if seconds > 0.02 or self._world.rng.random() < 0.5:
            thread = _SuspendedRound(job)
            thread.begin()
            if job.outcome is None:
                self._suspended = thread
            else:  # The round has not called `take_time`, so it is executed now and delivered late.
                thread.join()
        self._job, outcome, job.outcome = job, job.outcome, None
        self._loop.after(seconds, self._finish, job, outcome)

    def _finish(self, job: Job, outcome: object) -> None:
        if job is not self._job:
            return
        suspended, self._suspended, self._job = self._suspended, None, None
        if suspended is not None:
            suspended.finish()
        elif outcome is None:
            job.run()
        else:
            job.outcome = outcome  # type: ignore[assignment]
        is_orphan = isinstance(job.outcome, BaseException)
        self._world.reach(f"execution: a round {'outlived its term' if is_orphan else 'finished late'}")
        self._on_late()

    def interrupt(self, error: type[BaseException] = CommandInterrupted) -> None:
        suspended, self._suspended, self._job = self._suspended, None, None
        if suspended is not None:
            suspended.finish(error)

    def end(self) -> None:
        """Releases the real thread, because the simulated process has ended."""
        self.interrupt(SystemExit)

    def close(self) -> None:
        """Does nothing, because no thread waits for further jobs."""

    def cpu_seconds(self) -> float:
        return 0.0

    def exit_unless_called_within(self, seconds: float | None) -> None:
        """Does nothing, because no simulated command holds the GIL."""

    def stack(self) -> str:
        return ""
