"""Defines the driver's callbacks, and detects changes of the leader, the configuration and the peers.

`ChangeNotifier` inspects the Raft core after each driver iteration, and never changes its decisions. If nothing has
changed, the inspection costs only a few comparisons.
"""

from collections.abc import Callable
from dataclasses import dataclass

from oarlock.base.event_logging import log
from oarlock.peers.transport import Transport
from oarlock.raft.core import Core, Outline
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, NodeId, PlacedConfiguration
from oarlock.runtime.errors import Disabled
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.leadership_reporter import LeadershipReporter
from oarlock.runtime.metrics import Counters


@dataclass(frozen=True, slots=True)
class DriverCallbacks:
    """The callbacks through which the driver notifies its owner. All of them run on the event loop."""

    applied: list[Callable[[], None]]  # Entries were applied, or a snapshot was installed.
    access: Callable[[], None]  # The permissions changed. This is called before any waiter receives its result.
    changed: Callable[[], None]  # The leader or the configuration changed, or a non-command entry was applied.
    disabled: Callable[[Disabled], None]  # This member must stop participating.
    fatal: Callable[[str], None]  # The process must exit. See safety rule 5 (disk failures and full disks).
    jump: Callable[[], None]  # The driver has halted after a repair, and must be restarted for a revision jump.
    removed: Callable[[], None]  # The log has a tombstone for this member's node ID.


class ChangeNotifier:
    def __init__(
        self,
        transport: Transport,
        metrics: Counters,
        callbacks: DriverCallbacks,
        monotonic: Callable[[], float],
        history: EventHistory,
        leadership: LeadershipReporter,
    ) -> None:
        self._history, self._leadership = history, leadership
        self._transport, self._metrics, self._callbacks, self._monotonic = transport, metrics, callbacks, monotonic
        self._leader: tuple[NodeId, int] = (NOBODY, 0)
        self._without_leader_since: float | None = None
        self._has_had_leader = False
        self._configuration: PlacedConfiguration | None = None
        self._outline: Outline | None = None

    @property
    def leaderless_seconds(self) -> float | None:
        """The time since this member lost its leader. It is 0 with a leader, and None before the first leader."""
        if not self._has_had_leader:
            return None
        return 0.0 if self._without_leader_since is None else self._monotonic() - self._without_leader_since

    def check_for_changes(self, core: Core) -> None:
        outline = core.outline
        if outline == self._outline:
            return
        previous, self._outline = self._outline, outline
        if (core.leader, core.term) != self._leader:
            self._leader = (core.leader, core.term)
            self._leadership.report(core, self._monotonic())
            self._history.leader_changed(core.node_id, core.leader, core.term)
            self._leader_changed(core)
        if core.placed is not self._configuration:
            self._configuration = core.placed
            self._history.configuration_changed(core.node_id, core.placed)
            self._configuration_changed(core.placed)
        if previous is None or outline[2:5] != previous[2:5]:
            participants = core.participants()  # This includes removed members until they have been notified.
            # Without a configuration there are none. The transport then keeps the leader as an unconfigured peer.
            if participants:
                self._transport.set_peers(participants.values())
        if core.removed:
            self._callbacks.removed()

    def _leader_changed(self, core: Core) -> None:
        if core.leader:
            self._has_had_leader = True
            if self._without_leader_since is not None:
                self._metrics.election_duration.observe(self._monotonic() - self._without_leader_since)
                self._without_leader_since = None
            log.info("leader_elected", leader=core.leader, term=core.term, leads=core.role is Role.LEADER)
        elif self._has_had_leader and self._without_leader_since is None:
            self._without_leader_since = self._monotonic()
        self._callbacks.changed()

    def _configuration_changed(self, placed: PlacedConfiguration) -> None:
        log.info(
            "configuration_changed",
            id=placed.id,
            voters=[m.id for m in placed.configuration.voters],
            learners=[m.id for m in placed.configuration.learners],
            joint=bool(placed.configuration.outgoing),
        )
        self._callbacks.changed()
