"""One LMDB environment: one file that is the whole replicated state of a member.

Four rules of this module:
* one write transaction at a time, an ApplyJob or a slice of maintenance, begun and ended on the same thread;
* no read transaction outlives a turn of the loop, the snapshot copy apart (rule 25): `reader()` is for a `with`
  without an `await` in it;
* what the properties say is what was last committed, never what a job is about to do (rule 24);
* nothing is synced here: the file is a cache, the snapshot and the log are the truth (rule 21). Without
  `writemap` a full disk is an error of `commit`; with it, it would be a SIGBUS.

LMDB's 1.0 engine (`lib_version=1`): keys up to 1,978 bytes (rule 23). The map is 1 TiB of addresses, not of disk, or as
much as the machine has; puts stop before it is full, so that a committed entry finds room in it (rule 5).
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import NamedTuple

import lmdb

from oarlock import system
from oarlock.machine import applied_metadata
from oarlock.machine.applied_metadata import EXPIRY, RECORDS, STATE, Applied
from oarlock.machine.apply import AppliedState, ApplyJob, OwnTrees
from oarlock.machine.auth import AuthState, read_auth_state
from oarlock.machine.errors import EnvironmentClosed, NewerState, StateOutOfSpace, WrongState, wanting_room
from oarlock.machine.interface import StateMachine, Tree, Trees
from oarlock.machine.map_size import map_bytes
from oarlock.raft.types import Entry, PlacedConfiguration

_LOCK_BYTES = 1 << 14
_LEAST_MAP_BYTES = 1 << 20  # LMDB makes it as large as what the file holds
_KEPT_SHARE = 8  # of the map, one part for what is committed when puts stop, and for deletes
_META_PAGES = 2

_OWN_TREES = (STATE, RECORDS, EXPIRY)
_SPARE_READERS = 4


class StateContent(NamedTuple):
    """What a copy of the state covers: a SnapshotMeta without its size and digest."""

    applied: Applied
    placed: PlacedConfiguration
    cluster_version: int


class PageUsage(NamedTuple):
    """What the state's file holds, in bytes."""

    spare: int  # free pages: the file never shrinks, but what is written next goes there first
    copy: int  # what `copy_to` would write
    sweeping: bool  # maintenance is due, which frees more


class Reader:
    """`with environment.reader() as trees:` gives one consistent view of the last committed state."""

    __slots__ = ("_env", "_named", "_txn")

    def __init__(self, env: lmdb.Environment, named: Mapping[str, Tree]) -> None:
        self._env = env
        self._named = named

    def __enter__(self) -> Trees:
        self._txn = self._env.begin()
        return Trees(self._txn, self._named)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._txn.abort()


class Environment:
    """Use `Environment.open`."""

    def __init__(self, env: lmdb.Environment, machine: StateMachine) -> None:
        self.machine = machine
        self._own = own = OwnTrees(*(_tree(env, name) for name in _OWN_TREES))
        self._env = env
        with env.begin(write=True) as txn:
            if not applied_metadata.check(txn, own.state, machine.name):
                applied_metadata.create(txn, own.state, machine.name)
        self._named: Mapping[str, Tree] = {name: _tree(env, name) for name in machine.trees}
        with env.begin() as txn:
            trees = Trees(txn, self._named)
            machine.check(trees)
            placed = applied_metadata.read_placed(txn, own.state)
            origin = applied_metadata.read_origin(txn, own.state)
            access = read_auth_state(txn, own.state)
            self._now = AppliedState(
                applied_metadata.read_position(txn, own.state), placed, machine.head(trees), origin, access
            )
        self._placed_digest = applied_metadata.placed_digest(placed)
        self.revision = self._now.head.revision  # no property: every answer tells it
        if self.cluster_version > machine.version:
            raise NewerState(
                f"the state is of cluster version {self.cluster_version}; this program knows {machine.version}"
            )
        self._job: ApplyJob | None = None
        self.shared: Trees | None = None  # see `sharing`
        self._lock = threading.Lock()  # around the two fields below: a copy runs in the snapshot thread
        self._copies = 0
        self._closing = False

    @classmethod
    def open(cls, path: Path, machine: StateMachine) -> Environment:
        """Opens the file, or makes an empty state at applied index 0. `<path>-lock` is LMDB's, made anew each time.

        Raises WrongState, NewerState, CannotApply, StateOutOfSpace, and lmdb.Error if the file cannot be read. The same
        file must not be opened twice in one process (LMDB's own rule).
        """
        clash = [name for name in machine.trees if name.startswith("_")]
        if clash:
            raise ValueError(f"a tree's name must not start with an underscore: {clash}")
        with wanting_room:
            _reserve_lock(path)
            env = lmdb.open(
                str(path),
                map_size=map_bytes(),
                subdir=False,
                sync=False,
                metasync=False,
                mode=0o600,
                max_dbs=len(_OWN_TREES) + len(machine.trees),
                max_spare_txns=_SPARE_READERS,
                lib_version=1,
            )
            try:
                return cls(env, machine)
            except BaseException:
                env.close()
                raise

    @staticmethod
    def peek(path: Path) -> Applied | None:
        """What a state file that nobody has open was applied to (rule 21); None if there is none, or no state in it.

        Only for a file that may be trusted: one that was synced when the process before this one ended.
        """
        try:
            return contents(path).applied
        except (lmdb.Error, WrongState, OSError):
            return None

    @property
    def path(self) -> Path:
        return Path(self._env.path())

    @property
    def applied(self) -> Applied:
        return self._now.position.applied

    @property
    def placed(self) -> PlacedConfiguration:
        """The configuration that was applied last (rule 17), not the latest appended."""
        return self._now.placed

    @property
    def cluster_version(self) -> int:
        return self._now.position.cluster_version

    @property
    def class_version(self) -> int:
        """Of a user's machine: the last that came into force, or failed to; 0 before the first."""
        return self._now.head.class_version

    @property
    def origin(self) -> applied_metadata.ClassOrigin:
        return self._now.origin

    @property
    def access(self) -> AuthState:
        """Another object whenever it has changed."""
        return self._now.access

    @property
    def free_bytes(self) -> int:
        """How much the file may still grow in its map until puts have to stop (rule 5)."""
        info, page_bytes = self._env.info(), self._env.stat()["psize"]
        size = info["map_size"]
        return max(0, size - size // _KEPT_SHARE - (info["last_pgno"] + 1) * page_bytes)

    @property
    def idempotency_records(self) -> int:
        """How many there are, of at most records.MAX_RECORDS (rule 33)."""
        return self._now.position.records

    @property
    def state_hash(self) -> str:
        """32 hex digits; equal on every member at the same applied index (rule 26)."""
        now = self._now
        return applied_metadata.state_hash(now.position, self._placed_digest, now.head, now.access.hashed)

    def begin(self, entries: Sequence[Entry]) -> ApplyJob:
        """Starts applying committed entries, which follow the applied index without a gap. One job at a time.

        Raises ValueError for entries that are not the next ones, StateOutOfSpace.
        """
        if self._job is not None:
            raise RuntimeError("the last job has been neither committed nor aborted")
        with wanting_room:
            txn = self._env.begin(write=True)
        try:
            self._job = ApplyJob(self.machine, txn, self._own, self._named, self._now, entries, self._job_over)
        except BaseException:
            txn.abort()
            raise
        return self._job

    def reader(self) -> Reader:
        """A view of the last committed state, for this turn of the loop (rule 25)."""
        return Reader(self._env, self._named)

    @contextmanager
    def sharing(self) -> Iterator[None]:
        """Within it `shared` is a view for all who read, until a job ends. For a `with` without an `await` in it."""
        with self.reader() as self.shared:
            try:
                yield
            finally:
                self.shared = None

    def maintain(self, budget_seconds: float, clock: Callable[[], float]) -> bool:
        """One slice of the machine's invisible work, in a small write transaction. True if there is more to do.

        To be called between jobs; while one is open it does nothing. Raises StateOutOfSpace: try again later.
        """
        if self._job is not None:
            return True
        with self.reader() as trees:
            if not self.machine.maintenance_due(trees):
                return False
        deadline = clock() + budget_seconds
        with wanting_room, self._env.begin(write=True) as txn:
            trees = Trees(txn, self._named)
            self.machine.maintain(trees, lambda: clock() >= deadline)
            return self.machine.maintenance_due(trees)

    def pages(self) -> PageUsage:
        """By LMDB's own counts; the pages that list the free ones, a few, count as free."""
        with self._env.begin() as txn:
            trees = [self._env.stat(), *(txn.stat(tree) for tree in (*self._own, *self._named.values()))]
            sweeping = self.machine.maintenance_due(Trees(txn, self._named))
        used = _META_PAGES + sum(t["branch_pages"] + t["leaf_pages"] + t["overflow_pages"] for t in trees)
        page, all_pages = trees[0]["psize"], self._env.info()["last_pgno"] + 1
        return PageUsage(max(0, all_pages - used) * page, used * page, sweeping)

    @contextmanager
    def changing(self) -> Iterator[tuple[OwnTrees, Trees]]:
        """One transaction over everything, beside the log: for a file that no member works with (restore.py). To be
        opened anew afterwards, as the properties still say what was there before. Raises StateOutOfSpace."""
        with wanting_room, self._env.begin(write=True) as txn:
            yield self._own, Trees(txn, self._named)

    def copy_to(self, path: Path) -> StateContent:
        """Writes a compact copy of the last committed state to `path`, which must not exist. Not synced.

        For the snapshot thread: LMDB copies without the GIL, from a read transaction of its own, while writes go on.
        What the copy covers is read from the copy, so that it is true of it. Raises EnvironmentClosed, and
        StateOutOfSpace (nothing is left).
        """
        with self._lock:
            if self._closing:
                raise EnvironmentClosed("the environment is closed")
            self._copies += 1
        try:
            with wanting_room:
                # Not `copy`: it passes by the page cache, so that its read transaction lasts as long as the disk takes.
                handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
                try:
                    self._env.copyfd(handle, compact=True)
                finally:
                    os.close(handle)
                return contents(path)
        except StateOutOfSpace:
            path.unlink(missing_ok=True)
            raise
        finally:
            with self._lock:
                self._copies -= 1
                last = self._closing and not self._copies
            if last:
                self._env.close()

    def close(self) -> None:
        """Drops a job that is not committed. The file itself closes when a copy that is still running has ended."""
        if self._job is not None:
            self._job.abort()
        with self._lock:
            if self._closing:
                return
            self._closing = True
            last = not self._copies
        if last:
            self._env.close()

    def _job_over(self, committed: AppliedState | None) -> None:
        self._job = self.shared = None
        if committed is not None:
            if committed.placed is not self._now.placed:
                self._placed_digest = applied_metadata.placed_digest(committed.placed)
            self._now = committed
            self.revision = committed.head.revision


def _reserve_lock(path: Path) -> None:
    """LMDB writes its lock file through a map: where the disk has no page left for it, the process would die of SIGBUS.
    Raises OSError."""
    lock = os.open(f"{path}-lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        system.allocate(lock, _LOCK_BYTES)
    finally:
        os.close(lock)


def contents(path: Path) -> StateContent:
    """What the state file at `path`, opened by nobody, covers. Raises WrongState, lmdb.Error, OSError."""
    with lmdb.open(
        str(path), map_size=_LEAST_MAP_BYTES, subdir=False, readonly=True, lock=False, max_dbs=1, lib_version=1
    ) as env:
        try:
            tree = env.open_db(STATE.encode(), create=False)
        except lmdb.NotFoundError:
            raise WrongState("the file holds no state") from None
        with env.begin() as txn:
            position = applied_metadata.read_position(txn, tree)
            return StateContent(position.applied, applied_metadata.read_placed(txn, tree), position.cluster_version)


def _tree(env: lmdb.Environment, name: str) -> Tree:
    return env.open_db(name.encode())
