"""A member that its disk blocks has one diagnosis, and delays a rotation for only five minutes (safety rule 60)."""

import re

import pytest
from tests.operator.controller.support import condition_text, status
from tests.operator.kubectl.support import observe
from tests.operator.lasting_faults import (
    CLAIM,
    FAULTS,
    HEALTHY,
    ROWS,
    SICK,
    block_process,
    come_to_rest,
    fall_sick,
    freeze_disk,
    heal,
    healthy_cluster,
    skip_time,
)

from oarlock_kubectl.doctor.report import examine
from oarlock_operator import names
from oarlock_operator.api.status import ProgressStatus

OTHER_CAUSES = re.compile("Isolated|network between|receives nothing|NetworkPolicy|wrong token|keeps running")


@pytest.fixture(params=["current", "0.7.0"])
async def sim(request):
    sim = await healthy_cluster(3, has_tls=True)
    if request.param == "0.7.0":
        sim.deliver_status = lambda _, status: status.model_copy(update={"facts": None})
    return sim


def faults(sim):
    return {member.pod: member.fault for member in status(sim).members if member.fault}


def credentials(sim, pod):
    uid = sim.pods()[pod]["metadata"]["uid"]
    return {"token": sim.tokens[uid][0], "ca": sim.certificates[uid].certificate}


async def rotate(sim, reconcile, what):
    sim.annotate(names.ROTATE_ANNOTATION if what == "token" else names.ROTATE_CA_ANNOTATION, "now")
    for _ in range(3):
        await reconcile()
    if what == "ca":
        sim.annotate(names.TRUSTED_ANNOTATION, status(sim).tls.next_authority)
    for _ in range(6):
        await reconcile()


def assert_disk_is_the_only_cause(sim):
    assert faults(sim) == {SICK: "BlockedByDisk"}
    (finding,) = (finding for finding in examine(observe(sim)) if finding.code.startswith("Member"))
    for text in (condition_text(sim, "Degraded"), f"{finding.what} {finding.why} {finding.remedy}"):
        assert "frozen" in text
        assert not OTHER_CAUSES.search(text)


@pytest.mark.parametrize("what", ["token", "ca"])
async def test_rotation_skips_the_member_after_five_minutes_and_it_rejoins(sim, what):
    reconcile, before, node_id = await fall_sick(sim, "none"), credentials(sim, SICK), sim.disk_of(SICK).node_id
    freeze_disk(sim, SICK)
    await rotate(sim, reconcile, what)
    skip_time(sim, 270)
    await reconcile()
    assert credentials(sim, HEALTHY) == before, "a volume snapshot must not lock the member out"
    wait, findings = condition_text(sim, "Progressing"), list(examine(observe(sim)))

    skip_time(sim, 30)
    assert await come_to_rest(sim, reconcile)
    assert credentials(sim, HEALTHY)[what] != before[what] == credentials(sim, SICK)[what]
    assert "its disk has blocked it for five minutes" in wait
    assert f"For {SICK}, the wait ends when its disk responds again" in wait
    assert any("the wait ends when" in finding.why for finding in findings)
    assert_disk_is_the_only_cause(sim)

    heal(sim)
    assert await come_to_rest(sim, reconcile)
    assert (node_id in sim.working_voters(), faults(sim)) == (True, {})
    assert status(sim).progress is None
    assert credentials(sim, SICK) == credentials(sim, HEALTHY)


async def test_new_leader_does_not_prolong_the_wait():
    sim = await healthy_cluster(3, has_tls=True)
    reconcile, before = await fall_sick(sim, freeze_disk), credentials(sim, HEALTHY)
    sim.lead(sim.group(), sim.disk_of(HEALTHY).node_id)
    await rotate(sim, reconcile, "token")
    assert credentials(sim, HEALTHY) != before


async def test_member_is_not_skipped_while_the_quorum_needs_it(sim):
    FAULTS["silent"](sim, HEALTHY)
    reconcile, before = await fall_sick(sim, freeze_disk), credentials(sim, "demo-0")
    for what in before:
        await rotate(sim, reconcile, what)
    assert await come_to_rest(sim, reconcile)
    assert (credentials(sim, "demo-0"), faults(sim)[SICK]) == (before, "BlockedByDisk")


@pytest.mark.parametrize("fault", ["hung disk", "isolated"])
async def test_sick_member_that_can_load_its_files_is_not_skipped(sim, fault):
    reconcile, before = await fall_sick(sim, fault), credentials(sim, HEALTHY)
    sim.old_files.add(SICK)
    await rotate(sim, reconcile, "ca")
    assert await come_to_rest(sim, reconcile)
    assert credentials(sim, HEALTHY) == before


async def test_every_report_gives_the_disk_as_the_only_cause(sim):
    reconcile = await fall_sick(sim, freeze_disk)
    assert_disk_is_the_only_cause(sim)
    sim.annotate(names.REPLACE_ANNOTATION, sim.disk_of(HEALTHY).node_id)
    await reconcile()
    assert f"{SICK} is unavailable, because its disk hangs" in condition_text(sim, "Progressing")
    assert not OTHER_CAUSES.search(condition_text(sim, "Progressing"))
    assert status(sim).progress == ProgressStatus(waiting_for=(SICK,), waits_for_fault=True)
    assert "CannotReplace" in [finding.code for finding in examine(observe(sim))]


async def test_member_that_is_locked_out_is_replaced_on_a_new_volume(sim):
    reconcile, claim = await fall_sick(sim, freeze_disk), sim.objects[CLAIM, f"data-{SICK}"]["metadata"]["uid"]
    await rotate(sim, reconcile, "token")
    sim.annotate(names.REPLACE_ANNOTATION, sim.disk_of(SICK).node_id)
    assert await come_to_rest(sim, reconcile)
    assert (len(sim.working_voters()), faults(sim)) == (3, {})
    assert sim.objects[CLAIM, f"data-{SICK}"]["metadata"]["uid"] != claim


async def test_disk_is_no_longer_blamed_if_a_different_fault_follows_the_thaw(sim):
    reconcile = await fall_sick(sim, freeze_disk)
    await rotate(sim, reconcile, "token")
    heal(sim)
    FAULTS["hidden"](sim, SICK)
    await reconcile()
    assert "frozen" not in condition_text(sim, "Degraded")
    assert faults(sim) == {}


STORED_FAULTS = {
    "none": None,
    "isolated": "CutOff",
    "slow disk": "Impaired",
    "silent": "NotRunning",
    "Node off": "NodeNotReady",
    "Pending": "Unschedulable",
    "blocked process": "ProcessBlocked",
}


@pytest.mark.parametrize("fault", STORED_FAULTS)
async def test_status_stores_the_fault_of_each_member(fault):
    sim = await healthy_cluster(3)
    await fall_sick(sim, ROWS.get(fault, block_process))
    assert [member.fault for member in status(sim).members] == [None, STORED_FAULTS[fault], None]
