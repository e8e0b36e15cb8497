"""Estimates the current cluster time on every member, even while nothing is written (safety rule 28, cluster time).

The leader sends its cluster time to the other members. To get an estimate, a member adds the time that has elapsed
since it received that message. A new leader continues from its estimate rather than from the time of the last log
entry. Timers therefore do not lose the time that has passed since that entry. A member that has just restarted gets an
estimate from each peer that it connects to.

A leader that has no estimate continues from the time of its last entry, so its time can be far behind the time of the
previous leader. Times from different terms are therefore not comparable. Each estimate belongs to one term, and a new
leader uses only the estimate for the term of its last entry. An estimate from a different term could be too far ahead.
Timers would then fire too early, and idempotency records would expire too early.

Details of safety rule 28 (cluster time):

* Estimates are lost if all members stop, so an idle leader appends a no-op every ten minutes while a timer is pending.
* An entry's cluster time is in milliseconds. It is the previous entry's time, plus the time that has elapsed on the
  leader's monotonic clock. A period without a leader does not count.
* If a command needs the wall time, the leader writes that time into the entry separately.
"""

from typing import NamedTuple

from oarlock.peers.messages import ClusterTime
from oarlock.raft.core import Core
from oarlock.raft.state import Role
from oarlock.raft.types import NodeId

ANNOUNCE_SECONDS = 0.5
# This period covers an election. Extrapolation stops after it, because a longer outage must not expire idempotency
# records.
EXTRAPOLATE_SECONDS = 3.0


class _Reading(NamedTuple):
    """A leader's cluster time, and the local time at which this member obtained it."""

    time_ms: int
    at: float

    def extrapolated_ms(self, now: float) -> int:
        return self.time_ms + int(min(now - self.at, EXTRAPOLATE_SECONDS) * 1000)


class ClusterClock:
    def __init__(self) -> None:
        # Readings are kept by term, but only for the latest known leader's term and for the term of the last log entry.
        self._readings: dict[int, _Reading] = {}
        self._latest_ms = 0
        self._led_term = 0

    def record_announcement(self, message: ClusterTime, core: Core, now: float) -> None:
        previous = self._readings.get(message.term)
        if core.role is Role.LEADER or (previous is not None and previous.time_ms >= message.time_ms):
            return
        self._readings[message.term] = _Reading(message.time_ms, now)
        kept_terms = (max(self._readings), core.term_at(core.last_index))
        self._readings = {term: reading for term, reading in self._readings.items() if term in kept_terms}

    def estimate_for(self, peer: NodeId, core: Core, now: float) -> ClusterTime | None:
        """Returns a message for `peer` with this member's estimate of the cluster time.

        The member keeps a separate estimate for each term, and sends the estimate for the term of its last log entry.
        Returns None if it has no estimate for that term.
        """
        term = core.term_at(core.last_index) or 0
        reading = self._readings.get(term)
        return None if reading is None else ClusterTime(core.node_id, peer, term, reading.extrapolated_ms(now))

    def now_ms(self, core: Core, now: float) -> int:
        """Returns the present cluster time. A new leader must call this method before it proposes a command.

        The result can decrease only after a leader change, if the new leader's cluster time is behind this member's
        estimate.
        """
        if core.role is Role.LEADER:
            if self._led_term != core.term:
                self._take_over(core, now)
            self._latest_ms = core.time_ms_at(now)
            self._readings = {core.term: _Reading(self._latest_ms, now)}
            return self._latest_ms
        term = max(self._readings, default=-1)
        estimate_ms = self._readings[term].extrapolated_ms(now) if term >= (core.term_at(core.last_index) or 0) else 0
        time_ms = max(estimate_ms, core.cluster_time_ms)
        # If the estimate has decreased only slightly, the previous value is returned again.
        if not 0 < self._latest_ms - time_ms <= EXTRAPOLATE_SECONDS * 1000:
            self._latest_ms = time_ms
        return self._latest_ms

    def _take_over(self, core: Core, now: float) -> None:
        self._led_term, index = core.term, core.last_index
        while (term := core.term_at(index)) == core.term:
            index -= 1
        if term is not None and (reading := self._readings.get(term)) is not None:
            core.advance_time(reading.extrapolated_ms(now), now)
