"""Replaces the state of a member that has diverged because of a bug in a user-defined state machine.

When a new version of the state machine class becomes active, each member records its state hash. If a member's hash at
that point differs from the leader's, the member installs the leader's snapshot. Below cluster version 3, that happens
before the activation (see `custom/old_states.py`).

    leader                                     member
      | <-- Report(hash at the activation) ----- |
      | --- TakeState(snapshot) ---------------> |  fetches the snapshot as usual, and rebuilds
      |                                          |  its state from it and the later log entries

Only the state is wrong, so the member keeps its log and the votes that it has cast. Readers see either the complete old
state or the complete new state.
"""

from collections.abc import Callable
from contextlib import suppress

from oarlock.base.event_logging import log
from oarlock.peers.messages import TakeState
from oarlock.raft.errors import Busy
from oarlock.raft.types import EntryKind, NodeId, SnapshotMeta
from oarlock.runtime.context import Context
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.snapshots.snapshotter import Snapshotter
from oarlock.runtime.state.state_file import StateFile

PAUSE_SECONDS = 10.0  # the delay before the leader offers a snapshot again, in case a member was too busy to accept it


class DivergenceRepair:
    """`fetch` starts the download of a snapshot, which ends with a call of `fetched` or `finish`."""

    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: StateFile,
        log_tail: LogTail,
        snapshots: Snapshotter,
        fetch: Callable[[NodeId, SnapshotMeta], None],
    ) -> None:
        self._context, self._replica, self._state = context, replica, state
        self._log_tail, self._snapshots, self._fetch = log_tail, snapshots, fetch
        self._wanted: SnapshotMeta | None = None  # the snapshot that will replace this member's state
        self._is_fetched = False
        self._offered_from: int | None = None  # on the leader, the lowest index that an offered snapshot may have
        self._not_before = 0.0

    def offer(self, diverged: list[NodeId]) -> None:
        """On the leader, offers a snapshot to the members that must replace their state. Called once a second."""
        replica, snapshots, core = self._replica, self._snapshots, self._replica.core
        peers = [peer for peer in diverged if not snapshots.is_serving(peer)]
        now, newest = self._context.now(), snapshots.newest
        if not peers or now < self._not_before:
            self._offered_from = None
        elif self._offered_from is None:  # Propose a no-op, so that even an idle cluster can take a newer snapshot.
            with suppress(Busy):
                self._offered_from, _ = core.propose(core.node_id.encode(), now, EntryKind.NOOP)
                self._context.wake()
        elif newest is not None and newest.index >= self._offered_from:
            self._offered_from, self._not_before = None, now + PAUSE_SECONDS
            for peer in peers:
                replica.outputs.send(TakeState(core.node_id, peer, core.term, newest))
            self._context.wake()
        elif self._state.environment.applied.index >= self._offered_from:
            snapshots.take_in_background()

    def on_offer(self, message: TakeState) -> None:
        """Handles the leader's offer of a snapshot.

        The snapshot is accepted only if it is newer than all local snapshots. A member starts from its newest snapshot,
        so if one of the local snapshots remained the newest, a restart would bring back the wrong state.
        """
        snapshots, core = self._snapshots, self._replica.core
        newest, meta = snapshots.newest, message.meta
        is_later = newest is None or newest.index < meta.index
        is_free = self._wanted is None and core.awaited_snapshot is None and not snapshots.is_taking
        if is_later and is_free and (message.sender, message.term) == (core.leader, core.term):
            log.warning("state_replacement_started", leader=message.sender, index=meta.index)
            self._wanted, snapshots.suspended = meta, True
            self._fetch(message.sender, meta)
        elif newest is not None and newest.index == meta.index:
            snapshots.pause(2 * PAUSE_SECONDS)  # Pause local snapshots, so that the next offer can be newer.

    def fetched(self, meta: SnapshotMeta) -> bool:
        """Handles a fetched snapshot. Returns False if it was not fetched for a repair."""
        if meta != self._wanted:
            return False
        self._is_fetched = True
        self.applied()
        return True

    def applied(self) -> None:
        """Installs the fetched snapshot once this member has applied the log up to the snapshot's index."""
        state, meta = self._state, self._wanted
        if not self._is_fetched or meta is None or state.environment.applied.index < meta.index:
            return
        self._is_fetched = False
        if self._log_tail.first_index <= meta.index + 1:
            state.applier.add_swap(meta, has_marker=False)
            state.applier.run()
        else:
            self.finish()  # The entries after the snapshot have been compacted. The leader will offer a newer snapshot.

    def finish(self) -> None:
        """Ends the repair, because the state was replaced or the snapshot could not be fetched or used."""
        self._wanted, self._is_fetched = None, False
        self._snapshots.suspended = False
