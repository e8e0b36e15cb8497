"""Committed entries on their way to the machine (rules 5, 18, 24, 34), on a loop that only does what it is told."""

import asyncio
import errno
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from oarlock.machine.errors import StateOutOfSpace, UnknownEntry
from oarlock.machine.interface import UNCONSTRAINED
from oarlock.raft.configurations import NOTHING_PLACED
from oarlock.raft.types import Entry, SnapshotMeta
from oarlock.runtime.metrics import Counters
from oarlock.runtime.replica.state_hash_comparison import CHECKPOINT_ENTRIES
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.state import applier
from oarlock.runtime.state.applier import Applier


def entry(index: int, size: int = 1) -> Entry:
    return Entry(index, 1, 0, 0, bytes(size))


def meta(index: int) -> SnapshotMeta:
    return SnapshotMeta(index, 1, 0, NOTHING_PLACED, 0, 1, "d")


class Handle:
    def __init__(self, function: Callable[[], None]) -> None:
        self.function: Callable[[], None] | None = function

    def cancel(self) -> None:
        self.function = None


class Loop:
    """`turn()` runs what was due before it; `later()` what was put off."""

    def __init__(self) -> None:
        self.soon: list[Handle] = []
        self.waiting: list[Handle] = []

    def call_soon(self, function: Callable[[], None]) -> Handle:
        self.soon.append(Handle(function))
        return self.soon[-1]

    def call_later(self, _: float, function: Callable[[], None]) -> Handle:
        self.waiting.append(Handle(function))
        return self.waiting[-1]

    def create_task(self, work: Any) -> asyncio.Task[None]:
        return asyncio.get_running_loop().create_task(work)

    def turn(self) -> int:
        return self._run("soon")

    def later(self) -> int:
        return self._run("waiting")

    def _run(self, which: str) -> int:
        due = [h.function for h in getattr(self, which) if h.function is not None]
        setattr(self, which, [])
        for function in due:
            function()
        return len(due)


class Job:
    changes = 0

    def __init__(self, environment: Fake, entries: Sequence[Entry]) -> None:
        self.environment, self.entries = environment, entries
        self.slices = environment.slices
        self.known = next((n for n, e in enumerate(entries) if e.kind > 3), len(entries))

    def run(self, budget: float, clock: Callable[[], float]) -> bool:
        self.environment.ran += 1
        self.environment.budgets.append(budget)
        if self.environment.full:
            raise StateOutOfSpace("full")
        if self.known == 0:
            raise UnknownEntry(self.entries[0], "a kind from the future")
        self.slices -= 1
        return self.slices <= 0

    def commit(self) -> list[list[Any]]:
        self.environment.job = None
        self.environment.index = self.entries[self.known - 1].index
        return [[] for _ in self.entries[: self.known]]

    def abort(self) -> None:
        self.environment.job = None


class Fake:
    """An environment that remembers its jobs."""

    def __init__(self, index: int = 0) -> None:
        self.index = index
        self.jobs: list[list[int]] = []
        self.job: Job | None = None
        self.slices = 1
        self.full = self.closed = False
        self.ran = 0
        self.pending = SimpleNamespace(entries=[], readers=0, must_commit=False)
        self.budgets: list[float] = []

    @property
    def applied(self) -> Fake:
        return self

    def flush(self) -> None:
        assert self.job is None

    def begin(self, entries: Sequence[Entry], *, share: bool) -> Job:
        assert not self.closed
        assert entries[0].index == self.index + 1, f"{entries[0].index} after {self.index}"
        self.jobs.append([e.index for e in entries])
        self.job = Job(self, entries)
        return self.job

    def maintain(self, *_: object) -> bool:
        return True

    def close(self) -> None:
        self.closed = True


class Bench:
    def __init__(self) -> None:
        self.loop = Loop()
        self.environment = Fake()
        self.next = Fake()
        self.applied: list[int] = []
        self.swapped: list[int] = []
        self.failures: list[BaseException] = []
        self.swap_refused: Exception | None = None
        self.gate: asyncio.Event | None = None
        self.scheduler = Scheduler(self.loop, lambda: 0.01 * self.environment.ran, Counters())
        self.applier = Applier(
            self.environment,  # type: ignore[arg-type]
            self.loop,  # type: ignore[arg-type]
            self.scheduler,
            on_applied=lambda entries, results, seconds: self.applied.extend(e.index for e in entries),
            swap=self.swap,
            on_failure=self.failures.append,
            on_damage=self.failures.append,
            may_share=lambda: False,
            is_held=lambda: False,
            is_disk_busy=lambda: False,
        )

    async def swap(self, m: SnapshotMeta) -> None:
        if self.swap_refused is not None:
            raise self.swap_refused
        async with self.applier.paused():
            self.next.index = m.index
            self.applier.switch(self.next)  # type: ignore[arg-type]
            self.swapped.append(m.index)
        if self.gate is not None:
            await self.gate.wait()

    async def drain(self) -> None:
        for _ in range(20):
            await asyncio.sleep(0)
            self.loop.turn()


def test_applier_runs_one_slice_per_loop_iteration() -> None:
    """Rule 24: the driver calls `run` each turn; each call used to start a chain of its own, and the loop then gave
    many slices' time to the machine between two heartbeats."""
    bench = Bench()
    bench.environment.slices = 100
    bench.applier.add([entry(1)])
    bench.applier.run()
    for _ in range(20):
        before = bench.environment.ran
        bench.applier.run()
        assert bench.environment.ran == before
        assert bench.loop.turn() == 1
        assert bench.environment.ran <= before + 1
    assert bench.environment.ran > 3


@pytest.mark.parametrize("at_once", [1, 3, 8])
def test_entries_are_batched_up_to_a_size_limit_and_applied_in_order(at_once: int) -> None:
    """Rule 27. A backlog that comes at once, as after a restart, is divided likewise."""
    bench = Bench()
    third = applier.JOB_BYTES // 3
    for first in range(1, 9, at_once):
        bench.applier.add([entry(index, third) for index in range(first, min(9, first + at_once))])
    bench.applier.run()
    while bench.loop.turn():
        pass
    assert bench.environment.jobs == [[1, 2, 3, 4], [5, 6, 7, 8]]
    assert bench.applied == list(range(1, 9))
    assert bench.applier.idle


def test_a_job_ends_at_every_checkpoint() -> None:
    """Rule 26: wherever jobs begin, all members have had the states of the same indices."""
    bench = Bench()
    for index in range(1, 700):
        bench.applier.add([entry(index)])
    bench.applier.run()
    while bench.loop.turn():
        pass
    ends = {job[-1] for job in bench.environment.jobs}
    assert {CHECKPOINT_ENTRIES, 2 * CHECKPOINT_ENTRIES} <= ends
    assert bench.applied == list(range(1, 700))


def test_full_disk_schedules_a_single_retry_and_loses_no_entries() -> None:
    """Rule 5, D13: nothing is lost or applied twice; and however many turns pass, one retry is due at a time."""
    bench = Bench()
    bench.environment.full = True
    bench.applier.add([entry(1), entry(2)])
    for index in range(3, 10):
        bench.applier.run()
        bench.applier.add([entry(index)])
    assert bench.applier.out_of_space
    assert bench.environment.ran == 1
    assert bench.loop.turn() == 0
    assert bench.loop.later() == 1
    assert len(bench.loop.waiting) == 1
    bench.environment.full = False
    bench.loop.later()
    while bench.loop.turn():
        pass
    assert bench.applied == list(range(1, 10))
    assert not bench.applier.out_of_space
    assert not bench.failures


def test_apply_stops_before_an_unknown_entry() -> None:
    """Rule 34: everything earlier is applied and reported; nothing after."""
    bench = Bench()
    bench.applier.add([entry(1), entry(2), Entry(3, 1, 99, 0, b""), entry(4)])
    bench.applier.run()
    while bench.loop.turn():
        pass
    assert bench.applied == [1, 2]
    assert [type(f) for f in bench.failures] == [UnknownEntry]
    bench.applier.add([entry(5)])
    bench.applier.run()
    assert bench.loop.turn() == 0


async def test_state_swap_is_applied_in_log_order() -> None:
    """Rule 18: what is committed after the snapshot waits for the swap, and the swap for its marker. A new leader may
    commit the next entries before this member's disk has answered."""
    bench = Bench()
    bench.applier.add([entry(1)])
    bench.applier.add_swap(meta(10))
    bench.applier.add([entry(11)])
    bench.applier.run()
    await bench.drain()
    assert (bench.applied, bench.swapped) == ([1], [])
    assert bench.loop.turn() == 0  # and it does not spin meanwhile
    assert not bench.applier.idle
    bench.applier.marker_durable()
    bench.applier.run()
    await bench.drain()
    assert (bench.applied, bench.swapped) == ([1, 11], [10])
    assert bench.applier.environment is bench.next  # type: ignore[comparison-overlap]
    assert not bench.failures


async def test_nothing_is_applied_until_the_swap_has_deleted_the_previous_file() -> None:
    bench = Bench()
    bench.gate = asyncio.Event()
    bench.applier.add_swap(meta(10))
    bench.applier.add([entry(11)])
    bench.applier.marker_durable()
    bench.applier.run()
    await bench.drain()
    assert bench.swapped == [10]
    assert bench.applied == []  # nothing else until the files are gone: the next swap needs their names
    bench.gate.set()
    await bench.drain()
    assert bench.applied == [11]


@pytest.mark.parametrize("rejection", [StateOutOfSpace("full"), OSError(errno.EMFILE, "too many open files")], ids=repr)
async def test_state_swap_is_retried_until_space_and_descriptors_are_available(
    monkeypatch: pytest.MonkeyPatch, rejection: Exception
) -> None:
    """Rule 5: no room for the copy of an installed snapshot, or no file to open it, ends nothing."""
    monkeypatch.setattr(applier, "NO_SPACE_SECONDS", 0.0)
    bench = Bench()
    bench.swap_refused = rejection
    bench.applier.add_swap(meta(10))
    bench.applier.marker_durable()
    bench.applier.run()
    await bench.drain()
    assert bench.applier.out_of_space == str(rejection)
    assert not bench.failures
    bench.swap_refused = None
    await bench.drain()
    assert bench.swapped == [10]
    assert not bench.applier.out_of_space


async def test_stop_during_a_state_swap_is_not_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applier, "NO_SPACE_SECONDS", 0.0)
    bench = Bench()
    bench.swap_refused = StateOutOfSpace("full")
    bench.applier.add_swap(meta(10))
    bench.applier.marker_durable()
    bench.applier.run()
    await asyncio.sleep(0)
    await bench.applier.close()
    assert not bench.failures
    assert not bench.environment.closed


async def test_close_aborts_a_running_job() -> None:
    bench = Bench()
    bench.environment.slices = 5
    bench.applier.add([entry(1)])
    bench.applier.run()
    await bench.applier.close()
    assert bench.environment.job is None
    bench.loop.turn()
    assert (bench.environment.ran, bench.loop.turn()) == (1, 0)
    assert bench.applied == []


def test_follower_defers_and_batches_apply_until_a_request_waits() -> None:
    """Rule 27: what nobody here waits for is put off and joined; a reader brings it forward."""
    bench = Bench()
    for index in (1, 2):
        bench.applier.add([entry(index)])
        bench.applier.run_later(watched=False)
    assert (bench.applied, bench.loop.turn()) == ([], 0)
    assert bench.loop.later() == 1
    assert bench.environment.jobs == [[1, 2]]
    bench.applier.add([entry(3)])
    bench.applier.run_later(watched=False)
    bench.applier.run()
    assert bench.applied == [1, 2, 3]
    assert bench.loop.later() == 0, "brought forward, not done twice"


def test_deferred_entries_use_shorter_slices_until_a_request_waits() -> None:
    """Between them the follower acknowledges."""
    bench = Bench()
    bench.applier.add([entry(1)])
    bench.applier.run_later(watched=False)
    bench.loop.later()
    bench.applier.add([entry(2)])
    bench.applier.run()
    delayed, awaited = bench.environment.budgets
    assert delayed < awaited


def test_only_a_small_entry_is_applied_ahead_of_other_long_work() -> None:
    bench = Bench()
    bench.scheduler.occupy()
    for index, size in ((1, 1), (2, applier.SMALL_BYTES + 1)):
        bench.applier.add([entry(index, size)])
        bench.applier.run()
    assert bench.applied == [1]
    while bench.loop.turn():
        pass
    assert bench.applied == [1, 2]


def test_out_of_space_retry_is_not_run_early() -> None:
    bench = Bench()
    bench.environment.full = True
    bench.applier.add([entry(1)])
    bench.applier.run()
    tried = bench.environment.ran
    bench.applier.run_later(watched=False)
    bench.applier.run()
    assert bench.environment.ran == tried


def test_maintenance_runs_while_a_follower_delays_its_entries() -> None:
    """Under a steady load, a follower always has delayed entries. It must still delete its compacted history."""
    bench = Bench()
    bench.applier.add([entry(1)])
    assert not bench.applier.maintain(UNCONSTRAINED)
    bench.applier.run_later(watched=False)
    assert bench.applier.maintain(UNCONSTRAINED)
    bench.environment.slices = 2
    bench.loop.later()
    assert not bench.applier.maintain(UNCONSTRAINED)
