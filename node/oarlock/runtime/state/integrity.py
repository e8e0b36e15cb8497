"""Tracks whether a member's state is damaged. See safety rule 51 (damage never spreads).

A damaged member keeps voting and acknowledging entries. What else it does depends on the flags of `Integrity`:

    locating                    It neither reads nor changes its state, until it knows which pages are damaged.
    repairable                  It serves no client, and avoids leading, until the state is replaced.
    not repairable              It serves every request that does not touch the damage.
    not repairable, stalled     It cannot apply the next entry, so it serves only stale reads.
    not repairable, unusable    It has no state that it may read.
"""

from collections.abc import Callable
from typing import Literal

from oarlock.base.event_logging import log
from oarlock.machine.errors import damage_reason
from oarlock.runtime.metrics import Counters


class Integrity:
    def __init__(self, metrics: Counters, on_change: Callable[[], None]) -> None:
        self._metrics, self._on_change = metrics, on_change
        self.damaged = ""  # why the current state is damaged; the text can name a key, so it is only for the log
        self.is_repairable = self.is_stalled = self.is_unusable = False
        self.is_locating = False  # A state counts as repairable while this is set.
        self.has_diverged = False  # whether the other members have shown that the damage changed results

    @property
    def is_out_of_service(self) -> bool:
        return self.is_repairable or self.is_stalled

    @property
    def condition(self) -> Literal["intact", "repairing", "damaged"]:
        return "repairing" if self.is_repairable else "damaged" if self.damaged else "intact"

    @property
    def explanation(self) -> str:
        """Describes the condition for clients and the status. It is empty if no damage is known."""
        if not self.damaged:
            return ""
        if self.is_repairable:
            return "this member is repairing its damaged state"
        effect = "so requests that need the damaged data fail"
        if self.is_stalled:
            effect = "so it serves no requests" if self.is_unusable else "so it cannot apply the next log entry"
        return f"this member's state is damaged, and it cannot get an intact copy, {effect}"

    def report(self, error: BaseException) -> None:
        """Records that the current state is damaged, which starts a repair."""
        if not self.damaged:
            self.damaged = damage_reason(error) or type(error).__name__
            log.error("state_damaged", why=self.damaged, remedy="check this host's disk and memory")
            self.start_locating()

    def start_locating(self) -> None:
        self.is_locating = self.is_repairable = True
        self._on_change()

    def stall(self, error: BaseException, *, is_unusable: bool = False) -> None:
        """Reports damage that prevents applying entries. An unusable state must not be read either."""
        self.report(error)
        if not self.is_stalled or is_unusable > self.is_unusable:
            self.is_stalled, self.is_unusable = True, is_unusable
            self._on_change()

    def set_repairable(self, is_repairable: bool) -> None:
        if self.damaged and not self.is_locating and is_repairable != self.is_repairable:
            self.is_repairable = is_repairable
            if not is_repairable:
                log.error(
                    "state_not_repairable",
                    effect=self.explanation,
                    remedy="start an intact member, restore a backup, or run `oarlock snapshot salvage`",
                )
            self._on_change()

    def clear(self, index: int) -> None:
        """Forgets earlier damage, because the state at the applied index `index` is verified."""
        if self.damaged:
            self.damaged, self.is_repairable, self.is_stalled, self.is_unusable = "", False, False, False
            self.has_diverged = self.is_locating = False
            self._metrics.state_repairs += 1
            log.warning("state_repaired", index=index)
            self._on_change()
