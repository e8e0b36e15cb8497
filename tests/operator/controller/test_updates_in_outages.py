"""Tests safety rule 63 (updates and outages). tests/operator/update_fuzzer.py combines these cases at random."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest
from tests.operator import update_fuzzer
from tests.operator.builders import NOW, configuration, member_status, world
from tests.operator.controller.support import condition_text, disruptions, progressing, status
from tests.operator.fake.cluster import NAME, OpenSim
from tests.operator.fake.controllers import copied
from tests.operator.lasting_faults import FAULTS, heal, healthy_cluster, skip_time
from tests.operator.update_fuzzer import image_of, read_transitions

from oarlock.wire.admin_models import State
from oarlock_operator import names
from oarlock_operator.api.status import MemberStatus
from oarlock_operator.diagnosis.outage import predates_outage
from oarlock_operator.planner.rules.rolling_update.handlers import HANDLERS
from oarlock_operator.planner.rules.rolling_update.states import UpdateState
from oarlock_operator.state.tls_stage import TlsStage, stage_of_template

FAILED_SEEDS = (
    *(3, 5, 6, 8, 10, 11, 13, 15, 16, 18, 21, 22, 24, 28, 29),
    *(30, 31, 32, 33, 39, 41, 44, 46, 47, 51, 52, 53, 55, 56, 57, 2331, 2658, 2687, 2918),
)


def images(sim):
    return [image_of(pod) for _, pod in sorted(sim.pods().items())]


def template(sim):
    return copied(sim.objects["StatefulSet", NAME]["spec"]["template"])


async def start(size=3, has_tls=False):
    sim = await healthy_cluster(size, has_tls)
    sim.writes.clear()
    return sim, sim.reconciler()


async def run_until(sim, operator, is_done):
    for _ in range(60):
        if is_done():
            return
        await sim.run(1, operator)
    raise AssertionError(condition_text(sim, "Progressing"))


async def pass_deadline(sim, operator):
    skip_time(sim, 130)
    await sim.run(8, operator)


def convert_to_previous_release(sim, rollout=None):
    """Removes the status fields that an operator of 0.7 does not write, and optionally replaces `status.rollout`."""
    stored = sim.objects[names.KIND, NAME]["status"]
    unknown = ("goodClusterVersion", "goodTlsStage", "suspendedHash")
    kept = stored["rollout"] if rollout is None else rollout
    stored["rollout"] = {key: value for key, value in kept.items() if key not in unknown}
    stored.pop("outageHash", None)


@pytest.mark.parametrize("seed", [*range(100, 105), *FAILED_SEEDS])
def test_updates_beside_outages_keep_every_property(seed):
    assert update_fuzzer.run_seed(seed)[1] == ""


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_hundreds_of_updates_beside_outages_keep_every_property():
    assert update_fuzzer.main(0, 400) == 0


def test_every_state_has_a_handler_and_rows_in_the_manual():
    before, after = map(set, zip(*read_transitions(), strict=True))
    assert set(HANDLERS) == before == after == set(UpdateState)


def test_checker_reports_a_transition_that_the_manual_lacks(monkeypatch):
    monkeypatch.setattr(update_fuzzer, "read_transitions", lambda: read_transitions() - {("Pending", "Writing")})
    assert "N58" in update_fuzzer.run_seed(3)[1]


@pytest.mark.parametrize("fault", ["isolated", "crash loop"])
async def test_waiting_template_reaches_no_member_during_an_outage(fault):
    sim, operator = await start()
    FAULTS["Node off"](sim, "demo-1")
    sim.edit(image="a:bad")
    await sim.run(3, operator)
    FAULTS[fault](sim, "demo-2")
    await (await sim.run(2, operator)).close()
    sim.edit(minReadySeconds=3)  # This change is no repair, because it leaves the template as it is.
    skip_time(sim, 100)
    await sim.run(5, sim.reconciler("successor"))
    assert (disruptions(sim), image_of(template(sim))) == ([], "a:1")
    assert "older than this outage" in condition_text(sim, "Progressing")


async def test_second_change_applies_a_waiting_template_without_a_leader():
    sim, operator = await start()
    sim.out_of_memory = set(sim.pods())
    sim.edit(image="a:2")
    await sim.run(5, operator)
    assert images(sim) == ["a:1"] * 3
    sim.edit(pod={"annotations": {"repair": "now"}})
    await sim.run(8, operator)
    assert images(sim) == ["a:2"] * 3
    assert status(sim).rollout.good_image == "a:1"


async def test_recorded_template_is_not_written_once_the_leader_is_lost():
    sim, operator = await start()
    sim.edit(image="a:bad")
    await run_until(sim, operator, lambda: status(sim).operation)
    sim.cut_off = set(sim.pods())
    await sim.run(1, operator)
    assert image_of(template(sim)) == "a:1"


@pytest.mark.parametrize(("image", "result"), [("a:bad", "RolledBack"), ("a:2", "Idle")])
async def test_unproven_update_is_suspended_for_an_outage_and_resumes_afterward(image, result):
    sim, operator = await start()
    sim.edit(image=image)
    await run_until(sim, operator, lambda: image in images(sim))
    sim.unable_to_pull.add("demo-2")
    sim.cut_off.add("demo-1")
    await sim.run(5, operator)
    sim.delete_pod(0)
    sim.settle()
    assert images(sim) == ["a:1"] * 3
    assert "last good template" in condition_text(sim, "Progressing")
    heal(sim)
    await sim.run(8, operator)
    await pass_deadline(sim, operator)
    await run_until(sim, operator, lambda: progressing(sim)[1] == result)


async def test_proven_update_is_not_suspended():
    sim, operator = await start()
    sim.edit(image="a:2")
    await run_until(sim, operator, lambda: images(sim).count("a:2") == 2)
    sim.cut_off = set(sim.pods())
    await sim.run(3, operator)
    await pass_deadline(sim, operator)
    assert (images(sim), image_of(template(sim))) == (["a:1", "a:2", "a:2"], "a:2")


@pytest.mark.parametrize("has_revision", [True, False])
async def test_rollback_without_a_leader_keeps_the_previous_update_and_its_tls_mode(has_revision):
    sim, operator = await start(has_tls=True)
    sim.edit(image="a:2", tls={"mode": "Required"})
    await run_until(sim, operator, lambda: images(sim) == ["a:2"] * 3 and not status(sim).operation)
    before = template(sim)
    sim.cut_off = set(sim.pods())
    await sim.run(15, operator)
    sim.edit(image="a:bad", tls={"mode": "Permissive"})
    await run_until(sim, operator, lambda: "a:bad" in images(sim))
    if not has_revision:
        del sim.objects["ControllerRevision", status(sim).rollout.revision]
    await pass_deadline(sim, operator)
    assert (images(sim), template(sim), stage_of_template(before)) == (["a:2"] * 3, before, TlsStage.REQUIRED)


async def test_straggler_of_a_finished_update_does_not_bring_its_template_back():
    sim, operator = await start(5)
    FAULTS["silent"](sim, "demo-1")
    await pass_deadline(sim, operator)
    sim.edit(image="a:2")
    await pass_deadline(sim, operator)
    await run_until(sim, operator, lambda: images(sim).count("a:2") == 4 and not status(sim).operation)
    heal(sim)
    sim.edit(image="a:bad")
    await run_until(sim, operator, lambda: "a:bad" in images(sim))
    await pass_deadline(sim, operator)
    assert image_of(template(sim)) == "a:2"


@pytest.mark.parametrize(("version", "result"), [(5, "a:1"), (6, "a:late")])
async def test_no_rollback_selects_a_release_that_cannot_read_the_cluster_version(version, result):
    sim = OpenSim(1, spec={"image": "a:1", "minReadySeconds": 30})
    sim.cluster_version = 5
    operator = await sim.run(10)
    sim.edit(image="a:late")
    await run_until(sim, operator, lambda: images(sim) == ["a:late"])
    sim.cluster_version = version
    await sim.run(30, operator)
    assert images(sim) == [result]


async def test_rollback_stays_possible_if_the_earlier_template_runs_the_new_cluster_version():
    sim, operator = await start()
    sim.edit(image="a:bad")
    await run_until(sim, operator, lambda: "a:bad" in images(sim))
    sim.cluster_version += 1
    await pass_deadline(sim, operator)
    assert images(sim) == ["a:1"] * 3


@pytest.mark.parametrize("image", ["a:2", "a:bad"])
@pytest.mark.parametrize("reconciles", [1, 2, 3, 4, 7])
async def test_update_of_the_previous_operator_is_taken_over(image, reconciles):
    sim, operator = await start()
    sim.edit(image=image)
    await (await sim.run(reconciles, operator)).close()
    convert_to_previous_release(sim)
    operator = await sim.run(5, sim.reconciler("successor"))
    await pass_deadline(sim, operator)
    await run_until(sim, operator, lambda: progressing(sim)[0] == "False")
    assert (images(sim), len(disruptions(sim))) == ((["a:2"] * 3, 3) if image == "a:2" else (["a:1"] * 3, 2))


@pytest.mark.parametrize("rollout", [{}, {"revision": "demo-older", "goodImage": "a:0", "goodHash": "older"}])
async def test_outage_that_the_previous_operator_has_prolonged_is_ended(rollout):
    """That operator may have recorded no template, or may have kept the record of an earlier update."""
    sim, operator = await start()
    before = template(sim)
    sim.edit(image="a:bad")
    await run_until(sim, operator, lambda: "a:bad" in images(sim))
    await operator.close()
    FAULTS["Node off"](sim, "demo-1")
    convert_to_previous_release(sim, rollout)
    await sim.run(8, sim.reconciler("successor"))
    assert (len(sim.working_voters()), template(sim)) == (2, before)


async def test_finished_update_of_the_previous_operator_is_not_undone_in_an_outage():
    sim, operator = await start(5)
    FAULTS["silent"](sim, "demo-1")
    await pass_deadline(sim, operator)
    sim.edit(image="a:2")
    await run_until(sim, operator, lambda: status(sim).operation)
    earlier = status(sim).rollout.model_dump(by_alias=True, include={"revision", "good_image", "good_hash"})
    await run_until(sim, operator, lambda: not status(sim).operation)
    await operator.close()
    convert_to_previous_release(sim, earlier)
    sim.out_of_memory = set(sim.pods())
    await sim.run(8, sim.reconciler("successor"))
    assert (images(sim).count("a:2"), image_of(template(sim))) == (4, "a:2")


@pytest.mark.parametrize(
    ("edit_age", "is_updated", "is_repair"),
    [(30, True, True), (55, True, False), (90, True, False), (30, False, False)],
)
def test_timestamps_order_an_edit_and_an_outage_that_no_operator_has_seen(edit_age, is_updated, is_repair):
    voters = configuration(range(3))
    isolated = {
        n: member_status(n, voters, None, state=State.ISOLATED, leader_contact_age_seconds=60) for n in range(3)
    }
    member = MemberStatus(node_id="a", pod="demo-0", suffrage="Voter", role="", state="", updated=is_updated)
    observed = world(leader=None, statuses=isolated, status={"version": "0.8.0", "replicas": 3, "members": [member]})
    entries = [
        {"fieldsV1": {field: {}}, "time": datetime.fromtimestamp(NOW - age, UTC).isoformat()}
        for field, age in (("f:spec", edit_age), ("f:status", 0))
    ]
    observed = replace(observed, cluster=replace(observed.cluster, raw_metadata={"managedFields": entries}))
    assert predates_outage(observed) is not is_repair
