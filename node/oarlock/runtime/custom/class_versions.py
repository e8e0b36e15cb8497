"""Decides when a new version of a custom state machine's class becomes active. See safety rule 34 (mixed versions).

The leader activates a version once every member runs it and none holds it. The executor then runs the migration.

Details of safety rule 34 (mixed versions):

* Only the leader runs the migration, and the entry holds the changes. These include the deletion of all data that the
  class declares as `Removed`.
* The leader activates no class version while any handshake holds it, unless the leader has applied an entry of its own
  term and no class version is active.
"""

from oarlock.raft.state import Role
from oarlock.raft.types import NodeId
from oarlock.runtime.context import Context
from oarlock.runtime.errors import DamagedState
from oarlock.runtime.replica.cluster_version import MemberVersions
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.state.state_file import StateFile


def version_to_activate(active: int, own: int, members: list[MemberVersions]) -> int:
    """Returns the class version that a leader which runs the version `own` should activate, or 0.

    A leader can activate only the version that it runs. If some member runs an older version, nothing is activated
    until that member is upgraded or becomes the leader. The first version of a new cluster is never held, because there
    is no version to return to.
    """
    is_held = active and any(one.holds_class for one in members)
    lowest = min((one.class_version for one in members), default=0)
    return own if active < lowest == own and not is_held else 0


class ClassVersions:
    def __init__(self, context: Context, replica: Replica, state: StateFile) -> None:
        self.pending = 0  # the version that this member, as the leader, is trying to activate
        self._context, self._replica, self._state = context, replica, state

    def update(self) -> None:
        """Call this method at every tick, and whenever the leader changes."""
        version, active = self._replica.version, self._state.environment.class_version
        members = list(version.members.values())
        self.pending = version_to_activate(active, version.own.class_version, members) if version.is_known else 0

    @property
    def _is_newer_than_active(self) -> bool:
        return 0 < self._state.environment.class_version < self._context.machine.class_version

    @property
    def holders(self) -> list[NodeId]:
        """The members that hold back the class version which this member runs."""
        members = self._replica.version.members if self._is_newer_than_active else {}
        return [member for member, versions in members.items() if versions.holds_class]

    @property
    def failure(self) -> str:
        """The reason why this member, as the leader, failed to activate its version, or ""."""
        machine = self._context.machine
        return machine.activation_failure if self._state.environment.class_version < machine.class_version else ""

    def explain_wait(self) -> str:
        if self._replica.core.role is not Role.LEADER or not (holders := self.holders):
            return ""
        return (
            f"class version {self._context.machine.class_version} is held back by {', '.join(holders)}; to activate it,"
            " remove --hold-class-version or spec.holdClassVersion"
        )

    def restricted_tables(self) -> tuple[str, ...]:
        """Returns the tables on which this member, as the leader, may reject writes until its version is active."""
        if self._context.halted or not self._is_newer_than_active:
            return ()
        try:
            with self._state.environment.reader() as trees:
                return self._context.machine.restricted_tables(trees)
        except DamagedState:  # The status must stay available, because it reports the damage.
            return ()
