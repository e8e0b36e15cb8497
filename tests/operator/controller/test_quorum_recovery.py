"""A lost quorum is recovered on request, whatever comes back meanwhile, and whenever the operator dies.

`oracles.check_recovery` and `oracles.check_state` detect a recovery without a request, an unfrozen member that may
return, two clusters that accept writes, and a survivor that lacks the longest log.
"""

import asyncio
import copy
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from tests.operator import oracles
from tests.operator.controller.recovery_support import ask, bootstrap_record, frozen, recovery_status, running, voters
from tests.operator.fake.cluster import NAME, Crash, InvariantViolation, OpenSim, Sim
from tests.operator.planner.support import condition_of

from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler


async def lost(replicas: int = 3, *ordinals: int) -> tuple[Sim, Reconciler]:
    """These are, with their pods; the pods come back empty."""
    sim, operator = await running(replicas)
    for ordinal in ordinals or (1, 2):
        sim.empty_disk(ordinal)
    await sim.run(5, operator)
    return sim, operator


async def test_cluster_is_recovered_from_its_last_disk_once_per_request() -> None:
    sim, operator = await lost(3)
    before = bootstrap_record(sim)["clusterID"]
    assert f"kubectl raft recover {NAME}" in condition_of(sim, "Available").message
    ask(sim)
    await sim.run(40, operator)
    assert voters(sim) == [0, 1, 2]
    assert condition_of(sim, "Available").reason == "QuorumHealthy"
    assert bootstrap_record(sim)["recoveredFrom"] == before != bootstrap_record(sim)["clusterID"]
    assert recovery_status(sim)["outcome"] == "Recovered"
    events = {event["reason"] for (kind, _), event in sim.objects.items() if kind == "Event"}
    assert {"RecoveryStarted", "ClusterRecovered", "RecoveryFinished"} <= events

    sim.empty_disk(0)
    sim.empty_disk(1)
    await sim.run(10, operator)
    assert condition_of(sim, "Available").reason == "QuorumLost", (
        "the annotation stands there still, and was carried out"
    )
    sim.annotate(names.RECOVER_ANNOTATION, None)
    await sim.run(3, operator)
    assert not recovery_status(sim)
    ask(sim)
    await sim.run(40, operator)
    assert voters(sim) == [0, 1, 2]
    assert condition_of(sim, "Available").reason == "QuorumHealthy"


async def test_an_annotation_that_was_copied_from_another_cluster_does_nothing() -> None:
    sim, operator = await lost(3)
    sim.annotate(names.RECOVER_ANNOTATION, "uid-of-another")
    await sim.run(10, operator)
    assert not recovery_status(sim)
    assert not frozen(sim)


async def test_recovery_request_is_not_needed_while_a_quorum_exists() -> None:
    sim, operator = await running()
    ask(sim)
    await sim.run(5, operator)
    assert recovery_status(sim)["outcome"] == "NotNeeded"
    for ordinal in (1, 2):
        sim.empty_disk(ordinal)
    await sim.run(10, operator)
    assert condition_of(sim, "Available").reason == "QuorumLost"
    assert not frozen(sim)


async def test_unresponsive_member_blocks_recovery_until_it_is_declared_lost() -> None:
    sim, operator = await running(5)
    group = sim.group()
    assert group is not None
    silent = next(m.id for m in group.voters if names.ordinal_of_member(NAME, m.id) == 1)
    sim.down.add(names.pod(NAME, 1))
    for ordinal in (2, 3, 4):
        sim.empty_disk(ordinal)
    ask(sim)
    await sim.run(10, operator)
    condition = condition_of(sim, "Progressing")
    assert condition.reason == "RecoveryBlocked"
    assert f"oarlock.dev/replace={silent}" in condition.message
    assert not frozen(sim), "nobody is frozen before it can come to an end"

    sim.annotate(names.REPLACE_ANNOTATION, silent)
    await sim.run(20, operator)
    assert condition_of(sim, "Available").reason == "QuorumHealthy"
    sim.down.clear()  # it runs again all the same, with the data of the lost cluster
    await sim.run(40, operator)
    assert voters(sim) == [0, 1, 2, 3, 4]


async def test_recovery_is_not_needed_once_the_missing_members_return() -> None:
    sim, operator = await running()
    sim.down |= {names.pod(NAME, 1), names.pod(NAME, 2)}
    ask(sim)
    await sim.run(5, operator)
    assert condition_of(sim, "Progressing").reason == "RecoveryBlocked"
    before = bootstrap_record(sim)
    sim.down.clear()
    await sim.run(10, operator)
    assert recovery_status(sim)["outcome"] == "NotNeeded"
    assert bootstrap_record(sim) == before


async def test_withdrawn_request_unfreezes_the_frozen_members() -> None:
    sim, operator = await lost(5, 2, 3, 4)
    ask(sim)
    await sim.run(1, operator)
    sim.fail_after = 1
    with pytest.raises(Crash):
        await sim.run(5, operator)
    assert frozen(sim)
    sim.annotate(names.RECOVER_ANNOTATION, None)
    sim.now += 60
    await sim.run(40, sim.reconciler("operator-2"))
    assert not frozen(sim)
    assert not recovery_status(sim)
    assert condition_of(sim, "Available").reason == "QuorumLost"


@pytest.mark.parametrize("annotation", ["paused", "hibernated"])
async def test_paused_or_hibernated_cluster_is_not_recovered(annotation: str) -> None:
    sim, operator = await lost(3)
    if annotation == "paused":
        sim.annotate(names.PAUSED_ANNOTATION, "true")
    else:
        sim.edit(hibernated=True)
    ask(sim)
    await sim.run(10, operator)
    assert not recovery_status(sim)


async def recovered(sim: Sim, operator: Reconciler) -> None:
    for _ in range(80):
        if recovery_status(sim).get("outcome"):
            return
        await sim.run(1, operator)


@pytest.mark.long
async def test_recovery_completes_after_an_operator_crash_at_any_step() -> None:
    steps, (before, _) = 0, await lost(4, 2, 3)
    ask(before)
    while True:
        steps += 1
        sim = copy.deepcopy(before)
        sim.fail_after = steps
        try:
            await recovered(sim, sim.reconciler())
        except Crash:
            await recovered(sim, sim.reconciler())
        else:
            break
        assert voters(sim) == [0, 1, 2, 3], steps
        assert recovery_status(sim)["outcome"] == "Recovered", steps
    assert steps > 10


ORDINALS = st.integers(0, 4)
DEED = st.one_of(
    st.tuples(st.sampled_from(["empty", "corrupt", "silence", "wake", "delete pod", "give up"]), ORDINALS),
    st.tuples(st.sampled_from(["ask", "take back"]), st.none()),
    st.tuples(st.just("crash after"), st.integers(1, 8)),
    st.tuples(st.just("passes"), st.integers(1, 8)),
)


REMOVED_THEN_LOST = [("corrupt", 1), ("corrupt", 0), ("passes", 8), ("ask", None)]


@pytest.mark.long
@settings(max_examples=8, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
@given(replicas=st.sampled_from([3, 5]), deeds=st.lists(DEED, min_size=4, max_size=14), seed=st.integers(0, 2**16))
@example(replicas=3, deeds=REMOVED_THEN_LOST, seed=24)
def test_no_order_of_events_makes_two_clusters(replicas: int, deeds: list[Any], seed: int) -> None:
    asyncio.run(run_scenario(replicas, deeds, seed))


async def run_scenario(replicas: int, deeds: list[Any], seed: int) -> None:
    sim = OpenSim(replicas, seed=seed)
    operator, hired = await sim.run(15), 1

    async def passes(count: int) -> None:
        nonlocal operator, hired
        for _ in range(count):
            try:
                await sim.run(1, operator)
            except Crash:
                hired += 1
                sim.now += 60
                operator = sim.reconciler(f"operator-{hired}")

    for deed, argument in deeds:
        pod = names.pod(NAME, (argument or 0) % replicas)
        disk = sim.disk_of(pod)
        match deed:
            case "empty":
                sim.empty_disk(argument % replicas)
            case "corrupt" if disk is not None and disk.cluster_id:
                disk.corrupt = True
            case "silence":
                sim.down.add(pod)
            case "wake":
                sim.down.discard(pod)
            case "delete pod":
                sim.delete_pod(argument % replicas)
            case "give up" if disk is not None and pod in sim.down:
                sim.annotate(names.REPLACE_ANNOTATION, disk.node_id)
            case "ask":
                ask(sim)
            case "take back":
                sim.annotate(names.RECOVER_ANNOTATION, None)
            case "crash after":
                sim.fail_after = argument
            case "passes":
                await passes(argument)
        await passes(1)
    sim.down.clear()
    sim.fail_after = None
    sim.annotate(names.RECOVER_ANNOTATION, None)
    await passes(30)
    ask(sim)
    await passes(60)
    if any(disk.cluster_id and not disk.corrupt for _, disk in sim.running()):
        assert condition_of(sim, "Available").reason == "QuorumHealthy", condition_of(sim, "Progressing")
        assert voters(sim) == list(range(replicas))


async def test_oracles_detect_two_clusters_and_a_premature_recovery() -> None:
    sim, _ = await running()
    group = sim.group()
    assert group is not None
    disk = sim.disk_of(names.pod(NAME, 0))
    assert disk is not None
    sim.objects[(names.KIND, NAME)]["status"]["recovery"] = {"clusterID": group.cluster_id}
    with pytest.raises(InvariantViolation, match="N27"):
        oracles.check_recovery(sim, disk, group)
    sim.recovery_requests = 1
    with pytest.raises(InvariantViolation, match="N28"):
        oracles.check_recovery(sim, disk, group)
    for _, one in sim.running():
        one.frozen = "somebody"
    disk.log, sim.recovery_requests = -1, 1
    with pytest.raises(InvariantViolation, match="N29"):
        oracles.check_recovery(sim, disk, group)
