"""Defines the interface that a replicated state machine implements.

A state machine may:
* read and write its own trees (named LMDB databases), but only through the transaction that it is given;
* keep data in memory for the duration of one transaction (in a Session), provided that `Session.finish` writes the data
  before the commit.

A state machine must not:
* use a clock, a random number, the iteration order of a set, a file or the network in `apply`, because the same entries
  must produce the same state on every member (safety rule 28, cluster time). Work that may differ between members, such
  as deleting compacted data, belongs in `maintain`;
* raise an exception from `apply`, whatever the payload is. A malformed payload returns Status.INVALID. Damage to the
  state must raise RecordDamaged, however (safety rule 50, record checks);
* do unbounded work in one step. If a command may take a long time, `apply` returns a generator that yields wherever the
  work can be paused (safety rule 24, non-blocking apply);
* commit or abort the transaction, or keep a reference to it.

A state machine does not implement snapshots. Its trees are stored in the single LMDB file that holds the entire state.
A copy of that file is a snapshot, and opening the copy restores the state.
"""

import struct
from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING, NamedTuple, Protocol

from msgspec import Struct

from oarlock.machine.command import Result
from oarlock.machine.errors import CannotApply, StateDamaged
from oarlock.machine.interruption import never
from oarlock.machine.trees import Tree as Tree
from oarlock.machine.trees import Trees as Trees

if TYPE_CHECKING:
    from oarlock.machine.permissions import Permissions
    from oarlock.machine.tree_check import TreeCheck


class PinnedTrees(Trees):
    """A view of the state for a request that has pinned a revision, which protects that revision from deletion.

    This view can read compacted revisions that have not been deleted yet. See `runtime/clients/pins.py`.
    """

    __slots__ = ()


class MaintenanceLimits(NamedTuple):
    """Tells `maintain` which revisions it must keep for running requests, and whether the disk is low on space."""

    pinned: int | None = None  # This revision and all later ones must remain readable. See `runtime/clients/pins.py`.
    low_on_space: bool = False
    check_faults: Callable[[], None] = never  # It raises ReadInterrupted if the step has waited too long for the disk.


UNCONSTRAINED = MaintenanceLimits()


class ApplyContext(Struct, frozen=True, gc=False):
    """The properties of a log entry that `apply` may depend on. They are identical on every member.

    `time_ms` is cluster time, which is used for lifetimes (safety rule 28, cluster time). `wall_ms` is the leader's
    wall clock, which can jump in either direction, so a state machine should use it only for display. `cluster_version`
    is the version that is active at this entry (safety rule 34, mixed versions). `permissions` holds the client's
    permissions, or None if the client is unrestricted. `change_record` encodes the wall time and the caller of a
    command (see change_records.py).
    """

    index: int
    term: int
    time_ms: int
    wall_ms: int
    cluster_version: int
    permissions: Permissions | None = None
    change_record: bytes = b""


class StateSummary(NamedTuple):
    """A summary of the state.

    `revision` never decreases, and increases with every change that a client can observe. Barring a hash collision,
    two members have the same `digest` if and only if they hold the same client-visible data.
    """

    revision: int
    digest: bytes
    class_version: int = 0  # the latest custom state machine version that was activated or whose migration failed
    commands: int = 0  # the command counter of a custom state machine
    has_failed_migration: bool = False  # whether the migration to `class_version` failed
    failed_timers: int = 0  # the number of timers that a custom state machine keeps as failed
    leader_digest: bytes = b""  # changes whenever the `LeaderState` has something new to load


class ContentSummary(NamedTuple):
    """A summary of the data that clients can currently read.

    `content_hash` depends on the keys and values, but not on their revisions. It is the hexadecimal SHA-256 of all keys
    and values in order, each prefixed with its length as eight bytes.
    """

    keys: int
    content_hash: str


_LENGTH = struct.Struct(">Q")


def hashed(key: bytes, value: bytes) -> bytes:
    """Returns the bytes that a key and its value contribute to `ContentSummary.content_hash`."""
    return b"".join((_LENGTH.pack(len(key)), key, _LENGTH.pack(len(value)), value))


class Session(Protocol):
    """Applies commands to a state machine within one write transaction."""

    @property
    def changes(self) -> int:
        """The keys or rows that the session has written, apart from simple puts. It only schedules local work."""

    def apply(self, payload: bytes, context: ApplyContext) -> Result | Generator[None, None, Result]: ...

    def is_release(self, payload: bytes) -> bool:
        """Returns True if the command only gives up a lock or a lease, so that applying it again changes nothing."""

    def upgrade(self, data: bytes, context: ApplyContext) -> Iterator[None]:
        """Applies an entry of kind MACHINE, which activates a version of a custom state machine.

        Yields wherever the event loop may run. Raises CannotApply if this member's state machine class is incompatible
        with that version. The state is unchanged if CannotApply is raised.
        """

    def finish(self) -> None:
        """Writes the data that the session kept in memory. It is called once, immediately before the commit."""


OnDamage = Callable[[StateDamaged], object]


class LeaderState(Protocol):
    """State that only the leader keeps, outside the log, such as lease deadlines (safety rule 29, lease timing).

    The method `due_commands` returns commands to propose. Each of these commands includes the leader's term, and
    has no effect if its log entry has a different term.
    """

    def start_term(self, term: int, now: float) -> None:
        """Resets this object for a new term. It is called when the leader has committed the first entry of `term`."""

    @property
    def due_at(self) -> float:
        """The time at which `due_commands` should be called in addition to the regular calls, or infinity."""

    def load(self, trees: Trees, now: float, on_damage: OnDamage) -> None:
        """Reads what is new in the state, such as leases. It is called when `StateSummary.leader_digest` changes."""

    def due_commands(self, trees: Trees, now: float, on_damage: OnDamage, wait_seconds: float) -> list[bytes]:
        """Returns the commands that the leader should propose now, such as the revocations of expired leases.

        This method is called about ten times per second, but only after an entry of the leader's term has been applied.
        It passes a damaged record to `on_damage`, and continues with the other records. The requests of the last
        `wait_seconds` may not have been passed to `handle_request` yet. That time can be infinite on a new leader.
        """

    def handle_request(
        self, payload: bytes, trees: Trees, now: float, permissions: Permissions | None = None, *, behind: bool = False
    ) -> Result | None:
        """Handles a leader-only request, such as a keepalive, that arrived while this member was the leader.

        Returns None if the caller should retry shortly. `permissions` holds the client's permissions, or None if the
        client is unrestricted. `behind` is True if some commands were committed before the request arrived, but are not
        yet applied in `trees`. Each of those commands has already been passed to this object's `on_committed` method.
        """

    def on_committed(self, payload: bytes, index: int, term: int) -> None:
        """Notifies this object of a command that is committed but not yet applied. Calls are made in log order."""

    def on_applied(self, index: int) -> None:
        """Notifies this object that all entries up to `index` have been applied.

        It is called before `handle_request` and `due_commands`.
        """

    def on_settled(self, payload: bytes) -> None:
        """Reports that a command from `due_commands` has been applied, or will never be applied."""


class Inspector(Protocol):
    """The part of a state machine that is needed to read a state file offline."""

    @property
    def name(self) -> str:
        """The state machine's name. It is recorded in the state file, so that no other state machine opens the file."""

    @property
    def version(self) -> int:
        """The highest cluster version that this code can apply (safety rule 34, mixed versions)."""

    @property
    def trees(self) -> tuple[str, ...]:
        """The names of the state machine's trees. A new version may add trees."""

    @property
    def tree_checks(self) -> tuple[TreeCheck, ...]:
        """The checks of the trees, for the scrub and for copies. Without any, `verify_content` checks the copies."""

    def check(self, trees: Trees) -> None:
        """Raises CannotApply if the running code cannot use the stored state. Called when a state file is opened."""

    def head(self, trees: Trees) -> StateSummary:
        """Returns a summary of the state. It must be cheap, because it is called after every transaction."""

    def verify_content(self, trees: Trees, prefix: bytes) -> ContentSummary:
        """Reads all data and verifies it against the stored digests. The running time is not bounded.

        A file from an earlier version may lack some trees. Only keys that start with `prefix` are counted.

        Raises WrongState if the state is damaged. Raises CannotRestore if `prefix` is set but the state machine does
        not support key prefixes.
        """


class StateMachine(Inspector, Protocol):
    """A replicated state machine. All its state is in its trees, so that the state survives restarts and restores.

    * If `hold` is not "", the member briefly delays its startup, and logs `hold` as the reason.
    * `kept_result_bytes` is the size of the largest result body that an idempotency record stores.
    * `executes_since` is the first cluster version in which only the leader executes commands (see `ExecutingMachine`).
      It is 0 if every member always applies the commands itself.
    """

    hold: str
    kept_result_bytes: int
    executes_since: int

    @property
    def class_version(self) -> int:
        """The version of a custom state machine's class. A version becomes active once every member runs that version.

        The value is 0 for a built-in state machine, whose new features are enabled by the cluster version instead.
        """

    @property
    def activation_failure(self) -> str:
        """The reason why this member last failed to activate `class_version`, or an empty string."""

    def failing_periodic_commands(self, time_ms: int) -> tuple[str, ...]:
        """Returns the periodic commands that failed on this member in the period which includes `time_ms`."""

    def restricted_tables(self, trees: Trees) -> tuple[str, ...]:
        """Returns the tables on which this member, as the leader, may reject writes until its class is active."""

    def begin(self, trees: Trees) -> Session:
        """Starts a session in a write transaction."""

    def housekeeping(self, trees: Trees, time_ms: int, keep_revisions: int | None, keep_ms: int = 0) -> bytes | None:
        """Returns an internal command, such as a compaction, that the leader should propose now, or None.

        This method is called every few seconds and must not write. `time_ms` is cluster time. No client waits for the
        command's result. `keep_revisions` is the number of recent revisions that should stay readable regardless of
        their age, or None for all revisions. The history of the last `keep_ms` should also stay readable.
        """

    def maintenance_due(self, trees: Trees, limits: MaintenanceLimits) -> bool:
        """Returns True if `maintain` has work to do. It must be cheap, and must not write."""

    def maintain(self, trees: Trees, enough: Callable[[], bool], limits: MaintenanceLimits) -> None:
        """Performs local maintenance, which is invisible to clients and does not affect the state hash.

        Each member calls this method on its own schedule, in a separate write transaction. The method calls `enough`
        between small steps, and returns when `enough` returns True or all work is done.
        """

    def prepare_restore(self, trees: Trees, later: Callable[[int], int], prefix: bytes) -> None:
        """Converts the state of a lost cluster, offline, into the initial state of a new cluster.

        Clients expect that revisions and some other counters never decrease. However, the lost cluster may have
        increased these counters after this state was saved. This method must therefore pass each such counter to the
        function `later`, and continue from the result. `later` returns a number that is higher than any value that the
        counter can have reached in the lost cluster. Older history becomes unreadable (safety rule 35, revision jump).
        Only keys that start with `prefix` are kept.

        The exception is a planned move (`--keep-revision`), in which all writers were stopped before this state was
        saved. In that case, `later` returns each counter unchanged, and the history is kept.
        """

    def leader_state(self) -> LeaderState | None:
        """Returns a new LeaderState for a member that is starting, or None if the state machine needs none."""


class WithoutVersions:
    """Provides the defaults for a state machine that has no class version, such as the key-value store.

    The cluster version alone decides when such a state machine's new features become active (rule 34, mixed versions).
    """

    class_version = 0
    hold = ""
    activation_failure = ""
    kept_result_bytes = 1024
    executes_since = 0
    tree_checks: tuple[TreeCheck, ...] = ()

    def restricted_tables(self, trees: Trees) -> tuple[str, ...]:
        return ()

    def failing_periodic_commands(self, time_ms: int) -> tuple[str, ...]:
        return ()

    def check(self, trees: Trees) -> None:
        """Accepts any stored state. Only a custom state machine has a user-defined schema that could fail to match."""

    def leader_state(self) -> LeaderState | None:
        return None


class SessionWithoutVersions:
    __slots__ = ()

    def upgrade(self, data: bytes, context: ApplyContext) -> Iterator[None]:
        raise CannotApply("the entry is for a custom state machine, but this member runs a built-in one")
