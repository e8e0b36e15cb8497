"""New clusters get default requests, existing clusters keep their pods' resources, and an upgrade rolls pods once."""

from __future__ import annotations

import json
import pathlib
import subprocess
from typing import Any

import pytest
from tests.operator.controller.support import disruptions, progressing
from tests.operator.fake.cluster import NAME, Sim
from tests.operator.resources.support import pods
from tests.support import releases

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller import observer
from oarlock_operator.planner import pod_templates
from oarlock_operator.resources.statefulset import Template

DEFAULT = {"requests": {"cpu": "100m", "memory": "128Mi"}}
# This program runs on the sources of release 0.2.0, which have other module names.
RENDER = """
import json
from oarlock_operator.api.spec import Spec
from oarlock_operator.api.status import Status
from oarlock_operator.resources import statefulset
from oarlock_operator.world import Cluster
made = statefulset.template(Cluster("demo", "default", "uid", 1, "1", Spec(), Status()), "a:1")
print(json.dumps([made.hash, made.body]))
"""


@pytest.fixture(scope="module")
def released_template(tmp_path_factory: pytest.TempPathFactory) -> Template:
    directory: pathlib.Path = tmp_path_factory.mktemp("released")
    command = [*releases.python(releases.V0_2_0, directory), "-c", RENDER]
    return Template(*json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout))


async def created_by_the_release(template: Template) -> Sim:
    """Returns a running cluster with the pod template and the claims that release 0.2.0 creates."""

    async def no_defaults(*_: Any) -> str:
        return ""

    sim = Sim(3, spec={"image": "a:1"})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pod_templates, "render_spec", lambda _: template)
        patch.setattr(observer, "choose_defaults", no_defaults)
        patch.setattr(names, "UNPRUNED", {})
        await (await sim.run(30)).close()
    return sim


def resources(sim: Sim) -> list[Manifest | None]:
    return [pod["spec"]["containers"][0].get("resources") for (kind, _), pod in sim.objects.items() if kind == "Pod"]


async def test_a_new_cluster_gets_default_requests_unless_its_spec_has_resources() -> None:
    sim = Sim(3)
    reconciler = await sim.run(30)
    assert (resources(sim), disruptions(sim)) == ([DEFAULT] * 3, [])
    for asked in ({"limits": {"memory": "100Mi"}}, {}):
        sim.edit(resources=asked)
        await sim.run(60, reconciler)
        assert resources(sim) == [asked] * 3


@pytest.mark.slow
async def test_an_upgrade_restarts_each_member_once_and_adds_no_requests(released_template: Template) -> None:
    sim = await created_by_the_release(released_template)
    before = pods(sim)
    await sim.run(120)
    assert len(before) == 3
    assert pods(sim).isdisjoint(before)
    assert len(disruptions(sim)) == 3
    assert (resources(sim), progressing(sim)) == ([None] * 3, ("False", "Idle"))


@pytest.mark.long
@pytest.mark.parametrize("new", [True, False], ids=["new", "existing"])
async def test_objects_that_are_created_again_keep_the_resources(released_template: Template, new: bool) -> None:
    sim = Sim(3, spec={"image": "a:1"}) if new else await created_by_the_release(released_template)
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
    sim = Sim(3)
    await (await sim.run(30)).close()
    sim.delete_cluster()
    claim = sim.objects[("PersistentVolumeClaim", names.claim(NAME, 0))]
    claim["metadata"]["annotations"][names.DEFAULTS_ANNOTATION] = '{"requests": [["cpu", "much"]]}'
    sim.make_cluster(3)
    await sim.run(40)
    assert resources(sim) == [DEFAULT] * 3


@pytest.mark.slow
async def test_existing_claims_are_protected_from_argo_cd(released_template: Template) -> None:
    sync = "argocd.argoproj.io/sync-options"
    sim = await created_by_the_release(released_template)
    claims = [("PersistentVolumeClaim", names.claim(NAME, ordinal)) for ordinal in range(4)]
    sim.objects[claims[0]]["metadata"]["annotations"][sync] = "Prune=confirm"
    sim.scale(4)
    await sim.run(40)
    found = [sim.objects[claim]["metadata"]["annotations"][sync] for claim in claims]
    assert found == ["Prune=confirm", *["Prune=false,Delete=false"] * 3]
