"""Keeps one write transaction open for many short apply jobs (safety rule 49, shared transactions).

An LMDB commit writes every page on the paths to the changed records, which is about 47 KB for one small put. Jobs that
share a transaction write most of those pages only once.

Invariants:
* While this module holds the transaction, the transaction contains complete jobs only. A job takes the transaction,
  and returns it when the job has finished.
* The entries are kept until their transaction has committed. If the transaction is lost, they are applied again before
  the next read or write. That needs no disk space, because LMDB keeps changed pages in memory until the commit.

Jobs are not nested write transactions, because LMDB would copy its list of free pages for each of them.

Details of safety rule 49 (shared transactions):

* The transaction commits after 100 ms, 256 commands, 2 MiB or 25 ms of work, so that a commit stays short. It waits
  longer while the log waits for the disk, because it could block the event loop. It also commits before a sweep, a
  checkpoint, a copy or a read from another thread. A member that is low on space commits before it acknowledges.
* Every read sees all acknowledged writes, and no part of an unfinished job. It uses a read-only child of the
  transaction, and no job starts while that child is open.
* If a job needs a second slice, the member aborts, reapplies and commits the earlier entries, and restarts the job in
  its own transaction. One pause of the process costs the job at most half of its time slice.
* After an abort or a failed commit, the member reapplies the uncommitted entries before the next read, and repeats no
  result or event. That needs only memory, so reads continue on a full disk. The applied index and the revision never go
  back, and no job starts until the commit succeeds. If reapplying finds damage, all reads fail until a repair.
* A custom state machine commits each job, because other threads read its state.
"""

import weakref
from collections.abc import Callable, Mapping, Sequence

import lmdb

from oarlock.machine.errors import DAMAGE_ERRORS, ReaderUnavailable, convert_space_errors, is_damage
from oarlock.machine.interface import Tree, Trees
from oarlock.raft.types import Entry

type Transaction = "lmdb.Transaction[bytes]"

# The transaction is full when it reaches one of these limits. They keep both a commit and a replay short. LMDB does not
# report the number of changed pages, so the time limit covers small commands that change many keys.
MAX_COMMANDS = 256
MAX_BYTES = 2 << 20
MAX_WORK_SECONDS = 0.025
RAISED_FACTOR = 4  # See `raise_limits`.
_NO_READER_ERRORS = (lmdb.ReadersFullError, lmdb.MemoryError, MemoryError)


class SharedTransaction:
    """The entries that are applied, but not yet committed to the state file.

    `replay(entries)` applies the entries in a new write transaction, and returns that transaction.
    """

    def __init__(self, env: lmdb.Environment, replay: Callable[[Sequence[Entry]], Transaction]) -> None:
        self.entries: list[Entry] = []
        self.must_commit = False  # whether the transaction must commit before the next job starts
        self.readers = 0
        self.view_source, self._replay = env, replay
        self._txn: Transaction | None = None
        self._view: Transaction | None = None
        self._commands = self._bytes = 0
        self._seconds = 0.0

    def take(self) -> Transaction:
        """Hands the transaction over. If it does not come back through `keep`, it counts as lost."""
        txn = self._txn or self._replay(self.entries)
        self._txn, self.must_commit = None, True
        return txn

    def keep(self, txn: Transaction, entries: Sequence[Entry], commands: int, size: int, seconds: float) -> None:
        """Receives the transaction from a job that has applied `entries` completely."""
        self._txn = txn
        self.entries += entries
        self._commands += commands
        self._bytes += size
        self._seconds += seconds
        self.must_commit = self._is_full(1)

    def raise_limits(self) -> None:
        """Allows more commands and work until the next `keep`, because a commit might have to wait for the disk."""
        self.must_commit = self._is_full(RAISED_FACTOR)

    def _is_full(self, factor: int) -> bool:
        is_long = self._commands >= factor * MAX_COMMANDS or self._seconds >= factor * MAX_WORK_SECONDS
        return is_long or self._bytes >= MAX_BYTES

    def commit(self) -> None:
        """Raises StateOutOfSpace, in which case the entries remain readable, and the caller can retry later."""
        with convert_space_errors:
            self.take().commit()
        self._reset()

    def discard(self) -> None:
        if self._txn is not None:
            remaining, self._txn = weakref.ref(self._txn), None
            abort_if_alive(remaining)
        self._reset()

    def restore(self) -> None:
        """Applies the entries again if their transaction was lost. Raises one of DAMAGE_ERRORS if that fails."""
        if self._txn is None and self.entries:
            self._txn = self._replay(self.entries)

    def open_view(self) -> Transaction:
        """Returns a read-only child transaction, so that a read that finds damage does not invalidate the parent.

        Nested readers use the same child, because LMDB 1.0 keeps a dangling pointer if one of several children ends.
        The result is a weak proxy, so that a variable that outlives its `with` block does not keep the parent alive.
        """
        if self._view is None:
            self.restore()
            try:
                self._view = self.view_source.begin(None, self._txn)
            except _NO_READER_ERRORS as error:
                raise ReaderUnavailable(repr(error)) from None
        self.readers += 1
        view: Transaction = weakref.proxy(self._view)
        return view

    def close_view(self) -> None:
        self.readers -= 1
        if not self.readers and self._view is not None:
            self._view.abort()
            self._view = None

    def _reset(self) -> None:
        self.entries, self.must_commit = [], False
        self._commands = self._bytes = 0
        self._seconds = 0.0


class Reader:
    """`with environment.reader() as trees:` gives one consistent view of the state after the last finished job.

    An ended transaction occupies one of LMDB's reader slots until its object is freed. The view therefore has only a
    weak proxy of it, so that neither a variable nor a traceback can keep the slot after the block.
    """

    __slots__ = ("_env", "_named", "_on_damage", "_pending", "_txn", "_view_type")
    _txn: Transaction | None

    def __init__(
        self,
        env: lmdb.Environment,
        pending: SharedTransaction,
        named: Mapping[str, Tree],
        view_type: type[Trees],
        on_damage: Callable[[BaseException], BaseException],
    ) -> None:
        self._env = env
        self._pending = pending
        self._named = named
        self._view_type = view_type
        self._on_damage = on_damage

    def __enter__(self) -> Trees:
        if self._pending.entries:
            try:
                txn, self._txn = self._pending.open_view(), None
            except DAMAGE_ERRORS as error:
                raise self._on_damage(error) from None
        else:
            self._txn = begin_reading(self._env)
            txn = weakref.proxy(self._txn)
        return self._view_type(txn, self._named)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self._txn is None:
            self._pending.close_view()
        else:
            self._txn.abort()
            self._txn = None
        if error is not None and is_damage(error):
            raise self._on_damage(error)


def begin_reading(env: lmdb.Environment) -> Transaction:
    """Starts a read transaction, or raises ReaderUnavailable."""
    try:
        return env.begin()
    except _NO_READER_ERRORS as error:
        raise ReaderUnavailable(repr(error)) from None


def abort_if_alive(reference: weakref.ref[Transaction]) -> None:
    """Ensures that a write transaction has ended, after its owner has dropped all references to it.

    py-lmdb aborts a transaction immediately when the last reference disappears. Its `abort` method, in contrast, first
    waits for the LMDB calls of all other threads, and a copy of the state can take minutes. That method is therefore
    only the fallback, for example if a traceback still refers to the transaction.
    """
    if (txn := reference()) is not None:
        txn.abort()
