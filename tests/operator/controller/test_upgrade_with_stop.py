"""A cluster of a release before the previous one keeps its Pods, until it resumes from hibernation with a new image."""

import json
import re
import shlex
from contextlib import suppress
from typing import Any

import pytest
from tests.operator.controller.support import assert_quiet, condition_text, pods, progressing, status
from tests.operator.fake.cluster import NAME, Crash, OpenSim, Sim
from tests.operator.fake.controllers import copied
from tests.operator.planner.support import ids

from oarlock.version import __version__
from oarlock.wire.admin_models import State
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.diagnosis import old_release

pytestmark = pytest.mark.slow

OLD, PREVIOUS, NEW = "a:0.6.0", "a:0.7.0", f"a:{__version__}"
GATED, IDLE = ("False", "UpgradeNeedsStop"), ("False", "Idle")
STATEFULSET = ("StatefulSet", NAME)


def images(sim: Sim) -> set[str]:
    return {pod["spec"]["containers"][0]["image"] for pod in sim.pods().values()}


def template(sim: Sim) -> Manifest:
    return copied(sim.objects[STATEFULSET]["spec"]["template"])


def without_gate(patch: pytest.MonkeyPatch) -> None:
    """Makes the operator roll from any release, as that of the previous release does."""
    patch.setattr(old_release, "_is_old", lambda _: False)


async def run(sim: Sim, operator: Reconciler, minutes: int) -> None:
    """Reconciles eight times in each minute, which lets the deadlines for a Pod's start pass."""
    for _ in range(minutes):
        await sim.run(8, operator)
        sim.now += 52


async def old_cluster(size: int = 3, **spec: Any) -> tuple[Sim, Reconciler]:
    """Returns a cluster whose last update led from 0.5.0 to 0.6.0, and the new operator, whose default image is NEW."""
    sim = OpenSim(size, spec=spec)
    sim.cluster_version = 5
    with pytest.MonkeyPatch.context() as patch:
        without_gate(patch)
        for image in ("a:0.5.0", OLD):
            await (await sim.run(25, sim.reconciler(image=image))).close()
    assert (images(sim), progressing(sim), status(sim).rollout.good_image) == ({OLD}, IDLE, OLD)
    rollout = sim.objects[names.KIND, NAME]["status"]["rollout"]  # An old operator keeps the earlier template's record.
    rollout |= {"goodImage": "a:0.5.0", "goodHash": "of-0.5.0", "revision": "demo-0.5.0"}
    del rollout["goodClusterVersion"]
    sim.writes.clear()
    sim.calls.clear()
    return sim, sim.reconciler(image=NEW)


async def hibernate(sim: Sim, operator: Reconciler) -> None:
    sim.edit(hibernated=True)
    await sim.run(4, operator)
    assert (pods(sim), progressing(sim)) == (set(), ("False", "Hibernated"))


def list_patches(sim: Sim) -> list[dict[str, Any]]:
    """Returns the changes of the spec that the commands in the condition Progressing make."""
    commands = map(shlex.split, re.findall("`(kubectl [^`]+)`", condition_text(sim, "Progressing")))
    return [json.loads(command[-1])["spec"] for command in commands if "patch" in command]


def forbid_rolling(sim: Sim) -> None:
    def check(effect: str) -> None:
        assert not effect.startswith(("evict", "delete Pod/"))
        assert OLD not in images(sim) or images(sim) == {OLD}

    sim.watch.append(check)


@pytest.mark.parametrize("spec", [{}, {"image": OLD}, {"image": NEW}, {"image": PREVIOUS}, {"logLevel": "error"}])
async def test_old_cluster_keeps_its_pods_and_reports_the_remedy(spec: dict[str, Any]) -> None:
    sim, operator = await old_cluster()
    before = pods(sim), template(sim)
    sim.edit(**spec)
    await sim.run(1, operator)
    assert condition_text(sim, "Reconciling").startswith("True UpgradeNeedsStop")
    await run(sim, operator, 3)
    assert condition_text(sim, "Stalled").startswith("True UpgradeNeedsStop")
    assert (pods(sim), template(sim), sim.calls) == (*before, [])
    assert progressing(sim) == GATED
    assert condition_text(sim, "Reconciling").startswith("False")
    assert condition_text(sim, "Available").startswith("True")
    for text in ("release 0.6.0", f"release {__version__}", "no rollback", "kubectl raft backup demo -n default"):
        assert text in condition_text(sim, "Progressing")


async def test_release_is_not_derived_from_the_tag(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Sim, "version_of", staticmethod(lambda _: "0.7.0"))
    sim = OpenSim(3, spec={"image": OLD})
    operator = await sim.run(15)
    sim.edit(image=NEW)
    await sim.run(25, operator)
    assert (images(sim), progressing(sim)) == ({NEW}, IDLE)


async def test_old_cluster_keeps_its_pods_while_all_members_are_down() -> None:
    sim, operator = await old_cluster()
    sim.out_of_memory |= set(sim.pods())
    before = pods(sim), template(sim)
    sim.edit(image=NEW)
    await run(sim, operator, 4)
    assert (pods(sim), template(sim), progressing(sim)) == (*before, GATED)


async def test_disruption_budget_of_an_old_cluster_is_maintained() -> None:
    sim, operator = await old_cluster()
    del sim.objects["PodDisruptionBudget", NAME]
    await sim.run(3, operator)
    assert sim.objects["PodDisruptionBudget", NAME]["spec"]["minAvailable"] == 2
    sim.evict("demo-1")
    await sim.run(5, operator)
    assert (images(sim), len(sim.working_voters())) == ({OLD}, 3)


@pytest.mark.parametrize("size", [1, 3])
async def test_commands_of_the_condition_upgrade_the_cluster(size: int) -> None:
    sim, operator = await old_cluster(size)
    members = ids(sim)
    forbid_rolling(sim)
    sim.edit(logLevel="error")
    await sim.run(2, operator)
    stop, start = list_patches(sim)
    sim.edit(**stop)
    await sim.run(4, operator)
    assert (progressing(sim), list_patches(sim)) == (("False", "Hibernated"), [start])
    sim.edit(**start)
    for _ in range(12):
        await sim.run(1, operator)
        assert condition_text(sim, "Stalled").startswith("False")
        assert condition_text(sim, "Reconciling").startswith("True") or len(sim.working_voters()) == size
    assert (images(sim), ids(sim), status(sim).version) == ({NEW}, members, __version__)
    assert {"name": "OARLOCK_LOG_LEVEL", "value": "error"} in template(sim)["spec"]["containers"][0]["env"]
    await assert_quiet(sim, operator)


@pytest.mark.parametrize("image", [None, OLD])
async def test_old_cluster_resumes_unchanged_without_a_new_image(image: str | None) -> None:
    sim, operator = await old_cluster()
    before = template(sim)
    await hibernate(sim, operator)
    sim.edit(image=NEW)  # The user changes their mind during the hibernation.
    await sim.run(3, operator)
    sim.edit(image=image, hibernated=False, logLevel="error")
    await run(sim, operator, 3)
    assert (template(sim), images(sim), len(sim.working_voters()), progressing(sim)) == (before, {OLD}, 3, GATED)


async def test_upgrade_waits_for_the_last_old_pod() -> None:
    sim, operator = await old_cluster()
    forbid_rolling(sim)
    sim.stuck.add("demo-1")
    sim.edit(hibernated=True)
    await sim.run(2, operator)
    sim.edit(image=NEW, hibernated=False)
    await sim.run(10, operator)
    assert list(sim.pods()) == ["demo-1"]
    assert "when these Pods have terminated: demo-1" in condition_text(sim, "Reconciling")
    sim.stuck.clear()
    await sim.run(12, operator)
    assert (images(sim), progressing(sim)) == ({NEW}, IDLE)


async def test_upgrade_finishes_if_the_operator_crashes_after_every_write() -> None:
    sim, operator = await old_cluster()
    forbid_rolling(sim)
    await hibernate(sim, operator)
    sim.edit(image=NEW, hibernated=False)
    for _ in range(25):
        sim.fail_after = 1
        with suppress(Crash):
            await sim.run(1, sim.reconciler(image=NEW))
        sim.settle()
        assert OLD not in images(sim)
    sim.fail_after = None
    await sim.run(5, sim.reconciler(image=NEW))
    assert (images(sim), progressing(sim)) == ({NEW}, IDLE)


@pytest.mark.parametrize("size", [1, 3])  # With three Pods, the operator also distrusts the old record of a template.
async def test_failing_images_can_be_corrected_and_never_bring_an_old_image_back(size: int) -> None:
    sim, operator = await old_cluster(size)
    await hibernate(sim, operator)

    def check(_: str) -> None:
        assert template(sim)["spec"]["containers"][0]["image"] in ("a:bad", "a:broken", NEW)

    sim.edit(image="a:bad", hibernated=False)
    await sim.run(5, operator)
    sim.watch.append(check)
    for image in ("a:bad", "a:broken", NEW):
        sim.edit(image=image)
        await run(sim, operator, 5)
        assert images(sim) == {image}
    assert progressing(sim) == IDLE


async def test_mistyped_image_is_corrected_immediately_by_a_second_stop() -> None:
    sim, operator = await old_cluster()
    for image in ("a:bad", NEW):
        await hibernate(sim, operator)
        sim.edit(image=image, hibernated=False)
        await sim.run(10, operator)
        assert images(sim) == {image}
    assert progressing(sim) == IDLE


async def test_member_that_never_returns_does_not_keep_an_upgraded_cluster_old() -> None:
    sim, operator = await old_cluster()
    await hibernate(sim, operator)
    sim.add_node("spare")
    sim.delete_node("node-2")
    sim.edit(image=NEW, hibernated=False)
    await sim.run(40, operator)
    assert (len(sim.working_voters()), status(sim).version, progressing(sim)) == (3, __version__, IDLE)


@pytest.mark.parametrize("cluster_version", [4, 5])
async def test_only_cluster_version_5_can_be_held(cluster_version: int) -> None:
    sim, operator = await old_cluster(holdClusterVersion=True)
    sim.cluster_version = cluster_version
    await sim.run(2, operator)
    assert ("holdClusterVersion" in list_patches(sim)[-1]) == (cluster_version == 4)
    await hibernate(sim, operator)
    sim.edit(image=NEW, hibernated=False)
    await sim.run(12, operator)
    if cluster_version == 4:
        assert (pods(sim), progressing(sim)) == (set(), GATED)
        sim.edit(**list_patches(sim)[0])
        await sim.run(12, operator)
    assert (images(sim), progressing(sim)) == ({NEW}, IDLE)


@pytest.mark.parametrize("cascade", [False, True])
async def test_deleted_statefulset_does_not_upgrade_an_old_cluster(cascade: bool) -> None:
    sim, operator = await old_cluster()
    sim.delete(STATEFULSET, orphan=not cascade)
    await sim.run(10, operator)
    assert (images(sim), progressing(sim)) == (set() if cascade else {OLD}, GATED)
    if cascade:
        (start,) = list_patches(sim)
        sim.edit(**start)
        await sim.run(15, operator)
        assert (images(sim), progressing(sim)) == ({NEW}, IDLE)
    else:
        assert template(sim)["spec"]["containers"][0]["image"] == OLD


async def test_unfinished_update_of_the_previous_operator_stays_as_it_is() -> None:
    sim, operator = await old_cluster()
    sim.edit(image=PREVIOUS)
    with pytest.MonkeyPatch.context() as patch:
        without_gate(patch)
        while len(images(sim)) == 1:
            await sim.run(1, operator)
    before = pods(sim), template(sim)
    await run(sim, operator, 2)
    assert (pods(sim), template(sim), progressing(sim)) == (*before, GATED)
    assert status(sim).operation is None, "the update must not occupy a rollout slot"
    await hibernate(sim, operator)
    sim.edit(hibernated=False)
    await sim.run(12, operator)
    assert (images(sim), progressing(sim)) == ({PREVIOUS}, IDLE)


@pytest.mark.parametrize(
    ("size", "behavior"), [(3, "works"), (3, "is refused"), (3, "is outdated"), (2, "is refused"), (1, "is outdated")]
)
async def test_update_to_an_old_release_is_rolled_back(size: int, behavior: str) -> None:
    sim = OpenSim(size, spec={"image": NEW, "minReadySeconds": 0})
    operator = await sim.run(15)
    sim.edit(image=OLD)
    downgraded: set[str] = set()
    for _ in range(50):
        await sim.run(1, operator)
        old = {name for name, pod in sim.pods().items() if sim.version_of(pod) == "0.6.0"}
        downgraded |= old
        sim.cut_off = old if behavior != "works" else set()
        sim.states = dict.fromkeys(old, State.OUTDATED) if behavior == "is outdated" else {}
        assert progressing(sim) != GATED
    assert (images(sim), len(downgraded), progressing(sim)) == ({NEW}, 1, ("False", "RolledBack"))
    assert "runs release 0.6.0, which is older than 0.7" in condition_text(sim, "Progressing")


async def test_new_cluster_with_an_old_image_starts_and_reports_the_remedy() -> None:
    sim = OpenSim(3, spec={"image": OLD})
    await sim.run(20)
    assert (len(sim.working_voters()), progressing(sim), status(sim).operation) == (3, GATED, None)


async def test_default_image_is_not_offered_if_it_is_the_old_image() -> None:
    sim = OpenSim(1)
    await sim.run(12, sim.reconciler(image=OLD))
    assert list_patches(sim)[-1] == {"image": "IMAGE", "hibernated": False}
