"""Owns the log of a running member: limits it in memory and on disk, and reads the entries that have left memory.

Invariants (safety rules 6, segment deletion, and 48, log tail):
* Only this module drops log entries. The log on disk always continues from the durable checkpoint, from every retained
  snapshot, from the applied index and from every hold. The exception is a snapshot whose log somebody has deleted.
* Reads run in a thread other than the WAL thread, so they delay neither the event loop nor an append.

Details of safety rules 6 (segment deletion) and 48 (log tail):

* The core delivers at most 8 MiB ahead of the applied index, so memory stays bounded during a replay or a stall.
* For a missing or damaged frame, a peer gets a snapshot. A member that needs a damaged frame itself becomes `Corrupt`.
* Beyond rule 6 (segment deletion), the disk keeps the last ten minutes, up to 256 MiB and a quarter of the spare space.
  For a peer that is catching up, the 256 MiB rise by the state's size. When space is low, nothing is kept for peers,
  even if a write is already waiting.
* The log between the newest snapshot and the checkpoint is checked in the background. Damage there makes the snapshot
  useless, so the member takes a new one.
* A member keeps up to 16 MiB of its log in memory, or up to 64 MiB while entries wait to be applied.
* At most 64 MiB of entries wait to become durable, or the backlog of a slow disk would grow in memory.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from oarlock.base.event_logging import log
from oarlock.machine.errors import out_of_space
from oarlock.raft.effects import LogRead
from oarlock.raft.types import Entry
from oarlock.runtime.context import Context
from oarlock.runtime.errors import thread_failure_as_os_error
from oarlock.runtime.host.wal_thread import Durable
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.state.state_file import StateFile
from oarlock.storage.errors import Corrupt, LogDamaged, LogUnavailable
from oarlock.storage.wal import LogLoss, Wal

RETRY_SECONDS = 0.5  # the delay after the kernel has denied a thread or memory
RELEASE_STEP_BYTES = 16 << 20
RELEASE_PAUSE_SECONDS = 0.05
SILENT_PEER_SECONDS = 60.0  # how long the log beyond the usual limits is kept for a peer that has stopped responding
SNAPSHOT_RETRY_SECONDS = 60.0  # the interval between attempts to replace a snapshot whose log is damaged


def spare_bytes(free_bytes: int, log_bytes: int, reserved_bytes: int) -> int:
    """Returns how large the log may grow for the sake of peers.

    The log's own size counts as available, so that deleting a segment does not change the result.
    """
    return max(0, free_bytes + log_bytes - reserved_bytes) // 4


class LogTail:
    """`snapshots_from` returns the index after which the snapshots need the log, or None if they need none of it."""

    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: StateFile,
        wal: Wal,
        *,
        on_durable: Callable[[Durable], None],
        on_write_failure: Callable[[BaseException], None],
        snapshots_from: Callable[[], int | None],
    ) -> None:
        self._context, self._replica, self._state, self._snapshots_from = context, replica, state, snapshots_from
        self._wal = wal  # The event loop uses only the read-only views of `wal`.
        host = context.host
        self.writer = host.log_thread(
            wal,
            context.loop,
            on_durable,
            on_write_failure,
            self._on_space_changed,
            host.work_clock,
            lambda: replica.core.disk_progressed(context.now()),
        )
        self.disk_full = False  # whether the log cannot grow
        self.loss = LogLoss()  # the result of the last `find_loss`
        self._holds: list[int] = []
        self._reads: list[asyncio.Task[None]] = []
        self._spare_bytes = context.settings.log_tail_bytes
        # the cluster time of the last entry, and when that entry was first seen
        self._last_entry = (0, context.now())
        self._trim_above_bytes = context.settings.tuning.trailing_bytes
        self._is_trim_scheduled = False
        self._next_release: asyncio.TimerHandle | None = None
        self._next_snapshot_at = context.now()
        self._intact_from = 0  # the index after the last entry that may be affected by known damage
        self._useful_from = 0  # the same index without failures of the volume, after which the entries may return

    def start(self) -> None:
        """Raises OSError if the writer thread cannot be started."""
        self.restrict_peers()
        self.writer.start()

    def _on_space_changed(self, is_full: bool) -> None:
        self.disk_full = is_full
        if is_full:
            log.error("disk_full", effect="writes are blocked until disk space is available")
            self._replica.reports.low_on_space = True
            self._context.loop.run_in_executor(None, self._context.directory.ballast.release)
            self.release()

    # -- reading ----------------------------------------------------------------------------------------------------

    @property
    def stored_from(self) -> int:
        """The first index of the log on disk."""
        return self._wal.index.first_index

    @property
    def first_index(self) -> int:
        """The index from which the log is complete, in memory or on disk, as far as this member knows."""
        core = self._replica.core
        return min(core.first_index, max(self.stored_from, self._intact_from, core.installed_index + 1))

    def is_checked_after(self, index: int) -> bool:
        """Returns whether this process has written or checked the whole log on disk after `index`."""
        if self.loss.names:
            return False
        return index + 1 >= max(self.stored_from, self._intact_from) and not self._wal.index.must_extend(index + 1)

    async def read(self, first: int, max_bytes: int) -> list[Entry]:
        """Returns about `max_bytes` of committed entries from `first` on, or nothing if `first` is not committed.

        Raises LogUnavailable if the entries were deleted, are damaged, or were replaced by an installed snapshot.
        """
        core = self._replica.core
        if first >= core.first_index:
            return core.committed_entries(first, max_bytes)
        if first <= core.installed_index:  # Until the marker is durable, the disk may have conflicting entries.
            raise LogUnavailable(f"an installed snapshot has replaced entry {first}", core.installed_index + 1)
        return await self._read_stored(first, core.first_index - 1, max_bytes)

    def serve(self, request: LogRead) -> None:
        """Starts a read that the Raft core has requested."""
        task = self._context.loop.create_task(self._serve(request))
        self._reads.append(task)
        task.add_done_callback(self._reads.remove)

    async def _serve(self, request: LogRead) -> None:
        context = self._context
        try:
            try:
                entries = await self._read_stored(request.first, request.last, request.max_bytes)
            except LogUnavailable as error:
                if not context.halted and not self._replica.core.log_read_failed(
                    request, error.resumes_at, context.now()
                ):
                    # After an I/O error, the process exits (safety rule 5, disk failures and full disks).
                    self._context.fail(error.__cause__ or Corrupt(f"the log is damaged: {error}"))
            else:
                if not context.halted:
                    self._replica.core.log_read(request, entries, context.now())
        except Exception as error:
            self._context.fail(error)
        context.wake()

    async def _read_stored(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        index = self._wal.index
        while index.must_extend(first):  # Each call reads one segment, so that a shutdown does not wait for all.
            await self._in_thread(index.extend, last)
        entries = await self._in_thread(lambda: index.read(first, last, max_bytes), last)
        self._context.metrics.wal_entries_read += len(entries)
        return entries

    async def _in_thread[T](self, read: Callable[[], T], last: int) -> T:
        """Runs a read that ends at or before the index `last`. Reports damage, and raises LogUnavailable."""
        while True:
            try:
                with thread_failure_as_os_error():
                    result = self._context.loop.run_in_executor(None, read)
                return await result
            except LogDamaged as error:
                self._useful_from = max(self._useful_from, min(error.resumes_at, last + 1))
                self._report_damage(error, min(error.resumes_at, last + 1))
                raise
            except OSError as error:
                if not out_of_space(error):
                    self._report_damage(error, last + 1)
                    raise LogUnavailable(f"the log cannot be read: {error}", last + 1) from error
            await asyncio.sleep(RETRY_SECONDS)

    def _report_damage(self, error: Exception, intact_from: int) -> None:
        if intact_from > self._intact_from:
            self._intact_from = intact_from
            self._context.metrics.wal_read_failures += 1
            log.error(
                "log_damaged",
                why=str(error),
                intact_from=intact_from,
                effect="a peer that needs earlier entries receives a snapshot",
                remedy="check the disk",
            )

    # -- dropping ---------------------------------------------------------------------------------------------------

    @contextmanager
    def hold(self, index: int) -> Iterator[None]:
        """Keeps the entries after `index` on disk during a `with` block, unless they are already being deleted."""
        self._holds.append(index)
        try:
            yield
        finally:
            self._holds.remove(index)

    def appended(self) -> None:
        """Trims the log in memory if it has grown enough. The driver calls this method after each write."""
        if self._replica.core.memory_bytes > self._trim_above_bytes and not self._is_trim_scheduled:
            self._is_trim_scheduled = True
            self._context.loop.call_soon(self._trim_memory)  # The responses to the write go first.

    def _trim_memory(self) -> None:
        self._is_trim_scheduled = False
        core, tuning = self._replica.core, self._context.settings.tuning
        core.trim_memory(tuning.trailing_bytes, tuning.backlog_bytes)
        self._trim_above_bytes = max(core.memory_bytes, tuning.trailing_bytes) + tuning.trailing_bytes // 16

    def release(self, *, needs_space: bool = False) -> asyncio.Future[int] | None:
        """Drops the entries that are no longer needed, in memory and on disk.

        Writes to the log wait while segments are deleted, so a long log is deleted in steps, unless space is short.
        Returns a future for the number of bytes that the first step frees, or None if no segment can be deleted.
        """
        if self._context.halted:
            return None
        self._trim_memory()
        self.restrict_peers()
        index = min(self._needed_after(), self._wanted_after())
        index = max(index, self._gap_end())
        if index <= 0 or not self._wal.releasable_bytes(index):
            return None
        max_bytes = None if needs_space or self._is_short_of_space else RELEASE_STEP_BYTES
        released = self.writer.call(lambda wal: wal.release(index, max_bytes), frees_space=True)
        released.add_done_callback(self._on_released)
        return released

    def _on_released(self, released: asyncio.Future[Any]) -> None:
        if not released.cancelled() and released.exception() is not None:
            log.error("log_not_truncated", why=str(released.exception()))
        elif not self._context.halted:
            self.restrict_peers()
            if not released.cancelled() and released.result() >= RELEASE_STEP_BYTES:
                if self._next_release is not None:
                    self._next_release.cancel()
                self._next_release = self._context.loop.call_later(RELEASE_PAUSE_SECONDS, self.release)

    @property
    def _is_short_of_space(self) -> bool:
        return self.disk_full or self._replica.reports.low_on_space

    def restrict_peers(self) -> None:
        """Tells the Raft core which peers must receive a snapshot instead of entries.

        These include the peers that need calls from before cluster version 3, because the code of the commands may
        have changed. See safety rule 40 (execution on the leader).
        """
        core, environment = self._replica.core, self._state.environment
        logs_calls = environment.cluster_version < self._context.machine.executes_since
        core.limit_stored_log(
            self.first_index,
            prefer_snapshots=logs_calls or not self._context.settings.log_tail_bytes,
            copy_to_new_peers=logs_calls and environment.class_version > 0,  # A new cluster has no calls yet.
        )
        covered = core.snapshot.index if core.snapshot is not None else self._needed_after()
        if 0 < (end := environment.legacy_calls_end) <= min(covered, core.applied_index, core.durable_index):
            core.compact(end)

    def _needed_after(self) -> int:
        """Returns the index after which this member itself needs the log."""
        checkpoint = self._state.checkpoints.durable
        starts = [self._snapshots_from(), checkpoint.index if checkpoint is not None else None]
        restart = min((index for index in starts if index is not None), default=0)
        return min(restart, self._replica.core.applied_index, *self._holds)

    def _wanted_after(self) -> int:
        """Returns the index after which the log is kept for peers."""
        context, wal = self._context, self._wal
        core, settings = self._replica.core, context.settings
        if self._is_short_of_space or not settings.log_tail_bytes:
            return core.last_index
        if self._last_entry[0] != core.cluster_time_ms:
            self._last_entry = (core.cluster_time_ms, context.now())
        time_ms, seen_at = self._last_entry
        since_ms = time_ms + int((context.now() - seen_at - settings.tuning.log_tail_seconds) * 1000)
        index = wal.tail_start(min(settings.log_tail_bytes, self._spare_bytes), since_ms)
        # A peer that is catching up keeps its part of the log, as long as that is cheaper than a copy of the state.
        positions = [
            max(peer.match, peer.snapshot)
            for peer in core.peers.values()
            if peer.contact_at is not None and context.now() - peer.contact_at < SILENT_PEER_SECONDS
        ]
        if any(position < index for position in positions):
            limit = min(settings.log_tail_bytes + self._state.environment.page_usage().copy, self._spare_bytes)
            oldest = max(wal.tail_start(limit, 0), self.first_index - 1)
            index = min([index, *(position for position in positions if position >= oldest)])
        return max(index, max(self.stored_from, self._useful_from) - 1)

    # -- deleted segments -------------------------------------------------------------------------------------------

    def find_loss(self) -> LogLoss:
        """Blocks. See `Wal.find_loss`."""
        return self._wal.find_loss()

    def note_loss(self, loss: LogLoss) -> None:
        """Restores the open segment. A closed one counts as damaged, so a checkpoint and a snapshot replace it."""
        for name in sorted({*loss.names} - {*self.loss.names}):
            log.error("data_file_lost", file=f"wal/{name}", effect="the storage is unhealthy until the log is complete")
        self.loss = loss
        if loss.release_index:
            self._intact_from = max(self._intact_from, loss.release_index + 1)
        if loss.includes_open_segment:
            restored = self.writer.call(Wal.restore_open_segment)
            restored.add_done_callback(asyncio.Future.exception)  # The writer reports a failure itself.

    def _gap_end(self) -> int:
        """Returns the index up to which the log must go, because recovery rejects a gap, or 0 if it cannot go yet."""
        state, index = self._state, self.loss.release_index
        if not index or (checkpoint := state.checkpoints.durable) is None or state.is_lost or state.integrity.damaged:
            return 0
        return index if index <= min(*self._holds, checkpoint.index, self._replica.core.applied_index) else 0

    # -- housekeeping -----------------------------------------------------------------------------------------------

    async def maintain(self, free_bytes: int, *, retains_snapshots: bool) -> bool:
        """Adapts the log to the free disk space, and checks the log that a retained snapshot needs.

        Returns whether the member should take a snapshot, because the log after its newest snapshot is damaged.
        """
        copy_bytes = self._state.environment.page_usage().copy if retains_snapshots else 0
        self._spare_bytes = spare_bytes(
            free_bytes, self._wal.bytes(), 2 * self._context.settings.tuning.low_space_bytes + copy_bytes
        )
        self.release()
        return retains_snapshots and not self._context.halted and await self._check_fallback()

    async def _check_fallback(self) -> bool:
        """Checks one segment that startup skipped. Returns whether a snapshot should replace a damaged part."""
        core, index = self._replica.core, self._wal.index
        first = core.snapshot.index + 1 if core.snapshot is not None else 1
        if first < self._intact_from:
            if core.applied_index + 1 >= self._intact_from and self._context.now() >= self._next_snapshot_at:
                self._next_snapshot_at = self._context.now() + SNAPSHOT_RETRY_SECONDS
                return True
        elif index.must_extend(first):
            with suppress(LogUnavailable):  # The damage has been reported.
                await self._in_thread(index.extend, core.first_index - 1)
        return False

    async def close(self) -> None:
        for task in self._reads:
            task.cancel()
        await asyncio.gather(*self._reads, return_exceptions=True)
        await self.writer.close()
