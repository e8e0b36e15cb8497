"""New clusters prefer different zones, unless the user or the namespace decides otherwise."""

import pytest
from tests.operator.builders import world
from tests.operator.controller.support import disruptions
from tests.operator.fake.api_server import FakeKube
from tests.operator.fake.cluster import NAME, OpenSim

from oarlock_operator.api.pod import PodSettings
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.resources.placement import HOSTNAME, PREFERRED, build_spreading_terms
from oarlock_operator.resources.recorded_defaults import Defaults
from oarlock_operator.resources.statefulset import build_template

SPREAD = {PREFERRED: build_spreading_terms(NAME)}
REQUIRED = {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": HOSTNAME}]}


def affinity_with(settings):
    cluster = world().cluster.with_spec(pod=PodSettings.model_validate(settings))
    return build_template(cluster, "a:1", defaults=Defaults(spread_over_zones=True)).body["spec"].get("affinity")


def affinities(sim):
    return [pod["spec"].get("affinity") for (kind, _), pod in sim.objects.items() if kind == "Pod"]


@pytest.mark.parametrize(
    "settings",
    [
        {"topologySpreadConstraints": []},
        {"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "rack"}]},
        {"affinity": {"podAntiAffinity": {PREFERRED: [{"weight": 1}]}}},
        {"affinity": {"nodeAffinity": {PREFERRED: [{"weight": 1}]}}},
        {"affinity": {"podAntiAffinity": "malformed"}},
    ],
)
def test_preferences_of_the_user_replace_the_default(settings):
    assert affinity_with(settings) == settings.get("affinity")


def test_required_rules_of_the_user_keep_the_default():
    assert affinity_with({"affinity": {"podAntiAffinity": REQUIRED}}) == {"podAntiAffinity": REQUIRED | SPREAD}
    assert affinity_with({"affinity": {"podAffinity": REQUIRED}}) == {
        "podAffinity": REQUIRED,
        "podAntiAffinity": SPREAD,
    }


async def test_new_cluster_prefers_different_zones():
    sim = OpenSim(3)
    await sim.run(20)
    assert (affinities(sim), disruptions(sim)) == ([{"podAntiAffinity": SPREAD}] * 3, [])


async def test_cluster_that_was_created_without_the_preference_never_restarts_for_it(monkeypatch):
    create = FakeKube.create

    async def reject_affinity(self, manifest, **options):
        if "affinity" in manifest.get("spec", {}):
            raise KubeError(403, "anti-affinity requires a larger CPU request")
        return await create(self, manifest, **options)

    sim = OpenSim(3)
    with monkeypatch.context() as patch:
        patch.setattr(FakeKube, "create", reject_affinity)
        operator = await sim.run(20)
    sim.delete(("StatefulSet", NAME), orphan=True)
    await sim.run(20, operator)
    assert (affinities(sim), disruptions(sim)) == ([None] * 3, [])
