"""A member whose state a mistake in a user's machine has let differ takes the leader's, once another class is in force.

    leader                                     member
      | <-- Report: what its state began with -- |
      | --- TakeState(snapshot) ---------------> |  fetches it as any other;
      |                                          |  it and what the log has after it become the state

Rules of this module: the member's log is right and stays, with its votes; readers see one state or the other, whole.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Protocol

from oarlock.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.peers.messages import TakeState
from oarlock.raft.errors import Busy
from oarlock.raft.state import Role
from oarlock.raft.types import EntryKind, NodeId, SnapshotMeta
from oarlock.runtime.injected_dependencies import Host
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.snapshots.snapshotter import Snapshotter

PAUSE_SECONDS = 10.0  # between two offers: a member may be busy with something else


class StateRepairOwner(Protocol):
    """What a StateRepair needs of the driver that it belongs to."""

    host: Host
    replica: Replica
    snapshots: Snapshotter

    @property
    def environment(self) -> Environment: ...
    def wake(self) -> None: ...
    def fetch(self, source: NodeId, meta: SnapshotMeta) -> None: ...
    def replace_state(self, meta: SnapshotMeta) -> None: ...


class StateRepair:
    def __init__(self, owner: StateRepairOwner) -> None:
        self._owner = owner
        self._wanted: SnapshotMeta | None = None  # what this member takes
        self._is_here = False
        self._offered_from: int | None = None  # as leader: a snapshot from this index on will do
        self._not_before = 0.0

    def offer(self) -> None:
        """As leader, once a second."""
        owner, core = self._owner, self._owner.replica.core
        astray = owner.replica.reports.of_other_origin if core.role is Role.LEADER else []
        peers = [peer for peer in astray if not owner.snapshots.is_serving(peer)]
        now, newest = owner.host.monotonic(), owner.snapshots.newest
        if not peers or now < self._not_before:
            self._offered_from = None
        elif self._offered_from is None:  # an entry more, or a cluster at rest would have no snapshot that is later
            with suppress(Busy):
                self._offered_from, _ = core.propose(core.node_id.encode(), now, EntryKind.NOOP)
                owner.wake()
        elif newest is not None and newest.index >= self._offered_from:
            self._offered_from, self._not_before = None, now + PAUSE_SECONDS
            for peer in peers:
                owner.replica.outputs.send(TakeState(core.node_id, peer, core.term, newest))
            owner.wake()
        elif owner.environment.applied.index >= self._offered_from:
            owner.snapshots.begin()

    def offered(self, message: TakeState) -> None:
        """Only a later snapshot than one's own will do, as the next start begins with the latest."""
        owner, snapshots, core = self._owner, self._owner.snapshots, self._owner.replica.core
        newest, meta = snapshots.newest, message.meta
        is_later = newest is None or newest.index < meta.index
        is_free = self._wanted is None and core.awaited_snapshot is None and not snapshots.is_taking
        if is_later and is_free and (message.sender, message.term) == (core.leader, core.term):
            log.warning("state_replacement_started", leader=message.sender, index=meta.index)
            self._wanted, snapshots.held = meta, True
            owner.fetch(message.sender, meta)
        elif newest is not None and newest.index == meta.index:
            snapshots.pause(2 * PAUSE_SECONDS)  # or the next offer, an entry later, would find as late a one again

    def fetched(self, meta: SnapshotMeta) -> bool:
        """False: it is none that was fetched for this."""
        if meta != self._wanted:
            return False
        self._is_here = True
        self.applied()
        return True

    def applied(self) -> None:
        """The state may go once it has come as far as the snapshot."""
        owner, meta = self._owner, self._wanted
        if not self._is_here or meta is None or owner.environment.applied.index < meta.index:
            return
        self._is_here = False
        if owner.replica.core.first_index <= meta.index + 1:
            owner.replace_state(meta)
        else:
            self.over()  # what follows it is in the log no longer: the leader will offer a later one

    def over(self) -> None:
        """The member has another state now, or the snapshot could not be fetched."""
        self._wanted, self._is_here = None, False
        self._owner.snapshots.held = False
