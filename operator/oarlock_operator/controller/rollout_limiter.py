"""Limits how many of an operator's clusters can be in a rolling update at the same time.

A RaftCluster, identified by its UID, holds a slot for as long as its `status.operation` is a rolling update, so a
restarted operator rebuilds this state from the statuses. An update that repairs a cluster may start without a free
slot, but still occupies one.
"""

from __future__ import annotations


class RolloutLimiter:
    """The rollout slots that all reconcile loops share. It needs no lock, because callers do not await during use."""

    def __init__(self, most: int):
        self._most = most
        self._held: set[str] = set()

    def free(self, uid: str) -> bool:
        """Returns True if this cluster may start or continue a rolling update."""
        return uid in self._held or len(self._held) < self._most

    def hold(self, uid: str) -> None:
        self._held.add(uid)

    def give(self, uid: str) -> None:
        self._held.discard(uid)
