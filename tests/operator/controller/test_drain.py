"""The operator drains a member before it removes the member. The oracles N30 and N31 check every step."""

from collections.abc import Callable

import pytest
from tests.operator.fake.cluster import NAME, OpenSim, Sim
from tests.operator.planner.support import condition_of

from oarlock.wire.admin_models import Drain
from oarlock_operator import names
from oarlock_operator.admin_client import MemberError
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.planner import drain


def voters(sim: Sim) -> list[str]:
    group = sim.group()
    assert group is not None
    return sorted(member.id for member in group.voters)


def ready(sim: Sim) -> list[int]:
    return [ordinal for ordinal in range(5) if sim.is_ready(names.pod(NAME, ordinal))]


async def run_until(sim: Sim, operator: Reconciler, condition: Callable[[], object]) -> float:
    """Returns the elapsed seconds."""
    started = sim.now
    while not condition():
        assert sim.now - started < 120, condition_of(sim, "Progressing")
        await sim.run(1, operator)
    return sim.now - started


async def healthy(replicas: int) -> tuple[Sim, Reconciler]:
    sim = OpenSim(replicas, nodes=6)
    operator = await sim.run(25)
    assert condition_of(sim, "Progressing").reason == "Idle"
    sim.calls.clear()
    sim.max_drain_delay = drain.DELAY_SECONDS
    return sim, operator


async def draining(replicas: int) -> tuple[Sim, Reconciler]:
    """Returns a cluster of five that has started to scale down."""
    sim, operator = await healthy(5)
    sim.scale(replicas)
    await run_until(sim, operator, lambda: condition_of(sim, "Progressing").reason == "DrainingMembers")
    assert ready(sim) == list(range(replicas))
    return sim, operator


async def test_a_scale_down_drains_first_and_reports_no_fault() -> None:
    sim, operator = await draining(3)

    def removed() -> bool:
        assert (condition_of(sim, "Available").status, condition_of(sim, "Degraded").status) == ("True", "False")
        assert condition_of(sim, "Progressing").status == "True"
        return len(voters(sim)) == 3

    assert drain.DELAY_SECONDS <= await run_until(sim, operator, removed) < drain.MAX_WAIT_SECONDS / 2
    assert sim.calls == ["drain demo-3", "drain demo-4", "configure 3+0"]


@pytest.mark.parametrize("cause", ["annotation", "deleted PVC", "storage class"])
async def test_a_running_member_is_drained_before_it_is_replaced(cause: str) -> None:
    sim, operator = await healthy(3)
    replaced = voters(sim)[2]
    if cause == "annotation":
        sim.annotate(names.REPLACE_ANNOTATION, replaced)
    elif cause == "deleted PVC":
        sim.delete_claim(2)
    else:
        sim.edit(storage={**sim.objects[(names.KIND, NAME)]["spec"]["storage"], "storageClassName": "fast"})
    await run_until(sim, operator, lambda: replaced not in voters(sim))
    assert sim.calls[-2] == "drain demo-2"
    assert await run_until(sim, operator, lambda: 2 in ready(sim)) < drain.TTL_SECONDS / 2


@pytest.mark.parametrize("fault", ["never finishes", "rejects the request"])
async def test_a_faulty_drain_only_delays_the_removal(monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    async def reject(verb: str, kind: str, name: str) -> None:
        if verb == "drain":
            raise MemberError("not now", "busy", 503)

    sim, operator = await healthy(5)
    if fault == "never finishes":
        sim.drains_hang = True
    else:
        monkeypatch.setattr(sim, "before", reject)
    sim.scale(3)
    assert drain.MAX_WAIT_SECONDS < await run_until(sim, operator, lambda: len(voters(sim)) == 3) < drain.TTL_SECONDS


async def test_an_abandoned_scale_down_ends_the_drain() -> None:
    sim, operator = await draining(3)
    sim.scale(5)
    await sim.run(3, operator)
    assert (len(ready(sim)), condition_of(sim, "Progressing").reason) == (5, "Idle")


async def test_drained_members_serve_again_if_the_only_remaining_member_fails() -> None:
    sim, operator = await draining(1)
    sim.down.add("demo-0")
    await sim.run(2, operator)
    assert ready(sim) == [1, 2, 3, 4]


async def test_a_drain_that_expired_between_two_reconciles_is_repeated() -> None:
    sim, operator = await draining(3)
    sim.now += 10 * drain.TTL_SECONDS
    assert len(ready(sim)) == 5
    await run_until(sim, operator, lambda: len(voters(sim)) == 3)
    assert (sim.calls.count("drain demo-4"), sim.drain_of("demo-4")) == (2, Drain.DRAINED)


async def test_the_last_ready_pods_are_not_drained(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, operator = await healthy(3)
    with monkeypatch.context() as patch:
        patch.setattr(sim, "is_ready", lambda name: name != "demo-0" and Sim.is_ready(sim, name))
        sim.scale(1)
        await sim.run(4, operator)
        assert (sim.calls, condition_of(sim, "Progressing").reason) == ([], "WaitingForMembers")
    await run_until(sim, operator, lambda: len(voters(sim)) == 1)
