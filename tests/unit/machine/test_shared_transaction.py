"""Rule 49 (shared transactions), with a real LMDB file and a real applier."""

import asyncio
import os
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import lmdb
import pytest
from tests.support.state_machine_driver import Driver, TickingClock, disk_full, never

from oarlock.kv import KvMachine, encode_put, list_page
from oarlock.machine import Result, StateOutOfSpace, Trees, shared_transaction
from oarlock.machine.apply import SliceExceeded
from oarlock.raft.types import Entry
from oarlock.runtime.state.applier import Applier


def keys_in(trees: Trees) -> bytes:
    return b"".join(item.key for item in list_page(trees, keys_only=True).items)


class Store:
    """An applier whose timers and slices run only when the test says so. Each key is one byte."""

    def __init__(self, path: Path) -> None:
        self.driver = Driver(path, KvMachine())
        self.driver.version(KvMachine.version)
        self.environment = self.driver.environment
        self.revisions: list[int] = []  # of the delivered results
        self.clock: Callable[[], float] = never
        self.calls: list[tuple[float, asyncio.Handle, Callable[[], None]]] = []
        scheduler = SimpleNamespace(
            clock=self._now, is_busy=False, spend=lambda _: None, submit=lambda _, step: self.call_soon(step)
        )
        self.applier = Applier(
            self.environment,
            self,
            scheduler,
            on_applied=self._applied,
            swap=None,
            on_failure=self._fail,
            on_damage=self._fail,
            may_share=lambda: True,
            is_held=lambda: False,
            is_disk_busy=lambda: False,
        )

    def _now(self) -> float:
        return self.clock()

    def _fail(self, error: BaseException) -> None:
        raise error

    def _applied(self, entries: Sequence[Entry], results: Sequence[Sequence[Result]], seconds: float) -> None:
        self.revisions += [result.revision for of_entry in results for result in of_entry]

    def call_later(self, seconds: float, function: Callable[[], None]) -> asyncio.Handle:
        handle = asyncio.Handle(function, (), asyncio.get_running_loop())
        self.calls.append((seconds, handle, function))
        return handle

    def call_soon(self, function: Callable[[], None]) -> asyncio.Handle:
        return self.call_later(0, function)

    def iterate(self, seconds: float = 0) -> None:
        """Runs the calls that were scheduled with a delay of at most `seconds`."""
        calls, self.calls = self.calls, [call for call in self.calls if call[0] > seconds]
        for delay, handle, function in calls:
            if delay <= seconds and not handle.cancelled():
                function()

    def put(self, keys: bytes, value: bytes = b"value") -> None:
        self.applier.add([self.driver.batch(*(encode_put(bytes([key]), value) for key in keys))])
        self.applier.run()

    @property
    def visible(self) -> bytes:
        with self.environment.reader() as trees:
            return keys_in(trees)

    @property
    def in_file(self) -> bytes:
        with self.environment._env.begin() as txn:
            return keys_in(Trees(txn, self.environment._named))


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[Store]:
    store = Store(tmp_path / "state.mdb")
    yield store
    store.driver.close()


async def test_acknowledged_writes_are_readable_and_share_one_commit(store: Store) -> None:
    commits, _ = store.environment.write_position
    for key in (b"a", b"b", b"c"):
        store.put(key)
        store.iterate()
        assert store.visible.endswith(key)
    assert (store.revisions, store.in_file) == ([1, 2, 3], b"")
    store.iterate(0.1)
    assert (store.in_file, store.environment.write_position[0]) == (b"abc", commits + 1)


@pytest.mark.parametrize("limit", ["commands", "bytes", "seconds"])
async def test_full_transaction_commits_before_the_next_job(store: Store, limit: str, monkeypatch) -> None:
    ticks = TickingClock()
    if limit == "seconds":
        monkeypatch.setattr(shared_transaction, "MAX_WORK_SECONDS", 0.01)  # Each put must fit into one slice.
        store.clock = lambda: ticks() * shared_transaction.MAX_WORK_SECONDS * 0.3  # A put takes two ticks.
    count = shared_transaction.MAX_COMMANDS // 2 if limit == "commands" else 1
    for key in (b"a", b"b"):
        store.put(key * count, bytes(shared_transaction.MAX_BYTES // 2 if limit == "bytes" else 1))
    assert store.in_file == b""
    store.put(b"c")
    assert (store.in_file, store.visible) == (b"ab", b"abc")


async def test_job_of_several_slices_is_never_visible_in_part(store: Store) -> None:
    store.put(b"a")
    store.clock = TickingClock()
    store.put(b"bcd")
    for _ in range(4):
        assert (store.visible, store.revisions, store.environment.revision) == (b"a", [1], 1)
        store.iterate()
    store.environment.flush()
    assert store.in_file == b"a"
    for _ in range(2):
        store.iterate()
    assert (store.in_file, store.revisions) == (b"abcd", [1, 2, 3, 4])


async def test_failed_commit_takes_nothing_back_and_repeats_nothing(store: Store) -> None:
    environment = store.environment
    with disk_full(environment.path):
        store.put(b"ab", bytes(200_000))
        before = environment.applied, environment.state_hash, environment.page_usage().copy
        store.iterate(0.1)
        assert store.applier.out_of_space
        store.put(b"c")
        for _ in range(2):
            assert (store.visible, store.in_file, store.revisions) == (b"ab", b"", [1, 2])
            assert (environment.applied, environment.state_hash, environment.page_usage().copy) == before
            store.iterate(1)
        with pytest.raises(StateOutOfSpace):
            environment.thread_reader()
    store.iterate(1)
    assert (store.in_file, store.revisions, store.applier.out_of_space) == (b"abc", [1, 2, 3], "")
    store.driver.reopen()
    assert store.driver.environment.state_hash == environment.state_hash


async def test_idle_member_retries_a_failed_commit(store: Store) -> None:
    with disk_full(store.environment.path):
        store.put(b"a", bytes(200_000))
        store.iterate(0.1)
    assert store.applier.out_of_space
    store.iterate(1)
    assert (store.in_file, store.applier.out_of_space) == (b"a", "")


async def test_open_reader_keeps_its_view_and_cannot_write(store: Store) -> None:
    store.put(b"a")
    with store.environment.reader() as trees:
        store.put(b"b")
        assert (store.visible, store.visible, keys_in(trees)) == (b"a", b"a", b"a")
        cursor = trees.txn.cursor()
        with pytest.raises(lmdb.Error):
            trees.txn.put(b"key", b"value")
    with pytest.raises(lmdb.Error):
        cursor.first()
    store.iterate()
    with store.environment.thread_reader() as reader:
        assert keys_in(reader.trees) == b"ab"


async def test_job_that_starts_over_does_not_wait_for_a_copy(store: Store) -> None:
    """py-lmdb's `abort` would wait until the copy has ended."""
    store.put(b"abc", bytes(1 << 20))
    store.put(b"d")
    with store.environment.reader() as trees:  # This variable outlives its block.
        assert keys_in(trees) == b"abcd"
    (output, sink), has_returned, in_time = os.pipe(), threading.Event(), []

    def copy() -> None:
        store.environment._env.copyfd(sink, compact=True)
        os.close(sink)

    def drain() -> None:
        in_time.append(has_returned.wait(10))
        while os.read(output, 1 << 20):
            pass
        os.close(output)

    copying, draining = threading.Thread(target=copy), threading.Thread(target=drain)
    copying.start()
    os.read(output, 1)
    draining.start()
    store.clock = TickingClock()
    store.put(b"ef")
    has_returned.set()
    copying.join()
    draining.join()
    assert (in_time, store.visible) == ([True], b"abcd")


@pytest.mark.parametrize(("readings", "revisions"), [([0, 1], 4), ([0, 1, 2], 1)], ids=["paused", "slow"])
async def test_one_pause_does_not_end_the_slice_of_a_job_that_has_joined(store: Store, readings, revisions) -> None:
    store.put(b"a")
    entry = store.driver.batch(*(encode_put(key, b"") for key in (b"b", b"c", b"d")))
    job, clock = store.environment.begin([entry], share=True), iter(readings)
    with suppress(SliceExceeded):
        assert job.run(0.01, lambda: next(clock, readings[-1]))
        job.commit()
    assert store.environment.revision == revisions
