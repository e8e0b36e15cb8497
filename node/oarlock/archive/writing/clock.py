"""Notices the steps of the archiver's wall clock, by comparing it with the monotonic clock. This module is pure."""

from dataclasses import dataclass

MAX_SKEW_MS = 5000  # The archiver reports a larger step or difference between clocks, before it makes restores fail.
SETTLE_MS = 300_000  # A step that lasts this long is taken for a correction.


@dataclass(slots=True)
class SteadyClock:
    step_ms: int = 0  # how far the wall clock has jumped, until the step is undone or has settled
    _offset_ms: int | None = None  # from the monotonic clock to the accepted time
    _stepped_at_ms: int = 0

    def read(self, wall_ms: int, monotonic_ms: int) -> int:
        """Returns the wall time, or the time without a recent step if that is earlier."""
        step_ms = 0 if self._offset_ms is None else wall_ms - monotonic_ms - self._offset_ms
        if abs(step_ms - self.step_ms) > MAX_SKEW_MS or not self.step_ms:
            self._stepped_at_ms = monotonic_ms
        if abs(step_ms) <= MAX_SKEW_MS or monotonic_ms - self._stepped_at_ms >= SETTLE_MS:
            self._offset_ms, step_ms = wall_ms - monotonic_ms, 0
        self.step_ms = step_ms
        return wall_ms - max(0, step_ms)
