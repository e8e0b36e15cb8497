"""Measures how long the current command has been running, and detects commands that block the event loop."""

from __future__ import annotations

from oarlock.runtime.command_thread import CommandThread
from oarlock.runtime.settings import NodeSettings

# At most this much of the interval between two checks counts toward the time limit, because the process may have been
# paused.
PAUSE_SECONDS = 1.0
GUARD_SECONDS = 1.0  # the interval at which the event loop resets the watchdog that terminates a frozen process
BUSY_SECONDS = 0.2  # This much CPU time between two checks rules out a pause, even if the process is throttled.
# If a term ends within this time after the event loop was frozen, the freeze is assumed to be the cause.
BLAME_SECONDS = 5.0


class TimeLimit:
    def __init__(self, settings: NodeSettings, thread: CommandThread, now: float) -> None:
        self._settings, self._thread = settings, thread
        self._running: object | None = None
        self._seconds = 0.0
        self._checked = (now, thread.cpu_seconds())
        self._frozen_at = self._guarded_at = float("-inf")

    def is_exceeded(self, running: object | None, now: float) -> bool:
        """Returns whether the running command has exceeded its time limit. Call this method at every tick.

        `running` is an object that stands for the running command, or None if no command is running. The time is
        measured from zero whenever that object changes.
        """
        elapsed = min(self._measure_elapsed(now), PAUSE_SECONDS)
        self._seconds = self._seconds + elapsed if running is self._running else 0.0
        self._running = running
        if running is not None:
            self.guard(now)
        elif now - self._guarded_at > GUARD_SECONDS:
            self.unguard()
        return running is not None and self._seconds >= self._settings.command_timeout_seconds

    def was_frozen(self, now: float) -> bool:
        """Returns True if CPU-bound code blocked the event loop for more than an election timeout.

        Each stall is reported only once. A stall that was detected more than BLAME_SECONDS ago is not reported.
        """
        self._measure_elapsed(now)
        frozen_at, self._frozen_at = self._frozen_at, float("-inf")
        return now - frozen_at < BLAME_SECONDS

    def guard(self, now: float) -> None:
        """Restarts the watchdog, which terminates the process if the event loop is blocked past the command timeout."""
        if now - self._guarded_at > GUARD_SECONDS:
            self._guarded_at = now
            self._thread.exit_unless_called_within(self._settings.command_timeout_seconds + 3 * GUARD_SECONDS)

    def unguard(self) -> None:
        if self._guarded_at > float("-inf"):
            self._guarded_at = float("-inf")
            self._thread.exit_unless_called_within(None)

    def _measure_elapsed(self, now: float) -> float:
        """Returns the time since the last call, and records whether the event loop was blocked during that time.

        The loop counts as blocked if more than an election timeout has passed, and the process was using the CPU
        meanwhile. The second condition excludes a process that was merely paused.
        """
        (previous, previous_cpu), cpu = self._checked, self._thread.cpu_seconds()
        self._checked = (now, cpu)
        was_busy = cpu - previous_cpu > min((now - previous) / 4, BUSY_SECONDS)
        if now - previous > self._settings.election_timeout_seconds and was_busy:
            self._frozen_at = now
        return now - previous
