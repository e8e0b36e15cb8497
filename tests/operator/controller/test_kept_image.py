"""An operator with the current default repository takes over clusters that run images in the former one."""

import pytest
from tests.operator.controller.support import condition_text, pods
from tests.operator.fake.cluster import NAME, OpenSim, Sim

from oarlock import __version__
from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler

FORMER, DEFAULT = "oarlock/node:0.7.0", f"localhost/oarlock/node:{__version__}"


def images(sim: Sim) -> set[str]:
    return {pod["spec"]["containers"][0]["image"] for (kind, _), pod in sim.objects.items() if kind == "Pod"}


async def upgrade(sim: Sim, image: str = DEFAULT, *, before: str = FORMER, keeps: bool = True) -> Reconciler:
    await (await sim.run(15, sim.reconciler(image=before))).close()
    return await sim.run(60, sim.reconciler("operator-2", image, keeps_repositories=keeps))


async def test_cluster_keeps_its_image_with_a_warning_until_the_spec_names_one() -> None:
    sim = OpenSim(3)
    operator = await upgrade(sim)
    assert images(sim) == {FORMER}
    assert condition_text(sim, "Degraded").startswith("False ImageKept")
    (event,) = [item for item in sim.objects.values() if item.get("reason") == "ImageKept"]
    assert (event["type"], "set spec.image" in event["message"]) == ("Warning", True)

    sim.edit(image=DEFAULT)
    await sim.run(60, operator)
    moved = pods(sim)
    sim.edit(image=None)
    await sim.run(10, operator)
    assert (images(sim), pods(sim)) == ({DEFAULT}, moved)
    assert condition_text(sim, "Degraded").startswith("False AllHealthy")


@pytest.mark.parametrize(
    ("before", "default", "keeps", "expected"),
    [
        (FORMER, "localhost/oarlock/node:9.0.0", True, "oarlock/node:9.0.0"),
        (FORMER, DEFAULT, False, DEFAULT),
        ("localhost/oarlock/node:0.7.0", DEFAULT, True, DEFAULT),
    ],
    ids=["chosen-tag", "chosen-repository", "current-repository"],
)
async def test_other_changes_of_the_default_image_apply(before: str, default: str, keeps: bool, expected: str) -> None:
    sim = OpenSim(3)
    await upgrade(sim, default, before=before, keeps=keeps)
    assert images(sim) == {expected}


async def test_rendered_chart_with_only_a_tag_changes_only_the_tag() -> None:
    sim = OpenSim(3, spec={"image": FORMER})
    operator = await upgrade(sim, keeps=False)
    sim.annotate(names.KEEP_REPOSITORY_ANNOTATION, "true")
    sim.edit(image=DEFAULT)
    await sim.run(60, operator)
    assert images(sim) == {f"oarlock/node:{__version__}"}
    assert "set image.repository" in condition_text(sim, "Degraded")
    sim.annotate(names.KEEP_REPOSITORY_ANNOTATION, None)
    await sim.run(60, operator)
    assert images(sim) == {DEFAULT}


async def test_image_is_kept_through_hibernation_and_the_loss_of_the_statefulset() -> None:
    sim = OpenSim(3)
    operator = await upgrade(sim)
    sim.delete(("StatefulSet", NAME), orphan=True)
    await sim.run(20, operator)
    sim.edit(hibernated=True)
    await sim.run(20, operator)
    assert images(sim) == set()
    sim.edit(hibernated=None)
    await sim.run(40, operator)
    assert images(sim) == {FORMER}
