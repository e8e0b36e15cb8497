"""Runs one reconcile loop for each RaftCluster UID. Watch events wake the loop, which runs while its object exists.

A change to the RaftCluster or to one of its Pods starts a reconcile immediately. A change to any other child object is
handled in the next regular reconcile. The operator writes those other child objects itself, so reacting to every change
could keep the loop busy forever. For the same reason, a change to the RaftCluster's status is ignored. A change to the
RaftCluster wakes the loop only if it affects the generation, the annotations or the deletionTimestamp.

Invariants:

* No change is missed. Waking the loop sets a flag, and a reconcile clears that flag before it reads anything. A change
  that arrives during a reconcile therefore sets the flag again for the next reconcile.
* Every line that a loop or one of its tasks logs has the loop's namespace.
* Every reconcile has a timeout, and an error never ends a loop.
* The liveness probe fails if a loop has not finished a reconcile for `STALE_SECONDS`. The wait for a slot of the
  `ReconcileLimiter` does not count, because a restart would only lengthen the queue.
"""

import asyncio
import math
import random
from collections.abc import Callable
from typing import Any, Protocol

import structlog

from ..controller import deadline, reconcile_errors
from ..controller.reconcile_limiter import ReconcileLimiter
from ..k8s.client import REQUEST_TIMEOUT_SECONDS, KubeError

log = structlog.get_logger(__name__)

# A cluster's reconciler needs two more requests to report its own timeout.
RECONCILE_SECONDS = deadline.TIMEOUT_SECONDS + 3 * REQUEST_TIMEOUT_SECONDS
STALE_SECONDS = 180.0
FIRST_RETRY_SECONDS, LAST_RETRY_SECONDS = 1.0, 30.0


class LoopReconciler(Protocol):
    """The reconciler that a loop runs, such as `controller.reconcile.Reconciler`."""

    async def reconcile(self, *, woken: bool) -> float | None: ...
    async def close(self) -> None: ...


class Loop:
    """The reconcile loop of one RaftCluster."""

    def __init__(
        self,
        uid: str,
        passes: LoopReconciler,
        monotonic: Callable[[], float],
        rng: random.Random,
        limiter: ReconcileLimiter,
    ):
        self.uid = uid
        self.is_new = False  # its cluster is not bootstrapped yet
        self._limiter = limiter
        self._reconciler = passes
        self._monotonic = monotonic
        self._rng = rng
        self._has_changes = True  # something has changed since the last reconcile started
        self._wakeup = asyncio.Event()  # interrupts the wait between reconciles
        self.last_heartbeat = monotonic()  # infinite while the loop waits for a slot
        self.died = False  # its task ended although its object still exists
        self.task: asyncio.Task[None] | None = None

    def wake(self, *, at_once: bool = True) -> None:
        """Makes the next reconcile read all objects again. With `at_once`, that reconcile starts immediately."""
        self._has_changes = True
        if at_once:
            self._wakeup.set()

    async def run(self) -> None:
        """Reconciles repeatedly until the object is deleted or the task is cancelled."""
        retry = FIRST_RETRY_SECONDS
        try:
            while True:
                try:
                    delay = await self._reconcile()
                    if delay is None:
                        return
                    retry = FIRST_RETRY_SECONDS
                except (KubeError, TimeoutError) as error:
                    log.warning("reconcile_failed", uid=self.uid, why=reconcile_errors.explain("The reconcile", error))
                    delay, retry = retry * self._rng.uniform(0.5, 1.0), min(2 * retry, LAST_RETRY_SECONDS)
                    self._has_changes = True
                except Exception:
                    log.exception("reconcile_crashed", uid=self.uid)
                    delay, retry = retry * self._rng.uniform(0.5, 1.0), min(2 * retry, LAST_RETRY_SECONDS)
                    self._has_changes = True
                self.last_heartbeat = self._monotonic()
                await self._pause(delay)
        finally:
            await self._reconciler.close()

    async def _reconcile(self) -> float | None:
        self.last_heartbeat = math.inf
        async with self._limiter.slot(is_new=self.is_new), asyncio.timeout(RECONCILE_SECONDS):
            self.last_heartbeat = self._monotonic()
            # The flag is cleared before any read, so that a later change sets it again.
            woken, self._has_changes = self._has_changes, False
            self._wakeup.clear()
            return await self._reconciler.reconcile(woken=woken)

    async def _pause(self, seconds: float) -> None:
        """Waits for `seconds`, or until `wake` interrupts the wait."""
        try:
            async with asyncio.timeout(seconds):
                await self._wakeup.wait()
        except TimeoutError:
            return


class Loops:
    """The reconcile loops, keyed by namespace and name. The watch handlers call this class on the event loop."""

    def __init__(
        self,
        make: Callable[[str, str, str], LoopReconciler],
        *,
        monotonic: Callable[[], float],
        rng: random.Random,
        on_count: Callable[[int], None] = lambda count: None,
        on_gone: Callable[[str, str], None] = lambda namespace, name: None,
    ):
        self._make_reconciler = make
        self._monotonic = monotonic
        self._rng = rng
        self._on_count = on_count
        self._on_gone = on_gone
        self._limiter = ReconcileLimiter()
        self._loops: dict[tuple[str, str], Loop] = {}
        self._marks: dict[tuple[str, str], Any] = {}

    def cluster_seen(self, namespace: str, name: str, uid: str, mark: Any, *, is_new: bool = False) -> bool:
        """Handles a watch event of an existing object, and returns True if a loop was started or woken.

        `mark` holds the parts of the object whose changes need a reconcile. For a RaftCluster, these are the
        generation, the annotations, the deletionTimestamp and the failing schedules. The object's loop is woken if
        `mark` has changed since the previous event. `is_new` is True for a RaftCluster that is not bootstrapped yet.
        """
        key, has_changed = (namespace, name), True
        loop = self._loops.get(key)
        if loop is None or loop.uid != uid or loop.task is None or loop.task.done():
            if loop is not None and loop.task is not None:
                loop.task.cancel()  # the loop may belong to an earlier object with the same name
            self._start(key, uid)
        elif self._marks.get(key) != mark:
            loop.wake()
        else:
            has_changed = False
        self._marks[key], self._loops[key].is_new = mark, is_new
        return has_changed

    def cluster_gone(self, namespace: str, name: str, uid: str) -> None:
        key = (namespace, name)
        loop = self._loops.get(key)
        if loop is not None and loop.uid == uid:
            del self._loops[key]
            self._marks.pop(key, None)
            if loop.task is not None:
                loop.task.cancel()
            self._on_count(len(self._loops))

    def child_seen(self, namespace: str, cluster: str, *, pod: bool) -> None:
        loop = self._loops.get((namespace, cluster))
        if loop is not None:
            loop.wake(at_once=pod)

    def stale(self) -> list[str]:
        """Returns "namespace/name" for each loop that has died or has not finished a reconcile for too long."""
        now = self._monotonic()
        loops = list(self._loops.items())
        return ["/".join(key) for key, loop in loops if loop.died or now - loop.last_heartbeat > STALE_SECONDS]

    async def stop(self) -> None:
        """Cancels all loops and waits until they have finished and released their Leases."""
        tasks = [loop.task for loop in self._loops.values() if loop.task is not None]
        self._loops.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _start(self, key: tuple[str, str], uid: str) -> None:
        loop = Loop(uid, self._make_reconciler(*key, uid), self._monotonic, self._rng, self._limiter)
        with structlog.contextvars.bound_contextvars(namespace=key[0]):  # A task copies the context at its creation.
            loop.task = asyncio.create_task(loop.run(), name=f"cluster {'/'.join(key)}")
        loop.task.add_done_callback(lambda task: self._remove_loop(key, loop, task))
        self._loops[key] = loop
        self._on_count(len(self._loops))

    def _remove_loop(self, key: tuple[str, str], loop: Loop, task: asyncio.Task[None]) -> None:
        """Removes a loop that ended because its object is gone.

        A loop that has died for any other reason is kept, so that `stale` reports it.
        """
        loop.died = task.cancelled() or task.exception() is not None
        if not task.cancelled() and task.exception() is None and self._loops.get(key) is loop:
            del self._loops[key]
            self._on_count(len(self._loops))
        if key not in self._loops:  # otherwise the loop died, or a new object already has this name
            self._on_gone(*key)
