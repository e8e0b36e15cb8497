"""Checks the reports and the operator's restraint while only the followers can reach the leader."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.operator import builders
from tests.operator.controller.support import condition_text, disruptions, status
from tests.operator.fake.cluster import NAME, Sim
from tests.operator.kubectl.support import HEALTHY, THREE, drawn, observe, pod
from tests.operator.lasting_faults import FAULTS, fall_sick, heal, healthy_cluster

from oarlock.cli.output import CommandError
from oarlock_kubectl import app
from oarlock_kubectl.doctor.report import examine
from oarlock_operator import names
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.plan import plan
from oarlock_operator.status.cluster_status import is_serving
from oarlock_operator.status.conditions import report_available

LEADER = "demo-0"


def hide_leader(sim: Sim, _: str) -> None:
    assert names.member_name(sim.group().leader) == LEADER
    sim.hidden.add(LEADER)


@pytest.mark.parametrize("second", [None, "silent", "unheard", "hung disk"])
async def test_conditions_report_what_the_followers_know(second) -> None:
    sim = await healthy_cluster(3)
    if second:
        FAULTS[second](sim, "demo-1")
    reconcile = await fall_sick(sim, hide_leader)
    assert condition_text(sim, "Available").startswith("Unknown LeaderUnreachable")
    assert condition_text(sim, "Degraded").startswith("True LeaderUnreachable")
    for text in (condition_text(sim, kind) for kind in ("Available", "Degraded", "Progressing")):
        assert f"heartbeats from the leader {sim.group().leader} in term {sim.group().term}" in text
        assert "port 2380" in text
        assert "no leader" not in text
    cluster = replace(builders.world().cluster, status=status(sim))
    assert is_serving(status(sim), cluster) is None, "OarlockNoLeader would fire"
    heal(sim)
    await reconcile()
    assert condition_text(sim, "Available").startswith("True QuorumHealthy")


async def test_crashed_leader_that_the_followers_still_name_is_no_leader() -> None:
    sim = await healthy_cluster(3)
    operator = await sim.run(1)
    sim.down.add(LEADER)
    await operator.reconcile(woken=True)  # The cluster has not settled, so there has been no election.
    assert condition_text(sim, "Available").startswith("False QuorumUncertain")


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"statuses": {0: None}, "gone": [0]}, "it runs without a Pod"),
        (
            {"statuses": {0: builders.member_status(0, None, None, node_id=builders.node_id(0, 2))}},
            "a different member now runs in Pod demo-0",
        ),
    ],
)
def test_leader_of_a_force_deleted_pod_is_named(changes, why) -> None:
    world = builders.world(**changes)
    available = report_available(world, diagnose(world), plan(world, diagnose(world)))
    assert (available.status, available.reason) == (None, "LeaderUnreachable")
    assert why in available.message


async def test_no_pod_is_repaired_until_the_leader_is_reachable() -> None:
    sim = await healthy_cluster(5)
    FAULTS["isolated"](sim, "demo-3")
    reconcile = await fall_sick(sim, hide_leader)
    sim.edit(image="a:2")
    sim.writes.clear()
    for _ in range(10):
        await reconcile()
    assert (disruptions(sim), status(sim).operation) == ([], None)
    sim.hidden.clear()
    for _ in range(10):
        await reconcile()
    assert disruptions(sim)


async def test_recovery_is_not_needed_although_the_leader_is_declared_lost() -> None:
    sim = await healthy_cluster(3)
    FAULTS["silent"](sim, "demo-1")
    reconcile = await fall_sick(sim, hide_leader)
    sim.annotate(names.REPLACE_ANNOTATION, ",".join(sim.disk_of(name).node_id for name in (LEADER, "demo-1")))
    sim.annotate(names.RECOVER_ANNOTATION, sim.objects[names.KIND, NAME]["metadata"]["uid"])
    for _ in range(5):
        await reconcile()
    assert status(sim).recovery.outcome == "NotNeeded"
    assert not [call for call in sim.calls if "freeze" in call]


async def test_doctor_suggests_a_transfer_only_if_it_reaches_the_leader() -> None:
    sim = await healthy_cluster(3)
    await fall_sick(sim, hide_leader)
    seen = observe(sim)
    (finding,) = (one for one in examine(seen) if one.code == "LeaderUnreachable")
    assert finding.commands[-1].startswith("kubectl raft transfer demo-")
    blind = replace(seen, statuses={name: one for name, one in seen.statuses.items() if name != LEADER})
    (finding,) = (one for one in examine(blind) if one.code in ("LeaderUnreachable", "QuorumUncertain"))
    assert (finding.code, sim.group().leader in finding.why) == ("LeaderUnreachable", True)
    assert not any("transfer" in command for command in finding.commands)
    assert f"{LEADER} is the leader in term {sim.group().term}, but only its followers can reach it" in drawn(blind)


def transfer(monkeypatch: pytest.MonkeyPatch, seen) -> list[str]:
    """Returns the Pods in which `kubectl raft transfer demo-2` runs its command."""
    pods = []

    def member(name, *arguments, **options):
        pods.append(name)
        return {"leader": builders.node_id(2), "term": 2}

    monkeypatch.setattr(app, "connect", lambda *_: SimpleNamespace(member=member))
    monkeypatch.setattr(app, "observe_cluster", lambda *_: seen)
    app.transfer("demo-2")
    return pods


def test_transfer_names_the_leader_that_it_cannot_reach(monkeypatch: pytest.MonkeyPatch) -> None:
    followers = {f"demo-{n}": builders.member_status(n, THREE, 0) for n in (1, 2)}
    with pytest.raises(CommandError, match=f"heartbeats from the leader {builders.node_id(0)}.*power off"):
        transfer(monkeypatch, replace(HEALTHY, statuses=followers))


def test_transfer_runs_in_another_pod_if_the_leaders_pod_is_not_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    assert transfer(monkeypatch, HEALTHY) == [LEADER]
    pods = (pod(0, {"phase": "Running"}), *HEALTHY.pods[1:])
    assert transfer(monkeypatch, replace(HEALTHY, pods=pods)) == ["demo-2"]
