"""Writes the log in a dedicated thread.

A frame is one record of the log on disk. During a write, new frames are queued and share the next write (group commit).
Each frame carries a watermark, which is the position up to which the log was already durable.

Invariants:
* Completions are reported on the event loop, in the order of submission.
* A failed write or fsync is fatal and is never retried. See safety rule 5 (disk failures and full disks).
* A full disk is not fatal. The frames stay queued, nothing is acknowledged, and the write is retried until there is
  space.

Details of safety rule 3 (no silent truncation):

* No watermark covers the latest group commit, so damage to it would look like a torn tail. The writer therefore appends
  an empty frame within 10 ms of becoming idle.
"""

import asyncio
import itertools
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct

from oarlock.raft.effects import PersistToken
from oarlock.raft.log import size_of
from oarlock.runtime.errors import thread_failure_as_os_error
from oarlock.storage.errors import OutOfSpace, WalFailed
from oarlock.storage.frame import Frame
from oarlock.storage.wal import Wal

# After this idle time, an empty frame records that the last write is durable. See safety rule 3 (no silent truncation).
WATERMARK_SECONDS = 0.01
SLOW_WORK_SECONDS = 0.02  # Work other than an append is reported as progress if it takes this long.
NO_SPACE_SECONDS = 0.5  # the interval between retries while the disk is full
# The size limit of one write. A larger frame is written on its own. With this limit, even a slow disk finishes a write
# at regular intervals, so the member can report progress.
WRITE_BYTES = 2 << 20
PREPARE_BYTES = 256 << 10
"""The next log segment is preallocated in steps of this many bytes.

This value is a minimum. After a large write, the step preallocates twice the size of that write.

Steps run after each write and while the thread is idle. Preallocating a whole segment in one step would delay the next
write by a tenth of a second, on all members at the same time.
"""


class Submission(Struct):
    frame: Frame
    token: PersistToken
    after: list[Any]  # the messages that may be sent once the frame is durable


class Durable(Struct, frozen=True):
    submissions: list[Submission]
    seconds: float
    wal_bytes: int


type Item = "Submission | Callable[[], None] | None"


class WalThread:
    """The thread that owns `wal` from `start()` to `close()`. `call` runs a function on the thread, between writes.

    `step` does all the work and never waits. Only `put`, `start`, `close` and `_run` need a real thread.
    """

    def __init__(
        self,
        wal: Wal,
        loop: asyncio.AbstractEventLoop,
        on_durable: Callable[[Durable], None],
        on_failure: Callable[[BaseException], None],
        on_space: Callable[[bool], None],
        clock: Callable[[], float] = time.perf_counter,
        on_progress: Callable[[], None] = lambda: None,
    ) -> None:
        self._wal = wal
        self._loop = loop
        self._on_durable, self._on_failure, self._on_space = on_durable, on_failure, on_space
        self._clock, self._on_progress = clock, on_progress
        self._queue: queue.SimpleQueue[Item] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="wal", daemon=True)
        self._closing = threading.Event()
        self._full = False
        self._batch: list[Submission] = []
        self._calls: list[Callable[[], None]] = []
        self._freeing: deque[Callable[[], None]] = deque()
        self._ending = False
        self.ended = False

    def start(self) -> None:
        """Starts the thread. Raises OSError, with nothing started, if the operating system cannot create a thread."""
        with thread_failure_as_os_error():
            self._thread.start()

    def submit(self, submission: Submission) -> None:
        self.put(submission)

    def call(self, function: Callable[[Wal], Any], *, frees_space: bool = False) -> asyncio.Future[Any]:
        """Runs `function(wal)` on the thread. The future receives its result or its exception.

        The call runs after the queued writes. With `frees_space`, it runs before them, as they may need the space.
        """
        future: asyncio.Future[Any] = self._loop.create_future()

        def run() -> None:
            try:
                result = function(self._wal)
            except Exception as e:
                self._report(_fail, future, e)
                if isinstance(e, WalFailed):
                    raise
            else:
                self._report(_resolve, future, result)

        if frees_space:
            self._freeing.append(run)
        self.put(_noop if frees_space else run)
        return future

    def inspect[T](self, view: Callable[[Wal], T]) -> T:
        """Calls `view(wal)` on the caller's thread, and returns the result.

        Unlike `call`, this method is not delayed by a write that waits for disk space.
        """
        if not self.waits_for_space:
            self.put(_noop)  # see `_do_idle_work`
        return view(self._wal)

    async def close(self) -> None:
        """Writes the queued frames and the final watermark, stops the thread and closes the log.

        Frames that are waiting for disk space are dropped. That is safe because they were never reported as durable.
        """
        self._closing.set()
        self.put(None)
        await asyncio.to_thread(self._thread.join)

    def put(self, item: Item) -> None:
        """Queues `item` for the WAL thread. None tells the thread to close the log and stop."""
        self._queue.put(item)

    def step(self, items: Sequence[Item]) -> float | None:
        """Writes the queued frames and then runs the queued calls.

        Returns the number of seconds after which the thread must call this method again, even if nothing new has been
        queued. Returns None if the thread can sleep until something is queued.
        """
        try:
            return self._step(items)
        except BaseException as e:
            self.ended = True
            self._report(self._on_failure, e)
            return None

    def abort(self) -> None:
        """Closes the log while a write is still waiting for disk space."""
        self.ended = True
        self._wal.close()

    @property
    def waits_for_space(self) -> bool:
        """Whether a write is waiting for disk space. `step` retries the write after a delay."""
        return bool(self._batch)

    def _run(self) -> None:
        wait_seconds: float | None = None
        while not self.ended:
            if self.waits_for_space:
                if self._closing.wait(wait_seconds):
                    self.abort()
                    return
                wait_seconds = self.step(())
                continue
            try:
                items = [self._queue.get(timeout=wait_seconds)]
            except queue.Empty:
                items = []
            while not self._queue.empty():
                items.append(self._queue.get())
            wait_seconds = self.step(items)

    def _step(self, items: Sequence[Item]) -> float | None:
        for item in items:
            if item is None:
                self._ending = True
            elif isinstance(item, Submission):
                self._batch.append(item)
            else:
                self._calls.append(item)
        if not self._batch and not items:
            return 0.0 if self._do_idle_work() else None
        while self._freeing:
            self._timed(self._freeing.popleft())
        while self._batch:
            if not self._write():
                return NO_SPACE_SECONDS
        calls, self._calls = self._calls, []
        for call in calls:
            self._timed(call)
        if self._ending:
            self._wal.restore_open_segment()
            self._do_idle_work()
            self._wal.close()
            self.ended = True
        # Run `_do_idle_work` after a call too. The call may have written data, or come from `inspect`.
        return WATERMARK_SECONDS

    def _write(self) -> bool:
        """Writes as many queued frames as fit in one write. If the disk is full, keeps them and returns False."""
        started_at = self._clock()
        count = _count_fitting(self._batch)
        first, rest = self._batch[:count], self._batch[count:]
        try:
            written = self._wal.append([s.frame for s in first])
        except OutOfSpace:
            self._set_disk_full(full=True)
            return False
        self._batch = rest
        self._report(self._on_durable, Durable(first, self._clock() - started_at, written))
        self._prepare(max(PREPARE_BYTES, 2 * written))
        return True

    def _do_idle_work(self) -> bool:
        """Uses idle time to record that the log is durable, and to preallocate part of the next segment.

        Returns True if there is more to do.

        This method also detects that a full disk has space again. Client writes cannot detect that, because they are
        rejected while the disk is full. This method must therefore run even without writes. Housekeeping calls
        `inspect` once a second, and that call wakes the thread.
        """
        try:
            self._timed(self._wal.write_watermark)
        except OutOfSpace:  # This happens on copy-on-write file systems. The next write carries the watermark instead.
            self._set_disk_full(full=True)
        return self._prepare(PREPARE_BYTES)

    def _prepare(self, max_bytes: int) -> bool:
        """Preallocates part of the next segment. Returns True if the caller should continue with the next part.

        Only this method reports that a full disk has space again. A successful write is no proof of free space, because
        the write may fit in the current segment even though the disk has no space for the next segment. If writes also
        cleared the "disk full" status, that status would flap many times a second.
        """
        try:
            is_complete = self._timed(self._wal.prepare, max_bytes)
        except OutOfSpace:
            self._set_disk_full(full=True)
            return False
        if is_complete:
            self._set_disk_full(full=False)
        return not is_complete

    def _timed[T](self, work: Callable[..., T], *arguments: int) -> T:
        """Runs `work`, and reports its end if it was slow. An append that waits behind it would otherwise seem hung."""
        started_at = self._clock()
        result = work(*arguments)
        if self._clock() - started_at >= SLOW_WORK_SECONDS:
            self._report(self._on_progress)
        return result

    def _set_disk_full(self, *, full: bool) -> None:
        if full != self._full:
            self._full = full
            self._report(self._on_space, full)

    def _report(self, function: Callable[..., None], *args: Any) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(function, *args)


def _count_fitting(batch: Sequence[Submission]) -> int:
    """Returns how many frames from the start of `batch` fit in one write. The result is at least 1."""
    if len(batch) == 1:
        return 1
    sizes = itertools.accumulate(sum(map(size_of, submission.frame.entries)) for submission in batch)
    return max(1, sum(size <= WRITE_BYTES for size in sizes))


def _noop() -> None:
    pass


def _resolve(future: asyncio.Future[Any], result: Any) -> None:
    if not future.done():
        future.set_result(result)


def _fail(future: asyncio.Future[Any], error: BaseException) -> None:
    if not future.done():
        future.set_exception(error)
