"""The operator's client alone, against a real API server: what a model cannot know."""

import asyncio
import time
from datetime import UTC, datetime

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.apiserver.support import cluster, live, manifest, pod, reference, refused
from tests.support.process_cluster import free_ports

from oarlock_operator import names
from oarlock_operator.controller import events, observe
from oarlock_operator.k8s.client import _PATHS, KubeClient, KubeError


@pytest.mark.parametrize(("api", "kind"), _PATHS)
async def test_every_kind_can_be_listed_and_read_at_the_path_that_the_client_uses(
    real: Port, api: str, kind: str
) -> None:
    listed = await real.kube.list(api, kind, "")
    assert all((item["apiVersion"], item["kind"]) == (api, kind) for item in listed)
    assert await real.kube.get(api, kind, "" if kind in ("Node", "PersistentVolume") else "default", "nobody") is None


async def test_list_returns_all_501_objects_of_one_namespace_only(real: Port) -> None:
    """More than the 500 that kubectl takes at once."""
    names_ = [f"demo-{number}" for number in range(501)]
    for some in range(0, len(names_), 50):
        made = (manifest(real, "coordination.k8s.io/v1", "Lease", name) for name in names_[some : some + 50])
        await asyncio.gather(*(real.kube.create(one) for one in made))
    listed = await real.kube.list("coordination.k8s.io/v1", "Lease", real.namespace)
    assert sorted(item["metadata"]["name"] for item in listed) == sorted(names_)
    assert await real.kube.list("coordination.k8s.io/v1", "Lease", "default") == []


async def test_custom_resource_without_a_crd_is_reported_as_not_served(
    real: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(names, "API_VERSION", "nobody.example/v1")
    assert not await real.kube.served()


async def test_kube_error_carries_the_message_and_status_of_the_api_server(real: Port) -> None:
    with pytest.raises(
        KubeError, match=r"spec\.replicas: Invalid value: 0: .*should be greater than or equal to 1"
    ) as e:
        await real.kube.create(cluster(real, 0))
    assert e.value.status == 422


async def test_eviction_of_a_pod_with_two_disruption_budgets_fails_with_500(real: Port) -> None:
    """Not with 429, as where one budget allows none at the moment: it stays so until somebody deletes a budget."""
    budget = {"minAvailable": 0, "selector": {"matchLabels": {"a": "b"}}}
    for name in ("one", "two"):
        await real.kube.create(manifest(real, "policy/v1", "PodDisruptionBudget", name, spec=budget))
    evicted = await pod(real)
    with pytest.raises(KubeError, match="more than one PodDisruptionBudget") as error:
        await real.kube.evict(evicted)
    assert error.value.status == 500
    assert await live(real, evicted) is not None


async def test_unreachable_api_server_fails_quickly_with_status_0(
    server: ApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = free_ports(1)
    elsewhere = server.state / "elsewhere.kubeconfig"
    elsewhere.write_text(server.kubeconfig.read_text().replace(server.url, f"https://127.0.0.1:{port}"))
    monkeypatch.setenv("KUBECONFIG", str(elsewhere))
    client = await KubeClient.connect()
    started_at = time.monotonic()
    try:
        await refused(client.get("v1", "Pod", "default", "demo-0"), 0)
    finally:
        await client.close()
    assert time.monotonic() - started_at < 5


async def test_orphan_deletion_of_a_statefulset_sets_the_orphan_finalizer(real: Port) -> None:
    """The garbage collector reads the finalizer, and takes the owner from what it owned."""
    labels = {"a": "b"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "oarlock", "image": "a:1"}]}}
    spec = {"serviceName": "demo", "selector": {"matchLabels": labels}, "template": template}
    made = await real.kube.apply(manifest(real, "apps/v1", "StatefulSet", spec=spec))
    await real.kube.delete(reference(made), unchanged=False, orphan=True)
    ending = await live(real, made)
    assert ending is not None
    assert ending["metadata"]["finalizers"] == ["orphan"]


async def test_a_cluster_is_scaled_by_its_scale_subresource(real: Port, server: ApiServer) -> None:
    """`kubectl scale`, and autoscalers."""
    made = await real.kube.create(cluster(real, 3))
    path = f"/apis/{names.API_VERSION}/namespaces/{real.namespace}/{names.PLURAL}/demo/scale"
    merge = {"Content-Type": "application/merge-patch+json"}
    response = server.http.patch(path, json={"spec": {"replicas": 5}}, headers=merge)
    assert response.json()["spec"] == {"replicas": 5}
    now = await live(real, made)
    assert now is not None
    assert now["spec"]["replicas"] == 5


async def test_api_server_accepts_the_events_of_the_operator(real: Port) -> None:
    made = await real.kube.create(cluster(real))
    happening = events.StatusChange("Tested", "Somebody looked.")
    await events.post(real.kube, observe.parse_cluster(made), [happening], datetime.now(UTC))
    (event,) = await real.kube.list("v1", "Event", real.namespace)
    assert (event["reason"], event["involvedObject"]["uid"]) == ("Tested", made["metadata"]["uid"])


async def test_a_pod_is_read_as_the_api_server_writes_it(real: Port) -> None:
    found = observe.parse_pod("demo", await pod(real))
    assert found is not None
    assert (found.ready, found.terminating, found.node) == (True, False, "node-0")
    assert abs(found.created - time.time()) < 60
