"""Reports lost leaders, leadership transfers and this member's pauses to the log, the metrics and the event history.

The Raft core names the timer or message that ended a leadership. That alone could blame the wrong member, so this
module adds two facts: whether this process was paused, and whether a majority also gave the leader up.

Invariants:
* Each loss is reported once, with one cause, and before the next leader is reported.
* A follower reports `leader_silent` only once a later term has started, which takes the pre-votes of a majority. It
  reports `isolated` if the same leader returns first, or if no term starts within `CONFIRMATION_TIMEOUTS`.
"""

from math import inf

from msgspec.structs import replace

from oarlock.base.event_logging import log
from oarlock.raft.core import Core
from oarlock.raft.leadership_events import LeaderLoss, LossCause, TransferStart
from oarlock.raft.options import SILENT_TIMEOUTS, Options
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.metrics import Counters

CONFIRMATION_TIMEOUTS = 3  # A learner needs this many election timeouts to learn of a leader after a split vote.
PAUSE_LOG_SECONDS = 10.0

_SYMPTOMS_OF_A_PAUSED_LEADER = (LossCause.MAJORITY_LOST, LossCause.DISK_HUNG, LossCause.SUPERSEDED)


class LeadershipReporter:
    def __init__(self, metrics: Counters, history: EventHistory) -> None:
        self._metrics, self._history = metrics, history
        self._unconfirmed: LeaderLoss | None = None
        self._resumed_at = self._pause_logged_at = -inf
        self._pause_ms = self._omitted_pauses = 0

    def resumed(self, pause_seconds: float, now: float) -> None:
        """Records that this member's event loop did not run for `pause_seconds`."""
        self._resumed_at, self._pause_ms = now, round(pause_seconds * 1000)
        if now - self._pause_logged_at < PAUSE_LOG_SECONDS:
            self._omitted_pauses += 1
            return
        log.warning("member_paused", paused_ms=self._pause_ms, omitted=self._omitted_pauses)
        self._pause_logged_at, self._omitted_pauses = now, 0

    def report(self, core: Core, now: float) -> None:
        """Takes and reports the core's events. Call this method periodically, and when the leader or term changes."""
        for event in core.take_leadership_events():
            self._conclude(event.term)
            if isinstance(event, TransferStart):
                log.info("leadership_transfer_started", target=event.target, term=event.term, reason=event.reason)
            elif self._follows_pause(event, core.options):
                self._publish(replace(event, cause=LossCause.PAUSED))
            elif event.cause is LossCause.LEADER_SILENT and core.removed:
                self._publish(replace(event, cause=LossCause.REMOVED))  # A removed member gets no more heartbeats.
            elif event.cause is LossCause.LEADER_SILENT:
                self._unconfirmed = event
            else:
                self._publish(event)
        if (loss := self._unconfirmed) is not None:
            is_overdue = now - loss.at >= CONFIRMATION_TIMEOUTS * core.options.election_timeout_seconds
            if core.leader or core.term > loss.term or is_overdue:
                self._conclude(core.term)

    def flush(self, core: Core) -> None:
        """Reports everything without waiting for a confirmation, because the driver is halting."""
        self.report(core, inf)

    def failed(self, core: Core, now: float) -> None:
        """Reports the end of this member's own leadership, if it has one, because an error has halted the driver."""
        if core.leader == core.node_id:
            self._publish(LeaderLoss(core.node_id, core.term, core.term, LossCause.FAILED, now))

    def _follows_pause(self, loss: LeaderLoss, options: Options) -> bool:
        """Returns whether this member was paused during the wait that ended with `loss`."""
        if loss.silent_seconds is None:
            is_symptom = loss.cause in _SYMPTOMS_OF_A_PAUSED_LEADER
            timeouts = SILENT_TIMEOUTS if loss.cause is LossCause.MAJORITY_LOST else 1
            wait_seconds = timeouts * options.election_timeout_seconds
        else:
            is_symptom, wait_seconds = loss.cause is LossCause.LEADER_SILENT, loss.silent_seconds
        # Buffered messages restart the wait just after a pause, and the next check is a heartbeat late.
        return is_symptom and self._resumed_at >= loss.at - wait_seconds - 2 * options.heartbeat_seconds

    def _conclude(self, term: int) -> None:
        """Reports the unconfirmed loss, if any. `term` is the term that this member has reached since."""
        loss, self._unconfirmed = self._unconfirmed, None
        if loss is not None:
            self._publish(loss if term > loss.term else replace(loss, cause=LossCause.ISOLATED))

    def _publish(self, loss: LeaderLoss) -> None:
        details: dict[str, object] = {"cause": loss.cause.value}
        if loss.reason:
            details["reason"] = loss.reason
        if loss.cause is LossCause.PAUSED:
            details["paused_ms"] = self._pause_ms
        elif loss.silent_seconds is not None and loss.cause in (LossCause.LEADER_SILENT, LossCause.ISOLATED):
            details["silent_ms"] = round(loss.silent_seconds * 1000)
        log.info("leader_lost", leader=loss.leader, **details, leader_term=loss.term, term=loss.next_term)
        self._metrics.leader_losses[loss.cause] += 1
        self._history.leader_lost(loss)
