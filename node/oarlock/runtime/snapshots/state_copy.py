"""Writes a compact, verified copy of the live state, for a snapshot or a defragmentation.

While LMDB copies, its read transaction prevents the reuse of pages, so every write enlarges the state file. See safety
rules 25 (short read transactions), 47 (snapshot policy) and 51 (damage never spreads).

Invariants:
* One copy runs at a time, and the sweep pauses while its read transaction is open.
* A large copy is abandoned as soon as its remainder would not fit on the disk.
* A copy that fails or is cancelled leaves no file.
"""

import asyncio
import hashlib
import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from oarlock.machine.environment import Environment, StateContent
from oarlock.machine.errors import EnvironmentClosed, is_damage
from oarlock.runtime.context import Context
from oarlock.runtime.errors import RequestError
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.snapshots.inventory import Worker
from oarlock.runtime.snapshots.paced_sync import BYTES_PER_SECOND, PACED_STEP_BYTES, write_paced
from oarlock.runtime.state.state_file import StateFile
from oarlock.storage.snapshots import SYNC_STEP_BYTES, IncrementalSync

SYNC_STEP_SECONDS = SYNC_STEP_BYTES / BYTES_PER_SECOND  # the minimum duration of one step of an incremental sync


class Copy(NamedTuple):
    content: StateContent
    digest: str
    size_bytes: int


class StateCopier:
    def __init__(self, context: Context, replica: Replica, state: StateFile) -> None:
        self._context, self._replica, self._state = context, replica, state
        self.thread = Worker("state-copy")  # A copy can take minutes, during which snapshots must still be served.
        self._lock = asyncio.Lock()
        self.waiting_callers = 0  # the number of callers that are waiting for a snapshot

    @property
    def is_busy(self) -> bool:
        return self._lock.locked()

    async def copy(self, path: Path) -> Copy:
        """Copies the state to the new file `path`, which the caller must still sync. Reports damage to the state.

        Raises RequestError, StateOutOfSpace, OSError, or an error for which `is_damage` holds.
        """
        while True:
            async with self._lock:
                environment = self._state.environment
                try:
                    return await self._copy_and_verify(environment, path)
                except (Exception, asyncio.CancelledError) as error:
                    is_current = environment is self._state.environment
                    if is_current and is_damage(error):
                        self._state.integrity.report(error)
                    with suppress(OSError):  # This also waits for the thread, if it is still copying.
                        await self.thread.run(self._delete, path)
                    if is_current or not isinstance(error, EnvironmentClosed):
                        raise

    async def _copy_and_verify(self, environment: Environment, path: Path) -> Copy:
        context = self._context
        if self._state.integrity.damaged:
            raise RequestError("snapshot_failed", "this member's state is damaged; use another member")
        environment.flush()
        needed_bytes = environment.page_usage().copy
        free = await self.thread.run(context.host.files.free_bytes, path.parent)
        if free < needed_bytes:  # The copy would fill the disk and then fail.
            raise RequestError("out_of_space", f"a snapshot needs {needed_bytes} bytes, but only {free} bytes are free")
        if needed_bytes > context.settings.tuning.paced_copy_bytes:
            reserved_bytes = min(context.settings.tuning.low_space_bytes, (free - needed_bytes) // 2)
            copy = await self._copy_large(environment, path, needed_bytes + reserved_bytes)
        else:
            copy = await self._copy_small(environment, path)
        if copy.content.applied.index == 0:
            raise RequestError("nothing_applied", "there is nothing to snapshot yet")
        is_urgent = self.waiting_callers > 0 or self._replica.core.needs_snapshot
        await self._state.verify_copy(path, source=environment, urgent=is_urgent)
        return copy

    async def _copy_small(self, environment: Environment, path: Path) -> Copy:
        """Copies into the page cache, which keeps the read transaction short, and then flushes at a limited rate."""
        content = await self._read(lambda: environment.copy_to(path))
        sync, now = IncrementalSync(path, self._context.host.files), self._context.host.monotonic
        while True:
            next_at = now() + (SYNC_STEP_SECONDS / 2 if self.waiting_callers else SYNC_STEP_SECONDS)
            if not await self.thread.run(sync.step):
                return Copy(content, sync.digest, sync.size)
            await asyncio.sleep(next_at - now())

    async def _copy_large(self, environment: Environment, path: Path, needed_bytes: int) -> Copy:
        """Copies at the pace of the disk, so that the copy needs no memory."""
        context, digest, size, cancelled = self._context, hashlib.sha256(), 0, threading.Event()

        def checked(chunks: Iterable[bytes]) -> Iterator[bytes]:
            nonlocal size
            for chunk in chunks:
                if cancelled.is_set() or context.halted or environment is not self._state.environment:
                    raise EnvironmentClosed("the copy is no longer needed")
                if context.host.files.free_bytes(path.parent) < needed_bytes - size:
                    raise RequestError(
                        "out_of_space", "concurrent writes used up the space for the snapshot; enlarge the volume"
                    )
                digest.update(chunk)
                size += len(chunk)
                yield chunk

        def write(chunks: Iterable[bytes]) -> None:
            write_paced(path, checked(chunks), context.host)

        try:
            content = await self._read(lambda: environment.copy_to(path, _piped_to(write)))
        finally:
            cancelled.set()
        return Copy(content, digest.hexdigest(), size)

    async def _read(self, copy: Callable[[], StateContent]) -> StateContent:
        self._state.is_being_copied = True
        try:
            return await self.thread.run(copy)
        finally:
            self._state.is_being_copied = False

    def _delete(self, path: Path) -> None:
        if self._context.host.files.exists(path):
            self._context.host.files.unlink_gradually(path)


@contextmanager
def _piped_to(consume: Callable[[Iterable[bytes]], None]) -> Iterator[int]:
    """Yields a file descriptor whose data `consume` receives in another thread. Raises the errors of `consume`.

    LMDB's copy is a single call, which can be slowed down or stopped only through its descriptor. Unlike a pipe, a
    socket delivers a whole step in one call, so the thread rarely has to wait for the GIL.
    """
    receiver, sender = socket.socketpair()

    def receive() -> None:
        with receiver:
            consume(iter(lambda: receiver.recv(PACED_STEP_BYTES, socket.MSG_WAITALL), b""))

    with receiver, ThreadPoolExecutor(1, thread_name_prefix="state-copy-writer") as thread, sender:
        for end in (receiver, sender):
            end.settimeout(None)  # A program that embeds the member may have set a default timeout.
        receiving = thread.submit(receive)
        try:
            yield sender.fileno()
        finally:
            with suppress(OSError):  # Closing would not end the stream while a forked process has the descriptor too.
                sender.shutdown(socket.SHUT_WR)
            receiving.result()
