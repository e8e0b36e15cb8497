"""Random scenarios: people, disks, processes and the operator itself misbehave; the oracles of `sim` watch every act.

After the scenario everything heals, and the cluster must reach what its spec says (invariant 24), by whatever road.
"""

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from tests.operator.fake.cluster import NAME, Crash, OpenSim, Sim
from tests.operator.planner.support import condition_of

from oarlock.cluster.quorum_size import quorum
from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler

ORDINALS = st.integers(0, 4)
DEED = st.one_of(
    st.tuples(st.just("scale"), st.integers(1, 5)),
    st.tuples(st.just("delete pod"), ORDINALS),
    st.tuples(st.just("empty disk"), ORDINALS),
    st.tuples(st.just("corrupt disk"), ORDINALS),
    st.tuples(st.just("silence"), ORDINALS),
    st.tuples(st.just("wake"), ORDINALS),
    st.tuples(st.just("lead"), ORDINALS),
    st.tuples(st.just("hold commits"), st.booleans()),
    st.tuples(st.just("crash after"), st.integers(1, 6)),
    st.tuples(st.just("lose an answer"), st.none()),
    st.tuples(st.just("make again"), st.integers(1, 5)),
    st.tuples(st.just("hibernate"), st.booleans()),
    st.tuples(st.just("change class"), st.sampled_from(["standard", "fast", "missing"])),
    st.tuples(st.just("passes"), st.integers(1, 8)),
)


@dataclass
class Scenario:
    sim: Sim
    operators: int = 0
    reconciler: Reconciler | None = None
    bootstrapped: int = 0

    async def passes(self, count: int) -> None:
        for _ in range(count):
            if self.reconciler is None:
                self.operators += 1
                self.sim.now += 60
                self.reconciler = self.sim.reconciler(f"operator-{self.operators}")
            try:
                await self.sim.run(1, self.reconciler)
            except Crash:
                self.reconciler = None

    async def do(self, deed: str, argument: Any) -> None:
        sim = self.sim
        match deed:
            case "passes":
                await self.passes(argument)
            case "scale":
                sim.scale(argument)
            case "delete pod":
                sim.delete_pod(argument)
            case "empty disk" | "corrupt disk":
                if self.may_lose(argument):
                    if deed == "empty disk":
                        sim.empty_disk(argument)
                    elif (disk := sim.disk_of(names.pod(NAME, argument))) and disk.cluster_id:
                        disk.corrupt = True
            case "silence":
                sim.down.add(names.pod(NAME, argument))
            case "wake":
                sim.down.discard(names.pod(NAME, argument))
            case "lead":
                group = sim.group()
                wanted = (
                    [m.id for m in group.voters if names.ordinal_of_member(NAME, m.id) == argument] if group else []
                )
                if group and group.leader and wanted and wanted[0] in sim.up(group):
                    group.leader, group.term = wanted[0], group.term + 1
            case "hold commits":
                sim.hold_commits = argument
            case "crash after":
                sim.fail_after = argument
            case "lose an answer":
                sim.lose_response = True
            case "hibernate":
                sim.edit(hibernated=argument)
            case "change class":
                self.change_class(argument)
            case "make again":
                sim.delete_cluster()
                sim.make_cluster(argument)
                self.reconciler = None

    def change_class(self, name: str) -> None:
        storage = self.sim.objects[(names.KIND, NAME)]["spec"]["storage"]
        self.sim.edit(storage={**storage, "storageClassName": name})

    def may_lose(self, ordinal: int) -> bool:
        """Only as many disks as Raft forgives: a majority of each half keeps its own, or nothing is promised."""
        group = self.sim.group()
        if group is None:
            return True
        for half in filter(None, (group.voters, group.outgoing)):
            healthy = {m.id for m in half if self.is_healthy(m.id)}
            victim = {id_ for id_ in healthy if names.ordinal_of_member(NAME, id_) == ordinal}
            if len(healthy - victim) < quorum(len(half)):
                return False
        return True

    def is_healthy(self, node_id: str) -> bool:
        disk = self.sim.disk_of(names.member_name(node_id))
        return disk is not None and disk.node_id == node_id and not disk.corrupt


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
@given(
    replicas=st.integers(1, 5),
    deeds=st.lists(DEED, max_size=14),
    stale=st.sampled_from([0.0, 0.0, 0.3]),
    policy=st.sampled_from(["Retain", "Delete"]),
    seed=st.integers(0, 2**16),
)
@example(
    replicas=3,
    deeds=[("passes", 30), ("scale", 5), ("passes", 3), ("scale", 1), ("crash after", 2), ("passes", 8)],
    stale=0.3,
    policy="Delete",
    seed=1,
)
@pytest.mark.long
def test_cluster_converges_after_every_random_fault_sequence(
    replicas: int, deeds: list[Any], stale: float, policy: str, seed: int
) -> None:
    asyncio.run(run_scenario(replicas, deeds, stale, policy, seed))


async def run_scenario(replicas: int, deeds: list[Any], stale: float, policy: str, seed: int) -> None:
    retention = {"whenDeleted": "Retain", "whenScaled": policy}
    sim = OpenSim(replicas, seed=seed, spec={"storage": {"size": "1Gi", "retention": retention}})
    sim.stale = stale
    scenario = Scenario(sim)
    await scenario.passes(12)
    for deed, argument in deeds:
        await scenario.do(deed, argument)
        await scenario.passes(2)
    # Everything heals.
    sim.down.clear()
    sim.hold_commits, sim.lose_response, sim.fail_after, sim.stale, sim.past = False, False, None, 0.0, {}
    sim.edit(hibernated=False)
    class_ = sim.objects[(names.KIND, NAME)]["spec"]["storage"].get("storageClassName")
    if class_ == "missing":
        scenario.change_class(class_ := "fast")
    await scenario.passes(60)
    for _ in range(30):  # one volume after the other, where they get another class
        if class_ is None or condition_of(sim, "Progressing").reason == "Idle":
            break
        sim.release_quarantines()
        await scenario.passes(6)
    wanted = sim.objects[(names.KIND, NAME)]["spec"]["replicas"]
    group = sim.group()
    assert group is not None
    members = sorted(names.ordinal_of_member(NAME, m.id) or 0 for m in group.voters)
    assert members == list(range(wanted))
    assert not group.learners
    disks = [sim.objects[("PersistentVolumeClaim", names.claim(NAME, ordinal))] for ordinal in range(wanted)]
    assert class_ is None or {one["spec"]["storageClassName"] for one in disks} == {class_}
    assert sum(kind == "Pod" for kind, _ in sim.objects) == wanted
    conditions = {c["type"]: c for c in sim.objects[(names.KIND, NAME)]["status"]["conditions"]}
    assert conditions["Available"]["status"] == "True", conditions
    assert conditions["Progressing"]["status"] == "False", conditions
    assert conditions["Reconciling"]["reason"] == "UpToDate", conditions
    before = len(sim.writes)
    await scenario.passes(3)
    assert len(sim.writes) == before, sim.writes[before:]
