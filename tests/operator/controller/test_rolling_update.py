"""Rolling updates, roll-back, pause and the slot of operations: whole passes over the simulated Kubernetes."""

import pytest
from tests.operator.controller.support import disruptions, progressing, running, status
from tests.operator.fake.cluster import NAME, Crash, OpenSim, Sim

from oarlock_operator import names
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.resources import statefulset


def images(sim: Sim) -> list[str]:
    pods = [pod for (kind, _), pod in sorted(sim.objects.items()) if kind == "Pod"]
    return [pod["spec"]["containers"][0]["image"] for pod in pods]


def events(sim: Sim) -> list[str]:
    return [event["reason"] for (kind, _), event in sim.objects.items() if kind == "Event"]


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 2, 3, 5])
async def test_rolling_update_brings_every_pod_to_the_new_image(size: int) -> None:
    sim, reconciler = await running(size)
    group = sim.group()
    assert group is not None
    members = {m.id for m in group.voters}
    most_down = 0

    def watch(_: str) -> None:
        nonlocal most_down
        most_down = max(most_down, size - len(sim.up(group)))

    sim.watch.append(watch)
    sim.edit(image="a:2")
    await sim.run(50, reconciler)
    assert images(sim) == ["a:2"] * size
    assert len(disruptions(sim)) == size
    assert all(write.startswith("evict") for write in disruptions(sim)), "a Ready pod is never deleted"
    assert [call.split()[0] for call in sim.calls] == (["transfer"] if size > 1 else [])
    assert {m.id for m in group.voters} == members
    assert most_down <= 1
    assert progressing(sim) == ("False", "Idle")
    assert all(member.updated for member in status(sim).members)
    assert status(sim).operation is None
    found = events(sim)
    assert found.count("RollingUpdateStarted") == found.count("RollingUpdateFinished") == 1
    assert found.count("NoFaultTolerance") == (size if size < 3 else 0)
    sim.writes.clear()
    await sim.run(10, reconciler)
    assert sim.writes == []


@pytest.mark.parametrize("size", [1, 3])
async def test_image_that_crashes_late_is_rolled_back_after_one_member(size: int) -> None:
    """It becomes Ready and participates, and ends 20 s later, again and again."""
    sim = OpenSim(size, spec={"image": "a:1", "minReadySeconds": 30})
    reconciler = await sim.run(30)
    sim.writes.clear()
    sim.edit(image="late:1")
    await sim.run(120, reconciler)
    assert images(sim) == ["a:1"] * size
    assert len(disruptions(sim)) == 2
    assert progressing(sim) == ("False", "RolledBack")
    assert "MemberRestarted" in events(sim)


@pytest.mark.long
@pytest.mark.parametrize("bad", ["bad:1", "crash:1"])
@pytest.mark.parametrize("size", [1, 2, 3])
async def test_bad_image_is_rolled_back_and_a_corrected_image_is_rolled_out(size: int, bad: str) -> None:
    """One pod tries it; the others never stop."""
    sim, reconciler = await running(size)
    sim.edit(image=bad)
    await sim.run(160, reconciler)
    assert images(sim) == ["a:1"] * size
    assert len(disruptions(sim)) == 2
    assert progressing(sim) == ("False", "RolledBack")
    assert "RolledBack" in events(sim)
    assert status(sim).operation is None
    sim.writes.clear()
    await sim.run(30, reconciler)
    assert sim.writes == [], "it is not tried again"
    sim.edit(image="a:2")
    await sim.run(50, reconciler)
    assert images(sim) == ["a:2"] * size
    assert progressing(sim) == ("False", "Idle")
    recorded_intent = status(sim).rollout
    assert recorded_intent is not None
    assert (recorded_intent.good_image, recorded_intent.failed_hash) == ("a:2", "")


@pytest.mark.long
async def test_bad_image_is_tried_again_after_a_manual_revert() -> None:
    """It may be there by now: the registry was filled meanwhile."""
    sim, reconciler = await running(3)
    sim.edit(image="bad:1")
    await sim.run(160, reconciler)
    sim.edit(image="a:1")
    await sim.run(10, reconciler)
    assert progressing(sim) == ("False", "Idle")
    sim.writes.clear()
    sim.edit(image="bad:1")
    await sim.run(10, reconciler)
    assert len(disruptions(sim)) == 1


@pytest.mark.parametrize("bad", ["bad:1", "crash:1"])
async def test_cluster_created_with_a_bad_image_is_bootstrapped_with_a_corrected_one(bad: str) -> None:
    sim = OpenSim(3, spec={"image": bad})
    reconciler = await sim.run(20)
    assert sim.groups == {}
    sim.edit(image="a:2")
    await sim.run(60, reconciler)
    assert images(sim) == ["a:2"] * 3
    assert len(status(sim).members) == 3
    assert progressing(sim) == ("False", "Idle")


@pytest.mark.long
async def test_rollback_restores_the_exact_template_of_the_older_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its default image fails, and it cannot render the template of before: Kubernetes has kept it."""
    sim = OpenSim(3)
    first = await sim.run(30)
    await first.close()
    before = {pod["metadata"]["uid"] for (kind, _), pod in sim.objects.items() if kind == "Pod"}
    monkeypatch.setattr(statefulset, "GRACE_SECONDS", 77)
    newer = sim.reconciler("operator-2", image="bad:2")
    await sim.run(160, newer)
    pods = [pod for (kind, _), pod in sim.objects.items() if kind == "Pod"]
    assert {pod["spec"]["terminationGracePeriodSeconds"] for pod in pods} == {30}
    assert len(before & {pod["metadata"]["uid"] for pod in pods}) == 2
    assert progressing(sim) == ("False", "RolledBack")


async def test_eviction_blocked_by_a_disruption_budget_is_reported_and_retried() -> None:
    sim, reconciler = await running(3)
    kept, real = [], sim.evict

    def strict(name: str) -> None:
        kept.append(name)
        raise KubeError(429, "Cannot evict pod as it would violate the pod's disruption budget.")

    sim.evict = strict  # type: ignore[method-assign]  # somebody else's budget allows none
    sim.edit(image="a:2")
    await sim.run(20, reconciler)
    assert kept
    assert disruptions(sim) == []
    assert progressing(sim) == ("True", "EvictionRefused")
    sim.evict = real  # type: ignore[method-assign]
    await sim.run(40, reconciler)
    assert images(sim) == ["a:2"] * 3


async def test_pod_with_two_disruption_budgets_is_kept_and_both_budgets_are_reported() -> None:
    """Kubernetes evicts no such pod, whatever the budgets allow. That never becomes a deletion."""
    sim, reconciler = await running(3)
    theirs = {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "everything"}}
    sim.put({**theirs, "spec": {"maxUnavailable": 1, "selector": {}}})
    sim.edit(image="a:2")
    await sim.run(20, reconciler)
    assert disruptions(sim) == []
    assert progressing(sim) == ("True", "EvictionRefused")
    message = next(one.message for one in status(sim).conditions if one.type == "Progressing")
    assert "demo, everything" in message
    assert "kubectl edit pdb -n default everything" in message
    del sim.objects[("PodDisruptionBudget", "everything")]
    await sim.run(40, reconciler)
    assert images(sim) == ["a:2"] * 3


async def test_disruption_budget_with_a_stale_status_is_refreshed() -> None:
    """Its pods were under two budgets, and the other one is gone: nobody counts for ours until it changes."""
    sim, reconciler = await running(3)
    budget, real = sim.objects[("PodDisruptionBudget", NAME)], sim.evict
    budget["status"] = {"currentHealthy": 2}

    def stale(name: str) -> None:
        if names.REFRESHED_ANNOTATION not in sim.objects[("PodDisruptionBudget", NAME)]["metadata"]["annotations"]:
            raise KubeError(429, "Cannot evict pod as it would violate the pod's disruption budget.")
        real(name)

    sim.evict = stale  # type: ignore[method-assign]
    sim.edit(image="a:2")
    await sim.run(40, reconciler)
    assert images(sim) == ["a:2"] * 3


async def test_a_paused_cluster_is_only_watched() -> None:
    """Invariant 14: not one mutating call, and the status goes on."""
    sim, reconciler = await running(3)
    sim.annotate(names.PAUSED_ANNOTATION, "true")
    sim.edit(image="a:2", replicas=5)
    sim.down.add("demo-1")
    await sim.run(30, reconciler)
    assert progressing(sim) == ("False", "Paused")
    assert next(m.state for m in status(sim).members if m.pod == "demo-1") == "Unreachable"
    assert {write for write in sim.writes if "/status" not in write and "Event" not in write} == set()
    assert sim.calls == []
    sim.down.clear()
    sim.annotate(names.PAUSED_ANNOTATION, None)
    await sim.run(80, reconciler)
    assert images(sim) == ["a:2"] * 5
    assert progressing(sim) == ("False", "Idle")


async def test_a_crash_after_any_side_effect_of_an_update_ends_in_the_same_state() -> None:
    """Invariant 11, and 19: whoever goes on finds in status what was begun."""
    uninterrupted, reconciler = await running(3)
    uninterrupted.edit(image="a:2")
    await uninterrupted.run(50, reconciler)
    effects = len(uninterrupted.writes) + len(uninterrupted.calls)
    assert effects > 8
    for cut in range(1, effects + 1):
        sim, reconciler = await running(3)
        sim.fail_after = cut
        sim.edit(image="a:2")
        try:
            await sim.run(50, reconciler)
        except Crash:
            sim.now += 60  # the Lease of the dead one runs out
            await sim.run(50, sim.reconciler("operator-2"))
        assert images(sim) == ["a:2"] * 3, f"cut after {cut}"
        assert len(disruptions(sim)) == 3, f"cut after {cut}"
        assert progressing(sim) == ("False", "Idle"), f"cut after {cut}"
        assert status(sim).operation is None, f"cut after {cut}"


@pytest.mark.long
@pytest.mark.timeout(1200)
async def test_crash_during_a_rollback_ends_in_the_same_state() -> None:
    uninterrupted, reconciler = await running(3)
    uninterrupted.edit(image="bad:1")
    await uninterrupted.run(160, reconciler)
    effects = len(uninterrupted.writes) + len(uninterrupted.calls)
    for cut in range(1, effects + 1):
        sim, reconciler = await running(3)
        sim.fail_after = cut
        sim.edit(image="bad:1")
        try:
            await sim.run(160, reconciler)
        except Crash:
            sim.now += 60
            await sim.run(160, sim.reconciler("operator-2"))
        assert images(sim) == ["a:1"] * 3, f"cut after {cut}"
        assert progressing(sim) == ("False", "RolledBack"), f"cut after {cut}"


async def test_update_continues_after_a_lost_disk_and_a_scale_out() -> None:
    """What is more urgent takes the slot; the update is planned again from what is there."""
    sim, reconciler = await running(3)
    sim.edit(image="a:2")
    while not disruptions(sim):
        await sim.run(1, reconciler)
    sim.empty_disk(0)
    sim.scale(5)
    await sim.run(80, reconciler)
    assert images(sim) == ["a:2"] * 5
    assert progressing(sim) == ("False", "Idle")
    assert status(sim).operation is None


@pytest.mark.long
async def test_status_operation_records_each_operation_while_it_is_in_progress() -> None:
    """Invariant 19: it stands before the first act, and is cleared at the end."""
    sim = OpenSim(3)
    seen: list[str] = []

    def watch(what: str) -> None:
        recorded_intent = sim.objects[(names.KIND, NAME)]["status"].get("operation")
        now = recorded_intent["type"] if recorded_intent else ""
        if what.split()[0] in ("bootstrap", "configure", "reset", "evict") or "Pod/" in what:
            assert now, f"{what} without an operation"
        if not seen or seen[-1] != now:
            seen.append(now)

    sim.watch.append(watch)
    reconciler = await sim.run(30)
    sim.scale(5)
    await sim.run(30, reconciler)
    sim.empty_disk(2)
    await sim.run(30, reconciler)
    sim.edit(image="a:2")
    await sim.run(50, reconciler)
    sim.scale(1)
    await sim.run(30, reconciler)
    sim.scale(3)
    await sim.run(40, reconciler)
    kinds = [kind for kind in seen if kind]
    assert kinds == ["Bootstrap", "ScaleOut", "Replace", "RollingUpdate", "ScaleIn", "ResetMember", "ScaleOut"]
    assert status(sim).operation is None
