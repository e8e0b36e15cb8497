"""Collects the observations for `impairment.judge`, tests a suspect disk, and publishes the result.

For example, with the default unit of one second, a follower's disk hangs at 0 s, and the others keep committing:

* At 1 s, the write has waited for a unit, and much longer than the others needed. The judgment becomes a suspicion. The
  monitor starts to probe the disk, because an idle cluster would otherwise produce no further evidence.
* At 4 s, the symptom has lasted for three units, so `cause` becomes DISK_SLOW. The member keeps its clients while it
  applies the committed entries from memory within two units.
* At 5 s, `cause` becomes DISK_HUNG. The others have committed the write, so `steps_aside` becomes True, and the member
  fails its readiness probe.
* At 13 s, the disk still hangs, so `drains` becomes True, and the member sends its clients away.
* If the disk recovers at 20 s, it passes a test at 21 s, which resets both flags. `cause` is reset at 26 s, after six
  units without a symptom.
"""

import asyncio
from collections.abc import Callable
from math import inf

from oarlock.base.event_logging import log
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY
from oarlock.runtime.context import Context
from oarlock.runtime.health.impairment import (
    ENTER_UNITS,
    LEAVE_UNITS,
    REASONS,
    Impairment,
    Judgment,
    Observation,
    judge,
)
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.replica.replica import Replica
from oarlock.storage.wal import Wal

ELECTION_UNITS = 4
LATE_UNITS = 2  # Reads and watches wait too long if a committed entry is not applied within this time.
DRAIN_DELAY_SECONDS = 8.0  # Clients would come back until the load balancers have noticed the readiness probe.


class ImpairmentMonitor:
    def __init__(self, context: Context, replica: Replica, log_tail: LogTail, on_change: Callable[[], None]) -> None:
        self._context, self._replica, self._log_tail, self._on_change = context, replica, log_tail, on_change
        self._unit_seconds = max(1.0, context.settings.election_timeout_seconds)

        # The confirmed impairment. The status and the heartbeat replies report it.
        self.cause: Impairment | None = None
        # True if the member cannot serve its clients, and knows that the others can. It is then not ready.
        self.steps_aside = False
        # True if that has lasted for the drain's delay, so that the member also sends its clients away.
        self.drains = False
        # The state of `judge`. Unlike `cause`, it can be a mere suspicion.
        self._judgment: Judgment | None = None

        # The time of the previous check. A long gap means that this process was paused.
        self._checked_at = -inf
        # How long the oldest unfinished write has waited, without most of the time in such pauses.
        self._write_seconds = 0.0
        # True if a write has been waiting for free space. That is no impairment, but the leader must know of it.
        self._lacks_space = False

        # True while a test write is in the log's queue. There is at most one.
        self._is_probing = False
        # When the latest test write was queued. The next one waits for at least a unit.
        self._probed_at = -inf
        # True from the quick end of a test write until the next observation, which can then drop a suspicion.
        self._has_passed_probe = False

        # The end of the log at the previous check. A change shows that entries are arriving.
        self._last_index = 0
        # The last time at which entries arrived, or at which the leader reported none as missing.
        self._supplied_at = -inf
        # The last time at which the others were known to work without this member. It bridges a brief election.
        self._spare_at = -inf
        # The last time at which this member had no leader.
        self._electing_at = -inf
        # A committed index, and when it became known. The next one is sampled when this one has been applied.
        self._awaited_index, self._awaited_at = 0, -inf
        # The last time at which the member could not serve, unless it has recovered since.
        self._late_at = -inf
        # The earliest time for the drain.
        self._drain_at = inf

    def check(self, now: float) -> None:
        """Call this method once per heartbeat interval."""
        core = self._replica.core
        # The disk may have been paused with this process, so a pause adds at most one unit to the wait of a write.
        elapsed_seconds, self._checked_at = min(now - self._checked_at, self._unit_seconds), now
        self._write_seconds = min(core.disk_wait_seconds(now), self._write_seconds + elapsed_seconds)
        if core.last_index != self._last_index or not core.is_starved:
            self._last_index, self._supplied_at = core.last_index, now
        if core.applied_index >= self._awaited_index:
            self._awaited_index, self._awaited_at = max(core.commit_index, core.known_commit or 0), now
        if self._judgment is None and not (self._lacks_space or core.is_starved or self._write_seconds):
            return
        if now - self._replica.pause.resumed_at < core.options.heartbeat_seconds:
            return  # The log's thread was paused too, and has had no time to report its write.
        seen = self._observe(now)
        judgment = self._judgment = None if self._log_tail.disk_full else judge(self._judgment, seen)
        if judgment is not None and judgment.concerns_disk:
            self._probe(now)
        cause = judgment.cause if judgment is not None and judgment.is_confirmed else None
        # A full disk has its own reports, but the leader must not count this member while a write waits for space.
        self._lacks_space = self._log_tail.disk_full and seen.write_seconds >= ENTER_UNITS * self._unit_seconds
        core.set_impaired(cause is not None or self._lacks_space)
        self._route_clients(cause, seen)

    def _route_clients(self, cause: Impairment | None, seen: Observation) -> None:
        now, unit = seen.now, seen.unit_seconds
        # A member with a hung disk may still serve from memory, but its next write to the state file can block it.
        is_hung = self._judgment is not None and self._judgment.hung_at == now
        is_starved = cause is Impairment.NOT_RECEIVING and seen.is_starved
        if is_late := is_hung or is_starved or now - self._awaited_at >= LATE_UNITS * unit:
            self._late_at = now
        elif seen.has_passed_probe and now - self._awaited_at < unit:
            self._late_at = -inf
        steps_aside = self._is_spare(seen) and cause is not None and now - self._late_at < LEAVE_UNITS * unit
        self._drain_at = min(self._drain_at, now + DRAIN_DELAY_SECONDS) if steps_aside else inf
        self._publish(cause, steps_aside=steps_aside, drains=now >= self._drain_at and (is_late or self.drains))

    def _is_spare(self, seen: Observation) -> bool:
        core, now, unit = self._replica.core, seen.now, seen.unit_seconds
        if core.leader == NOBODY:
            self._electing_at = now
        # The leader's flag is late if several disks hang together, so the others must also have committed this write.
        if seen.is_spare and (seen.others_seconds is not None or seen.write_seconds < unit):
            self._spare_at = now
            return True
        # Neither a brief election nor a single heartbeat must bring the clients back.
        is_brief = now - self._spare_at < ELECTION_UNITS * unit and now - max(self._spare_at, self._electing_at) < unit
        return self.steps_aside and is_brief and core.role is not Role.LEADER

    def _observe(self, now: float) -> Observation:
        core = self._replica.core
        has_passed_probe, self._has_passed_probe = self._has_passed_probe, False
        # The leader's flag is a round trip old, so a distant member also gets it for entries that do arrive.
        # The flag therefore counts only if no entry has arrived since the last check. An impaired member requires a
        # whole unit without entries, because a single false symptom would delay its recovery.
        is_starved = now - self._supplied_at > (0.0 if self.cause is None else self._unit_seconds)
        return Observation(
            now,
            self._unit_seconds,
            write_seconds=self._write_seconds,
            others_seconds=core.time_others(now),
            probe_seconds=now - max(self._probed_at, core.disk_progressed_at) if self._is_probing else 0.0,
            has_passed_probe=has_passed_probe,
            is_starved=is_starved,
            is_spare=core.is_spare,
        )

    def _probe(self, now: float) -> None:
        if not self._is_probing and now - self._probed_at >= self._unit_seconds:
            self._is_probing, self._probed_at = True, now
            self._log_tail.writer.call(Wal.probe).add_done_callback(self._probe_ended)

    def _probe_ended(self, result: asyncio.Future[None]) -> None:
        self._is_probing = False
        # The log's thread reports a failed or full disk itself.
        if result.exception() is None and self._judgment is not None:
            self._has_passed_probe = self._context.now() - self._probed_at < self._unit_seconds

    def _publish(self, cause: Impairment | None, *, steps_aside: bool, drains: bool) -> None:
        is_new = (cause, steps_aside) != (self.cause, self.steps_aside)
        if not is_new and drains == self.drains:
            return
        self.cause, self.steps_aside, self.drains = cause, steps_aside, drains
        if cause is None:
            log.info("member_impairment_ended")
        elif is_new:
            log.warning("member_impaired", cause=str(cause), why=REASONS[cause], moves_clients=steps_aside)
        self._on_change()
