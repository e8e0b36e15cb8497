"""What a replicated state machine is.

A machine may:
* read and write its own named trees, in the transaction it is handed, and nothing else;
* keep what it likes in memory for one transaction (a Session), if `finish` writes it down before the commit.
It may not:
* look at a clock, a random number, the order of a set, a file or the network in `apply`: the same entries give the
  same state on every member (rule 28). What differs between members (sweeping old data) goes into `maintain`;
* raise out of `apply`, whatever the payload: a payload that makes no sense answers Status.INVALID;
* work without bound: a command that may take long returns a generator, which yields where a slice may end (rule 24);
* commit, abort or keep the transaction.

Snapshot and restore are not the machine's: its trees live in the one LMDB file that *is* the state, so a copy of the
file is a snapshot and opening it is the restore. A user's own machine needs only what is here.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Generator, Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeAlias

from msgspec import Struct

from oarlock.machine.command import Result
from oarlock.machine.errors import CannotApply

if TYPE_CHECKING:
    import lmdb

    from oarlock.machine.permissions import Permissions

Tree: TypeAlias = "lmdb._Database"
"""A named tree of the environment, as LMDB's calls take it (`db=`)."""


class Trees(NamedTuple):
    """A machine's view of one transaction: `trees.txn.get(key, db=trees.named["counts"])`."""

    txn: lmdb.Transaction[bytes]
    named: Mapping[str, Tree]


class ApplyContext(Struct, frozen=True, gc=False):
    """Everything about an entry that apply may depend on, the same on every member.

    `time_ms` is cluster time (rule 28), for lifetimes; `wall_ms` is the leader's wall clock, for display only: it may
    jump, also backwards. `cluster_version` is the one in force at this entry (rule 34). `rights`: what the client may
    do; None: everything.
    """

    index: int
    term: int
    time_ms: int
    wall_ms: int
    cluster_version: int
    rights: Permissions | None = None


class StateSummary(NamedTuple):
    """The state in short. `revision` never decreases and changes with every change a client could see; `digest` is
    equal on two members if and only if (but for a collision) what clients could read is equal."""

    revision: int
    digest: bytes
    class_version: int = 0  # of a user's class: the last that came into force, or failed to


class ContentSummary(NamedTuple):
    """What clients can read at present. `content_hash` is equal for equal keys and values, whatever their revisions:
    the SHA-256 over all of them in order, each led by its length in eight bytes, in hexadecimal."""

    keys: int
    content_hash: str


_LENGTH = struct.Struct(">Q")


def hashed(key: bytes, value: bytes) -> bytes:
    """What a key and its value add to `ContentSummary.content_hash`."""
    return b"".join((_LENGTH.pack(len(key)), key, _LENGTH.pack(len(value)), value))


class Session(Protocol):
    """A machine at work in one write transaction."""

    def apply(self, payload: bytes, context: ApplyContext) -> Result | Generator[None, None, Result]: ...

    def upgrade(self, data: bytes, context: ApplyContext) -> Iterator[None]:
        """Applies an entry of kind MACHINE: a version of a user's class comes into force. Yields where the loop may
        turn. Raises CannotApply, before it changes anything, where this member's class cannot go on."""

    def finish(self) -> None:
        """Writes what the session kept in memory. Called once, last, before the commit."""


class LeaderState(Protocol):
    """What the leader alone remembers for the machine, outside the log: how long leases still last (rule 29).

    Commands that it proposes name their term, so that they change nothing in an entry of another one."""

    def lead(self, term: int, now: float) -> None:
        """This member leads from now on, and has committed an entry of its own term: what was remembered is void."""

    def look(self, trees: Trees, now: float) -> list[bytes]:
        """Commands to propose. Called about ten times a second, once an entry of the leader's term is applied."""

    def answer(
        self, payload: bytes, trees: Trees, now: float, rights: Permissions | None = None, *, behind: bool = False
    ) -> Result | None:
        """What a client asks of the leader, who was in office when it arrived. None: ask again in a moment.
        `rights`: what the client may do; None: everything. `behind`: `trees` lacks commands that were committed before
        the question arrived. All of them have been passed to `committed`."""

    def committed(self, payload: bytes, index: int, term: int) -> None:
        """Announces a command that is committed and not applied yet. Commands come in the order of the log."""

    def applied(self, index: int) -> None:
        """The state includes all entries up to `index`. Called before `answer` and `look`."""

    def settled(self, payload: bytes) -> None:
        """A command of `look` was applied, or never will be."""


class Inspector(Protocol):
    """What is needed of a machine to read a state that nobody works with."""

    @property
    def name(self) -> str:
        """Recorded in the state: a state is never opened by another machine."""

    @property
    def version(self) -> int:
        """The highest cluster version this code can apply (rule 34)."""

    @property
    def trees(self) -> tuple[str, ...]:
        """The names of its trees. A new version may add some."""

    def check(self, trees: Trees) -> None:
        """Raises CannotApply for a state that this program must not go on with. Asked when a state is opened."""

    def head(self, trees: Trees) -> StateSummary:
        """Cheap: it is read after every transaction."""

    def survey(self, trees: Trees, prefix: bytes) -> ContentSummary:
        """Reads everything, and compares it with the digests that are kept; without bound. A tree that an older version
        did not have may be absent. `prefix`: counts only keys that begin with it; a machine without keys refuses one.

        Raises WrongState for a state that is not whole, CannotRestore for the prefix."""


class StateMachine(Inspector, Protocol):
    """The machine itself holds no state: everything is in its trees, so that it survives any restart and restore.

    `hold`: why the start should wait for a moment, for a person to read it; "" for no reason. `kept_result_bytes`: how
    much of a result is kept for its Idempotency-Key."""

    hold: str
    kept_result_bytes: int

    @property
    def class_version(self) -> int:
        """The version of a user's class, which comes into force once every member runs it; 0 for a machine of ours,
        whose changes wait for the cluster version."""

    def declaration(self, version: int) -> bytes:
        """The data of the entry that brings this version of the class into force."""

    def rehearse(self, trees: Trees, time_ms: int) -> Iterator[None]:
        """Migrates a user's state to `class_version` for a trial, and writes nothing. Yields where the loop may turn.
        Raises what the migration does."""

    def begin(self, trees: Trees) -> Session:
        """Starts a session in a write transaction."""

    def housekeeping(self, trees: Trees, time_ms: int) -> bytes | None:
        """A command that the leader should propose now for the machine's own sake, if any; `time_ms` is cluster time.
        Reads only. Asked every few seconds; the proposal has no client."""

    def maintenance_due(self, trees: Trees) -> bool:
        """Whether `maintain` has work. Reads only, and is cheap."""

    def maintain(self, trees: Trees, enough: Callable[[], bool]) -> None:
        """Does work that no client can see and no digest covers, at any time that suits this member, in a write
        transaction of its own. Calls `enough` between small steps and returns once it says True, or when all is done.
        """

    def renew(self, trees: Trees, later: Callable[[int], int], prefix: bytes) -> None:
        """Makes the state of a lost cluster the first one of another, in a file that nobody works with (rule 35).

        `later` gives a number that the lost cluster cannot have reached, from the last that is known: so revisions, and
        all else that clients compare, go on from there, and what is older can no longer be read. Only keys that begin
        with `prefix` stay."""

    def keeper(self) -> LeaderState | None:
        """A new one, for a member that begins to work; None if the machine needs none."""


class WithoutVersions:
    """For machines whose changes wait for the cluster version alone (rule 34)."""

    class_version = 0
    hold = ""
    kept_result_bytes = 1024

    def declaration(self, version: int) -> bytes:
        raise AssertionError("there is no version to declare")

    def rehearse(self, trees: Trees, time_ms: int) -> Iterator[None]:
        raise AssertionError("there is nothing to migrate")

    def check(self, trees: Trees) -> None:
        """Every state of this machine will do."""

    def keeper(self) -> LeaderState | None:
        return None


class SessionWithoutVersions:
    __slots__ = ()

    def upgrade(self, data: bytes, context: ApplyContext) -> Iterator[None]:
        raise CannotApply("it is for a user's machine, and this member runs another")
