"""Safety rule 58 (impaired members): an isolated member leaves the Service only while the others can serve."""

import asyncio

import pytest
import structlog
from structlog.testing import capture_logs
from tests.operator.builders import NOW, configuration, member_status, world
from tests.operator.controller.support import AuthSim, running
from tests.operator.fake.running_operator import RunningOperator
from tests.support.virtual_time import run_in_virtual_time

from oarlock.wire.admin_models import State
from oarlock_operator import names
from oarlock_operator.admin_client import MemberError
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.planner.health_drain import plan_health_drains


@pytest.fixture(autouse=True)
def enabled_logs():
    structlog.reset_defaults()  # The fuzzer disables the log for the rest of its process.


def drain_events(logs):
    return [line["event"] for line in logs if line["event"].startswith("health_drain")]


def pause(sim):
    sim.annotate(names.PAUSED_ANNOTATION, "true")


def stop_majority(sim):
    sim.down |= {"demo-0", "demo-1"}


@pytest.mark.parametrize("end", [pause, stop_majority])
@pytest.mark.parametrize("other_work", ["none", "hangs", "fails"])
def test_drain_starts_lasts_and_expires_in_time(other_work, end):
    sim = AuthSim(3)

    async def before(verb, kind, name):
        if (verb, kind) == ("apply", "Service"):
            await asyncio.sleep(50 if other_work == "hangs" else 0)
            raise KubeError(403, "denied by a policy")

    async def test():
        operator = RunningOperator(sim)
        await operator.run(20)
        if other_work != "none":
            sim.before = before
            sim.edit(service={"type": "LoadBalancer"})
            await operator.run(35)
        sim.cut_off.add("demo-2")
        sim.isolated_at["demo-2"] = sim.now
        await operator.expect_within(12, lambda: not sim.is_ready("demo-2"))
        for _ in range(70):
            await operator.run(1)
            assert not sim.is_ready("demo-2")
        end(sim)
        await operator.expect_within(16, lambda: sim.is_ready("demo-2"))

    with capture_logs() as logs:
        run_in_virtual_time(sim, test())
    assert drain_events(logs) == ["health_drain_started"]


@pytest.mark.parametrize("impaired", [{}, {"demo-2": "disk_hung"}, {"demo-1": "disk_slow"}])
async def test_drain_outlasts_an_election_and_ends_with_the_isolation(impaired):
    sim, operator = await running(3)
    sim.impaired = impaired
    for cut_off, seconds in (({"demo-2"}, 10), ({"demo-1", "demo-2"}, 3), ({"demo-2"}, 20)):
        sim.cut_off = cut_off
        await sim.run(seconds, operator)
        assert sim.drain_owners("demo-2") == ["health"]
    sim.cut_off, sim.impaired = set(), {}
    await sim.run(1, operator)
    assert sim.is_ready("demo-2")


@pytest.mark.parametrize(
    "obstacle",
    [
        pause,
        stop_majority,
        pytest.param(lambda sim: sim.cut_off.update({"demo-0", "demo-1"}), id="all are isolated"),
        pytest.param(lambda sim: sim.impaired.update({"demo-1": "disk_hung"}), id="the others cannot commit"),
    ],
)
async def test_isolated_member_stays_ready(obstacle):
    sim, operator = await running(3)
    sim.cut_off.add("demo-2")
    obstacle(sim)
    await sim.run(20, operator)
    assert not sim.calls
    assert sim.is_ready("demo-2")


@pytest.mark.parametrize(
    ("contact_age", "pods", "is_drained"),
    [
        pytest.param(9.0, {}, True, id="isolated"),
        pytest.param(4.0, {}, False, id="election"),
        pytest.param(None, {2: {"ready_since": NOW - 5}}, False, id="starting"),
        pytest.param(None, {2: {"ready_since": NOW - 13}}, True, id="started isolated"),
        pytest.param(9.0, {0: {"ready": False}, 1: {"ready": False}}, False, id="last Ready Pod"),
    ],
)
def test_drain_needs_a_lasting_isolation_and_another_ready_pod(contact_age, pods, is_drained):
    status = member_status(
        2, configuration(range(3)), None, state=State.ISOLATED, leader_contact_age_seconds=contact_age, drain_owners=[]
    )
    observed = world(statuses={2: status}, pods=pods)
    assert bool(plan_health_drains(observed, diagnose(observed))) == is_drained


@pytest.mark.parametrize("fails", [False, True])
async def test_drain_does_not_starve_other_work(fails):
    async def before(verb, kind, name):
        if fails and verb == "drain":
            raise MemberError("connection reset")

    sim, operator = await running(5)
    sim.before = before
    sim.cut_off.add("demo-4")
    with capture_logs() as logs:
        await sim.run(10, operator)
        lost = sim.disk_of("demo-1").node_id
        sim.empty_disk(1)
        await sim.run(10, operator)
    assert lost in sim.group().tombstones
    assert drain_events(logs) == ["health_drain_failed" if fails else "health_drain_started"]


async def test_drain_that_expires_without_an_operator_permits_no_eviction():
    sim, operator = await running(3)
    sim.now += 100
    sim.cut_off.add("demo-2")
    await sim.run(15, operator)
    assert not sim.is_ready("demo-2")
    sim.now += 15
    sim.settle()
    assert sim.is_ready("demo-2")
    with pytest.raises(KubeError, match="disruption budget"):
        sim.evict("demo-1")
