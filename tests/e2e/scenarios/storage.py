"""What a person does with disks on purpose: hibernate and resume, another storage class, growth of full ones."""

import asyncio
import os
import pathlib

import pytest
from tests.e2e import operators
from tests.e2e.cluster import until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster

from oarlock_operator.quantities import evaluate_quantity

OTHER = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "other"},
    "provisioner": "kt.test/loop",
    "volumeBindingMode": "WaitForFirstConsumer",
    "allowVolumeExpansion": True,
}
GROWN = "640Mi"


@pytest.mark.timeout(900)
async def test_hibernation_storage_class_change_and_expansion_work_under_load(found: Found, logs: LogKeeper) -> None:
    """One cluster after the other's deeds, under load, and the operator dies in each."""
    cluster = found("disks")
    async with trial(cluster, logs, cluster.name) as tried:
        before = members(cluster), volumes(cluster)
        async with tried.disturbance("hibernated and resumed", lambda: cluster.wait_members(3, 120)) as disturbed:
            await asyncio.to_thread(hibernate, cluster)
            disturbed.over()
        assert (members(cluster), volumes(cluster)) == before

        cluster.kube.apply(OTHER)
        name = "another storage class"
        async with tried.disturbance(name, lambda: moved(cluster), kill="ChangeStorageClass", kill_after=5.0):
            await asyncio.to_thread(cluster.change, storage={"storageClassName": "other"})
        assert not members(cluster) & before[0]

        pods = containers(cluster)
        async with tried.disturbance("full disks grow", lambda: cluster.wait_members(3, 120)) as disturbed:
            await asyncio.to_thread(fill, cluster)
            await asyncio.to_thread(grow, cluster)
            disturbed.over()
        assert containers(cluster) == pods, "the room is taken into use without a restart"


def members(cluster: RaftCluster) -> set[str]:
    return {member["nodeID"] for member in cluster.get()["status"]["members"]}


def volumes(cluster: RaftCluster) -> set[str]:
    return {claim["spec"]["volumeName"] for claim in cluster.claims().values()}


def containers(cluster: RaftCluster) -> set[tuple[str, int]]:
    return {(pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for pod in cluster.pods()}


def hibernate(cluster: RaftCluster) -> None:
    """The operator dies as soon as it is asked to, and another one while the cluster hibernates."""
    cluster.change(hibernated=True)
    die(cluster)
    until("Hibernated", lambda: cluster.condition("Progressing")[1].startswith("Hibernated"), 120)
    assert not cluster.pods()
    assert cluster.kube.find("pdb", cluster.name, "-n", cluster.namespace) is None
    before = operators.holder(cluster.kube, cluster.name, cluster.namespace)
    die(cluster)
    until("the next operator", lambda: another(cluster, before), 60)
    cluster.change(hibernated=False)


def another(cluster: RaftCluster, before: str) -> bool:
    return operators.holder(cluster.kube, cluster.name, cluster.namespace) not in ("", before)


def die(cluster: RaftCluster) -> None:
    assert operators.kill(), "there is no operator to kill"
    operators.replace_pods(cluster.kube)


def moved(cluster: RaftCluster) -> None:
    """Until each of three members has a volume of the other class, and no further one is left."""

    def done() -> bool:
        return [claim["spec"]["storageClassName"] for claim in cluster.claims().values()] == ["other"] * 3

    until("volumes of another class", done, 300)
    cluster.wait_members(3, 60)


def low(cluster: RaftCluster) -> list[bool]:
    return [cluster.admin(pod, "GET", "/admin/status")["storage"]["low_on_space"] for pod in cluster.ready_pods()]


def fill(cluster: RaftCluster) -> None:
    """Something else takes all the room there is, until every member refuses puts."""
    at = pathlib.Path("/run/oarlock-e2e-volume")
    for volume in sorted(volumes(cluster)):
        with cluster.kube.volume(volume, at) as data, (data / "not-ours").open("wb") as file:
            space = os.statvfs(data)
            os.posix_fallocate(file.fileno(), 0, space.f_bavail * space.f_frsize * 98 // 100)
    until("all disks are full", lambda: low(cluster) == [True] * 3, 60)


def grow(cluster: RaftCluster) -> None:
    cluster.change(storage={"size": GROWN})
    die(cluster)

    def done() -> bool:
        sizes = [evaluate_quantity(claim["status"]["capacity"]["storage"]) for claim in cluster.claims().values()]
        return min(sizes) >= evaluate_quantity(GROWN) and low(cluster) == [False] * 3

    until("the disks have grown", done, 180)
