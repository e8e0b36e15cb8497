"""Applies committed entries to the state machine in short time slices, so that the event loop is never blocked.

A job applies a batch of entries in one write transaction, and may take several slices. A swap replaces the state with a
snapshot. The environment is the open LMDB database that holds the state. See safety rules 24 (non-blocking apply),
27 (follower apply batching) and 49 (shared transactions).

Invariants:
* Each entry is applied once, in log order. A swap waits for all earlier entries, and later entries wait for the swap.
* Nothing else writes to the environment while a job's transaction is open or a swap is in progress.
* A backlog is applied in steps of the scheduler, however often `run` is called (safety rule 53, fair sharing).
* A job never continues past a checkpoint, which is a log index at which all members record a state hash for comparison.
  See safety rule 26 (state hash comparison).

Details of safety rules 5 (disk failures and full disks) and 27 (follower apply batching):

* A member that lacks the space, a file descriptor, a thread or the memory to apply an entry reports that it is not
  ready, and retries.
* A follower waits up to 100 ms for a larger batch. A read or a new watch ends the wait. So does a change of
  permissions, or the follower would keep using the old ones.
* A follower with watchers waits only if it has uncommitted entries, and then for at most 2 ms.
* A job takes no further entries once it has 256 KiB, because a large transaction would enlarge the file.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

import lmdb

from oarlock.base.event_logging import log
from oarlock.machine.apply import ApplyJob, SliceExceeded
from oarlock.machine.command import Result
from oarlock.machine.environment import Environment
from oarlock.machine.errors import DAMAGE_ERRORS, StateDamaged, StateOutOfSpace, convert_space_errors
from oarlock.machine.interface import MaintenanceLimits
from oarlock.raft.types import Entry, SnapshotMeta
from oarlock.runtime.replica.state_hash_comparison import job_length
from oarlock.runtime.sharing.scheduler import APPLYING, STEP_SECONDS, Scheduler

SLICE_SECONDS = 0.01  # A job's first slice is longer than a step, because a job that needs more cannot share a commit.
SMALL_BYTES = 4 << 10  # A single entry up to this size is applied immediately, even if other long work is waiting.
APPLY_DELAY_SECONDS = 0.1  # the apply delay on a member whose clients are not reading or waiting for results
WATCHED_DELAY_SECONDS = 0.002  # the apply delay on a member that has watchers
# After one of these delays, the slice is kept short, because all followers start it at about the same time. The leader
# cannot commit until a follower has finished its slice and responds again.
DELAYED_SLICE_SECONDS = 0.002
JOB_BYTES = 256 << 10
"""No more entries are added to a transaction once its entries have this many bytes.

LMDB copies each page that a transaction changes. If the writes are scattered across many keys, one transaction for a
whole backlog would copy most pages. The state file would then grow by twice the size of the B-tree that holds the keys.
"""
FLUSH_SECONDS = 0.1  # the longest time for which jobs share a transaction
MAINTAIN_SECONDS = 0.003  # This is also longer than a step, because each step of the sweep ends with a commit.
PAUSE_POLL_SECONDS = 0.002
NO_SPACE_SECONDS = 0.5  # the interval between retries while out of space; see rule 5 (disk failures and full disks)


class StateSwap(NamedTuple):
    """A queued request to replace the state with a snapshot."""

    meta: SnapshotMeta
    has_marker: bool


class Applier:
    """Applies queued entries and snapshots in order.

    `on_applied(entries, results, seconds)` is called after each finished job. `swap(meta)` must replace the state with
    a snapshot, by calling `switch`. `may_share` returns whether a job may be acknowledged before LMDB commits it. No
    job starts while `is_held` returns True, and `resume` must be called afterward. While `is_disk_busy` returns
    True, LMDB's commit is postponed, because it could block the event loop until the file system's journal is written.
    """

    def __init__(
        self,
        environment: Environment,
        loop: asyncio.AbstractEventLoop,
        scheduler: Scheduler,
        *,
        on_applied: Callable[[Sequence[Entry], Sequence[Sequence[Result]], float], None],
        swap: Callable[[SnapshotMeta], Awaitable[None]],
        on_failure: Callable[[BaseException], None],
        on_damage: Callable[[BaseException], None],
        may_share: Callable[[], bool],
        is_held: Callable[[], bool],
        is_disk_busy: Callable[[], bool],
    ) -> None:
        self.environment = environment
        self._loop = loop
        self._scheduler, self._work_clock = scheduler, scheduler.clock
        self._on_applied, self._on_failure, self._on_damage = on_applied, on_failure, on_damage
        self._swap, self._may_share, self._is_held, self._is_disk_busy = swap, may_share, is_held, is_disk_busy
        self._queue: deque[list[Entry] | StateSwap] = deque()
        self._job: ApplyJob | None = None
        self._entries: list[Entry] = []
        self._job_started_at = 0.0
        self.last_changes = 0  # `ApplyJob.changes` of the job for which `on_applied` is called
        self._swap_task: asyncio.Task[None] | None = None
        self._durable_markers = 0  # how many queued swaps, from the front, have a durable marker; see `add_swap`
        self._next_run: asyncio.Handle | None = None  # the timer that calls `_run`
        self._is_submitted = False  # whether the next slice is waiting in the scheduler
        self._is_deferred = False  # whether that slice only gave way to other work, so an urgent call may run it
        self._is_delayed = False  # whether `_next_run` is a delayed call, which `run` may bring forward
        self._slice_seconds = SLICE_SECONDS
        self._closed = self._is_paused = False
        self._pause_lock = asyncio.Lock()
        self._flush_timer: asyncio.Handle | None = None
        self._is_stalled = False
        self.out_of_space = ""  # why a committed entry is waiting for space; the member is not ready while this is set
        self.no_space_to_maintain = False  # Maintenance frees pages, but it needs a few free pages to do so.

    def add(self, entries: list[Entry]) -> None:
        self._queue.append(entries)

    def add_swap(self, meta: SnapshotMeta, *, has_marker: bool = True) -> None:
        """Queues a swap, which replaces the state with the snapshot `meta`.

        `has_marker` is true if the member also discards its log and starts a new log at this snapshot. The swap then
        waits until the log record that marks the new start (the marker) is durable.

        If `has_marker` is false, the member keeps its log, and may already have applied entries beyond the snapshot.
        The `swap` callback must then apply those entries to the new state too.
        """
        self._queue.append(StateSwap(meta, has_marker))
        if self._is_stalled:
            self.stall()

    def stall(self) -> None:
        """Applies no entries until the damaged state is replaced. See safety rule 51 (damage never spreads).

        The entries stay queued, unless a received snapshot covers them.
        """
        self._is_stalled = True
        if any(isinstance(item, StateSwap) and item.has_marker for item in self._queue):
            while isinstance(self._queue[0], list):
                self._queue.popleft()

    @property
    def is_stalled(self) -> bool:
        return self._is_stalled

    def retry(self) -> None:
        """Ends a stall, and tries the next entry again."""
        self._is_stalled = False
        self.resume()

    def marker_durable(self) -> None:
        """Allows the next queued snapshot to replace the state.

        Call this method once the log has durably recorded its new start at that snapshot. See safety rule 18
        (snapshot installation).
        """
        self._durable_markers += 1

    @property
    def idle(self) -> bool:
        return not self._queue and self._job is None and self._swap_task is None

    @property
    def is_working(self) -> bool:
        return self._is_submitted

    def run(self, *, is_urgent: bool = False) -> None:
        """Applies entries for one time slice, and schedules another slice if work remains.

        If `run_later` has delayed the next slice, this call runs that slice now. If the next slice is already scheduled
        for another reason, this call does nothing. While the scheduler is busy, only an urgent or small slice runs now.
        """
        self._slice_seconds = SLICE_SECONDS
        if self._next_run is not None and self._is_delayed:
            self._next_run.cancel()
            self._next_run, self._is_delayed = None, False
        if self._next_run is None and (not self._is_submitted or (is_urgent and self._is_deferred)):
            if self._scheduler.is_busy and not is_urgent and not self._has_small_backlog():
                self._is_deferred = True
                self._submit()
            else:
                self._run()

    def _has_small_backlog(self) -> bool:
        head = self._queue[0] if len(self._queue) == 1 else None
        return isinstance(head, list) and len(head) == 1 and len(head[0].data) <= SMALL_BYTES

    def _submit(self) -> None:
        if not self._is_submitted:
            self._is_submitted = True
            self._scheduler.submit(APPLYING, self._run_step)

    def _run_step(self) -> None:
        self._is_submitted = False
        self.resume()

    def resume(self) -> None:
        """Continues after `is_held` was true, unless the next slice is already scheduled."""
        if self._next_run is None and not self._is_submitted:
            self._run()

    def run_later(self, *, watched: bool) -> None:
        """Applies the queued entries after a short delay, so that more entries can arrive and share the transaction.

        This is for entries that no local client is waiting for. See safety rule 27 (follower apply batching).
        """
        if self._next_run is None and not self._is_submitted:
            self._is_delayed = True
            self._slice_seconds = DELAYED_SLICE_SECONDS
            self._next_run = self._loop.call_later(WATCHED_DELAY_SECONDS if watched else APPLY_DELAY_SECONDS, self._run)

    def _run(self) -> None:
        self._next_run = None
        self._is_delayed = self._is_deferred = False
        if self._closed or self._must_wait:
            return
        try:
            if not self.environment.pending.readers:  # A reader's callback can start an iteration of the driver.
                self._apply_slice()
        except SliceExceeded:
            self._job = None
            self._queue.appendleft(self._entries)
        except StateOutOfSpace as e:
            self.out_of_space = str(e)
            self._job = None
            self._queue.appendleft(self._entries)
            self._next_run = self._loop.call_later(NO_SPACE_SECONDS, self._run)
            return
        except DAMAGE_ERRORS as e:
            self._job = None
            if self._entries:
                self._queue.appendleft(self._entries)
            self.stall()
            self._on_damage(e)
        except Exception as e:
            self.halt()
            self._on_failure(e)
            return
        if not self._closed and (self._queue or self._job) and not self._must_wait:
            self._submit()

    def _flush_after(self, seconds: float) -> None:
        if self._flush_timer is not None:
            self._flush_timer.cancel()
        self._flush_timer = self._loop.call_later(seconds, self._flush)

    def _flush(self) -> None:
        self._flush_timer = None
        if self._closed:
            return
        if self._is_disk_busy() and not (self.environment.pending.must_commit or self.out_of_space):
            self._flush_after(FLUSH_SECONDS)
            return
        try:
            self.environment.flush()
        except StateOutOfSpace as e:
            self.out_of_space = str(e)
            self._flush_after(NO_SPACE_SECONDS)
        except DAMAGE_ERRORS as e:
            self.stall()
            self._on_damage(e)
        except Exception as e:
            self.halt()
            self._on_failure(e)
        else:
            if self.idle:  # Otherwise, the next job shows whether there is space again.
                self.out_of_space = ""

    @property
    def _must_wait(self) -> bool:
        """Whether nothing can be applied right now."""
        if self._job is not None:
            return False
        if self._swap_task is not None or not self._queue or self._is_paused or self._is_held():
            return True
        head = self._queue[0]
        if self._is_stalled and isinstance(head, list):
            return True
        return isinstance(head, StateSwap) and head.has_marker and not self._durable_markers

    def maintain(self, limits: MaintenanceLimits) -> bool:
        """Runs one short maintenance step if nothing must be applied now. Returns True if more maintenance remains.

        Entries that `run_later` has delayed do not block maintenance. Under a steady load, a follower almost always has
        such entries. If maintenance waited until they were applied, the follower would never delete its compacted
        history.
        """
        only_delayed = self._is_delayed and self._job is None and self._swap_task is None
        if not (self.idle or only_delayed) or self._is_paused or self._closed:
            return False
        try:
            has_more = self.environment.maintain(MAINTAIN_SECONDS, self._work_clock, limits)
        except StateOutOfSpace:
            self.no_space_to_maintain = True
            return False
        except DAMAGE_ERRORS as e:
            self.environment.on_damage(e)
            return False
        self.no_space_to_maintain = False
        return has_more

    @property
    def is_swapping(self) -> bool:
        """Whether a snapshot is replacing the state, or is queued to do so."""
        return self._swap_task is not None or any(isinstance(item, StateSwap) for item in self._queue)

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Waits for the job or swap in progress. The state then stays unchanged, unless the block calls `switch`."""
        if asyncio.current_task() is self._swap_task:  # Nothing is applied during a swap.
            yield
            return
        async with self._pause_lock:
            self._is_paused = True
            try:
                while (self._job is not None or self._swap_task is not None) and not self._closed:  # noqa: ASYNC110
                    await asyncio.sleep(PAUSE_POLL_SECONDS)
                yield
            finally:
                self._is_paused = False
                self.resume()

    def switch(self, environment: Environment) -> None:
        """Applies all later entries to `environment`.

        The new state must not be behind the previous one. Queued entries that it already contains are dropped.
        """
        self.environment = environment
        while self._queue and isinstance(head := self._queue[0], list):
            if rest := [entry for entry in head if entry.index > environment.applied.index]:
                self._queue[0] = rest
                break
            self._queue.popleft()
        self.out_of_space, self.no_space_to_maintain = "", False
        self._is_stalled = False

    def halt(self) -> None:
        """Permanently stops applying log entries."""
        self._closed = True
        if self._next_run is not None:
            self._next_run.cancel()
            self._next_run = None

    async def close(self) -> None:
        """Stops applying, waits for any snapshot installation in progress, and aborts an unfinished job."""
        self.halt()
        if self._swap_task is not None:
            await asyncio.gather(self._swap_task, return_exceptions=True)
        if self._job is not None:
            self._job.abort()
            self._job = None
        if self._flush_timer is not None:
            self._flush_timer.cancel()
        with suppress(StateOutOfSpace, StateDamaged, lmdb.Error):  # The next start applies the entries again.
            self.environment.flush()

    def _apply_slice(self) -> None:
        slice_seconds = self._slice_seconds if self._job is None else STEP_SECONDS
        if self._job is None:
            head = self._queue.popleft()
            if isinstance(head, StateSwap):
                self._durable_markers -= head.has_marker
                self._swap_task = self._loop.create_task(self._run_swap(head.meta))
                return
            if self._queue or len(head) > 1:
                head = self._take_job_entries(head)
            self._entries = head
            self._job_started_at = self._work_clock()
            self._job = self.environment.begin(head, share=not self.out_of_space and self._may_share())
        pending = self.environment.pending
        has_joined = bool(pending.entries)  # Such a job gets a full slice, because it must start over if it needs more.
        if self._job.run(SLICE_SECONDS if has_joined else slice_seconds, self._work_clock):
            results = self._job.commit()
            self.last_changes = self._job.changes
            if pending.must_commit and self._is_disk_busy():
                pending.raise_limits()
            if pending.must_commit or (pending.entries and not has_joined):
                self._flush_after(0 if pending.must_commit else FLUSH_SECONDS)
            self.out_of_space = ""
            entries, self._entries, self._job = self._entries, [], None
            applied_count = len(results)
            # A job ends early before an entry that this version cannot apply. The next job starts with that entry and
            # fails. The failure stops the member, as safety rule 34 (mixed versions) requires.
            if rest := entries[applied_count:]:
                self._queue.appendleft(rest)
            seconds = self._work_clock() - self._job_started_at
            if self._scheduler.is_busy:  # An ordinary batch of writes alone is not worth the scheduler's overhead.
                self._scheduler.spend(seconds)
            self._on_applied(entries[:applied_count], results, seconds)

    def _take_job_entries(self, head: list[Entry]) -> list[Entry]:
        """Returns the entries to apply in one transaction. They come from `head` first, and then from the queue.

        The list ends early at a queued snapshot, or at an index where all members must record a state hash. It also
        ends once the entries total JOB_BYTES.
        """
        job: list[Entry] = []
        remaining_bytes, max_entries = JOB_BYTES, job_length(head[0].index)
        while True:
            for offset, entry in enumerate(head):
                if remaining_bytes <= 0 or len(job) == max_entries:
                    self._queue.appendleft(head[offset:])
                    return job
                job.append(entry)
                remaining_bytes -= len(entry.data)
            if not self._queue or isinstance(next_item := self._queue[0], StateSwap):
                return job
            head = next_item
            self._queue.popleft()

    async def _run_swap(self, meta: SnapshotMeta) -> None:
        try:
            await self._swap_with_space(meta)
        except Exception as e:
            if not self._closed:
                self.halt()
                self._on_failure(e)
            return
        finally:
            self._swap_task = None
        self.run()

    async def _swap_with_space(self, meta: SnapshotMeta) -> None:
        """Replaces the state with the snapshot, and retries until there is enough disk space.

        The member cannot make progress without this state.

        See safety rule 5 (disk failures and full disks).
        """
        while True:
            try:
                with convert_space_errors:
                    await self._swap(meta)
            except StateOutOfSpace as e:
                if self._closed:
                    raise
                if not self.out_of_space:
                    log.error("installation_delayed", index=meta.index, why=str(e))
                self.out_of_space = str(e)
                await asyncio.sleep(NO_SPACE_SECONDS)
            else:
                return
