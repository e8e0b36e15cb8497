"""The default requests of a new cluster fit the LimitRange and the ResourceQuota of its namespace."""

import pathlib

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.apiserver.support import DEFAULT, MERGE, asking, assert_accepted, first_pod, requests
from tests.charts.rendering import CLUSTER, OPERATOR, manifests

from oarlock_operator.api.base import Manifest
from oarlock_operator.controller import observe
from oarlock_operator.controller.namespace_limits import choose_defaults
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.state.observed import ObservedState

pytestmark = pytest.mark.long


def add_quota(server: ApiServer, port: Port, hard: Manifest, *, counted: bool = True) -> None:
    """Writes the status too, as the quota controller would. `counted` is false until the usage is known."""
    quotas = f"/api/v1/namespaces/{port.namespace}/resourcequotas"
    server.make(quotas, {"metadata": {"name": "quota"}, "spec": {"hard": hard}})
    status = {"status": {"hard": hard, "used": dict.fromkeys(hard, "0") if counted else {}}}
    server.http.patch(f"{quotas}/quota/status", json=status, headers=MERGE).raise_for_status()


@pytest.mark.parametrize(
    ("limit", "expected"),
    [
        ({"default": {"cpu": "50m", "memory": "100Mi"}}, {"cpu": "50m", "memory": "100Mi"}),
        ({"defaultRequest": {"memory": "1Gi"}}, {"cpu": "100m", "memory": "1Gi"}),
        ({"min": {"cpu": "250m"}}, {"cpu": "250m", "memory": "128Mi"}),
        ({"max": {"memory": "100Mi"}}, {"cpu": "100m", "memory": "100Mi"}),
        ({"default": {"cpu": "2"}, "maxLimitRequestRatio": {"cpu": "2"}}, {"cpu": "2", "memory": "128Mi"}),
    ],
    ids=["low default limit", "default request", "high minimum", "low maximum", "ratio"],
)
async def test_a_limit_range_wins_over_the_default_requests(
    server: ApiServer, real: Port, limit: Manifest, expected: Manifest
) -> None:
    limits = {"metadata": {"name": "limits"}, "spec": {"limits": [{"type": "Container", **limit}]}}
    server.make(f"/api/v1/namespaces/{real.namespace}/limitranges", limits)
    assert requests(await first_pod(real)) == expected
    assert await real.kube.list("v1", "Pod", real.namespace) == []


async def test_a_quota_on_requests_admits_a_new_cluster(server: ApiServer, real: Port) -> None:
    add_quota(server, real, {"requests.cpu": "1", "requests.memory": "1Gi"})
    assert requests(await first_pod(real)) == DEFAULT


async def test_a_quota_on_limits_needs_resources_in_the_spec(server: ApiServer, real: Port) -> None:
    add_quota(server, real, {"limits.memory": "4Gi"})
    with pytest.raises(KubeError, match=r"must specify limits\.memory"):
        await first_pod(real)
    assert requests(await first_pod(real, resources={"limits": {"memory": "1Gi"}})) == {"memory": "1Gi"}


async def test_no_defaults_are_chosen_before_a_new_quota_is_counted(server: ApiServer, real: Port) -> None:
    add_quota(server, real, {"pods": "9"}, counted=False)
    world = ObservedState(observe.parse_cluster(await real.kube.apply(asking(real))), default_image="a:1")
    with pytest.raises(KubeError, match="status unknown for quota"):
        await choose_defaults(real.kube, world)


@pytest.mark.parametrize("chart", [OPERATOR, CLUSTER], ids=lambda chart: chart.name)
def test_a_quota_on_limits_admits_the_pod_of_helm_test(server: ApiServer, real: Port, chart: pathlib.Path) -> None:
    add_quota(server, real, {"limits.cpu": "4", "limits.memory": "4Gi"})
    rendered = manifests(chart, resources={"limits": {"cpu": 1, "memory": "1Gi"}}).values()
    (pod,) = [one for one in rendered if one["kind"] == "Pod"]
    assert_accepted(server, {**pod, "metadata": {**pod["metadata"], "namespace": real.namespace}})
