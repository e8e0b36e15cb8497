"""Models the members' disks and Raft's elections, commits and promotions.

The model stores log indexes instead of entries. `Disk.log` is the last index on a disk, and `Group.acked` is the last
index that was acknowledged to a client. A candidate needs a quorum of each voter set (or half) of a joint
configuration, and a log that is at least as long as theirs (Raft paper, section 5.4.1). If the winner's log ends before
`acked`, an acknowledged write was lost, which violates invariant I22.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

from oarlock.cluster.quorum_size import quorum
from oarlock.wire import admin_models
from oarlock.wire.admin_models import MemberModel


class InvariantViolation(AssertionError):
    """The operator violated an invariant. The message starts with the invariant's ID and a colon."""

    @property
    def name(self) -> str:
        return str(self).partition(":")[0]


@dataclass
class Disk:
    """The content of a member's volume. `cluster_id` is empty if the member is Idle."""

    node_id: str
    cluster_id: str = ""
    volume_uid: str | None = None
    corrupt: bool = False
    quarantined: int = 0  # the number of quarantines
    expendable: frozenset[int] = frozenset()  # the numbers of the expendable quarantines, which count from 1
    log: int = 0
    snapshot: admin_models.SnapshotModel | None = None
    frozen: str = ""  # the ID of the recovery request that froze the member
    survivor: str = ""  # the node ID of the member whose data the recovery keeps
    recovered_from: str = ""  # the previous cluster ID, if a recovery started from this disk
    copied_from: str = ""  # the scope of its data, if that is not the scope of this cluster


@dataclass
class Group:
    """The replicated state of one cluster id: what a quorum of its members agrees on."""

    cluster_id: str
    voters: list[MemberModel]
    learners: list[MemberModel] = field(default_factory=list)
    outgoing: list[MemberModel] = field(default_factory=list)
    tombstones: set[str] = field(default_factory=set)
    min_voters: int = 0
    term: int = 1
    index: int = 1
    committed: bool = True
    leader: str = ""
    position: tuple[int, int] = (1, 1)  # term and index of the latest configuration entry
    acked: int = 0
    successor: str = ""  # the cluster that it was recovered as
    history: list[tuple[int, admin_models.ConfigurationModel]] = field(default_factory=list)

    def model(self) -> admin_models.ConfigurationModel:
        return admin_models.ConfigurationModel(
            id="{}.{}".format(*self.position),
            committed=self.committed,
            voters=self.voters,
            learners=self.learners,
            outgoing=self.outgoing,
            tombstones=sorted(self.tombstones),
            min_voters=self.min_voters,
        )

    @property
    def commit_index(self) -> int:
        """The index of the last acknowledged write or committed configuration."""
        return max(self.acked, self.position[1] if self.committed else 0)

    def model_at(self, log: int) -> admin_models.ConfigurationModel:
        """Returns the latest configuration in a log that ends at the index `log`."""
        known = [model for index, model in self.history if index <= log]
        return known[-1] if log < self.position[1] and known else self.model()

    def append(self) -> None:
        """Appends an entry for the changed configuration in the current term."""
        self.index += 1
        self.position = (self.term, self.index)

    def remember(self) -> None:
        """Saves the current configuration before a change, because lagging members still report it."""
        self.history = [*self.history[-7:], (self.position[1], self.model())]

    def halves(self) -> list[list[MemberModel]]:
        return [half for half in (self.voters, self.outgoing) if half]

    def ids(self) -> set[str]:
        return {m.id for m in (*self.voters, *self.learners, *self.outgoing)}

    def has_quorum(self, up: Collection[str]) -> bool:
        return all(sum(m.id in up for m in half) >= quorum(len(half)) for half in self.halves())


def elect(group: Group, disks: dict[str, Disk], up: set[str], prefer: str = "") -> None:
    """Elects a leader if `up` contains a quorum, and clears the leader otherwise. `disks` is keyed by node ID."""
    if not group.has_quorum(up):
        group.leader = ""
        return
    voters = {m.id for m in group.voters}
    if group.leader in up & voters and not prefer:
        return
    eligible = [id_ for id_ in sorted(up & voters) if _electable(group, disks, up, id_)]
    if not eligible:
        group.leader = ""  # An outgoing voter with the longest log leads until the change is committed.
        candidates = [id_ for id_ in sorted(up & {m.id for m in group.outgoing}) if _electable(group, disks, up, id_)]
        if not candidates:
            return
        eligible = candidates
    group.leader = prefer if prefer in eligible else eligible[0]
    log = disks[group.leader].log
    if log < group.acked:
        raise InvariantViolation(
            f"I22: an acknowledged write at index {group.acked} is lost, because the log of the new leader "
            f"{group.leader} ends at index {log}"
        )
    group.term += 1
    if log < group.position[1] and not group.committed:
        _roll_back(group)
    group.index = max(log, group.position[1]) + 1  # its no-op
    disks[group.leader].log = group.index


def _electable(group: Group, disks: dict[str, Disk], up: set[str], id_: str) -> bool:
    """Returns whether the candidate's log is at least as long as the logs of a quorum of each voter set."""
    mine = disks[id_].log
    behind = {one for one in up if one in disks and disks[one].log <= mine}
    return group.has_quorum(behind)


def _roll_back(group: Group) -> None:
    """Discards an uncommitted configuration that the new leader lacks. See rule 14 (joint consensus)."""
    if not group.history:
        return
    index, before = group.history[-1]
    group.voters, group.learners, group.outgoing = list(before.voters), list(before.learners), list(before.outgoing)
    group.tombstones, group.min_voters, group.committed = set(before.tombstones), before.min_voters, before.committed
    term, _, _ = before.id.partition(".")
    group.position = (int(term), index)


def replicate(group: Group, disks: dict[str, Disk], up: Collection[str]) -> bool:
    """Copies the leader's log to the members in `up`. Returns whether any log grew."""
    moved = False
    members = group.ids()
    for id_ in up:
        if id_ in members and id_ in disks and disks[id_].log < group.index:
            disks[id_].log, moved = group.index, True
    return moved


def commit(group: Group, disks: dict[str, Disk]) -> bool:
    """Commit the joint configuration where a quorum of both halves holds it, and append the final one."""
    if group.committed or not group.leader or not _held(group, disks, group.position[1]):
        return False
    group.remember()
    dropped = {m.id for m in group.outgoing} - {m.id for m in (*group.voters, *group.learners)}
    group.tombstones |= dropped
    group.outgoing, group.committed = [], True
    group.append()
    if group.leader not in {m.id for m in group.voters}:
        group.leader = ""
    _open(group)
    return True


def promote(group: Group, disks: dict[str, Disk], up: set[str]) -> bool:
    """Promotes all learners that are marked `promote` in one joint change, once they have all caught up.

    See rule 13 (unique peer URLs and promotion).
    """
    coming = [m for m in group.learners if m.promote]
    caught_up = all(
        m.id in up and m.id in disks and disks[m.id].log >= max(group.position[1], group.acked) for m in coming
    )
    if not coming or not caught_up or not group.committed or group.leader not in disks:
        return False
    group.remember()
    group.outgoing, group.committed = list(group.voters), False
    group.voters = [*group.voters, *(m.model_copy(update={"promote": False}) for m in coming)]
    group.learners = [m for m in group.learners if not m.promote]
    group.append()
    disks[group.leader].log = group.index
    return True


def write(group: Group, disks: dict[str, Disk], up: Collection[str]) -> bool:
    """Replicates a client's write to the members in `up`. Returns whether a quorum acknowledged it."""
    if not group.leader or group.leader not in up or group.min_voters:
        return False
    group.index += 1
    replicate(group, disks, up)
    if not group.has_quorum({id_ for id_ in up if id_ in disks}):
        return False
    group.acked = group.index
    return True


def _held(group: Group, disks: dict[str, Disk], index: int) -> bool:
    return group.has_quorum({id_ for id_, disk in disks.items() if disk.log >= index})


def _open(group: Group) -> None:
    if len(group.voters) >= group.min_voters:
        group.min_voters = 0


def members(groups: dict[str, Group]) -> Iterator[str]:
    for group in groups.values():
        yield from group.ids()
