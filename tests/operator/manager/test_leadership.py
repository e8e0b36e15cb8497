"""Tests the Leases of safety rule 44 (one operator per cluster) in virtual time."""

import asyncio

import pytest
from tests.operator.controller.support import AuthSim, progressing, running
from tests.operator.fake.cluster import NAME, NAMESPACE, FakeKube, OpenSim, Sim
from tests.operator.fake.running_operator import RunningOperator
from tests.support.virtual_time import run_in_virtual_time

from oarlock_operator import names
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.k8s.cluster_lease import RENEW_SECONDS, ClusterLease
from oarlock_operator.k8s.lease import DURATION_SECONDS, Lease
from oarlock_operator.manager.election import POLL_SECONDS, Election
from oarlock_operator.settings import MustRestart
from oarlock_operator.status.stall_detection import STUCK_SECONDS


def cluster_lease(sim: Sim, identity: str, leadership: Lease | None = None) -> ClusterLease:
    return ClusterLease(FakeKube(sim), NAMESPACE, NAME, "uid", identity, lambda: sim.now, leadership=leadership)


def election(sim: Sim, identity: str) -> Election:
    return Election(Lease(FakeKube(sim), {"name": "leader", "namespace": NAMESPACE}, identity, lambda: sim.now))


def test_holder_keeps_the_lease_between_slow_retries() -> None:
    sim = AuthSim(1)
    sim.refuses["list", "Pod", ""] = 500

    async def test() -> None:
        operator, other = RunningOperator(sim), cluster_lease(sim, "other")
        for _ in range(200):
            await operator.run(1)
            assert not await other.ensure()

    run_in_virtual_time(sim, test())


def test_new_leader_takes_the_clusters_as_soon_as_the_old_leader_has_stopped() -> None:
    sim = OpenSim()

    async def test() -> None:
        first, second = election(sim, "a"), election(sim, "b")
        old, new = cluster_lease(sim, "a", first.lease), cluster_lease(sim, "b", second.lease)
        await first.wait_until_leader()
        renewals, standby = asyncio.create_task(first.stay_leader()), asyncio.create_task(second.wait_until_leader())
        await asyncio.sleep(100)
        assert not await new.ensure()
        renewals.cancel()
        await asyncio.sleep(9)
        assert await old.ensure()
        await asyncio.wait_for(standby, DURATION_SECONDS + 2 * POLL_SECONDS - 9)
        assert not old.held
        assert await new.ensure()
        assert not await old.ensure()

    run_in_virtual_time(sim, test())


async def test_leader_does_not_take_the_cluster_of_another_installation() -> None:
    sim = OpenSim()
    assert await cluster_lease(sim, "other").ensure()
    leader = election(sim, "a")
    await leader.wait_until_leader()
    assert not await cluster_lease(sim, "a", leader.lease).ensure()


@pytest.mark.parametrize("response_seconds", [0, 60])
def test_leader_that_cannot_renew_restarts_when_its_lease_expires(response_seconds: int) -> None:
    sim = OpenSim()

    async def fail(verb: str, kind: str, name: str) -> None:
        await asyncio.sleep(response_seconds)
        raise KubeError(0, "timed out")

    async def test() -> None:
        leader, started_at = election(sim, "a"), sim.now
        await leader.wait_until_leader()
        sim.before = fail
        with pytest.raises(MustRestart):
            await leader.stay_leader()
        assert sim.now - started_at == DURATION_SECONDS

    run_in_virtual_time(sim, test())


async def test_lost_response_to_a_renewal_is_not_a_new_acquisition_but_a_deleted_lease_is() -> None:
    sim = OpenSim()
    lease = cluster_lease(sim, "a")
    for sim.lose_kube_response in (False, True, False):
        assert await lease.ensure()
        sim.now += RENEW_SECONDS
    assert lease.acquisitions == 1
    del sim.objects["Lease", names.lease(NAME)]
    assert await lease.ensure()
    assert lease.acquisitions == 2


async def test_timers_start_again_after_another_operator_has_acted() -> None:
    sim, first = await running(1)
    sim.down |= {"demo-1", "demo-2"}
    sim.scale(3)
    await sim.run(8, first)
    second = await sim.run(20, sim.reconciler("operator-2"))
    await second.close()
    sim.now += STUCK_SECONDS
    await first.reconcile(woken=False)
    assert progressing(sim) == ("True", "WaitingForPods")


async def test_status_is_not_written_after_the_lease_has_expired() -> None:
    sim, operator = await running(3)
    sim.down.add("demo-2")

    async def pause(verb: str, kind: str, name: str) -> None:
        sim.now += DURATION_SECONDS if kind == "Member" else 0

    sim.before = pause
    with pytest.raises(KubeError, match="lost the cluster's Lease"):
        await operator.reconcile(woken=True)
    assert sim.writes == []
