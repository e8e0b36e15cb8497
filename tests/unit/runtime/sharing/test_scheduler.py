"""Rule 53: long work shares one time budget, in fair order."""

import asyncio
import itertools
from collections import Counter

import pytest

from oarlock.runtime.metrics import Counters
from oarlock.runtime.sharing.fair_queue import FairQueue
from oarlock.runtime.sharing.scheduler import APPLYING, FEW_ITEMS, MAX_BUDGET_SECONDS, REQUESTS, STEP_SECONDS, Scheduler


class Work:
    """Runs endless work on a clock that only the work advances."""

    def __init__(self) -> None:
        self.now, self.used, self.is_running = 0.0, Counter(), True
        self.scheduler = Scheduler(asyncio.get_running_loop(), lambda: self.now, Counters())

    def repeat(self, flow, label, seconds=STEP_SECONDS) -> None:
        def step():
            self.now += seconds
            self.used[label] += seconds
            if self.is_running:
                self.scheduler.submit(flow, step)

        self.scheduler.submit(flow, step)

    async def iterations(self, count, short_seconds=0.0) -> list[float]:
        durations = []
        for _ in range(count):
            self.now = before = self.now + short_seconds
            await asyncio.sleep(0)
            durations.append(self.now - before)
        return durations


@pytest.fixture
async def work():
    work = Work()
    yield work
    work.is_running = False


async def test_time_is_shared_by_kind_then_caller_then_connection(work):
    work.repeat(APPLYING, "applying", 10 * STEP_SECONDS)
    for connection in range(20):
        work.repeat((REQUESTS, "noisy", connection), "noisy")
        work.repeat((REQUESTS, "other", 0), "many streams", STEP_SECONDS / 3)
    work.repeat((REQUESTS, "other", 1), "one stream")
    await work.iterations(2000)
    shares = {label: seconds / work.now for label, seconds in work.used.items()}
    expected = {"applying": 1 / 2, "noisy": 1 / 4, "many streams": 1 / 8, "one stream": 1 / 8}
    assert shares == pytest.approx(expected, rel=0.05)


async def test_the_steps_of_all_flows_share_one_budget_that_short_work_cannot_starve(work):
    for caller in range(100):
        work.repeat((REQUESTS, caller, 0), caller, STEP_SECONDS / 4)
    assert max(await work.iterations(50)) < 1.3 * STEP_SECONDS
    assert await work.iterations(50, short_seconds=1.0) == pytest.approx([MAX_BUDGET_SECONDS] * 50, rel=0.1)


async def test_a_task_runs_within_its_step_and_can_be_canceled(work):
    steps = []

    async def task(name):
        await work.scheduler.turn(APPLYING)
        steps.append((name, work.scheduler.has_time()))
        await asyncio.sleep(0)
        steps.append((name, work.scheduler.has_time()))

    canceled, kept = asyncio.create_task(task("canceled")), asyncio.create_task(task("kept"))
    await asyncio.sleep(0)
    canceled.cancel()
    await kept
    assert canceled.cancelled()
    assert steps == [("kept", True), ("kept", False)]


async def test_many_items_are_handled_in_steps_even_after_a_failure(work):
    handled, failures = [], []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context["exception"]))

    def handle(item):
        work.now += STEP_SECONDS / 4
        handled.append(item)
        return 1 / item

    work.scheduler.for_each(APPLYING, range(2 * FEW_ITEMS), handle)
    assert max(await work.iterations(FEW_ITEMS)) < 3 * STEP_SECONDS
    assert (handled, len(failures), work.scheduler.is_busy) == (list(range(2 * FEW_ITEMS)), 1, False)


def test_a_light_flow_does_not_wait_for_a_round_of_heavy_flows():
    queue, waits = FairQueue(), []
    for connection in range(50):
        queue.push((connection,), 100)
    for number in range(1000):
        if number > 100 and number % 7 == 0:
            queue.push(("light",), 1)
        flow, cost = queue.pop()
        if flow == ("light",):
            waits.append(number % 7)
        else:
            queue.push(flow, cost)
        queue.charge(flow, cost)
    assert len(waits) > 100
    assert set(waits) == {0}


def test_endless_new_flows_neither_starve_an_old_flow_nor_accumulate():
    queue, numbers, served = FairQueue(), itertools.count(), Counter()
    queue.push(("old",), "old")
    queue.push((next(numbers),), "new")
    for _ in range(3000):
        flow, label = queue.pop()
        served[label] += 1
        queue.push(flow if label == "old" else (next(numbers),), label)
        queue.charge(flow, 1)
    assert min(served["old"], served["new"]) > 600
    assert len(queue._root.children) < 20
