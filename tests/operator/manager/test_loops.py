"""The loops: woken, never lost, never ended by an error; and the ClusterLease, judged on our own clock."""

import asyncio
import random
from typing import Any

import pytest
import structlog
from structlog.testing import capture_logs
from tests.operator.fake.cluster import NAME, NAMESPACE, FakeKube, OpenSim, Sim
from tests.operator.manager.support import LoopHarness, Passes, Still

from oarlock_operator.k8s.client import KubeError
from oarlock_operator.k8s.cluster_lease import RENEW_SECONDS, ClusterLease
from oarlock_operator.k8s.lease import DURATION_SECONDS
from oarlock_operator.manager.loops import STALE_SECONDS, Loops


class Slow(random.Random):
    """Retries after an hour."""

    def uniform(self, a: float, b: float) -> float:
        return 3600.0


async def test_a_cluster_gets_one_loop_however_often_it_is_seen() -> None:
    harness = LoopHarness(60.0)
    for _ in range(3):
        harness.loops.cluster_seen("ns", "a", "uid-1", (1, {}, None))
    await harness.made[0].passed(1)
    assert len(harness.made) == 1
    assert harness.counts == [1]
    await harness.loops.stop()


async def test_every_log_line_of_a_loop_and_its_tasks_has_the_namespace() -> None:
    async def log_in_task() -> None:
        structlog.get_logger().info("health_drain_started", cluster="db")

    class Logging(Passes):
        async def reconcile(self, *, woken: bool) -> float | None:
            await asyncio.create_task(log_in_task())
            return await super().reconcile(woken=woken)

    made = {namespace: Logging(KubeError(500, "no"), 60.0) for namespace in ("shop", "bank")}
    loops = Loops(lambda namespace, *_: made[namespace], monotonic=lambda: 0.0, rng=Still())
    with capture_logs(processors=[structlog.contextvars.merge_contextvars]) as lines:
        for namespace in made:
            loops.cluster_seen(namespace, "db", f"uid-{namespace}", None)
        for passes in made.values():
            await passes.passed(2)
        await loops.stop()
        structlog.get_logger().info("operator_restarting")
    assert {(line["event"], line.get("namespace")) for line in lines} == {
        *((event, namespace) for event in ("health_drain_started", "reconcile_failed") for namespace in made),
        ("operator_restarting", None),
    }


async def test_only_relevant_changes_wake_a_loop() -> None:
    """Generation, annotations and deletion do; our own status writes, which change none of them, do not."""
    harness = LoopHarness(60.0)
    mark = (1, {}, None)
    harness.loops.cluster_seen("ns", "a", "uid-1", mark)
    passes = harness.made[0]
    await passes.passed(1)
    harness.loops.cluster_seen("ns", "a", "uid-1", mark)
    for _ in range(5):
        await asyncio.sleep(0)
    assert len(passes.woken) == 1
    harness.loops.cluster_seen("ns", "a", "uid-1", (2, {}, None))
    await passes.passed(2)
    harness.loops.child_seen("ns", "a", pod=True)
    await passes.passed(3)
    harness.loops.child_seen("ns", "another", pod=True)
    harness.loops.child_seen("ns", "a", pod=False)  # perhaps what we wrote ourselves: it waits for the next pass
    for _ in range(5):
        await asyncio.sleep(0)
    assert passes.woken == [True, True, True]
    await harness.loops.stop()


async def test_loop_survives_errors_and_rereads_its_objects() -> None:
    harness = LoopHarness(KubeError(500, "no"), RuntimeError("a bug"), TimeoutError(), 60.0)
    harness.loops.cluster_seen("ns", "a", "uid-1", 1)
    await harness.made[0].passed(4)
    assert harness.made[0].woken == [True, True, True, True]
    await harness.loops.stop()


async def test_a_changed_spec_ends_the_wait_after_an_error() -> None:
    """Whoever corrects what Kubernetes refuses must not wait for the next try."""
    harness = LoopHarness(KubeError(422, "no"), 60.0)
    harness.loops._rng = Slow()
    harness.loops.cluster_seen("ns", "a", "uid-1", 1)
    await harness.made[0].passed(1)
    await asyncio.sleep(0)
    harness.loops.cluster_seen("ns", "a", "uid-1", 2)
    await harness.made[0].passed(2)
    await harness.loops.stop()


async def test_loop_stops_when_its_cluster_is_deleted() -> None:
    harness = LoopHarness(60.0)
    harness.loops.cluster_seen("ns", "a", "uid-1", 1)
    await harness.made[0].passed(1)
    harness.loops.cluster_gone("ns", "a", "uid-of-an-earlier-one")
    assert harness.counts == [1]
    harness.loops.cluster_gone("ns", "a", "uid-1")
    for _ in range(5):
        await asyncio.sleep(0)
    assert harness.counts == [1, 0]
    assert harness.made[0].closed
    assert harness.gone == ["a"]


async def test_a_new_object_of_the_same_name_gets_a_new_loop() -> None:
    harness = LoopHarness(60.0)
    harness.loops.cluster_seen("ns", "a", "uid-1", 1)
    await harness.made[0].passed(1)
    harness.loops.cluster_seen("ns", "a", "uid-2", 1)
    await harness.made[1].passed(1)
    assert harness.made[0].closed
    assert not harness.made[1].closed
    assert harness.gone == [], "its metrics are the new one's by now"
    await harness.loops.stop()
    assert harness.made[1].closed


async def test_a_loop_that_finds_its_object_gone_is_forgotten_and_not_stale() -> None:
    harness = LoopHarness(None)
    harness.loops.cluster_seen("ns", "a", "uid-1", 1)
    await harness.made[0].passed(1)
    for _ in range(5):
        await asyncio.sleep(0)
    harness.now = 10 * STALE_SECONDS
    assert harness.counts[-1] == 0
    assert harness.loops.stale() == []


async def test_a_loop_that_does_not_finish_is_stale() -> None:
    """The operator's liveness fails by this."""
    harness = LoopHarness(60.0)
    harness.loops.cluster_seen("ns", "a", "uid-1", 1)
    await harness.made[0].passed(1)
    harness.now = STALE_SECONDS - 1
    assert harness.loops.stale() == []
    harness.now = STALE_SECONDS + 1
    assert harness.loops.stale() == ["ns/a"]
    await harness.loops.stop()


# ---- the Lease


def lease(sim: Sim, identity: str) -> ClusterLease:
    return ClusterLease(FakeKube(sim), NAMESPACE, NAME, "uid", identity, lambda: sim.now)


async def test_lease_is_acquired_renewed_and_released() -> None:
    sim = OpenSim()
    mine = lease(sim, "a")
    assert not mine.held
    assert await mine.ensure()
    version = sim.version
    sim.now += RENEW_SECONDS - 1
    assert await mine.ensure()
    assert sim.version == version, "renewed before it was time"
    sim.now += 2
    assert await mine.ensure()
    assert sim.version > version
    await mine.release()
    assert not mine.held
    assert await lease(sim, "b").ensure()


async def test_foreign_lease_expires_after_it_is_observed_unchanged_for_its_duration() -> None:
    """The times written in it are another machine's clock."""
    sim = OpenSim()
    assert await lease(sim, "a").ensure()
    other = lease(sim, "b")
    sim.now += 1000  # it may be long dead; we have not watched it yet
    assert not await other.ensure()
    sim.now += DURATION_SECONDS - 1
    assert not await other.ensure()
    sim.now += 2
    assert await other.ensure()


async def test_a_lease_that_is_renewed_is_never_taken() -> None:
    sim = OpenSim()
    mine, other = lease(sim, "a"), lease(sim, "b")
    for _ in range(20):
        assert await mine.ensure()
        assert not await other.ensure()
        sim.now += RENEW_SECONDS + 1


async def test_own_lease_expires_when_it_cannot_be_renewed(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = OpenSim()
    mine = lease(sim, "a")
    assert await mine.ensure()

    async def broken(*_: Any) -> None:
        raise KubeError(0, "no answer")

    monkeypatch.setattr(sim, "before", broken)
    sim.now += RENEW_SECONDS + 1
    assert await mine.ensure()
    sim.now += DURATION_SECONDS
    assert not await mine.ensure()
    assert not mine.held
