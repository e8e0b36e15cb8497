"""Decides when the leader raises the cluster version. See safety rule 34 (mixed versions).

Invariants:
* The version never falls, and never exceeds what a member of the configuration supports.
* It always reaches `OLDEST_SERVED_VERSION`, which every member that can connect supports. Neither an absent member nor
  a hold prevents that, because the cluster accepts no write before.

Details of safety rule 34 (mixed versions):

* The leader does not raise the version above 5 while any member's handshake holds it. To learn which version is active,
  a new leader first applies an entry of its own term.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import msgspec

from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.raft.core import Core
from oarlock.raft.errors import Busy, NotLeader
from oarlock.raft.state import Role
from oarlock.raft.types import EntryKind, NodeId


class MemberVersions(NamedTuple):
    """The versions and settings in a member's handshake. The defaults stand for a member that has announced none."""

    cluster_version: int = OLDEST_SERVED_VERSION
    class_version: int = 0
    holds: bool = False  # whether the member keeps the cluster version from rising
    holds_class: bool = False  # whether the member keeps the class version from rising
    keep_revisions: int | None = 0  # None stands for all revisions.
    keep_history_seconds: int = 0


class ClusterVersion:
    """`peers` has the versions that the other members have announced in their handshakes."""

    def __init__(self, core: Core, peers: dict[NodeId, MemberVersions]) -> None:
        self.active = 0
        self.own = MemberVersions()
        self.obstacle: Callable[[], str] = lambda: ""  # why the state machine does not allow a higher version yet
        self._core, self._peers = core, peers
        self._proposed = (0, 0)  # (term, version)

    @property
    def members(self) -> dict[NodeId, MemberVersions]:
        """The versions of each member of the latest configuration, and of each removed member that still gets the log.

        A removed member would report an error if it received a version that it lacks. The leader stops sending to it at
        most one election timeout after the removal is committed.
        """
        core = self._core
        return {
            member: self.own if member == core.node_id else self._peers.get(member, MemberVersions())
            for member in (*core.placed.configuration.member_ids, *core.peers)
        }

    @property
    def holders(self) -> list[NodeId]:
        """The members that hold back a cluster version which this member supports."""
        if self.active >= self.own.cluster_version:
            return []
        return [member for member, versions in self.members.items() if versions.holds]

    @property
    def is_known(self) -> bool:
        """Whether this leader has applied an entry of its own term. Until then, the log may hold higher versions."""
        core = self._core
        return core.role is Role.LEADER and core.term_at(core.applied_index) == core.term

    def raise_if_allowed(self, now: float) -> None:
        """On the leader, proposes the highest version that all members allow."""
        if self.active >= self.own.cluster_version or not self.is_known:
            return
        allowed = (OLDEST_SERVED_VERSION if one.holds else one.cluster_version for one in self.members.values())
        version, core = min(allowed, default=0), self._core
        if version > self.active and (core.term, version) > self._proposed and not self.obstacle():
            with suppress(Busy, NotLeader):
                core.propose(msgspec.msgpack.encode(version), now, EntryKind.VERSION)
                self._proposed = (core.term, version)

    def explain_wait(self) -> str:
        """Returns why this leader does not raise the version, other than a member's earlier release, or ""."""
        if not self.is_known:
            return ""
        if self.active >= OLDEST_SERVED_VERSION and (holders := self.holders):
            return (
                f"cluster version {self.own.cluster_version} is held back by {', '.join(holders)}; to finish the"
                " upgrade, remove --hold-cluster-version or spec.holdClusterVersion"
            )
        return self.obstacle()
