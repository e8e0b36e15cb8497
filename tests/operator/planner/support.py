"""Builds the planner's input, and reads its decisions and the resulting conditions."""

from dataclasses import replace
from pathlib import Path

from tests.operator.fake.cluster import NAME, NAMESPACE, FakeKube, FakeMembers, Sim

from oarlock.tls import TlsFiles
from oarlock_operator import names
from oarlock_operator.api.status import Condition, Status
from oarlock_operator.controller import observe
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.actions import Configure, Decision, Wait
from oarlock_operator.planner.plan import plan
from oarlock_operator.state.observed import ObservedState


def decide(world_: ObservedState) -> Decision:
    return plan(world_, diagnose(world_))


def voters(action: Decision) -> list[int]:
    assert isinstance(action, Configure), action
    return [names.ordinal_of_member(NAME, m.id) or 0 for m in action.voters]


def reason(decision: Decision) -> str:
    assert isinstance(decision, Wait), decision
    return decision.reason


def condition_of(sim: Sim, kind: str) -> Condition:
    status = Status.model_validate(sim.objects[(names.KIND, NAME)]["status"])
    return next(one for one in status.conditions if one.type == kind)


def healthy(sim: Sim) -> None:
    group = sim.group()
    assert group is not None
    assert sorted(names.ordinal_of_member(NAME, one.id) or 0 for one in group.voters) == [0, 1, 2]
    assert not group.learners
    assert condition_of(sim, "Available").status == "True"
    assert condition_of(sim, "Degraded").status == "False", condition_of(sim, "Degraded")


def ids(sim: Sim) -> set[str]:
    group = sim.group()
    assert group is not None
    return {one.id for one in group.voters}


FILES = TlsFiles(Path("tls.crt"), Path("tls.key"), Path("ca.crt"))


async def world(sim: Sim) -> ObservedState:
    seen = await observe.read_objects(
        FakeKube(sim), NAMESPACE, NAME, sim.objects[(names.KIND, NAME)]["metadata"]["uid"]
    )
    assert seen is not None
    return await observe.query_members(FakeMembers(sim), replace(seen, now=sim.wall().timestamp()))
