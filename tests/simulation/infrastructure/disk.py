"""A member's simulated disk, with the files that LMDB opens by name in a real directory beside it.

A snapshot's file exists in both places, and obeys the simulated disk: unless it was synced, it may be torn or gone
after a power loss. The files in `state/` are only real, and state_files.py models their durability.
"""

import math
import os
import random
import shutil
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from tests.simulation.infrastructure.scheduler import THREAD_SECONDS, Loop
from tests.simulation.infrastructure.state_files import PAGE_BYTES, StateFile, StateFiles
from tests.support.disk.fake_filesystem import Crash, SimulatedFiles, _File, healthy

from oarlock.raft.types import HardState
from oarlock.runtime.host.wal_thread import Durable, Item, Submission, WalThread, _noop
from oarlock.storage.compressed import compressed_path, decompress
from oarlock.storage.snapshots import STATE_FILE
from oarlock.storage.wal import Wal

FAST, SLOW = (0.0001, 0.0015), (0.02, 0.3)  # seconds of a write


class Disk(SimulatedFiles):
    """`root` is the real directory of the same name."""

    def __init__(self, rng: random.Random, root: Path) -> None:
        super().__init__(rng)
        self.root = root
        self.aside: Path | None = None  # the location of the real directory while the disk is swapped out
        self.slow = False
        self.sync_delay = 0.0  # the average number of seconds that each sync of the log takes in addition
        self.hung = False
        self.has_flips = False  # whether a bit has ever flipped on this disk
        self.waiting: list[Callable[[], None]] = []  # threads in a hung system call
        self._rotten: dict[Path, bytes] = {}  # the content of each published snapshot that was silently damaged
        self._opened: dict[int, tuple[StateFile, Path]] = {}  # the open files of `state/`, by handle
        root.mkdir(parents=True)
        self.state = StateFiles(root / "state")
        self.page_outcomes: Sequence[str] | None = None  # what a power loss does to unsynced pages; None draws it

    def write_seconds(self) -> float:
        return self.rng.uniform(*(SLOW if self.slow else FAST))

    def draw_sync_delay(self) -> float:
        return self.sync_delay * self.rng.uniform(0.8, 1.2)

    def thread_seconds(self) -> float:
        """Draws the duration of a background job, such as copying, publishing or writing part of a snapshot."""
        return self.rng.uniform(*THREAD_SECONDS) * (20 if self.slow else 1)

    def defer_if_hung(self, resume: Callable[[], None]) -> bool:
        """Returns whether the disk hangs. If it does, `resume` is called when it recovers."""
        if self.hung:
            self.waiting.append(resume)
        return self.hung

    def unhang(self) -> None:
        self.hung = False
        waiting, self.waiting = self.waiting, []
        for resume in waiting:
            resume()

    def _is_real(self, path: Path) -> bool:
        return self.state.path in (path, path.parent)

    def _begin_real(self, operation: str, path: Path) -> None:
        self.operations.append((operation, path.name))
        self.fail(operation, path)

    def _real(self, operation: str, handle: int) -> StateFile:
        file, path = self._opened[handle]
        self._begin_real(operation, path)
        return file

    def _open_real(self, path: Path) -> int:
        self._next_handle += 1
        self._opened[self._next_handle] = self.state.file(path), path
        return self._next_handle

    # -- the FileSystem

    def mkdir(self, path: Path) -> None:
        if self._is_real(path):
            self._begin_real("mkdir", path)
        else:
            super().mkdir(path)
        if self.root in (path, *path.parents):
            path.mkdir(exist_ok=True)

    def create(self, path: Path) -> int:
        if not self._is_real(path):
            return super().create(path)
        self._begin_real("create", path)
        path.touch(exist_ok=False)
        return self._open_real(path)

    def open(self, path: Path) -> int:
        if not self._is_real(path):
            self._pull(path)
            return super().open(path)
        self._begin_real("open", path)
        return self._open_real(path)

    def close(self, handle: int) -> None:
        if self._opened.pop(handle, None) is None:
            super().close(handle)

    def read(self, handle: int, length: int, offset: int) -> bytes:
        if handle not in self._opened:
            return super().read(handle, length, offset)
        with self._real("read", handle).link.open("rb") as file:
            return os.pread(file.fileno(), length, offset)

    def write(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        if handle not in self._opened:
            super().write(handle, buffers, offset)
            return
        (file, path), data = self._opened[handle], b"".join(buffers)
        try:
            self._begin_real("write", path)
        except OSError, Crash:
            pages = self.rng.randint(0, math.ceil(len(data) / PAGE_BYTES))  # The kernel copies whole pages.
            file.write(data[: pages * PAGE_BYTES], offset)
            raise
        file.write(data, offset)

    def allocate(self, handle: int, length: int) -> None:
        if handle in self._opened:
            os.truncate(self._real("allocate", handle).link, max(length, self.size(handle)))
        else:
            super().allocate(handle, length)

    def truncate(self, handle: int, length: int) -> None:
        if handle in self._opened:
            os.truncate(self._real("truncate", handle).link, length)
        else:
            super().truncate(handle, length)

    def size(self, handle: int) -> int:
        return self._opened[handle][0].link.stat().st_size if handle in self._opened else super().size(handle)

    def sync(self, handle: int) -> None:
        if handle not in self._opened:
            super().sync(handle)
            return
        file, path = self._opened[handle]
        try:
            self._begin_real("sync", path)
        except OSError:
            file.fail_sync(random.Random(self.rng.random()))
            raise
        if not self.lying:
            file.sync()

    def sync_directory(self, path: Path) -> None:
        if self._is_real(path):
            self._begin_real("sync_directory", path)
            path.stat()  # Raises FileNotFoundError.
            self.state.sync_directory()
            return
        super().sync_directory(path)
        if path == self.root:
            self.state.sync_parent()

    def exists(self, path: Path) -> bool:
        if self._is_real(path):
            return path.exists()
        if not super().exists(path):
            self._pull(path)
        return super().exists(path)

    def listdir(self, path: Path) -> list[str]:
        if self._is_real(path):
            return sorted(os.listdir(path))
        self._pull(path / STATE_FILE)
        return super().listdir(path)

    def rename(self, old: Path, new: Path) -> None:
        if old == self.state.path:
            self.state.move_to(new)
        elif self._is_real(old) or self._is_real(new):
            assert old.parent == new.parent, "the simulated disk cannot move a file into or out of state/"
            self._begin_real("rename", old)
            old.rename(new)
        else:
            super().rename(old, new)
            if old.is_dir():
                old.rename(new)

    def unlink(self, path: Path) -> None:
        if self._is_real(path):
            self._begin_real("unlink", path)
            path.unlink()
        else:
            super().unlink(path)
            path.unlink(missing_ok=True)

    def rmdir(self, path: Path) -> None:
        super().rmdir(path)
        if path.is_dir():
            shutil.rmtree(path)  # A quarantine contains LMDB files, which exist only in the real directory.

    # -- faults

    def kill(self) -> None:
        super().kill()
        self._opened.clear()
        self.state.kill()

    def power_loss(self, survives: float | None = None) -> None:
        for path in sorted(self.root.rglob(STATE_FILE)):
            self._pull(path)
        super().power_loss(survives)
        for part in self.root.iterdir():
            if part.is_dir() and part.name != "state":
                self._push(part)
        # The state has its own random numbers, so that LMDB's page layout cannot change the rest of the run.
        outcomes = {0.0: ("old",), 1.0: ("new",), None: self.page_outcomes}.get(survives)
        self.state.power_loss(random.Random(self.rng.random()), outcomes)

    def contents(self, path: Path) -> bytes:
        return path.read_bytes() if self._is_real(path) else super().contents(path)

    def flip(self, path: Path, offset: int, bit: int) -> None:
        self.has_flips = True
        if self._is_real(path):
            self.state.file(path).flip(offset, bit)
            return
        self._pull(path)
        super().flip(path, offset, bit)
        if path.exists():
            path.write_bytes(self.contents(path))

    def rot(self, path: Path) -> None:
        """Flips a random bit of a published snapshot while the member is running."""
        self.flip(path, self.rng.randrange(max(1, len(self.contents(path)))), self.rng.randrange(8))
        self._rotten[path] = bytes(self.contents(path))

    @property
    def rotten(self) -> bool:
        """Whether a damaged state file or snapshot is still there. An intact snapshot can get the same path."""
        present = self._rotten.keys() & self.snapshot_files()
        return self.state.has_flips or any(self._holds(path, self._rotten[path]) for path in present)

    def _holds(self, path: Path, content: bytes) -> bool:
        try:
            return self.contents(path) == content
        except FileNotFoundError:  # The member is deleting the snapshot.
            return False

    def snapshot_files(self) -> list[Path]:
        """Returns the files of the published snapshots. Compressed files exist only on the simulated disk."""
        plain = [home / STATE_FILE for home in sorted((self.root / "snapshots").glob("[0-9]*"))]
        return [path if path.exists() else compressed_path(path) for path in plain]

    def snapshot_states(self) -> list[bytes]:
        return [p.read_bytes() if p.exists() else b"".join(decompress(p, self)) for p in self.snapshot_files()]

    def _pull(self, path: Path) -> None:
        """Copies a snapshot's real file, which LMDB or a fetch wrote, to the simulated disk as an unsynced write."""
        if path.name != STATE_FILE or not path.exists():
            return
        real = path.read_bytes()
        parent = self._directory(path.parent)
        node = parent.live.get(path.name)
        if node is None:
            node = _File()
            self._alter(parent, (), {path.name: node})
        assert isinstance(node, _File)
        if bytes(node.live) != real:
            if len(node.live) > len(real):
                node.live.clear()
                node.changes.append((0, None))
            self._change(node, 0, real)

    def _push(self, directory: Path) -> None:
        """Updates the real directory to match the simulated one."""
        if not super().exists(directory):
            shutil.rmtree(directory)
            return
        for name in os.listdir(directory):
            path = directory / name
            if path.is_dir():
                self._push(path)
            elif not super().exists(path):
                path.unlink()
        for name in super().listdir(directory):
            path = directory / name
            if self.is_directory(path):
                path.mkdir(exist_ok=True)
                self._push(path)
            elif name == STATE_FILE:
                path.write_bytes(self.contents(path))

    def is_directory(self, path: Path) -> bool:
        if self._is_real(path):
            return path.is_dir()
        return SimulatedFiles.exists(self, path) and SimulatedFiles.is_directory(self, path)


class LogThread(WalThread):
    """Runs the log writer in virtual time. A step takes the queued items at its start, and writes them at its end."""

    disk: Disk  # set by `log_thread_of`

    def __init__(self, wal: Wal, loop: Loop, on_durable: Callable[[Durable], None], *rest: Any) -> None:
        def check_and_report(durable: Durable) -> None:
            last = durable.submissions[-1].token
            if any(
                isinstance(item, Submission) and item.token.term > last.term for item in (*self._taken, *self._queued)
            ):
                loop.world.reach("raft: a persist token of an old term")
            self.written += durable.submissions
            # The delay passes before the step, so the writer's own measurement lacks it.
            on_durable(Durable(durable.submissions, durable.seconds + self.disk.sync_delay, durable.wal_bytes))

        super().__init__(wal, loop, check_and_report, *rest)
        self.written: list[Submission] = []  # The oracles consume these durable writes.
        self._simulated = loop
        self._queued: deque[Item] = deque()
        self._taken: list[Item] = []
        self._busy = False
        self._round = 0
        self.is_routine = True  # False during a step that writes a snapshot marker, or runs a call
        self._joined = loop.create_future()

    def start(self) -> None:
        self._busy = False

    def put(self, item: Item) -> None:
        self._queued.append(item)
        self._begin()

    async def close(self) -> None:
        self.put(None)
        if self.waits_for_space:
            self.abort()
            self._end()
        await self._joined

    @property
    def idle(self) -> bool:
        """Whether all submitted items are written and covered by the durability watermark."""
        return not self._busy and not self._queued and self._wal._watermark_is_current

    @property
    def stored(self) -> tuple[HardState, int]:
        """The hard state and the last index that have been written and synced."""
        return self._wal._hard_state, self._wal._outline.last_index or 0

    def crash(self, rng: random.Random) -> None:
        """Simulates a crash during the current write, which may reach the disk in part."""
        if not self._taken or self.ended or self.disk.hung or rng.random() < 0.5:
            return
        left = rng.randrange(4)

        def stop(operation: str, path: Path) -> None:
            nonlocal left
            if operation in ("write", "sync", "create", "allocate", "rename", "sync_directory"):
                if left == 0:
                    self._simulated.world.reach("crash: in a write of the log")
                    raise Crash
                left -= 1

        self.disk.fail = stop
        self.step(self._taken)
        self.disk.fail = healthy

    def _begin(self) -> None:
        if self._busy or self.ended or self.waits_for_space or not self._queued:
            return
        self._busy = True
        self._taken = list(self._queued)
        self._queued.clear()
        seconds = self.disk.write_seconds()
        if self.disk.sync_delay and any(item is not _noop for item in self._taken):
            seconds += self.disk.draw_sync_delay()
        self._simulated.after(seconds, self._written)
        self._simulated.handover("a write begins")

    def _written(self) -> None:
        if self.disk.defer_if_hung(lambda: self._simulated.after(0.0, self._written)):
            return
        taken, self._taken = self._taken, []
        self.is_routine = all(isinstance(item, Submission) and item.frame.marker is None for item in taken)
        due = self.step(taken)
        if self.disk.sync_delay and (not taken or any(item is not _noop for item in taken)):
            self._report(self._on_progress)
        self.is_routine = True
        self._simulated.handover("a write is done")
        if not self._simulated.dead:
            self._next(due)

    def _next(self, due: float | None) -> None:
        self._busy = False
        self._round += 1
        if self.ended:
            self._end()
            return
        self._begin()
        if not self._busy and due is not None:
            self._simulated.after(due, self._passed, self._round)

    def _passed(self, round: int) -> None:
        if round != self._round or self._busy or self.ended:
            return
        if self.disk.defer_if_hung(lambda: self._simulated.after(0.0, self._passed, round)):
            return
        if self.disk.sync_delay and not self._wal._watermark_is_current and not self.waits_for_space:
            self._busy = True
            self._simulated.after(self.disk.draw_sync_delay(), self._written)
        else:
            self._next(self.step(()))

    def _timed(self, work: Callable[..., Any], *arguments: int) -> Any:
        return work(*arguments)  # A step takes no virtual time, so `_written` reports the progress instead.

    def _end(self) -> None:
        if not self._joined.done() and not self._simulated.dead:
            self._joined.set_result(None)


def log_thread_of(disk: Disk) -> type[LogThread]:
    return type("LogThreadOfDisk", (LogThread,), {"disk": disk})
