"""Builds clusters for the tests of the rendered resources."""

from typing import Any

from tests.operator.builders import world
from tests.operator.fake.cluster import Sim

from oarlock_operator.api.spec import Spec
from oarlock_operator.state.observed import Cluster


def cluster(**spec: Any) -> Cluster:
    given = Spec.model_validate(spec)
    return world().cluster.with_spec(**{name: getattr(given, name) for name in given.model_fields_set})


def pods(sim: Sim) -> set[str]:
    return {pod["metadata"]["uid"] for (kind, _), pod in sim.objects.items() if kind == "Pod"}
