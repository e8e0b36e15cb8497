"""New clusters get default requests, and clusters without recorded defaults keep their Pods' resources."""

from typing import Any

import pytest
from tests.operator.controller.support import disruptions, progressing
from tests.operator.fake.cluster import NAME, OpenSim, Sim
from tests.operator.resources.support import pods

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller import observer

DEFAULT = {"requests": {"cpu": "100m", "memory": "128Mi"}}


async def created_without_defaults() -> Sim:
    """Returns a running cluster with the PVCs that release 0.2.0 created, which have no annotations."""

    async def no_defaults(*_: Any) -> str:
        return ""

    sim = OpenSim(3, spec={"image": "a:1"})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(observer, "choose_defaults", no_defaults)
        patch.setattr(names, "UNPRUNED", {})
        await (await sim.run(30)).close()
    return sim


def resources(sim: Sim) -> list[Manifest | None]:
    return [pod["spec"]["containers"][0].get("resources") for (kind, _), pod in sim.objects.items() if kind == "Pod"]


async def test_a_new_cluster_gets_default_requests_unless_its_spec_has_resources() -> None:
    sim = OpenSim(3)
    reconciler = await sim.run(30)
    assert (resources(sim), disruptions(sim)) == ([DEFAULT] * 3, [])
    for asked in ({"limits": {"memory": "100Mi"}}, {}):
        sim.edit(resources=asked)
        await sim.run(60, reconciler)
        assert resources(sim) == [asked] * 3


@pytest.mark.slow
async def test_an_upgrade_adds_no_requests() -> None:
    sim = await created_without_defaults()
    before = pods(sim)
    sim.edit(image="a:2")
    await sim.run(120)
    assert len(before) == 3
    assert pods(sim).isdisjoint(before)
    assert len(disruptions(sim)) == 3
    assert (resources(sim), progressing(sim)) == ([None] * 3, ("False", "Idle"))


@pytest.mark.long
@pytest.mark.parametrize("new", [True, False], ids=["new", "existing"])
async def test_objects_that_are_created_again_keep_the_resources(new: bool) -> None:
    sim = OpenSim(3, spec={"image": "a:1"}) if new else await created_without_defaults()
    reconciler = await sim.run(60)
    expected, running = [DEFAULT if new else None] * 3, pods(sim)
    first = sim.objects[("StatefulSet", NAME)]["metadata"]["uid"]
    sim.edit(storage={"size": "2Gi"})  # The operator creates the StatefulSet again for a larger claim template.
    await sim.run(40, reconciler)
    assert sim.objects[("StatefulSet", NAME)]["metadata"]["uid"] != first
    assert (resources(sim), pods(sim)) == (expected, running)
    await reconciler.close()
    sim.delete_cluster()
    sim.make_cluster(3, {"image": "a:1"})
    await sim.run(40)
    assert resources(sim) == expected


async def test_a_damaged_record_on_one_claim_is_ignored() -> None:
    sim = OpenSim(3)
    await (await sim.run(30)).close()
    sim.delete_cluster()
    claim = sim.objects[("PersistentVolumeClaim", names.claim(NAME, 0))]
    claim["metadata"]["annotations"][names.DEFAULTS_ANNOTATION] = '{"requests": [["cpu", "much"]]}'
    sim.make_cluster(3)
    await sim.run(40)
    assert resources(sim) == [DEFAULT] * 3


@pytest.mark.slow
async def test_existing_claims_are_protected_from_argo_cd() -> None:
    sync = "argocd.argoproj.io/sync-options"
    sim = await created_without_defaults()
    claims = [("PersistentVolumeClaim", names.claim(NAME, ordinal)) for ordinal in range(4)]
    sim.objects[claims[0]]["metadata"]["annotations"][sync] = "Prune=confirm"
    sim.scale(4)
    await sim.run(40)
    found = [sim.objects[claim]["metadata"]["annotations"][sync] for claim in claims]
    assert found == ["Prune=confirm", *["Prune=false,Delete=false"] * 3]
