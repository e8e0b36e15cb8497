"""The loops: one supervised task per RaftCluster uid, woken by events, alive for as long as its object.

Rules: news is never lost (the flag is cleared before anything is read); a pass is bounded in time; an error never
ends a loop; a loop that has not finished a pass for `STALE_SECONDS` makes the operator's liveness fail.

A change of the cluster object or of a pod ends any wait. One of another child does not: it may be the answer to what we
wrote ourselves, and a pass that follows each would never rest. Our own status writes are no news: of the cluster object
only generation, annotations and deletionTimestamp count.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any, Protocol

import structlog

from ..k8s.client import KubeError

log = structlog.get_logger(__name__)

PASS_SECONDS = 90.0  # a cluster's reconcile times out earlier, and then needs time to report that
STALE_SECONDS = 180.0
FIRST_RETRY_SECONDS, LAST_RETRY_SECONDS = 1.0, 30.0


class Reconciles(Protocol):
    """What a loop runs (`reconcile.Reconciler`)."""

    async def one_pass(self, *, woken: bool) -> float | None: ...
    async def close(self) -> None: ...


class Loop:
    """The loop of one cluster object."""

    def __init__(self, uid: str, passes: Reconciles, monotonic: Callable[[], float], rng: random.Random):
        self.uid = uid
        self._passes = passes
        self._monotonic = monotonic
        self._rng = rng
        self._news = True  # something has changed since the last pass began
        self._rouse = asyncio.Event()  # ends the wait
        self.beat = monotonic()
        self.died = False  # its task ended although its object still exists
        self.task: asyncio.Task[None] | None = None

    def wake(self, *, at_once: bool = True) -> None:
        """The next pass reads everything anew; `at_once`: now."""
        self._news = True
        if at_once:
            self._rouse.set()

    async def run(self) -> None:
        """Until the object is gone, or the task is cancelled."""
        retry = FIRST_RETRY_SECONDS
        try:
            while True:
                woken, self._news = self._news, False  # before anything is read: what happens from now on is news
                self._rouse.clear()
                try:
                    async with asyncio.timeout(PASS_SECONDS):
                        delay = await self._passes.one_pass(woken=woken)
                    if delay is None:
                        return
                    retry = FIRST_RETRY_SECONDS
                except (KubeError, TimeoutError) as error:
                    log.warning("reconcile_failed", uid=self.uid, why=str(error) or type(error).__name__)
                    delay, retry = retry * self._rng.uniform(0.5, 1.0), min(2 * retry, LAST_RETRY_SECONDS)
                    self._news = True
                except Exception:
                    log.exception("reconcile_crashed", uid=self.uid)
                    delay, retry = retry * self._rng.uniform(0.5, 1.0), min(2 * retry, LAST_RETRY_SECONDS)
                    self._news = True
                self.beat = self._monotonic()
                await self._pause(delay)
        finally:
            await self._passes.close()

    async def _pause(self, seconds: float) -> None:
        """Until the time is over, or something ends the wait."""
        try:
            async with asyncio.timeout(seconds):
                await self._rouse.wait()
        except TimeoutError:
            return


class Loops:
    """All loops, by namespace and name. Called from the watch handlers, on the event loop."""

    def __init__(
        self,
        make: Callable[[str, str, str], Reconciles],
        *,
        monotonic: Callable[[], float],
        rng: random.Random,
        on_count: Callable[[int], None] = lambda count: None,
        on_gone: Callable[[str, str], None] = lambda namespace, name: None,
    ):
        self._make = make
        self._monotonic = monotonic
        self._rng = rng
        self._on_count = on_count
        self._on_gone = on_gone
        self._loops: dict[tuple[str, str], Loop] = {}
        self._marks: dict[tuple[str, str], Any] = {}

    def cluster_seen(self, namespace: str, name: str, uid: str, mark: Any) -> bool:
        """The object exists. `mark` is what of it may wake us. Returns True if a loop was started or woken."""
        key, news = (namespace, name), True
        loop = self._loops.get(key)
        if loop is None or loop.uid != uid or loop.task is None or loop.task.done():
            if loop is not None and loop.task is not None:
                loop.task.cancel()  # an earlier object of this name
            self._start(key, uid)
        elif self._marks.get(key) != mark:
            loop.wake()
        else:
            news = False
        self._marks[key] = mark
        return news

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
        """Clusters whose loop has not finished a pass for too long, or has died: "namespace/name"."""
        now = self._monotonic()
        loops = list(self._loops.items())
        return ["/".join(key) for key, loop in loops if loop.died or now - loop.beat > STALE_SECONDS]

    async def stop(self) -> None:
        """Cancel all and wait; each gives its Lease back."""
        tasks = [loop.task for loop in self._loops.values() if loop.task is not None]
        self._loops.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _start(self, key: tuple[str, str], uid: str) -> None:
        loop = Loop(uid, self._make(*key, uid), self._monotonic, self._rng)
        loop.task = asyncio.create_task(loop.run(), name=f"cluster {'/'.join(key)}")
        loop.task.add_done_callback(lambda task: self._ended(key, loop, task))
        self._loops[key] = loop
        self._on_count(len(self._loops))

    def _ended(self, key: tuple[str, str], loop: Loop, task: asyncio.Task[None]) -> None:
        """A loop that found its object gone is forgotten; one that died stays, and counts as stale."""
        loop.died = task.cancelled() or task.exception() is not None
        if not task.cancelled() and task.exception() is None and self._loops.get(key) is loop:
            del self._loops[key]
            self._on_count(len(self._loops))
        if key not in self._loops:  # else there is another object of this name already
            self._on_gone(*key)
