"""A requested replacement finishes. `oracles.check_forced_deletion` checks rule 61 (requested replacements)."""

import pytest
from tests.operator.controller.support import condition_text
from tests.operator.fake import admin_api
from tests.operator.fake.cluster import NAME, Crash
from tests.operator.kubectl.support import observe
from tests.operator.lasting_faults import (
    CLAIM,
    FAULTS,
    SICK,
    block_process,
    come_to_rest,
    fall_sick,
    freeze_disk,
    heal,
    healthy_cluster,
)

from oarlock.wire.admin_models import State
from oarlock_kubectl.doctor.report import examine
from oarlock_operator import names
from oarlock_operator.k8s.client import KubeError


@pytest.fixture
async def sim():
    sim = await healthy_cluster(3)
    sim.grace_seconds = 30.0
    sim.writes.clear()
    sim.calls.clear()
    return sim


def claim_of(sim):
    return sim.objects[CLAIM, f"data-{SICK}"]["metadata"]


def request_replacement(sim):
    sim.annotate(names.REPLACE_ANNOTATION, sim.disk_of(SICK).node_id)


def report(**changes):
    """Returns a fault that changes the member's status while it has its first volume, and is a member.

    The member sends no facts, as in release 0.7.0, so that they follow from the changes.
    """
    changes["facts"] = None

    def inject(sim, pod):
        node_id = sim.disk_of(pod).node_id
        sim.deliver_status = lambda _, status: (
            status.model_copy(update=changes) if status.node_id == node_id and node_id in sim.group().ids() else status
        )

    return inject


def assert_repaired(sim):
    assert len(sim.working_voters()) == 3
    assert condition_text(sim, "Degraded").startswith("False AllHealthy")
    assert condition_text(sim, "Progressing").startswith("False Idle")


BAD_DISKS = {
    **{name: FAULTS[name] for name in ("slow disk", "hung disk", "unkillable", "Node off")},
    "frozen disk": freeze_disk,
    "blocked process": block_process,
    "slow syncs": report(sync_seconds=0.8),
    "I/O errors": report(storage=admin_api.STORAGE.model_copy(update={"healthy": False, "failure": "I/O error"})),
}


@pytest.mark.parametrize("is_leader", [False, True], ids=["follower", "leader"])
@pytest.mark.parametrize("fault", BAD_DISKS)
async def test_annotation_alone_gives_a_member_with_a_bad_disk_a_new_volume(sim, fault, is_leader):
    if is_leader:
        sim.lead(sim.group(), sim.disk_of(SICK).node_id)
    reconcile, before = await fall_sick(sim, BAD_DISKS[fault]), claim_of(sim)["uid"]
    request_replacement(sim)
    assert await come_to_rest(sim, reconcile)
    assert_repaired(sim)
    assert claim_of(sim)["uid"] != before
    assert f"reset {SICK}" not in sim.calls
    is_forced = any(event.get("reason") == "PodForceDeleted" for event in sim.objects.values())
    assert is_forced == (fault in ("unkillable", "Node off", "frozen disk", "blocked process"))


@pytest.mark.parametrize("fault", [lambda sim, pod: None, report(impairment="not_receiving")], ids=["none", "network"])
async def test_member_with_a_healthy_disk_keeps_its_static_volume(sim, fault):
    sim.has_free_volumes = False
    reconcile, before = await fall_sick(sim, fault), claim_of(sim)["uid"]
    request_replacement(sim)
    assert await come_to_rest(sim, reconcile)
    assert_repaired(sim)
    assert (claim_of(sim)["uid"], sim.disk_of(SICK).quarantined) == (before, 1)


@pytest.mark.parametrize("effects", range(1, 19, 2))
async def test_decision_outlasts_a_crash_of_the_operator_and_the_annotation(sim, effects):
    """A removed member reports no slow disk, because it writes nothing."""
    await fall_sick(sim, BAD_DISKS["slow syncs"])
    before, node_id, operator = claim_of(sim)["uid"], sim.disk_of(SICK).node_id, sim.reconciler()
    request_replacement(sim)
    sim.fail_after = effects
    for _ in range(30):
        try:
            await sim.run(1, operator)
        except Crash:
            operator = sim.reconciler()
        if node_id not in sim.group().ids():
            sim.annotate(names.REPLACE_ANNOTATION, None)
    assert sim.fail_after is None
    assert_repaired(sim)
    assert claim_of(sim)["uid"] != before


@pytest.mark.parametrize("fault", ["slow disk", freeze_disk, block_process])
async def test_member_stays_until_the_decision_is_recorded(sim, fault):
    def reject(manifest):
        if names.DISCARD_ANNOTATION in manifest["metadata"].get("annotations", {}):
            raise KubeError(403, "denied by a policy")

    reconcile = await fall_sick(sim, fault)
    sim.policies.append(reject)
    request_replacement(sim)
    for _ in range(12):
        await reconcile()
    assert len(sim.group().voters) == 3
    assert "denied by a policy" in condition_text(sim, "Progressing")
    sim.policies.clear()
    assert await come_to_rest(sim, reconcile)
    assert_repaired(sim)


async def test_withdrawn_request_forgets_the_decision(sim):
    FAULTS["slow disk"](sim, "demo-2")  # The replacement has to wait.
    reconcile, before = await fall_sick(sim, "slow disk"), claim_of(sim)["uid"]
    request_replacement(sim)
    assert await come_to_rest(sim, reconcile)
    assert names.DISCARD_ANNOTATION in claim_of(sim)["annotations"]
    sim.annotate(names.REPLACE_ANNOTATION, None)
    await reconcile()
    heal(sim)
    request_replacement(sim)
    assert await come_to_rest(sim, reconcile)
    assert_repaired(sim)
    assert claim_of(sim)["uid"] == before


async def test_status_reports_that_no_new_volume_can_be_bound(sim):
    sim.has_free_volumes = False
    reconcile = await fall_sick(sim, "slow disk")
    request_replacement(sim)
    assert await come_to_rest(sim, reconcile)
    for kind in ("Progressing", "Degraded"):
        assert f"no volume is bound to PVC data-{SICK}" in condition_text(sim, kind)
    assert "Create a PersistentVolume" in condition_text(sim, "Degraded")
    sim.has_free_volumes = True
    assert await come_to_rest(sim, reconcile)
    assert_repaired(sim)


async def test_old_annotation_does_not_force_the_deletion_of_the_successors_pod(sim):
    reconcile = await fall_sick(sim, "slow disk")
    request_replacement(sim)
    assert await come_to_rest(sim, reconcile)
    freeze_disk(sim, SICK)
    sim.delete_claim(1)
    assert await come_to_rest(sim, reconcile)
    assert (len(sim.group().voters), f"force-delete Pod/{SICK}" in sim.writes) == (2, False)
    for kind in ("Progressing", "Degraded"):
        assert f"delete pod {SICK} --force --grace-period=0" in condition_text(sim, kind)


async def test_forced_deletion_waits_for_the_grace_period_and_for_a_finalizer(sim):
    reconcile = await fall_sick(sim, freeze_disk)
    request_replacement(sim)
    for _ in range(25):
        await reconcile()
    assert "deletionTimestamp" in sim.pods()[SICK]["metadata"]
    sim.pods()[SICK]["metadata"]["finalizers"] = ["example.com/hold"]
    assert await come_to_rest(sim, reconcile)
    assert "no controller will remove the finalizers example.com/hold" in condition_text(sim, "Progressing")
    del sim.pods()[SICK]["metadata"]["finalizers"]
    assert await come_to_rest(sim, reconcile)
    assert_repaired(sim)


async def test_event_of_an_earlier_statefulset_is_not_blamed(sim):
    subject = {"kind": "StatefulSet", "name": NAME, "uid": "of-an-earlier-statefulset"}
    message = f"create Pod {SICK} in StatefulSet {NAME} failed error: pods is forbidden: exceeded quota: deleted"
    sim.put(
        {"kind": "Event", "metadata": {"name": "old"}, "type": "Warning", "involvedObject": subject, "message": message}
    )
    sim.hold_claim(1)
    sim.delete_claim(1)
    sim.delete_pod(1)
    await fall_sick(sim, "none")
    assert SICK not in sim.pods()
    assert "quota" not in str(sim.objects[names.KIND, NAME]["status"])


@pytest.mark.parametrize(
    "fault", [FAULTS["Node off"], freeze_disk, block_process], ids=["Node off", "frozen disk", "blocked process"]
)
async def test_replacement_finishes_if_the_annotation_is_overwritten_after_the_removal(sim, fault) -> None:
    reconcile, node_id = await fall_sick(sim, fault), sim.disk_of(SICK).node_id
    request_replacement(sim)
    for _ in range(30):
        if node_id in sim.group().ids():
            await reconcile()
    assert node_id not in sim.group().ids()
    sim.annotate(names.REPLACE_ANNOTATION, None)
    assert await come_to_rest(sim, reconcile)
    assert_repaired(sim)


async def test_member_that_never_finishes_starting_gets_a_new_volume(sim) -> None:
    reconcile = await fall_sick(sim, lambda sim, pod: sim.states.update({pod: State.REPLAYING}))
    sim.watch.append(lambda what: what == f"delete {CLAIM}/data-{SICK}" and sim.states.clear())
    request_replacement(sim)
    assert await come_to_rest(sim, reconcile)
    assert_repaired(sim)


async def test_slow_voter_stays_while_its_pvc_cannot_be_deleted(sim) -> None:
    reconcile = await fall_sick(sim, "slow disk")
    sim.hold_claim(1)
    request_replacement(sim)
    assert await come_to_rest(sim, reconcile)
    assert len(sim.group().voters) == 3
    assert "has the finalizer" in condition_text(sim, "Progressing")
    sim.hold_claim(1, None)
    assert await come_to_rest(sim, reconcile)
    assert_repaired(sim)


@pytest.mark.parametrize("value", [SICK, "true"])
async def test_request_without_a_node_id_is_reported(sim, value) -> None:
    sim.annotate(names.REPLACE_ANNOTATION, value)
    await sim.run(3)
    assert "not a node ID" in condition_text(sim, "Progressing")
    assert "matches its spec" not in condition_text(sim, "Progressing")
    assert "InvalidReplacement" in [finding.code for finding in examine(observe(sim))]
