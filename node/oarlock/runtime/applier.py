"""Brings committed entries to the machine, in slices, between turns of the loop (rules 24 and 27).

Four rules: entries are applied in the order of the log, each once, and an installed snapshot stands in that order too;
while a slice's transaction is open or a swap is under way, nothing else writes to the environment; however often `run`
is called, at most one slice is taken in a turn of the loop once there is a backlog; a job ends at each checkpoint, so
that members can compare their states (rule 26).
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from oarlock.machine.apply import ApplyJob
from oarlock.machine.command import Result
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateOutOfSpace, wanting_room
from oarlock.raft.types import Entry, SnapshotMeta
from oarlock.runtime.replica.state_hash_comparison import job_length

SLICE_SECONDS = 0.01
PATIENCE_SECONDS = 0.1  # of a member whose clients neither read nor wait for what it applies
WATCHED_SECONDS = 0.002  # of one that has watchers
PATIENT_SLICE_SECONDS = 0.002  # followers begin together, and a commit waits for the first to end its slice
JOB_BYTES = 256 << 10
"""A transaction takes no further entry once it has so many. LMDB copies each page that a transaction changes: with
scattered keys, a whole backlog would grow the file by twice the tree of keys, for good."""
MAINTAIN_SECONDS = 0.003
NO_SPACE_SECONDS = 0.5  # between tries while the machine has no room (rule 5)


class StateSwap(NamedTuple):
    """The state becomes that of a snapshot."""

    meta: SnapshotMeta
    has_marker: bool


class Applier:
    """`on_applied(entries, results)` after each commit; `swap(meta)` opens a snapshot as the next environment, and
    `clear` removes the files of the ones before it."""

    def __init__(
        self,
        environment: Environment,
        loop: asyncio.AbstractEventLoop,
        on_applied: Callable[[Sequence[Entry], Sequence[Sequence[Result]], float], None],
        swap: Callable[[SnapshotMeta], Awaitable[Environment]],
        clear: Callable[[], Awaitable[None]],
        on_swapped: Callable[[SnapshotMeta], None],
        on_failure: Callable[[BaseException], None],
        work_clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self.environment = environment
        self._loop = loop
        self._work_clock = work_clock
        self._on_applied, self._on_failure = on_applied, on_failure
        self._swap, self._clear, self._on_swapped = swap, clear, on_swapped
        self._queue: deque[list[Entry] | StateSwap] = deque()
        self._job: ApplyJob | None = None
        self._entries: list[Entry] = []
        self._began = 0.0
        self._swapping: asyncio.Task[None] | None = None
        self._durable_markers = 0  # of the swaps in the queue, from its front
        self._next: asyncio.Handle | None = None  # the run that the loop will make
        self._patient = False  # it is one that `run` may bring forward
        self._slice_seconds = SLICE_SECONDS
        self._closed = False
        self.out_of_space = ""  # why a committed entry waits for room: this member is not ready meanwhile
        self.no_space_to_maintain = False  # what frees pages in the environment needs a few first

    def add(self, entries: list[Entry]) -> None:
        self._queue.append(entries)

    def add_swap(self, meta: SnapshotMeta, *, has_marker: bool = True) -> None:
        """The log restarts at `meta`: what is added from now on follows it. It begins once its marker is durable.
        Without a marker the log stays, and `swap` has to bring the new state to where this one is."""
        self._queue.append(StateSwap(meta, has_marker))

    def marker_durable(self) -> None:
        """The marker of the first swap that waits is on the disk (rule 18)."""
        self._durable_markers += 1

    @property
    def idle(self) -> bool:
        return not self._queue and self._job is None and self._swapping is None

    def run(self) -> None:
        """Works for one slice, and asks the loop for another if there is more. Does nothing while one is due."""
        self._slice_seconds = SLICE_SECONDS
        if self._next is not None and self._patient:
            self._next.cancel()
            self._next = None
        if self._next is None:
            self._run()

    def run_later(self, *, watched: bool) -> None:
        """The same, in a moment, with what is added until then: nobody here waits for it (rule 27)."""
        if self._next is None:
            self._patient = True
            self._slice_seconds = PATIENT_SLICE_SECONDS
            self._next = self._loop.call_later(WATCHED_SECONDS if watched else PATIENCE_SECONDS, self._run)

    def _run(self) -> None:
        self._next = None
        self._patient = False
        if self._closed or self._waits:
            return
        try:
            self._slice()
        except StateOutOfSpace as e:
            self.out_of_space = str(e)
            self._job = None
            self._queue.appendleft(self._entries)
            self._next = self._loop.call_later(NO_SPACE_SECONDS, self._run)
            return
        except Exception as e:
            self.halt()
            self._on_failure(e)
            return
        if not self._closed and not self._waits:
            self._next = self._loop.call_soon(self._run)

    @property
    def _waits(self) -> bool:
        """Is there nothing that a slice could do now?"""
        if self._job is not None:
            return False
        if self._swapping is not None or not self._queue:
            return True
        head = self._queue[0]
        return isinstance(head, StateSwap) and head.has_marker and not self._durable_markers

    def maintain(self) -> bool:
        """One small step of housekeeping in the environment, if no apply is due. True while more is to be done."""
        if not self.idle or self._closed:
            return False
        try:
            more = self.environment.maintain(MAINTAIN_SECONDS, self._work_clock)
        except StateOutOfSpace:
            self.no_space_to_maintain = True
            return False
        self.no_space_to_maintain = False
        return more

    def halt(self) -> None:
        """Nothing is applied any more."""
        self._closed = True
        if self._next is not None:
            self._next.cancel()
            self._next = None

    async def close(self) -> None:
        """A swap that is under way is finished first; a job is dropped."""
        self.halt()
        if self._swapping is not None:
            await asyncio.gather(self._swapping, return_exceptions=True)
        if self._job is not None:
            self._job.abort()
            self._job = None

    def _slice(self) -> None:
        if self._job is None:
            head = self._queue.popleft()
            if isinstance(head, StateSwap):
                self._durable_markers -= head.has_marker
                self._swapping = self._loop.create_task(self._run_swap(head.meta))
                return
            if self._queue or len(head) > 1:
                head = self._one_job(head)
            self._entries = head
            self._began = self._work_clock()
            self._job = self.environment.begin(head)
        if self._job.run(self._slice_seconds, self._work_clock):
            results = self._job.commit()
            self.out_of_space = ""
            entries, self._entries, self._job = self._entries, [], None
            done = len(results)
            if rest := entries[done:]:  # the next one is unknown here: the next job stops at it (rule 34)
                self._queue.appendleft(rest)
            self._on_applied(entries[:done], results, self._work_clock() - self._began)

    def _one_job(self, head: list[Entry]) -> list[Entry]:
        """The first entries of `head` and of the queue, up to a swap or a checkpoint. The others stay queued."""
        job: list[Entry] = []
        room, most = JOB_BYTES, job_length(head[0].index)
        while True:
            for at, entry in enumerate(head):
                if room <= 0 or len(job) == most:
                    self._queue.appendleft(head[at:])
                    return job
                job.append(entry)
                room -= len(entry.data)
            if not self._queue or isinstance(more := self._queue[0], StateSwap):
                return job
            head = more
            self._queue.popleft()

    async def _run_swap(self, meta: SnapshotMeta) -> None:
        """The new environment is in its place before the old one closes: readers never find a closed one."""
        try:
            environment = await self._swap_with_space(meta)
            before, self.environment = self.environment, environment
            before.close()
            self._on_swapped(meta)
            await self._clear()
        except Exception as e:
            if not self._closed:
                self.halt()
                self._on_failure(e)
            return
        finally:
            self._swapping = None
        self.run()

    async def _swap_with_space(self, meta: SnapshotMeta) -> Environment:
        """Tries until there is room (rule 5): without this state the member can do nothing else."""
        while True:
            try:
                with wanting_room:
                    environment = await self._swap(meta)
            except StateOutOfSpace as e:
                if self._closed:
                    raise
                self.out_of_space = str(e)
                await asyncio.sleep(NO_SPACE_SECONDS)
            else:
                self.out_of_space = ""
                return environment
