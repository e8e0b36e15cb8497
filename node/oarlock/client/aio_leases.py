"""Implements the leases, locks and elections of `AsyncClient`.

The release of a lease or a lock runs in its own task. If the caller's task is canceled inside an `async with` block,
the caller waits up to INTERRUPTED_SECONDS for the release before it leaves the block.
"""

import asyncio
import contextlib
import time
from collections.abc import Coroutine
from functools import partial
from types import TracebackType
from typing import Any, Protocol, Self

from oarlock.client.calls import Calls
from oarlock.client.cancellation import Cancellation, check_type
from oarlock.client.lease_lifecycle import INTERRUPTED_SECONDS, LeaseLifecycle, LockLifecycle
from oarlock.client.retries import Steps
from oarlock.client.with_blocks import LeaseBlock, LockBlock


class AsyncStepRunner(Protocol):
    _calls: Calls
    _background: set[asyncio.Task[Any]]

    def run[T](self, steps: Steps[T], cancel: Cancellation | None = None) -> Coroutine[Any, Any, T]: ...
    def _run_even_if_closed[T](self, steps: Steps[T]) -> Coroutine[Any, Any, T]: ...


class Lease(LeaseBlock):
    """A lease that is renewed during an `async with` block, and revoked at its end. `AsyncClient.lease` creates it.

    A background task sends a keepalive every third of the TTL. If the lease has expired or could not be renewed in
    time, `lost` becomes true, and leaving the block raises `Lost`. Leaving the block raises `Error` if no member
    confirms the revocation. If your code in the block raises an exception, that exception takes precedence over `Lost`
    and `Error`.
    """

    def __init__(self, client: AsyncStepRunner, ttl: float) -> None:
        super().__init__(partial(LeaseLifecycle, client._calls, ttl))
        self._client = client
        self._cancel: Cancellation | None = None
        self._renewals: dict[LeaseLifecycle, asyncio.Task[None]] = {}

    async def __aenter__(self) -> Self:
        claim = self._new_claim()
        try:
            await self._client.run(claim.acquire(), self._cancel)
        except GeneratorExit:  # the event loop is gone
            raise
        except BaseException as error:
            await self._release(claim, type(error))
            raise
        self._renewals[claim] = asyncio.create_task(self._renew(claim))
        self._opened(claim)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        claim = self._closing(failed=kind is not None)
        if claim is None or claim not in self._renewals:
            return
        self._renewals.pop(claim).cancel()
        self._forget(claim)
        released = await self._release(claim, kind)
        if kind is None:
            claim.raise_if_failed(released=released)

    async def _renew(self, claim: LeaseLifecycle) -> None:
        with contextlib.suppress(RuntimeError):  # the client has been closed, so the lease expires
            while True:
                await asyncio.sleep(claim.until_renewal)
                if claim.inherited or not await self._client.run(claim.renew()):
                    return

    async def _release(self, claim: LeaseLifecycle, cause: type[BaseException] | None) -> bool:
        """Starts the release, and waits for a limited time. Returns False if the release is still in progress."""
        claim.end()
        if not claim.needs_release or claim.inherited:
            return True
        released: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        task = self._start_release(claim, released)
        deadline = time.monotonic() + claim.release_seconds(cause)
        cancellation: asyncio.CancelledError | None = None
        while not released.done() and (remaining := deadline - time.monotonic()) > 0:
            if task.cancelled():  # a program that shuts down cancels all tasks
                task = self._start_release(claim, released)
            elif task.done():
                task.result()
            try:
                await asyncio.wait((task, released), timeout=min(remaining, 60), return_when=asyncio.FIRST_COMPLETED)
            except asyncio.CancelledError as error:
                cancellation, deadline = error, min(deadline, time.monotonic() + INTERRUPTED_SECONDS)
        if cancellation is not None:
            raise cancellation
        return released.done()

    def _start_release(self, claim: LeaseLifecycle, released: asyncio.Future[None]) -> asyncio.Task[None]:
        async def release() -> None:
            await self._client._run_even_if_closed(claim.release())
            released.set_result(None)
            await self._client._run_even_if_closed(claim.retry_release())

        task = asyncio.create_task(release())
        self._client._background.add(task)
        task.add_done_callback(self._client._background.discard)
        return task


class Lock(Lease, LockBlock):
    """A lock that is held during an `async with` block. `AsyncClient.lock` creates it.

    The lock is renewed like a `Lease`, and leaving the block raises `Lost` if the lock was lost in the meantime. Losing
    the lock does not interrupt the block, so you must protect each write. When you write to this cluster, pass
    `fence=lock`. When you write to an external system, send it the fencing token `lock.token`. That system must reject
    any token that is lower than the highest token it has seen.
    """

    def __init__(
        self,
        client: AsyncStepRunner,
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
    """Makes this client the leader of an election for the duration of an `async with` block.

    `AsyncClient.election` creates a `Term`. It works like a `Lock`, and is unrelated to Raft terms.
    """

    async def proclaim(self, value: str) -> None:
        """Changes the value that this leader publishes. Raises `Lost` if the leadership has ended."""
        await self._client.run(self._client._calls.proclaim(self._lock_entry, value))
