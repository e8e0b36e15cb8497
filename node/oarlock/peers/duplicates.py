"""Detects a second process that uses a member's node ID, for safety rule 39 (duplicate processes).

A process is rejected if another process with the same node ID is connected. One rejection does not prove that both
processes are alive. The peer may have restarted after a power failure, while its old stream still appears to be open.
Such a stream carries no data, so it is closed within one election timeout. This module therefore checks again two
election timeouts after the rejection. If the old stream is still open then, both processes must have been alive at the
same time.

This module also records a rejected sender as a duplicate if the sender has this member's cluster ID but a different
scope (installation name). Such a sender runs on a copy of a member's data.

Time is counted in the transport's ticks, which occur once per heartbeat interval.

Details of safety rule 39 (duplicate processes):

* Only an incoming stream proves that a peer is alive. An outgoing stream stays open for minutes after a power loss.
* A confirmed duplicate stays rejected while the first process restarts, because it lacks the entries that the first has
  acknowledged.
"""

from collections.abc import Callable
from typing import NamedTuple

from oarlock.peers.handshake import Handshake, Process
from oarlock.raft.types import NodeId

MAX_TRACKED = 64  # At this limit, a new record replaces the oldest record: rule 33 (bounded resources).


class _Suspect(NamedTuple):
    handshake: Handshake
    first: Process  # the process that was connected when the suspected duplicate arrived
    since: int


class Duplicates:
    """Tracks suspected and confirmed duplicate processes.

    `connected(id)` returns the process with that node ID that has an open stream to this member, or None.
    `on_found(handshake)` is called once for each duplicate process, even if that process keeps retrying.
    """

    def __init__(
        self,
        connected: Callable[[NodeId], Process | None],
        on_found: Callable[[Handshake], None],
        *,
        confirm_ticks: int,
        keep_ticks: int,
    ) -> None:
        self._connected, self._on_found = connected, on_found
        self._confirm_ticks, self._keep_ticks = confirm_ticks, keep_ticks
        self._now = 0
        self._suspects: dict[tuple[NodeId, Process], _Suspect] = {}
        self._confirmed: dict[tuple[NodeId, Process], int] = {}  # the tick of the last rejection

    @property
    def recent(self) -> tuple[NodeId, ...]:
        """The node IDs that a rejected duplicate process has used within the last `keep_ticks` ticks."""
        return tuple(sorted({node_id for node_id, _ in self._confirmed}))

    def rejects(self, handshake: Handshake) -> bool:
        """Returns True if the sender must be rejected, because a different process has its node ID.

        If two processes use one node ID, the process that connected first is the original, and the other is the
        duplicate. A known duplicate is rejected even while the original is restarting. The duplicate must not take the
        original's place, because it lacks the log entries that the original has acknowledged.
        """
        key = handshake.node_id, handshake.process
        first = self._connected(handshake.node_id)
        if first == handshake.process:
            return False
        if key in self._confirmed:
            self.report(handshake)
            return True
        if first is not None and key not in self._suspects:
            _put(self._suspects, key, _Suspect(handshake, first, self._now))
        return first is not None

    def report(self, handshake: Handshake) -> None:
        """Records a sender that is known to be a duplicate."""
        key = handshake.node_id, handshake.process
        known = self._confirmed.pop(key, None) is not None
        _put(self._confirmed, key, self._now)
        if not known:
            self._on_found(handshake)

    def tick(self) -> None:
        """Confirms suspected duplicates and expires old records. Call this method once per heartbeat interval."""
        self._now += 1
        if self._suspects:
            for key, suspect in list(self._suspects.items()):
                if self._connected(suspect.handshake.node_id) != suspect.first:
                    del self._suspects[key]
                elif self._now - suspect.since >= self._confirm_ticks:
                    del self._suspects[key]
                    self.report(suspect.handshake)
        if self._confirmed:
            self._confirmed = {key: at for key, at in self._confirmed.items() if self._now - at < self._keep_ticks}


def _put[K, V](records: dict[K, V], key: K, value: V) -> None:
    if len(records) >= MAX_TRACKED:
        del records[next(iter(records))]
    records[key] = value
