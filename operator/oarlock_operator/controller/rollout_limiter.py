"""Limits how many of an operator's clusters can be in a rolling update at the same time.

The limit is a fixed number of slots. A RaftCluster, identified by its UID, holds a slot for as long as its
`status.operation` is a rolling update. A restarted operator can therefore tell from the statuses which slots are taken.
An update that repairs a cluster may start even if no slot is free. Such an update still counts toward the limit.
"""

from __future__ import annotations


class RolloutLimiter:
    """The slots for concurrent rolling updates, which all reconcile loops share.

    No lock is needed, because a caller checks for a free slot and takes it without an `await` in between.
    """

    def __init__(self, limit: int):
        self._limit = limit
        self._held: set[str] = set()

    def has_slot(self, uid: str) -> bool:
        """Returns True if this cluster may start or continue a rolling update."""
        return uid in self._held or len(self._held) < self._limit

    def hold(self, uid: str) -> None:
        self._held.add(uid)

    def release(self, uid: str) -> None:
        self._held.discard(uid)
