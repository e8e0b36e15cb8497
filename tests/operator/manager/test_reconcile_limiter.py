"""Concurrent reconciles are bounded, and no cluster starves another. These tests run in virtual time."""

import asyncio
import random
from collections import defaultdict
from contextlib import nullcontext
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from tests.operator.controller.support import AuthSim
from tests.operator.fake.cluster import OpenSim
from tests.operator.fake.running_operator import RunningOperator
from tests.support.virtual_time import run_in_virtual_time

from oarlock_operator.controller import reconcile_limiter
from oarlock_operator.controller.reconcile_limiter import NEW_SLOTS, RUNNING_SLOTS, ReconcileLimiter
from oarlock_operator.manager.loops import STALE_SECONDS, Loops


@dataclass
class SlowReconciler:
    starts: list[float]
    seconds: float
    members_hang: bool = False

    async def reconcile(self, *, woken: bool) -> float:
        self.starts.append(asyncio.get_running_loop().time())
        with reconcile_limiter.waiting_for_members() if self.members_hang else nullcontext():
            await asyncio.sleep(self.seconds)
        return 5.0

    async def close(self) -> None:
        return


class Fleet:
    """Records when the reconciles of each group of clusters start."""

    def __init__(self) -> None:
        self.now = 0.0
        self.starts: dict[str, list[float]] = defaultdict(list)
        self._groups: dict[str, SlowReconciler] = {}
        self.loops = Loops(lambda group, *_: self._groups[group], monotonic=lambda: self.now, rng=random.Random(0))

    def add(self, group: str, count: int, seconds: float, *, is_new: bool = False, members_hang: bool = False) -> None:
        self._groups[group] = SlowReconciler(self.starts[group], seconds, members_hang)
        for name in map(str, range(count)):
            self.loops.cluster_seen(group, name, name, None, is_new=is_new)


@pytest.mark.parametrize(("is_new", "slots"), [(True, NEW_SLOTS), (False, RUNNING_SLOTS)])
def test_burst_is_bounded_and_does_not_delay_the_other_group(is_new: bool, slots: int) -> None:
    fleet = Fleet()

    async def test() -> None:
        fleet.add("burst", 50, 0.5, is_new=is_new)
        fleet.add("other", 1, 0.5, is_new=not is_new)
        await asyncio.sleep(0.75)
        assert fleet.starts == {"burst": [0] * slots + [0.5] * slots, "other": [0]}

    run_in_virtual_time(fleet, test())


@pytest.mark.parametrize(("count", "members_hang"), [(200, True), (20, False)], ids=["members", "other requests"])
def test_clusters_that_hang_do_not_starve_a_healthy_one(count: int, members_hang: bool) -> None:
    fleet = Fleet()

    async def test() -> None:
        fleet.add("hanging", count, 10, members_hang=members_hang)
        fleet.add("healthy", 1, 0)
        await asyncio.sleep(3)
        assert fleet.starts["healthy"]

    run_in_virtual_time(fleet, test())


def test_long_queue_is_served_in_order_and_does_not_fail_the_liveness_probe() -> None:
    fleet = Fleet()

    async def test() -> None:
        fleet.add("first", 100, 4, is_new=True)
        fleet.add("last", 1, 4, is_new=True)
        await asyncio.sleep(STALE_SECONDS + 10)
        assert (fleet.loops.stale(), fleet.starts["last"]) == ([], [])
        await asyncio.sleep(20)
        assert fleet.starts["last"] == [100 * 4 / NEW_SLOTS]

    run_in_virtual_time(fleet, test())


def test_expired_slots_and_deleted_clusters_leave_the_limit_unchanged() -> None:
    fleet = Fleet()

    async def test() -> None:
        fleet.add("deleted", 10, 7, is_new=True)
        await asyncio.sleep(8)
        await fleet.loops.stop()
        fleet.add("later", 10, 2, is_new=True)
        await asyncio.sleep(1)
        assert len(fleet.starts["later"]) == NEW_SLOTS

    run_in_virtual_time(fleet, test())


def test_reconciler_gives_up_its_slot_while_a_member_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reconcile_limiter, "RUNNING_SLOTS", 1)
    sim, clock, limiter = OpenSim(1), SimpleNamespace(now=0.0), ReconcileLimiter()

    async def test() -> None:
        reconciler = await sim.run(10)
        sim.before = lambda verb, kind, name: asyncio.sleep(3 if kind == "Member" else 0)

        async def reconcile() -> None:
            async with limiter.slot(is_new=False):
                await reconciler.reconcile(woken=True)

        task = asyncio.create_task(reconcile())
        await asyncio.sleep(0)
        async with limiter.slot(is_new=False):
            assert clock.now == reconcile_limiter.MEMBER_SECONDS
        await task

    run_in_virtual_time(clock, test())


def test_lease_and_health_drain_are_renewed_while_a_cluster_waits_for_a_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = AuthSim(3)

    async def test() -> None:
        operator = RunningOperator(sim)
        await operator.run(20)
        sim.cut_off.add("demo-2")
        await operator.expect_within(40, lambda: sim.drain_owners("demo-2"))
        monkeypatch.setattr(ReconcileLimiter, "slot", lambda *_, is_new: asyncio.Semaphore(0))
        requests = await operator.run(40)
        assert requests["replace", "Lease"] >= 3
        assert sim.drain_owners("demo-2") == ["health"]

    run_in_virtual_time(sim, test())
