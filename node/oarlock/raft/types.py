"""Defines the value types of the consensus core: entries, hard state, configurations and snapshot metadata.

All values are immutable. Values on disk and on the network are msgspec Structs, which are encoded as arrays. An array
identifies each field by its position, so a field can be added at the end, but must never be moved or removed.
"""

from enum import IntEnum

from msgspec import Struct

NodeId = str
"""A node ID has the form `<name>-<incarnation>`. The incarnation is 16 random hex digits that are generated when the
data directory is created or reset (safety rule 15, IDs are never reused)."""

NOBODY: NodeId = ""
"""The value that means that no leader is known, or that no vote was cast."""


class EntryKind(IntEnum):
    """The type of an entry's `data`.

    A member stops applying the log when it reaches an entry of an unknown kind (safety rule 34, mixed versions).
    """

    COMMANDS = 0  # A batch of state machine commands, which the core does not interpret.
    NOOP = 1  # A leader's first entry in its term. `data` is the leader's node ID in UTF-8.
    CONFIGURATION = 2  # A Configuration, encoded with msgpack.
    VERSION = 3  # The cluster version, as a msgpack integer.
    MACHINE = 4  # A version of a custom state machine, opaque to the core. Key-value clusters never use this kind.


class Entry(Struct, frozen=True, array_like=True, gc=False):
    """A log entry.

    `kind` is a plain integer, so that an older member can decode an entry of a newer kind. The member rejects such an
    entry only when applying it.
    `time_ms` is in milliseconds, never decreases, and is not wall-clock time (safety rule 28, cluster time).
    """

    index: int
    term: int
    kind: int
    time_ms: int
    data: bytes


class HardState(Struct, frozen=True, array_like=True, gc=False):
    """The state that a member must make durable before it sends any message that depends on it (paper, figure 2).

    Raft does not require `commit` to be durable. It is stored so that a restarted member knows which entries to apply.
    """

    term: int = 0
    vote: NodeId = NOBODY
    commit: int = 0


class Member(Struct, frozen=True, array_like=True):
    """A cluster member. Its ID is permanent, but its URLs can change (rule 12, conditional membership changes)."""

    id: NodeId
    peer_url: str
    client_url: str
    # The leader makes this learner a voter once it has caught up (safety rule 13, unique peer URLs and promotion).
    promote: bool = False


class Configuration(Struct, frozen=True, array_like=True):
    """The membership of the cluster (thesis 4.3).

    The configuration is joint if `outgoing` is not empty. Decisions then need a majority of both `voters` (the new
    voters) and `outgoing` (the old voters). A voter that is being demoted is listed in both `learners` and `outgoing`.
    That member votes as an old voter until the joint configuration ends, and is a learner after that.

    `tombstones` lists the IDs of removed members (safety rule 15, IDs are never reused). `min_voters` is set at
    bootstrap, and writes are rejected until the cluster has that many voters. As soon as a configuration has that many
    voters, `min_voters` is reset to 0.
    """

    voters: tuple[Member, ...] = ()
    learners: tuple[Member, ...] = ()
    outgoing: tuple[Member, ...] = ()
    tombstones: tuple[NodeId, ...] = ()
    min_voters: int = 0

    @property
    def all_voters(self) -> tuple[Member, ...]:
        """The new voters, and then the remaining old voters. A majority of this tuple is not a joint quorum."""
        return self._with_outgoing(self.voters) if self.outgoing else self.voters

    @property
    def members(self) -> tuple[Member, ...]:
        """The new voters, the learners, and then the remaining old voters. Each appears once, with its newest URLs."""
        return self._with_outgoing(self.voters + self.learners) if self.outgoing else self.voters + self.learners

    @property
    def voter_ids(self) -> tuple[NodeId, ...]:
        """The IDs of `all_voters`, which include the old voters."""
        return tuple([member.id for member in self.all_voters])

    @property
    def member_ids(self) -> tuple[NodeId, ...]:
        return tuple([member.id for member in self.members])

    @property
    def member_records(self) -> tuple[Member, ...]:
        """Like `members`, but with duplicates, because `outgoing` can have the previous URLs of a member."""
        return (*self.voters, *self.learners, *self.outgoing)

    def _with_outgoing(self, members: tuple[Member, ...]) -> tuple[Member, ...]:
        ids = {member.id for member in members}
        return (*members, *(member for member in self.outgoing if member.id not in ids))


class PlacedConfiguration(Struct, frozen=True, array_like=True):
    """A configuration with the index and term of its log entry.

    A request for the next membership change must include the `id` of this configuration as its precondition (safety
    rule 12, conditional membership changes).
    """

    index: int
    term: int
    configuration: Configuration

    @property
    def id(self) -> str:
        return f"{self.term}.{self.index}"


class LogBase(Struct, frozen=True, array_like=True):
    """The committed entry after which the log in memory starts, and the configuration that was active at that entry."""

    index: int
    term: int
    time_ms: int
    placed: PlacedConfiguration


class SnapshotMeta(Struct, frozen=True, array_like=True):
    """The metadata of a snapshot, which covers the log up to `index`.

    `placed` is the configuration that was *applied* at that index (safety rule 17, applied configuration in snapshots).
    """

    index: int
    term: int
    time_ms: int  # The cluster time of the entry at `index`.
    placed: PlacedConfiguration
    cluster_version: int
    size_bytes: int
    digest: str  # The SHA-256 of the file, in lowercase hex.
