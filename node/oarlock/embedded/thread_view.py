"""Provides the view of the state for `ThreadedMember.read`. The view is read in the caller's thread.

Invariants:
* The caller's thread holds a lock during each access to the read transaction. The member takes the same lock to close
  the transaction, for example when it installs a snapshot. The member therefore waits for at most one access, and never
  for the caller's entire `with` block.
* The member closes a view after VIEW_SECONDS. See safety rule 25 (short read transactions).
* At most MAX_VIEWS views are open. Each view uses one of LMDB's 126 reader slots, and some slots must stay free for the
  member's own reads.
"""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from operator import methodcaller
from typing import Any, cast

import lmdb

from oarlock.embedded.calls import Calls
from oarlock.embedded.member_thread import MemberThread
from oarlock.embedded.node_runner import public_error, public_errors
from oarlock.errors import Error
from oarlock.machine.environment import Environment
from oarlock.machine.errors import DAMAGE_ERRORS, is_damage
from oarlock.machine.interface import Trees
from oarlock.runtime.errors import DamagedState
from oarlock.typed import Machine

VIEW_SECONDS = 2.0
MAX_VIEWS = 64
_ENDED = "this view of the state is closed; read it only inside `with member.read()`"


class ThreadViews:
    """Opens read-only views of one member's state for the application's threads.

    If MAX_VIEWS views are already open, a thread waits for up to `timeout` seconds until one is closed.
    """

    def __init__(self, calls: Calls, thread: MemberThread, timeout: float) -> None:
        self._calls, self._thread, self._timeout = calls, thread, timeout
        self._slots = threading.BoundedSemaphore(MAX_VIEWS)

    @contextmanager
    def read(self, *, stale: bool, ended_reason: str = _ENDED) -> Iterator[Machine]:
        """Yields a view. A read after the block raises RuntimeError with the message `ended_reason`."""
        self._thread.check_running()  # A forked process must not wait for a slot that another thread held.
        if not self._slots.acquire(timeout=min(self._timeout, threading.TIMEOUT_MAX)):
            reason = f"{MAX_VIEWS} other threads are inside `with member.read()`; keep these blocks short"
            raise Error(reason, code="overloaded", retryable=True, status=429)
        try:
            transaction, state = self._thread.run(lambda: self._open(stale), seconds=self._timeout)
            try:
                yield state
            except DAMAGE_ERRORS as error:
                raise transaction.report_damage(error) from error
            finally:
                transaction.end(ended_reason)
        finally:
            self._slots.release()

    async def _open(self, stale: bool) -> tuple[_Transaction, Machine]:
        environment = await self._calls.environment(stale=stale)
        with public_errors():
            transaction = _Transaction(environment)
        try:
            state = self._calls.view(transaction.trees)
        except BaseException as error:  # The caller releases its slot, so the transaction must not stay open.
            transaction.end()
            if is_damage(error):
                raise transaction.report_damage(error) from error
            raise
        asyncio.get_running_loop().call_later(VIEW_SECONDS, transaction.expire)
        return transaction, state


class _Transaction:
    """Wraps a read transaction so that the member's thread can safely close it while an application thread uses it."""

    def __init__(self, environment: Environment) -> None:
        self._reader = environment.thread_reader()
        self._environment, self._loop = environment, asyncio.get_running_loop()
        self._ended_reason, self._expired = "", False
        self._handles: list[object] = []  # Freeing a cursor accesses LMDB, so cursors live until the transaction ends.
        txn, named = self._reader.trees
        self.trees = Trees(cast("lmdb.Transaction[bytes]", _Locked(txn, self)), named)

    def call(self, function: Any, /, *arguments: Any, **named: Any) -> Any:
        """Calls `function` while holding the lock that protects the read transaction.

        `function` is a method of the LMDB transaction or of a cursor.

        Raises an exception if the view of the state has been closed.
        """
        with self._reader.lock:
            if self._reader.closed or self._expired:
                raise self._why_closed()
            result = function(*arguments, **named)
            if result is None or isinstance(result, (bytes, int, tuple, dict)):
                return result
            self._handles.append(result)
            return _Locked(result, self)

    def report_damage(self, error: BaseException) -> Error:
        """Reports a damaged record to the member, from any thread, and returns the error for the application."""
        with suppress(RuntimeError):  # The member may have stopped.
            self._loop.call_soon_threadsafe(self._environment.on_damage, error)
        return public_error(DamagedState())

    def expire(self) -> None:
        self._expired = True  # This comes first, so that a long scan stops competing for the lock.
        self._reader.close()

    def end(self, reason: str = _ENDED) -> None:
        self._ended_reason = reason
        self._reader.close()

    def _why_closed(self) -> Exception:
        if self._ended_reason:
            return RuntimeError(self._ended_reason)
        if self._expired:
            reason = (
                f"the view of the state expired after {VIEW_SECONDS:g} s; move slow work out of `with member.read()`"
            )
        else:
            reason = "the view of the state was closed, because the member stopped or installed a snapshot; read again"
        return Error(reason, code="view_closed", retryable=True, status=503)


class _Locked:
    """Wraps an LMDB transaction, cursor or iterator, and passes each of its method calls through
    `_Transaction.call`."""

    def __init__(self, target: Any, transaction: _Transaction) -> None:
        self._target, self._transaction = target, transaction

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments, **named: self._transaction.call(methodcaller(name, *arguments, **named), self._target)

    def __iter__(self) -> Any:
        return self._transaction.call(iter, self._target)

    def __next__(self) -> Any:
        return self._transaction.call(next, self._target)
