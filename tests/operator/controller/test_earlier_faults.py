"""Safety rule 60 (operations beside a fault): rollbacks, limits and second faults beside a member that stays sick."""

import pytest
from tests.operator.builders import NOW, configuration, member_status, world
from tests.operator.controller.support import condition_text, disruptions, progressing, running, status
from tests.operator.fake.api_server import token_of
from tests.operator.fake.cluster import InvariantViolation, OpenSim
from tests.operator.lasting_faults import FAULTS, come_to_rest, heal, skip_time, use_class
from tests.operator.oracles import check_permitted_evictions
from tests.operator.wait_oracles import check_waits

from oarlock_operator import names
from oarlock_operator.api.status import OperationStatus
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.planner.actions import Transfer
from oarlock_operator.planner.plan import plan
from oarlock_operator.status.conditions import report_degraded


def images(sim):
    return [pod["spec"]["containers"][0]["image"] for _, pod in sorted(sim.pods().items())]


async def rest(sim, operator):
    assert await come_to_rest(sim, lambda: sim.run(1, operator))


async def sick(size, fault, pod="demo-1"):
    sim = OpenSim(size, nodes=size + 2, spec={"image": "a:1"})
    operator = await sim.run(20)
    FAULTS[fault](sim, pod)
    await rest(sim, operator)
    sim.writes.clear()
    return sim, operator


@pytest.mark.parametrize(("image", "result"), [("a:2", "a:2"), ("a:bad", "a:1"), ("a:broken", "a:1")])
async def test_pending_member_causes_a_rollback_only_with_a_new_fault(image, result):
    sim, operator = await sick(3, "Pending")
    sim.edit(image=image)
    await rest(sim, operator)
    assert (images(sim), status(sim).rollout.failed_hash) == (["a:1", image, "a:1"], "")
    heal(sim)
    await rest(sim, operator)
    assert images(sim) == [result] * 3
    assert progressing(sim)[1] == ("Idle" if image == result else "RolledBack")


async def test_pod_that_gets_a_node_late_has_the_whole_deadline_to_start():
    sim, operator = await sick(3, "Pending")
    sim.edit(image="a:2")
    await rest(sim, operator)
    heal(sim)
    sim.down.add("demo-1")
    await sim.run(2, operator)
    skip_time(sim, 500)
    await sim.run(2, operator)
    assert not status(sim).rollout.failed_hash


@pytest.mark.parametrize("fault", ["isolated", "crash loop", "Node off", "Pending", "no registry"])
@pytest.mark.parametrize("image", ["a:bad", "a:broken"])
async def test_bad_image_reaches_only_one_healthy_member(fault, image):
    sim, operator = await sick(5, fault)
    sim.edit(image=image)
    await rest(sim, operator)
    assert len({write.rpartition("/")[2] for write in disruptions(sim)} - {"demo-1"}) <= 1
    assert (progressing(sim)[1], images(sim)) == ("RolledBack", ["a:1"] * 5)


@pytest.mark.parametrize("corrected", [None, "a:bad2"])
async def test_displaced_update_keeps_its_rollback_and_its_last_good_template(corrected):
    sim, operator = await running(5)
    sim.edit(image="a:bad")
    await sim.run(8, operator)
    sim.disk_of("demo-1").corrupt = True
    await sim.run(2, operator)
    assert status(sim).operation.type == "Replace"
    sim.out_of_memory.add("demo-1")  # The replacement never finishes, so its record stays.
    await sim.run(3, operator)
    sim.edit(image=corrected or "a:bad")
    await rest(sim, operator)
    assert (status(sim).rollout.good_image, images(sim)) == ("a:1", ["a:1"] * 5)
    assert "rolled back" in condition_text(sim, "Progressing")


@pytest.mark.parametrize("ordinal", [1, 2])
async def test_replacement_without_a_node_causes_no_rollback(ordinal):
    sim, operator = await sick(3, "no free Node")
    sim.delete_node(sim.node_of(ordinal))
    await rest(sim, operator)
    sim.edit(image="a:2")
    await rest(sim, operator)
    assert check_waits(sim) == {"update": "quorum", "scale-out": "new member"}
    heal(sim)
    await rest(sim, operator)
    assert images(sim) == ["a:2"] * 3


async def test_replacement_that_cannot_pull_the_new_image_causes_a_rollback():
    sim, operator = await sick(3, "Pending")
    sim.edit(image="a:bad")
    await rest(sim, operator)
    sim.delete_node("node-1")
    await rest(sim, operator)
    assert (progressing(sim)[1], images(sim), len(sim.working_voters())) == ("RolledBack", ["a:1"] * 3, 3)


async def test_displaced_update_is_rolled_back_after_all_members_have_crashed():
    sim, operator = await sick(3, "Pending")
    FAULTS["no free Node"](sim, "")
    sim.edit(image="a:crash")
    await rest(sim, operator)
    sim.delete_node("node-1")
    await rest(sim, operator)
    sim.objects[names.KIND, "demo"]["status"]["operation"] |= {"type": "Replace", "target": "demo-1-0"}
    for ordinal in (0, 2):
        sim.delete_pod(ordinal)
    await sim.run(10, operator)
    assert (images(sim)[::2], len(sim.working_voters())) == (["a:1"] * 2, 2)
    await rest(sim, operator)  # The update is tried again, but only on the Pod that has no Node.
    assert (images(sim), len(sim.working_voters())) == (["a:1", "a:crash", "a:1"], 2)


async def test_no_healthy_member_gets_an_image_that_has_failed_on_the_sick_member():
    sim, operator = await sick(5, "slow disk")
    sim.edit(image="a:bad")
    await rest(sim, operator)
    assert {write.rpartition("/")[2] for write in disruptions(sim)} == {"demo-1"}
    assert progressing(sim)[1] == "RolledBack"


async def test_member_that_falls_sick_before_its_restart_does_not_stop_the_update():
    sim, operator = await running(5)
    sim.edit(image="a:2")
    await sim.run(6, operator)
    FAULTS["silent"](sim, "demo-1")
    await rest(sim, operator)
    assert (images(sim), status(sim).operation) == (["a:2", "a:1", "a:2", "a:2", "a:2"], None)
    assert "demo-1 will get the current Pod template later" in condition_text(sim, "Progressing")
    heal(sim)
    await rest(sim, operator)
    assert (images(sim), status(sim).rollout.earlier_faults) == (["a:2"] * 5, None)


async def test_update_waits_for_a_working_voter_that_it_has_restarted():
    sim, operator = await running(5)
    sim.edit(image="a:2")
    while len(disruptions(sim)) < 2:
        await sim.run(1, operator)
    sim.out_of_memory.add("demo-3")
    await rest(sim, operator)
    assert images(sim) == ["a:1", "a:1", "a:1", "a:2", "a:2"]
    assert check_waits(sim, is_sick_since_update=True) == {"update": "earlier step"}


async def test_slow_voter_that_the_quorum_needs_is_neither_evicted_nor_restarted():
    sim, operator = await sick(3, "silent")
    FAULTS["slow disk"](sim, "demo-2")
    sim.edit(image="a:2")
    await rest(sim, operator)
    assert not disruptions(sim)
    with pytest.raises(KubeError, match="disruption budget"):
        sim.evict("demo-2")


async def test_budget_protects_a_released_voter_again_when_the_leader_is_lost():
    sim, operator = await sick(3, "unheard")
    sim.hidden.add("demo-0")
    await sim.run(1, operator)
    sim.health_drains.clear()
    sim.settle()
    for name in ("demo-0", "demo-1", "demo-2"):
        with pytest.raises(KubeError, match="disruption budget"):
            sim.evict(name)


async def test_second_replacement_waits_for_the_first():
    sim = OpenSim(5, nodes=5)
    operator = await sim.run(20)
    sim.one_pod_per_node = True
    sim.objects["Node", sim.node_of(1)]["spec"]["unschedulable"] = True
    sim.delete_claim(1)
    await rest(sim, operator)
    sim.delete_claim(2)
    await rest(sim, operator)
    assert len(sim.group().voters) == 4
    assert "demo-1 must become a voter first" in condition_text(sim, "Progressing")


@pytest.mark.parametrize("fault", ["quota", "no free Node"])
async def test_scale_out_is_withdrawn_once_for_an_update(fault):
    sim, operator = await sick(3, fault)
    sim.scale(5)
    await rest(sim, operator)
    sizes = []
    sim.watch.append(lambda _: sizes.append(sim.objects["StatefulSet", "demo"]["spec"]["replicas"]))
    sim.edit(image="a:2")
    await rest(sim, operator)
    assert [size for before, size in zip([None, *sizes], sizes, strict=False) if size != before] == [5, 3, 5]
    assert (len(sim.working_voters()), set(images(sim))) == (3, {"a:2"})


@pytest.mark.parametrize("is_reverted", [False, True])
async def test_voter_regains_the_quota_that_a_scale_out_has_taken(is_reverted):
    def lose_race(manifest):
        if manifest["metadata"].get("name") == "demo-1":
            raise KubeError(403, "exceeded quota")

    sim, operator = await sick(3, "quota")
    sim.scale(5)
    await sim.run(5, operator)
    sim.policies.append(lose_race)
    sim.delete_pod(1)
    sim.settle()
    sim.policies.remove(lose_race)
    assert sorted(sim.pods()) == ["demo-0", "demo-2", "demo-3"]
    sim.scale(3 if is_reverted else 5)
    await rest(sim, operator)
    assert len(sim.working_voters()) == 3


async def test_new_pod_on_the_node_of_a_returning_voter_makes_room():
    sim, operator = await sick(3, "no free Node")
    FAULTS["Node off"](sim, "demo-0")
    sim.scale(4)
    await rest(sim, operator)
    sim.power_on("node-0")
    await rest(sim, operator)
    assert (sim.node_of(0), len(sim.working_voters())) == ("node-0", 3)


async def test_rotation_skips_a_silent_member_only_after_five_minutes():
    sim, operator = await running(3)
    before, node_id = token_of(sim), sim.disk_of("demo-1").node_id
    FAULTS["Node off"](sim, "demo-1")
    sim.annotate(names.ROTATE_ANNOTATION, "1")
    await sim.run(5, operator)
    skip_time(sim, 280)
    await sim.run(5, operator)
    assert token_of(sim) == before
    assert "five minutes" in condition_text(sim, "Progressing")
    await sim.run(20, operator)
    assert (token_of(sim) != before, status(sim).rotate_token) == (True, "1")
    sim.power_on(sim.node_of(1))
    await operator.reconcile(woken=True)  # The member runs, but its kubelet has not refreshed the token yet.
    await rest(sim, operator)
    assert node_id in sim.working_voters()


async def test_rotation_and_snapshot_do_not_wait_for_a_refused_eviction():
    sim, operator = await running(3)
    spec = {"minAvailable": 3, "selector": {}}
    sim.put({"kind": "PodDisruptionBudget", "metadata": {"name": "everything"}, "spec": spec})
    sim.edit(image="a:2")
    await sim.run(6, operator)
    sim.annotate(names.ROTATE_ANNOTATION, "1")
    sim.annotate("oarlock.dev/snapshot-now", "1")
    await sim.run(20, operator)
    assert (progressing(sim)[1], status(sim).rotate_token, status(sim).snapshot_now) == ("EvictionRefused", "1", "1")


async def test_tls_migration_waits_only_for_a_member_that_lacks_the_intermediate_template():
    for fault, mode in (("Pending", "Required"), ("Node off", "Changing")):
        sim, operator = await sick(5, fault)
        sim.edit(tls={})
        await rest(sim, operator)
        assert status(sim).tls.mode == mode
        assert ("The TLS migration is waiting" in condition_text(sim, "Progressing")) == (mode == "Changing")
        heal(sim)
        await rest(sim, operator)
        assert (status(sim).tls.mode, len(sim.working_voters())) == ("Required", 5)


async def test_health_drain_continues_under_a_new_leader():
    sim, operator = await sick(3, "unheard")
    sim.lead(sim.group(), sim.disk_of("demo-2").node_id)
    for _ in range(10):
        sim.now += 4
        await sim.run(1, operator)
        assert not sim.is_ready("demo-1")


def test_leadership_is_not_transferred_to_an_unheard_voter():
    observed = world(spec=4, config=configuration(range(5)), leader=4)
    first = plan(observed, diagnose(observed))
    assert isinstance(first, Transfer)
    peers = observed.member_at(4).status.peers
    peers[first.target] = peers[first.target].model_copy(update={"contact_age_seconds": 60.0})
    assert not isinstance(plan(observed, diagnose(observed)), Transfer)


@pytest.mark.parametrize(("absent", "reason"), [([3], "PlannedRestart"), ([3, 4], "MembersUnhealthy")])
def test_planned_restart_does_not_hide_a_second_failure(absent, reason):
    operation = OperationStatus(type="RollingUpdate", target="", step="", started_time="2026-01-01T00:00:00Z")
    starting = {n: member_status(n, configuration(range(5)), 0, state="Replaying") for n in absent}
    observed = world(spec=5, statuses=starting, pods={3: {"created": NOW}}, status={"operation": operation})
    assert report_degraded(observed, diagnose(observed)).reason == reason


async def test_checkers_report_needless_and_unreported_waits_and_an_unsafe_budget():
    sim, operator = await sick(3, "Node off")
    use_class(sim, "fast")
    with pytest.raises(InvariantViolation, match="N51"):
        check_waits(sim)
    await rest(sim, operator)
    assert check_waits(sim) == {"class change": "Kubernetes"}
    sim.annotate(names.ROTATE_ANNOTATION, "1")
    with pytest.raises(InvariantViolation, match="N50"):
        check_waits(sim)
    check_permitted_evictions(sim)
    exempt = {"key": "statefulset.kubernetes.io/pod-name", "operator": "NotIn", "values": ["demo-0"]}
    sim.objects["PodDisruptionBudget", "demo"]["spec"]["selector"]["matchExpressions"] = [exempt]
    with pytest.raises(InvariantViolation, match="I18"):
        check_permitted_evictions(sim)
