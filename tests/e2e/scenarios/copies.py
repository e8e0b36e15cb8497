"""A namespace is copied or restored with its volumes and Secrets, as docs/run/recover.md describes it."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from tests.e2e.cluster import IMAGES, Kubernetes, until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import NO_AUTH, RaftCluster, manifest
from tests.e2e.scenarios.downgrades import load
from tests.e2e.shell import Shell
from tests.e2e.velero_imitation import DATA, EVERYTHING, back_up, restore
from tests.support.releases import V0_2_0

KEYS = 20


@pytest.fixture
def namespace(installed: Kubernetes, request: pytest.FixtureRequest) -> Iterator[str]:
    name = "prod-" + getattr(getattr(request.node, "callspec", None), "id", "restored")
    installed.kubectl("create", "namespace", name)
    yield name
    installed.kubectl("delete", "namespace", name, f"{name}-copy", "--ignore-not-found", "--timeout=120s")


def with_keys(kube: Kubernetes, namespace: str, **spec: object) -> RaftCluster:
    cluster = RaftCluster(kube, "db", namespace)
    kube.apply(manifest("db", namespace, **spec))
    cluster.wait_available(90)
    cluster.wait_members(3, 60)
    until("the Service has endpoints", lambda: put(cluster, "kept/0"), 30)
    assert all(put(cluster, f"kept/{number}") for number in range(1, KEYS))
    return cluster


def put(cluster: RaftCluster, key: str) -> int:
    """Returns the revision, or 0 if the write was not acknowledged."""
    try:
        response = cluster.access().request("PUT", f"/v1/kv/{key}", 5, content=b"1")
    except httpx.TransportError:
        return 0
    return int(response.json()["revision"]) if response.is_success else 0


def count(cluster: RaftCluster, prefix: str) -> int:
    query = {"prefix": prefix, "count_only": "true"}
    return int(cluster.request("GET", "/v1/kv", params=query).json()["count"])


def credentials(cluster: RaftCluster) -> tuple[str, str]:
    admin, certificate = (
        cluster.kube.get("secret", f"db-{name}", "-n", cluster.namespace)["data"] for name in ("admin", "certificate")
    )
    return admin["token"], certificate["ca.crt"]


def wait_for_condition(cluster: RaftCluster, kind: str, words: str) -> None:
    until(f"{kind} says {words}", lambda: words in cluster.condition(kind)[1], 150)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("case", ["today", "old-original"])
async def test_a_copy_under_load_leaves_the_original_intact(
    installed: Kubernetes, namespace: str, logs: LogKeeper, tmp_path: Path, case: str
) -> None:
    """`old-original`: only the copy gets today's image. In the other case, the Pods are copied too."""
    kube, shell = installed, Shell(installed, tmp_path)
    spec: dict[str, object] = {}
    if case != "today":
        spec["image"] = f"oarlock/node:{await asyncio.to_thread(load, kube, V0_2_0, tmp_path / 'old', 'node')}"
        spec["auth"] = NO_AUTH  # That release cannot start a cluster with authentication.
    prod = await asyncio.to_thread(with_keys, kube, namespace, **spec)
    copy = RaftCluster(kube, "db", f"{namespace}-copy")
    before = prod.get()["status"]

    def copy_and_detach() -> None:
        backup = back_up(kube, namespace, DATA if case == "old-original" else EVERYTHING, tmp_path)
        if case == "old-original":
            backup.objects[-1]["spec"]["image"] = IMAGES["node"]
        restore(kube, backup, copy.namespace)
        wait_for_condition(copy, "Available", "kubectl raft detach")
        assert f"a copy of {namespace}/db" in copy.condition("Available")[1]
        assert not put(copy, "refused")
        doctor = shell.run(f"kubectl raft doctor db -n {copy.namespace}")
        assert doctor.returncode == 1
        assert "kubectl raft detach" in doctor.stdout
        result = json.loads(shell.check(f"kubectl raft detach db -n {copy.namespace} --yes -o json"))
        assert result["recovered_from"] == before["clusterID"] != result["cluster_id"]
        copy.wait_members(3, 120)

    async with trial(prod, logs, "copied") as tried, tried.disturbance("the namespace is copied", lambda: None):
        await asyncio.to_thread(copy_and_detach)

    assert until("the copy accepts writes", lambda: put(copy, "staging/1"), 30) > 2**31
    assert put(prod, "later/1")
    assert (count(copy, "kept/"), count(copy, "later/"), count(prod, "staging/")) == (KEYS, 0, 0)
    assert count(copy, "copied/") > 0, "it has writes of the load"
    assert not set(credentials(copy)) & set(credentials(prod))
    after = prod.get()["status"]
    assert [one["nodeID"] for one in after["members"]] == [one["nodeID"] for one in before["members"]]
    assert after["clusterID"] == before["clusterID"]
    assert "DuplicateMember" not in prod.condition("Degraded")[1], "the copy never reached the original"


@pytest.mark.timeout(900)
async def test_a_deleted_namespace_is_restored(
    installed: Kubernetes, namespace: str, logs: LogKeeper, tmp_path: Path
) -> None:
    kube, shell = installed, Shell(installed, tmp_path)
    cluster = await asyncio.to_thread(with_keys, kube, namespace)
    before = credentials(cluster)
    async with trial(cluster, logs, "backup") as tried, tried.disturbance("the volumes are copied", lambda: None):
        backup = await asyncio.to_thread(back_up, kube, namespace, EVERYTHING, tmp_path)
    lost = put(cluster, "after-the-backup")
    kube.kubectl("delete", "namespace", namespace, "--timeout=120s")

    restore(kube, backup, namespace)
    wait_for_condition(cluster, "Degraded", "VolumesRestored")
    assert "kubectl raft recover" in shell.run(f"kubectl raft doctor db -n {namespace}").stdout
    shell.check(f"kubectl raft recover db -n {namespace} --yes")
    cluster.wait_members(3, 120)
    assert until("it accepts writes", lambda: put(cluster, "new"), 30) > lost + 2**39
    assert count(cluster, "kept/") == KEYS
    assert credentials(cluster) == before
    cluster.scale(4)
    cluster.wait_members(4, 120)

    kube.kubectl("delete", "raftcluster", "db", "-n", namespace, "--cascade=foreground", "--timeout=90s")
    kube.apply(manifest("db", namespace, replicas=4))
    cluster.wait_members(4, 150)
    assert credentials(cluster)[1] == before[1], "the CA lives as long as the volumes"
