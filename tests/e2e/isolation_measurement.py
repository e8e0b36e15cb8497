"""Measures how a burst of new clusters and a crowded namespace affect the operator.

Run this file alone, because its objects are only removed with its Kubernetes. See benchmarks/README.md.
"""

import asyncio
import itertools
import re
import time
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from tests.e2e import operators
from tests.e2e.cluster import IMAGES, Kubernetes, Object, until
from tests.e2e.conftest import keep_audit, start_local
from tests.e2e.raftcluster import RaftCluster, manifest
from tests.support.waiting import async_wait_until

from oarlock_operator import names

NEW_CLUSTERS, REACTION_SECONDS = 50, 3.0
PODS, GROWTH_MIB = 5000, 30
CLUSTERS = f"/apis/{names.API_VERSION}/namespaces/{{}}/{names.PLURAL}"


@pytest.fixture(scope="module")
def running(request: pytest.FixtureRequest) -> Iterator[RaftCluster]:
    """Yields a cluster on its own Kubernetes. The usual dump is skipped, because it would describe every Pod."""
    lifetime = start_local(request, "ipv4")
    kube = next(lifetime)
    try:
        operators.install(kube)
        cluster = RaftCluster(kube, "running")
        kube.apply(manifest(cluster.name))
        cluster.wait_members(3, 120)
        yield cluster
        keep_audit(kube)
    finally:
        kube.stop()


@pytest.mark.timeout(900)
async def test_measure_the_reaction_during_a_burst(running: RaftCluster) -> None:
    kube, numbers = running.kube, itertools.count()
    kube.kubectl("create", "namespace", "burst")
    spec = {"tls": {"mode": "Required"}, "auth": {}, "pod": {"nodeSelector": {"missing": "label"}}}
    clusters = (manifest(f"new-{number}", "burst", **spec) for number in range(NEW_CLUSTERS))
    async with kube.client() as api:
        print(f"\nAt rest, a spec change took {await measure_reaction(api, running, next(numbers)):.2f} s.")
        started_at, samples = time.monotonic(), []
        creating = asyncio.create_task(create_all(api, CLUSTERS.format("burst"), clusters))
        try:
            while time.monotonic() - started_at < 45:
                await asyncio.sleep(1)
                samples.append(await measure_reaction(api, running, next(numbers)))
            await creating
            print(f"During the burst, it took up to {max(samples):.2f} s: {[round(one, 1) for one in samples]}")
            until("every new cluster has its StatefulSet", lambda: count_statefulsets(kube) == NEW_CLUSTERS, 30, 2)
        finally:
            await api.delete(CLUSTERS.format("burst"))
    assert max(samples) < REACTION_SECONDS


@pytest.mark.timeout(900)
async def test_measure_the_memory_in_a_crowded_namespace(running: RaftCluster) -> None:
    kube, where = running.kube, ("-n", running.namespace)
    before = set(operators.processes())
    operators.replace_pods(kube)  # The old process could reuse the memory that it has freed after the burst.
    (pid,) = until("a new operator", lambda: set(operators.processes()) - before, 60)
    async with kube.client() as api:
        await measure_reaction(api, running, -1)
        baseline, started_at = read_mib(pid, "VmRSS"), time.monotonic()
        async with asyncio.timeout(180):
            await create_all(api, f"/api/v1/namespaces/{running.namespace}/pods", map(build_pod, range(PODS)))
    print(f"\nCreating {PODS} Pods took {time.monotonic() - started_at:.0f} s. The operator had {baseline:.0f} MiB.")

    leader = running.leader()
    pod = next(pod for pod in running.pods() if pod["metadata"]["name"] != leader)
    name, claim = pod["metadata"]["name"], f"data-{pod['metadata']['name']}"
    kube.kubectl("cordon", pod["spec"]["nodeName"])  # The member's volume is tied to this Node.
    kube.kubectl("delete", "pod", name, *where)
    until("the member is reported", lambda: "MembersUnhealthy" in running.condition("Degraded")[1], 60)
    await asyncio.sleep(10)
    assert name not in running.ready_pods()
    print(f"With a member down, its peak was {read_mib(pid, 'VmHWM') - baseline:.1f} MiB higher.")

    # The operator scans all Pods while a PVC is being deleted. The finalizer makes that state last.
    finalizer = '[{"op": "add", "path": "/metadata/finalizers/-", "value": "example.com/hold"}]'
    kube.kubectl("patch", "pvc", claim, *where, "--type=json", "-p", finalizer)
    kube.kubectl("delete", "pvc", claim, *where, "--wait=false")
    started_at = time.monotonic()
    until("the PVC is reported", lambda: "example.com/hold" in str(running.get()["status"]["conditions"]), 90, 1)
    growth = read_mib(pid, "VmHWM") - baseline
    print(f"After a scan of all Pods, within {time.monotonic() - started_at:.0f} s, it was {growth:.1f} MiB higher.")
    assert growth < GROWTH_MIB


async def measure_reaction(api: httpx.AsyncClient, cluster: RaftCluster, number: int) -> float:
    """Changes the Service's annotations in the spec, and returns the seconds until the Service has them."""
    annotations = {"example.com/change": str(number)}

    async def is_applied() -> bool:
        service = (await api.get(f"/api/v1/namespaces/{cluster.namespace}/services/{cluster.name}")).json()
        return annotations.items() <= service["metadata"]["annotations"].items()

    response = await api.patch(
        f"{CLUSTERS.format(cluster.namespace)}/{cluster.name}",
        json={"spec": {"service": {"annotations": annotations}}},
        headers={"Content-Type": "application/merge-patch+json"},
    )
    response.raise_for_status()
    started_at = time.monotonic()
    await async_wait_until(is_applied, seconds=90, interval=0.1)
    return time.monotonic() - started_at


async def create_all(api: httpx.AsyncClient, path: str, objects: Iterator[Object]) -> None:
    async def create_remaining() -> None:
        for body in objects:
            response = await api.post(path, json=body)
            assert response.is_success, response.text

    await asyncio.gather(*(create_remaining() for _ in range(8)))


def count_statefulsets(kube: Kubernetes) -> int:
    return len(kube.kubectl("get", "statefulsets", "-n", "burst", "-o", "name").split())


def build_pod(number: int) -> Object:
    """Returns a Pod that no scheduler handles. With its defaults and managed fields, it has about 8 kB of JSON."""
    variables = [{"name": f"SETTING_{index}", "value": "x" * 64} for index in range(40)]
    spec = {"schedulerName": "none", "containers": [{"name": "app", "image": IMAGES["node"], "env": variables}]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"unrelated-{number}"}, "spec": spec}


def read_mib(pid: int, field: str) -> float:
    """Returns the resident memory (`VmRSS`) or its peak (`VmHWM`). It fails if the operator has been killed."""
    (kib,) = re.findall(rf"{field}:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    return int(kib) / 1024
