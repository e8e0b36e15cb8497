"""Manages the LMDB environment, a single file that holds the entire replicated state of a member.

Invariants:
* Only one write transaction is open at a time. It belongs to an ApplyJob, to a call to `maintain`, or to several
  finished jobs (safety rule 49, shared transactions). The transaction starts and ends on the same thread.
* No read transaction outlives an event loop iteration, apart from the exceptions in safety rule 25 (short read
  transactions). A `with` block that uses `reader()` must therefore not contain an `await`.
* The properties of `Environment` report the state after the last finished job, never the changes of a job in progress
  (safety rule 24, non-blocking apply).
* This module never syncs the file. It only holds the pins, which are long-lived read transactions that protect the
  pages of a checkpoint (safety rule 46, checkpoints).

`writemap` is disabled so that a full disk makes `commit` fail instead of causing a SIGBUS. LMDB's 1.0 engine
(`lib_version=1`) is used because it allows keys of up to 1,978 bytes instead of 511 (safety rule 23, key size).

LMDB's memory map reserves 1 TiB of address space (not disk space), or as much as the host allows. The cluster rejects
puts before the map is full, so that every committed entry fits (safety rule 5, disk failures and full disks).
"""

import math
import os
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import NamedTuple, cast

import lmdb

from oarlock.base import system
from oarlock.machine import applied_metadata
from oarlock.machine.applied_metadata import EXPIRY, RECORDS, STATE, Applied
from oarlock.machine.apply import AppliedState, ApplyJob, OwnTrees
from oarlock.machine.auth.tokens import AuthState, read_auth_hash_input, read_auth_state
from oarlock.machine.errors import (
    DAMAGE_ERRORS,
    EnvironmentClosed,
    NewerState,
    ReaderUnavailable,
    StateDamaged,
    StateOutOfSpace,
    WrongState,
    convert_host_errors,
    convert_space_errors,
)
from oarlock.machine.fence import NO_FENCE, Fence, FencedEnvironment
from oarlock.machine.file import meta_page
from oarlock.machine.file.compact_copy import write_compact_copy
from oarlock.machine.file.map_size import map_bytes
from oarlock.machine.file.read_ahead import preload_if_small
from oarlock.machine.interface import UNCONSTRAINED, MaintenanceLimits, PinnedTrees, StateMachine, Tree, Trees
from oarlock.machine.interruption import ReadInterrupted, interruptible
from oarlock.machine.shared_transaction import Reader, SharedTransaction, Transaction, begin_reading
from oarlock.machine.thread_reader import ThreadReader
from oarlock.machine.tree_handles import TreeHandles
from oarlock.raft.types import Entry, PlacedConfiguration

_LOCK_BYTES = 1 << 14
_MIN_MAP_BYTES = 1 << 20  # LMDB enlarges the map to fit the file's content.
# 1/8 of the map is reserved for deletes, and for entries that are committed before the member starts rejecting puts.
_RESERVED_SHARE = 8
_META_PAGES = 2

_OWN_TREES = (STATE, RECORDS, EXPIRY)
_SPARE_READERS = 4


class StateContent(NamedTuple):
    """The log position and configuration that a copy of the state file contains.

    A `SnapshotMeta` holds the same information, plus the file's size and digest.
    """

    applied: Applied
    placed: PlacedConfiguration
    cluster_version: int


class PageUsage(NamedTuple):
    """The space usage of the state file, in bytes."""

    spare: int  # The size of the free pages. New writes use them first, and a defragmentation removes them.
    copy: int  # The size of the file that `copy_to` would write.
    sweeping: bool  # True if maintenance is due, which will free more pages.


class Environment:
    """The open state file of a member. Create an instance with `Environment.open`."""

    def __init__(self, env: lmdb.Environment, machine: StateMachine, *, pinned: bool = False) -> None:
        self._pins = [env.begin()] if pinned else []  # This comes first, because opening a tree can write.
        self.machine = machine
        self._own = own = OwnTrees(*(_open_tree(env, name) for name in _OWN_TREES))
        self._env = self._for_reads = self._for_writes = env  # see `set_fence`
        self.fence = NO_FENCE
        self._page_bytes = env.stat()["psize"]
        with env.begin(write=True) as txn:
            if not applied_metadata.check(txn, own.state, machine.name):
                applied_metadata.create(txn, own.state, machine.name)
            applied_metadata.check_tree_names(txn, machine.trees)
        named = {name: _open_tree(env, name) for name in machine.trees}
        self._named = self.handles = TreeHandles(named, dict(zip(_OWN_TREES, own, strict=True)))
        with env.begin() as txn:
            trees = Trees(txn, self._named)
            machine.check(trees)
            placed = applied_metadata.read_configuration(txn, own.state)
            origin = applied_metadata.read_origin(txn, own.state)
            access = read_auth_state(txn, own.state)
            position = applied_metadata.read_position(txn, own.state)
            legacy_calls_end = applied_metadata.read_legacy_calls_end(txn, own.state)
            self._committed = AppliedState(position, placed, machine.head(trees), origin, access, legacy_calls_end)
        self._configuration_digest = applied_metadata.configuration_digest(placed)
        self.revision = self._committed.head.revision  # Every response reads this value, so it is a plain attribute.
        if self.cluster_version > machine.version:
            raise NewerState(
                f"the state has cluster version {self.cluster_version}, but this program supports versions up to"
                f" {machine.version}"
            )
        self._job: ApplyJob | None = None
        # This function receives the damage that a read finds, and returns the error that the read raises instead.
        self.on_damage: Callable[[BaseException], BaseException] = lambda error: error
        self._usage = PageUsage(0, 0, sweeping=False)
        self._usage_at = (-1, -1)  # the last committed transaction and the applied index that `_usage` describes
        # A reference cycle would keep the memory map of an unclosed environment until the next garbage collection.
        self.pending = SharedTransaction(env, partial(Environment._replay, weakref.proxy(self)))
        self._before_pending = self._committed
        self.lineage = object()  # A defragmented copy inherits this object, because it has the same history.
        self.shared: Trees | None = None  # see `share_reader`
        self._thread_readers: set[ThreadReader] = set()
        self._lock = threading.Condition()  # Guards the next three fields, which other threads use too.
        self._copies = self._page_loads = 0
        self._closing = False

    @classmethod
    def open(cls, path: Path, machine: StateMachine, *, pinned: bool = False, read_ahead: bool = False) -> Environment:
        """Opens the state file, or creates an empty state at applied index 0.

        `<path>-lock` is LMDB's lock file, which is reinitialized each time. A process must not open the same state file
        twice, because LMDB does not allow that. With `pinned`, the file's current transaction is pinned (see `pin`).

        Pass `read_ahead` only for a pass over the whole state (see read_ahead.py).

        Raises WrongState, NewerState or CannotApply, or lmdb.Error if LMDB rejects the file's content. A failure of the
        host raises StateOutOfSpace or OSError instead, so that it is never mistaken for damage.
        """
        reserved_names = [name for name in machine.trees if name.startswith("_")]
        if reserved_names:
            raise ValueError(f"tree names must not start with an underscore: {reserved_names}")
        with convert_host_errors():
            _reserve_lock(path)
            preload_if_small(path)
            env = lmdb.open(
                str(path),
                map_size=map_bytes(),
                subdir=False,
                sync=False,
                metasync=False,
                readahead=read_ahead,
                mode=0o600,
                max_dbs=len(_OWN_TREES) + len(machine.trees),
                max_spare_txns=_SPARE_READERS,
                lib_version=1,
            )
            try:
                # Every read writes to this map while it holds the GIL, so a frozen file system would stop all threads.
                system.detach_maps(Path(f"{path}-lock"))
                return cls(env, machine, pinned=pinned)
            except BaseException:
                env.close()
                raise

    @staticmethod
    def peek(path: Path) -> Applied | None:
        """Returns the applied position of a closed state file, or None if the file is missing or holds no state.

        Call this only if the previous process synced the file when it stopped (safety rule 21, state file reuse).
        """
        try:
            return contents(path).applied
        except lmdb.Error, WrongState, OSError:
            return None

    @property
    def path(self) -> Path:
        return Path(self._env.path())

    @property
    def is_applying(self) -> bool:
        """True between the slices of an apply job."""
        return self._job is not None

    @property
    def applied(self) -> Applied:
        return self._committed.position.applied

    @property
    def placed(self) -> PlacedConfiguration:
        """The cluster configuration as of the last applied entry (rule 17, applied configuration in snapshots).

        The log may already contain a newer configuration.
        """
        return self._committed.placed

    @property
    def cluster_version(self) -> int:
        return self._committed.position.cluster_version

    @property
    def class_version(self) -> int:
        """The latest class version that the cluster tried to activate, or 0 if there is none.

        A version counts even if its migration failed.
        """
        return self._committed.head.class_version

    @property
    def leader_digest(self) -> bytes:
        return self._committed.head.leader_digest

    @property
    def failed_timers(self) -> int:
        return self._committed.head.failed_timers

    @property
    def origin(self) -> applied_metadata.ClassOrigin:
        return self._committed.origin

    @property
    def legacy_calls_end(self) -> int:
        """The log index at which the cluster switched to executing commands only on the leader.

        Before that index, every member executed every command. The value is 0 if the cluster has never made this
        switch, or if no class version was active before the switch.
        """
        return self._committed.legacy_calls_end

    @property
    def access(self) -> AuthState:
        """The authentication state. Every change produces a new object, so callers can compare it by identity."""
        return self._committed.access

    @property
    def free_bytes(self) -> int:
        """The number of bytes by which the state may still grow within LMDB's memory map. At 0, puts must be rejected.

        See safety rule 5 (disk failures and full disks).
        """
        info, page_bytes = self._env.info(), self._env.stat()["psize"]
        size = info["map_size"]
        return max(0, size - size // _RESERVED_SHARE - (info["last_pgno"] + 1) * page_bytes)

    @property
    def idempotency_records(self) -> int:
        """The number of idempotency records, at most `idempotency.max_records` (safety rule 33, bounded resources)."""
        return self._committed.position.records

    @property
    def idempotency_digest(self) -> bytes:
        return self._committed.position.records_digest

    @property
    def state_hash(self) -> str:
        """The hash of the replicated state, as 32 hexadecimal digits.

        It is equal on all members at the same applied index (rule 26, state hash comparison).
        """
        state = self._committed
        return applied_metadata.state_hash(
            state.position, self._configuration_digest, state.head, state.access.hash_input
        )

    def begin(self, entries: Sequence[Entry], *, share: bool = False) -> ApplyJob:
        """Starts a job that applies committed entries. Only one job can be open at a time.

        With `share`, the job may use the transaction of earlier jobs, and leave it open until `flush` is called. No
        reader may be open, and the caller must run the first slice (and commit a finished job) before the next read.

        Raises ValueError unless the entries follow the applied index without a gap. Can also raise StateOutOfSpace.
        """
        if self._job is not None:
            raise RuntimeError("the previous apply job has been neither committed nor aborted")
        pending = self.pending
        if pending.must_commit or not share:
            self.flush()
        if pending.entries:
            txn = pending.take()
        else:
            self._before_pending = self._committed
            with convert_space_errors:
                txn = self._for_writes.begin(write=True)
        shared = pending if share else None
        try:
            self._job = ApplyJob(
                self.machine, txn, self._own, self._named, self._committed, entries, self._on_job_end, shared
            )
        except BaseException:
            txn.abort()
            raise
        return self._job

    def flush(self) -> None:
        """Commits the changes of all finished jobs to the state file, so that a pin or a copy contains them.

        Call this method on the event loop. It may be called between the slices of a job, whose changes stay invisible.
        Raises StateOutOfSpace. See safety rule 49 (shared transactions).
        """
        if self.pending.entries:
            self.shared = None
            self.pending.commit()

    def reader(self, view_type: type[Trees] = Trees) -> Reader:
        """Returns a view of the applied state, for one loop iteration (rule 25, short read transactions).

        Entering it can raise ReaderUnavailable.
        """
        return Reader(self._for_reads, self.pending, self._named, view_type, self.on_damage)

    def set_fence(self, fence: Fence, *, only_reads: bool = False) -> None:
        """Makes later reads, jobs and maintenance raise RecordDamaged instead of using what `fence` encloses."""
        fenced = cast("lmdb.Environment", FencedEnvironment(self._env, fence, self._named.with_own))
        self._for_reads = self.pending.view_source = self._env if fence == NO_FENCE else fenced
        self._for_writes = self._env if only_reads else self._for_reads
        self.fence, self.shared = fence, None
        self.pending.must_commit |= bool(self.pending.entries)  # The next job must not inherit the previous fence.

    def is_readable(self) -> bool:
        """Returns False, and reports the damage, if a lost shared transaction cannot be applied again.

        Opening a reader then fails, because the file lacks acknowledged writes (safety rule 49, shared transactions).
        """
        try:
            self.pending.restore()
        except DAMAGE_ERRORS as error:
            self.on_damage(error)
            return False
        return True

    def pin(self) -> tuple[StateContent, str]:
        """Protects the pages of the last committed transaction from reuse, and returns its content and state hash.

        Raises RecordDamaged if it needs a located damaged page. A total fence is ignored, because it is also set while
        the damage is only being located.
        """
        if self.fence != NO_FENCE and not self.fence.is_total:
            with begin_reading(self._for_reads) as fenced:
                self.machine.head(Trees(fenced, self._named))
        txn, tree = begin_reading(self._env), self._own.state
        position, placed = applied_metadata.read_position(txn, tree), applied_metadata.read_configuration(txn, tree)
        head, access = self.machine.head(Trees(txn, self._named)), read_auth_hash_input(txn, tree)
        digest = applied_metadata.configuration_digest(placed)
        self._pins.append(txn)
        content = StateContent(position.applied, placed, position.cluster_version)
        return content, applied_metadata.state_hash(position, digest, head, access)

    def first_pages(self) -> bytes:
        """Returns meta pages from which another process can check the last committed transaction. Call `flush` first.

        Raises one of DAMAGE_ERRORS if the file's meta page is damaged, or leads to an earlier state. The check could
        not detect the latter, because the pages of an earlier state are consistent with each other.
        """
        with self.path.open("rb") as file:
            captured = self.meta_page(partial(os.pread, file.fileno()))
        with begin_reading(self._env) as txn:
            if (stored := applied_metadata.read_position(txn, self._own.state).index) != self.applied.index:
                raise StateDamaged(f"its applied index is {stored} instead of {self.applied.index}")
        return meta_page.restored_pages(captured)

    def release_older_pins(self) -> None:
        while len(self._pins) > 1:
            self._pins.pop(0).abort()

    def release_all_pins(self) -> None:
        for pin in self._pins:
            pin.abort()
        self._pins.clear()

    def meta_page(self, read: Callable[[int, int], bytes]) -> bytes:
        """Returns the meta page of the last committed transaction. See `meta_page.capture`."""
        return meta_page.capture(self._env, read)

    @property
    def write_position(self) -> tuple[int, int]:
        """The ID of the last committed transaction, and the size in bytes of the pages up to its last page."""
        info = self._env.info()
        return info["last_txnid"], (info["last_pgno"] + 1) * self._page_bytes

    def thread_reader(self) -> ThreadReader:
        """Returns a view of the last committed state, for use in a thread other than the event loop's.

        Closing the environment also closes the view. Raises ReaderUnavailable, or StateOutOfSpace like `flush`.
        """
        self.flush()
        trees = Trees(begin_reading(self._for_reads), self._named)
        reader = ThreadReader(trees, self._own, self._committed, self._thread_readers.discard)
        self._thread_readers.add(reader)
        return reader

    def load_pages(self, read: Callable[[Trees], object]) -> bool:
        """Runs `read` on the file's last commit, in any thread, so that its pages are in memory afterward.

        Returns False if the read fails. Closing the environment interrupts the read.
        """

        def check_open() -> None:
            if self._closing:
                raise ReadInterrupted

        with self._lock:
            self._page_loads += 1
        try:
            check_open()
            with begin_reading(self._for_reads) as txn:
                interruptible(check_open, read, PinnedTrees(txn, self._named))
        except Exception:
            return False
        finally:
            with self._lock:
                self._page_loads -= 1
                self._lock.notify_all()
        return True

    @contextmanager
    def share_reader(self) -> Iterator[None]:
        """Opens one read transaction and publishes it as `shared`, so that all readers can use the same transaction.

        `shared` is valid until the `with` block exits or an apply job ends. The block must not contain an `await`.
        If the state is not readable, `shared` stays None, so that each read fails individually.
        """
        with self.reader() if self.is_readable() else nullcontext() as self.shared:
            try:
                yield
            finally:
                self.shared = None

    def maintain(
        self, budget_seconds: float, clock: Callable[[], float], limits: MaintenanceLimits = UNCONSTRAINED
    ) -> bool:
        """Runs one step of the state machine's maintenance in a small write transaction. Returns True if work remains.

        Does nothing while an apply job is open. If this method raises StateOutOfSpace, the caller can retry later.
        """
        if self._job is not None:
            return True
        with self.reader() as trees:
            if not self.machine.maintenance_due(trees, limits):
                return False
        self.flush()
        deadline = clock() + budget_seconds
        with convert_space_errors, self._for_writes.begin(write=True) as txn:
            trees = Trees(txn, self._named)
            self.machine.maintain(trees, lambda: clock() >= deadline, limits)
            return self.machine.maintenance_due(trees, limits)

    def page_usage(self) -> PageUsage:
        """Returns the space usage from LMDB's statistics. The few pages of LMDB's free list are counted as free.

        If the statistics are damaged, this method reports that and repeats its last result, so that the member can
        still manage its log and its disk. It also repeats that result while no read transaction can start.
        """
        try:
            position = (self._env.info()["last_txnid"], self.applied.index)
            if position != self._usage_at:  # Housekeeping asks several times a second, even in an idle cluster.
                self._usage, self._usage_at = self._measure_pages(), position
        except DAMAGE_ERRORS as error:
            self.on_damage(error)
        except ReaderUnavailable:
            pass
        return self._usage

    def _measure_pages(self) -> PageUsage:
        with Reader(self._env, self.pending, self._named, Trees, lambda error: error) as (txn, _):
            trees = [self._env.stat(), *(txn.stat(tree) for tree in (*self._own, *self._named.values()))]
            # This reader ignores the fence, so a damaged state must not be read through it.
            sweeping = self.fence == NO_FENCE and self.machine.maintenance_due(Trees(txn, self._named), UNCONSTRAINED)
        used = _META_PAGES + sum(t["branch_pages"] + t["leaf_pages"] + t["overflow_pages"] for t in trees)
        page, all_pages = trees[0]["psize"], self._env.info()["last_pgno"] + 1
        return PageUsage(max(0, all_pages - used) * page, used * page, sweeping)

    @contextmanager
    def write_offline(self) -> Iterator[tuple[OwnTrees, Trees]]:
        """Opens a write transaction on all trees, for offline changes that bypass the log (see restore.py).

        Reopen the environment afterward, because its properties still report the old state. Raises StateOutOfSpace.
        """
        with convert_space_errors, self._env.begin(write=True) as txn:
            yield self._own, Trees(txn, self._named)

    def copy_to(self, path: Path, relay: AbstractContextManager[int] | None = None) -> StateContent:
        """Writes a compact copy of the last committed state to `path`, which must not exist. The copy is not synced.

        The snapshot thread calls this method. LMDB releases the GIL and copies from its own read transaction, so writes
        continue in the meantime. The returned `StateContent` is read from the new file, so it describes exactly what
        was copied. Call `flush` first, on the event loop. If `relay` is given, LMDB writes to the descriptor that it
        yields, and the relay must write the file.

        Raises EnvironmentClosed or StateOutOfSpace. Before raising StateOutOfSpace, it deletes the partial copy.
        """
        with self._lock:
            if self._closing:
                raise EnvironmentClosed("the environment is closed")
            self._copies += 1
        try:
            with convert_space_errors:
                # Unlike `copyfd`, LMDB's `copy` would bypass the page cache, and would keep its read transaction open
                # until the data is on disk.
                handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
                try:
                    with relay or nullcontext(handle) as target:
                        write_compact_copy(self._env, target)
                finally:
                    os.close(handle)
                return contents(path)
        except StateOutOfSpace:
            path.unlink(missing_ok=True)
            raise
        finally:
            with self._lock:
                self._copies -= 1
                should_close = self._closing and not self._copies
            if should_close:
                self._env.close()

    @property
    def has_thread_readers(self) -> bool:
        return bool(self._thread_readers)

    def end_transactions(self) -> None:
        """Discards uncommitted changes, and closes the views of other threads. Any thread may then call `close`."""
        if self._job is not None:
            self._job.abort()
        self.pending.discard()
        for reader in list(self._thread_readers):
            reader.close()

    def close(self) -> None:
        """Discards uncommitted changes and closes the file. If a copy is in progress, the file closes after it."""
        self.end_transactions()
        with self._lock:
            if self._closing:
                return
            self._closing = True
            self._copies += 1  # Otherwise, a copy that ends during the wait would close the file.
            self._lock.wait_for(lambda: not self._page_loads)
            self._copies -= 1
            should_close = not self._copies
        if should_close:
            self._env.close()

    def _replay(self, entries: Sequence[Entry]) -> Transaction:
        """Applies the entries of a lost shared transaction again. Their results have already been delivered."""
        states: list[AppliedState | None] = []
        replayed = SharedTransaction(self._env, self._replay)
        with convert_space_errors:
            txn = self._env.begin(write=True)
        try:
            job = ApplyJob(
                self.machine, txn, self._own, self._named, self._before_pending, entries, states.append, replayed
            )
            job.run(math.inf, lambda: 0.0)
            job.commit()
            (state,), expected = states, self._committed
            if state is None or (state.position, state.head) != (expected.position, expected.head):
                raise StateDamaged(f"applying the entries up to {entries[-1].index} again gave a different state")
        except BaseException:
            txn.abort()
            raise
        return replayed.take()

    def _on_job_end(self, committed: AppliedState | None) -> None:
        self._job = self.shared = None
        if committed is not None:
            if committed.placed is not self._committed.placed:
                self._configuration_digest = applied_metadata.configuration_digest(committed.placed)
            self._committed = committed
            self.revision = committed.head.revision


def _reserve_lock(path: Path) -> None:
    """Allocates disk space for LMDB's lock file, or raises OSError.

    LMDB writes the lock file through a memory map, so a full disk would otherwise kill the process with SIGBUS.
    """
    lock = os.open(f"{path}-lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        system.allocate(lock, _LOCK_BYTES)
    finally:
        os.close(lock)


def contents(path: Path) -> StateContent:
    """Returns the log position and configuration of the closed state file at `path`.

    Raises WrongState, lmdb.Error or OSError.
    """
    with lmdb.open(
        str(path), map_size=_MIN_MAP_BYTES, subdir=False, readonly=True, lock=False, max_dbs=1, lib_version=1
    ) as env:
        try:
            tree = env.open_db(STATE.encode(), create=False)
        except lmdb.NotFoundError:
            raise WrongState("the file does not contain an Oarlock state") from None
        with env.begin() as txn:
            position = applied_metadata.read_position(txn, tree)
            return StateContent(
                position.applied, applied_metadata.read_configuration(txn, tree), position.cluster_version
            )


def _open_tree(env: lmdb.Environment, name: str) -> Tree:
    return env.open_db(name.encode())
