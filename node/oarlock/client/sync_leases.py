"""Implements the leases, locks and elections of `Client`.

Each claim (one acquisition of a lease or a lock) has a background thread that renews and releases it. Ctrl-C cannot
interrupt that thread, because Python raises KeyboardInterrupt only in the main thread. The `with` block notifies the
background thread through a SimpleQueue. That queue's operations are atomic even if a signal handler interrupts them.
"""

import atexit
import contextlib
import queue
import threading
import time
from collections.abc import Callable
from functools import partial
from types import TracebackType
from typing import Any, Protocol, Self

from oarlock.client.calls import Calls
from oarlock.client.cancellation import Cancellation, check_type
from oarlock.client.lease_lifecycle import INTERRUPTED_SECONDS, LeaseLifecycle, LockLifecycle
from oarlock.client.retries import Steps
from oarlock.client.with_blocks import LeaseBlock, LockBlock


class StepRunner(Protocol):
    _calls: Calls

    def run[T](self, steps: Steps[T], cancel: Cancellation | None = None) -> T: ...
    def _run_even_if_closed[T](self, steps: Steps[T]) -> T: ...


class RenewalThread:
    """The thread that renews one acquired lease or lock, and finally releases it."""

    def __init__(self, client: StepRunner, claim: LeaseLifecycle) -> None:
        self.client, self.claim, self.owner = client, claim, threading.get_ident()
        self.released = False
        self._wake: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._done: queue.SimpleQueue[None] = queue.SimpleQueue()

    def start(self) -> None:
        threading.Thread(target=self._run, name="oarlock-lease", daemon=True).start()

    def wake(self) -> None:
        self._wake.put(None)

    def end(self) -> None:
        """Tells the thread to stop renewing the lease or lock and to release it.

        This method is idempotent, and does not wait for the release.
        """
        self.claim.end()
        self.wake()

    def wait(self, seconds: float) -> None:
        """Waits until the first release attempt has succeeded or failed."""
        if self.claim.needs_release and not self.released:
            with contextlib.suppress(queue.Empty):
                self._done.put(self._done.get(timeout=min(max(0.0, seconds), threading.TIMEOUT_MAX)))

    def _run(self) -> None:
        claim, renews = self.claim, True
        _renewers[claim] = self
        try:
            while not claim.ending:
                try:
                    self._wake.get(timeout=claim.until_renewal if claim.acquired and renews else None)
                except queue.Empty:
                    renews = self._renew()
            self.client._run_even_if_closed(claim.release())
            self.released = True
            self._done.put(None)
            self.client._run_even_if_closed(claim.retry_release())
        finally:
            del _renewers[claim]

    def _renew(self) -> bool:
        try:
            return self.client.run(self.claim.renew())
        except RuntimeError:  # the client has been closed, so the lease expires
            return False


_renewers: dict[LeaseLifecycle, RenewalThread] = {}


def finish_releases(should_end: Callable[[RenewalThread], bool]) -> None:
    """Releases each lease or lock of this process for whose renewal thread the function `should_end` returns True.

    Waits up to INTERRUPTED_SECONDS in total for the releases.
    """
    renewers = [renewer for renewer in _renewers.copy().values() if not renewer.claim.inherited and should_end(renewer)]
    for renewer in renewers:
        renewer.end()
    deadline = time.monotonic() + INTERRUPTED_SECONDS
    for renewer in renewers:
        renewer.wait(deadline - time.monotonic())


# If a daemon thread still holds a lock at exit, the lock is left to expire. It is not released, because that thread may
# still be doing protected work.
atexit.register(finish_releases, lambda renewer: renewer.claim.ending or not renewer.claim.acquired)


class Lease(LeaseBlock):
    """A lease that is renewed during a `with` block, and revoked at its end. `Client.lease` creates it.

    A background thread sends a keepalive every third of the TTL. If the lease has expired or could not be renewed in
    time, `lost` becomes true, and leaving the block raises `Lost`. Leaving the block raises `Error` if no member
    confirms the revocation. If your code in the block raises an exception, that exception takes precedence over `Lost`
    and `Error`.
    """

    def __init__(self, client: StepRunner, ttl: float) -> None:
        super().__init__(partial(LeaseLifecycle, client._calls, ttl))
        self._client = client
        self._cancel: Cancellation | None = None
        self._renewers: dict[LeaseLifecycle, RenewalThread] = {}

    def __enter__(self) -> Self:
        claim = self._new_claim()
        renewer = RenewalThread(self._client, claim)
        try:
            renewer.start()
            self._client.run(claim.acquire(), self._cancel)
            renewer.wake()
            self._renewers[claim] = renewer
            self._opened(claim)
            return self
        except BaseException as error:
            self._end(renewer, type(error))
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        renewer = None
        try:
            renewer = self._closing_renewer(failed=kind is not None)
            self._end(renewer, kind)
        except BaseException:  # a signal handler's exception may have arrived before the release was started
            self._end(renewer or self._closing_renewer(failed=True), BaseException)
            raise
        if renewer is not None and kind is None:
            renewer.claim.raise_if_failed(released=renewer.released)

    def _closing_renewer(self, *, failed: bool) -> RenewalThread | None:
        claim = self._closing(failed=failed)
        return self._renewers.get(claim) if claim else None

    def _end(self, renewer: RenewalThread | None, cause: type[BaseException] | None) -> None:
        if renewer is not None:
            renewer.end()
            self._forget(renewer.claim)
            self._renewers.pop(renewer.claim, None)
            renewer.wait(renewer.claim.release_seconds(cause))


class Lock(Lease, LockBlock):
    """A lock that is held during a `with` block. `Client.lock` creates it.

    The lock is renewed like a `Lease`, and leaving the block raises `Lost` if the lock was lost in the meantime. Losing
    the lock does not interrupt the block, so you must protect each write. When you write to this cluster, pass
    `fence=lock`. When you write to an external system, send it the fencing token `lock.token`. That system must reject
    any token that is lower than the highest token it has seen.
    """

    def __init__(
        self,
        client: StepRunner,
        kind: str,
        name: str,
        body: dict[str, Any],
        ttl: float,
        wait: float | None,
        cancel: Cancellation | None = None,
    ) -> None:
        super().__init__(client, ttl)
        self.name, self._cancel = name, check_type(cancel)
        self._new_claim = partial(LockLifecycle, client._calls, ttl, kind, name, body, wait)


class Term(Lock):
    """Makes this client the leader of an election for the duration of a `with` block.

    `Client.election` creates a `Term`. It works like a `Lock`, and is unrelated to Raft terms.
    """

    def proclaim(self, value: str) -> None:
        """Changes the value that this leader publishes. Raises `Lost` if the leadership has ended."""
        self._client.run(self._client._calls.proclaim(self._lock_entry, value))
