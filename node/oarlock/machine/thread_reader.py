"""Provides a view of the applied state that a thread outside the event loop can use safely.

The event loop may close the view at any time, for example because the member stops. Using an LMDB transaction while
another thread closes it is unsafe, so the reading thread holds `lock` during each LMDB call.

Details of safety rule 25 (short read transactions):

* The command thread's transaction ends with its batch, with the term, or at the time limit. A migration has no limit,
  because no new command can enlarge the file meanwhile.
"""

import threading
import weakref
from collections.abc import Callable
from types import TracebackType

from oarlock.machine import applied_metadata, idempotency
from oarlock.machine.apply import AppliedState, OwnTrees
from oarlock.machine.command import Command
from oarlock.machine.interface import Trees
from oarlock.machine.tree_handles import with_own_trees


class ThreadReader:
    """A read transaction. Create it with `Environment.thread_reader`.

    `close` frees its reader slot, even if `trees` is still in use. A read then raises ReferenceError or lmdb.Error.
    """

    def __init__(
        self, trees: Trees, own: OwnTrees, state: AppliedState, on_close: Callable[[ThreadReader], None]
    ) -> None:
        self.trees = Trees(weakref.proxy(trees.txn), trees.named)
        self._txn = trees.txn
        self.lock = threading.Lock()
        self.closed = False
        self.applied_index = state.position.index
        self._own, self._state, self._on_close = own, state, on_close
        self._kept_bytes: int | None = None

    def __enter__(self) -> ThreadReader:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        with self.lock:
            if self.closed:
                return
            self.closed = True
            self._txn.abort()
            del self._txn
        self._on_close(self)

    def rejects_token(self, command: Command, wall_ms: int) -> bool:
        return self._state.access.rejects(command.by, wall_ms)

    def key_decides(self, command: Command, time_ms: int, wall_ms: int, new_records: int, new_bytes: int) -> bool:
        """Predicts whether the command will be skipped because of its idempotency key.

        That happens if the key already has a stored result, or if the key is new and would be rejected. `new_records`
        and `new_bytes` are the count and the size of the idempotency records that unapplied entries will add. The
        command's token must be valid.
        """
        txn, state = self.trees.txn, self._state
        version = state.position.cluster_version
        owner = idempotency.owner_of(command.by, state.access, version)
        with self.lock:
            if self._kept_bytes is None:
                self._kept_bytes = applied_metadata.read_result_bytes(txn, self._own.state)
            if idempotency.has_record(with_own_trees(self.trees), command, owner, time_ms):
                return True
        records = state.position.records + new_records
        return idempotency.rejects_new_key(command.key, wall_ms, records, self._kept_bytes + new_bytes, version)
