"""A cluster of release 0.6.0 keeps its Pods under this operator, and the commands of its condition upgrade it."""

import asyncio
import re
import time
from pathlib import Path

import pytest
from tests.e2e.cluster import IMAGES, ROOT, Kubernetes, until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster
from tests.e2e.scenarios import backups
from tests.e2e.scenarios.downgrades import load
from tests.e2e.scenarios.rolling_update import images
from tests.e2e.scenarios.storage import containers, members, volumes
from tests.e2e.scenarios.upgrades import NOW, apply
from tests.e2e.shell import Shell
from tests.support.releases import V0_6_0

from oarlock.kv.machine import KvMachine

VALUES = {f"kept/{number}": f"value {number}".encode() * (number + 1) for number in range(50)}


def write_values(cluster: RaftCluster) -> None:
    with cluster.access().http() as client:
        for key, value in VALUES.items():
            client.put(f"/v1/kv/{key}", content=value).raise_for_status()


def read_values(cluster: RaftCluster) -> dict[str, bytes]:
    with cluster.access().http() as client:
        return {key: client.get(f"/v1/kv/{key}").raise_for_status().content for key in VALUES}


def add_backup_destination(cluster: RaftCluster) -> None:
    """`kubectl raft backup` takes its destination from the cluster's schedule."""
    meta = {"name": "backups", "namespace": cluster.namespace}
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta, "spec": spec}
    cluster.kube.apply(claim, backups.of(cluster, "RaftBackupSchedule", "yearly", schedule="0 0 1 1 *"))


@pytest.mark.timeout(1200)
async def test_old_cluster_keeps_its_pods_and_is_upgraded_with_a_stop(
    installed: Kubernetes, found: Found, logs: LogKeeper, tmp_path: Path
) -> None:
    kube, shell, sources = installed, Shell(installed, tmp_path), tmp_path / "release"
    load(kube, V0_6_0, sources, *IMAGES)
    apply(kube, sources, tag=V0_6_0)
    cluster = found("stopped")
    assert images(cluster) == {f"localhost/oarlock/node:{V0_6_0}"}
    add_backup_destination(cluster)
    before, processes = (members(cluster), volumes(cluster)), containers(cluster)
    template = kube.get("sts", cluster.name)["spec"]["template"]

    def keeps_its_pods() -> None:
        until("UpgradeNeedsStop", lambda: cluster.condition("Stalled")[1].startswith("UpgradeNeedsStop"), 240)
        time.sleep(10)
        assert (containers(cluster), kube.get("sts", cluster.name)["spec"]["template"]) == (processes, template)

    def is_upgraded() -> bool:
        status = cluster.get()["status"]
        return (status.get("version"), status.get("clusterVersion")) == (NOW, KvMachine.version)

    def finish() -> None:
        shell.check(f"kubectl wait raft/{cluster.name} --for=condition=Reconciling=False --timeout=4m")
        shell.check(f"kubectl wait raft/{cluster.name} --for=condition=Stalled=False --timeout=0")
        cluster.wait_members(3, 60)
        until("the new cluster version is active", is_upgraded, 90)

    async with trial(cluster, logs, cluster.name) as tried:
        async with tried.disturbance("upgrade of the operator from 0.6.0", keeps_its_pods):
            await asyncio.to_thread(write_values, cluster)
            await asyncio.to_thread(apply, kube, ROOT, tag=NOW)

        _, message = cluster.condition("Progressing")
        assert "release 0.6.0" in message
        assert "UpgradeNeedsStop" in shell.check(f"kubectl raft status {cluster.name}")
        assert "UpgradeNeedsStop" in shell.run(f"kubectl raft doctor {cluster.name}").stdout
        backup, *stop_and_start = re.findall("`(kubectl [^`]+)`", message)
        assert "pvc://backups/" in shell.check(backup)

        async with tried.disturbance("upgrade from 0.6.0 with a stop", finish) as disturbed:
            for command in stop_and_start:
                await asyncio.to_thread(shell.check, command)
            disturbed.over()

    assert images(cluster) == {IMAGES["node"]}
    assert (members(cluster), volumes(cluster)) == before
    assert read_values(cluster) == VALUES
