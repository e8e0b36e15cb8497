"""Unrelated objects in a cluster's namespace are read only when necessary, and are never kept."""

from pathlib import Path
from typing import Any

from tests.operator.controller.support import condition_text
from tests.operator.fake.cluster import NAME, NAMESPACE, FakeKube, OpenSim
from tests.operator.fake.http_api_server import Clusters, api_server, kubeconfig
from tests.operator.k8s.support import operator, surroundings, until  # noqa: F401

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller.observe import list_claims
from oarlock_operator.k8s.caching_client import CachingClient, cached_reads, has_used_cache
from oarlock_operator.k8s.namespaces import NamespaceAccess
from oarlock_operator.k8s.read_cache import Query, ReadCache

CLAIM = "PersistentVolumeClaim"


async def test_pods_are_scanned_only_before_a_volume_is_replaced() -> None:
    sim, scans = OpenSim(3, nodes=4), []
    claims = {"unrelated": "other", "debug": "data-demo-2"}

    class CrowdedKube(FakeKube):
        async def list(self, api: str, kind: str, namespace: str, selector: str = "", **more: Any) -> list[Manifest]:
            if kind != "Pod" or selector:
                return await super().list(api, kind, namespace, selector, **more)
            pods = [
                {"metadata": {"name": name}, "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": claim}}]}}
                for name, claim in claims.items()
            ]
            scans.append(list(filter(more.get("keep"), pods)))
            return scans[-1]

    reconciler = await sim.run(20, sim.reconciler(wrap_kube=lambda kube: CrowdedKube(sim, kube.operator_view)))
    node, uid = sim.node_of(2), sim.objects[CLAIM, "data-demo-2"]["metadata"]["uid"]
    sim.power_off(node)
    await sim.run(3, reconciler)
    assert "MembersUnhealthy" in condition_text(sim, "Degraded")
    assert scans == []
    sim.delete_node(node)
    await sim.run(10, reconciler)
    assert {pod["metadata"]["name"] for scan in scans for pod in scan} == {"debug"}
    assert "is also used by Pod debug" in condition_text(sim, "Progressing")
    del claims["debug"]
    await sim.run(10, reconciler)
    assert sim.objects[CLAIM, "data-demo-2"]["metadata"]["uid"] != uid


async def test_only_the_claims_of_a_cluster_are_cached_and_invalidate_its_list() -> None:
    sim, watch = OpenSim(), Query("v1", CLAIM, "")
    cache = ReadCache(lambda _: None, lambda: sim.now, cluster_wide=True)
    cache.opened(watch)
    kube = CachingClient(FakeKube(sim), cache, NamespaceAccess(lambda: sim.now))

    async def create_and_list(claim: str, cluster: str = NAME) -> tuple[list[str], bool]:
        cache.changed(watch, sim.put({"kind": CLAIM, "metadata": {"name": claim, "namespace": NAMESPACE}}))
        with cached_reads():
            return [item["metadata"]["name"] for item in await list_claims(kube, NAMESPACE, cluster)], has_used_cache()

    assert await create_and_list("data-other-0") == ([], False)
    assert await create_and_list("data-demo-0") == (["data-demo-0"], False)
    assert await create_and_list("unrelated") == (["data-demo-0"], True)
    assert await create_and_list("unrelated", "other") == (["data-other-0"], False)


async def test_initial_lists_of_the_watches_are_paged(tmp_path: Path) -> None:
    clusters = Clusters()
    clusters.add(NAME)
    async with api_server(clusters.respond) as url:
        kubeconfig(tmp_path / "config", url)
        async with operator() as (_, seen):
            await until(NAME, seen)
    assert "limit" in next(request for request in clusters.asked if request.path.endswith(names.PLURAL)).query
