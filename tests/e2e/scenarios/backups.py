"""A cluster in use is backed up by the clock and at once, while its operator dies; then it loses all disks, is restored
under its name, and deleted after a last backup.
"""

import asyncio
import pathlib
from functools import partial
from typing import Any

import httpx
import pytest
from tests.e2e import operators
from tests.e2e.cluster import Object, until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster
from tests.e2e.shell import Shell


def of(cluster: RaftCluster, kind: str, name: str, **spec: Any) -> Object:
    destination = {"persistentVolumeClaim": {"claimName": "backups", "path": "raft"}}
    return {
        "apiVersion": "oarlock.dev/v1alpha1",
        "kind": kind,
        "metadata": {"name": name, "namespace": cluster.namespace},
        "spec": {"cluster": {"name": cluster.name}, "destination": destination, **spec},
    }


@pytest.mark.timeout(600)
async def test_backups_under_load_survive_operator_crashes_and_can_be_restored(
    found: Found, logs: LogKeeper, tmp_path: pathlib.Path
) -> None:
    cluster = found("saved")
    kube, where = cluster.kube, ("-n", cluster.namespace)
    claim_spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    meta = {"name": "backups", "namespace": cluster.namespace}
    kube.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta, "spec": claim_spec})
    often = of(cluster, "RaftBackupSchedule", "often", schedule="* * * * *", retention={"keepLast": 1})

    def backup(name: str) -> Object:
        return kube.get("raftbackup", name, *where)

    def made() -> list[str]:
        selector = ("-l", "oarlock.dev/schedule=often")
        found = kube.get("raftbackups", *where, *selector)["items"]
        return [one["metadata"]["name"] for one in found if succeeded(one)]

    assert ask("PUT", cluster, b"1").status_code == 201
    try:
        async with trial(cluster, logs, cluster.name) as tried:
            stored = partial(until, "it is stored", lambda: succeeded(backup("one")), 120)
            async with tried.disturbance("a backup, and the operator killed meanwhile", stored):
                await asyncio.to_thread(kube.apply, often, of(cluster, "RaftBackup", "one"))
                await asyncio.to_thread(until, "a Job", lambda: kube.find("job", "one-take", *where), 90)
                assert operators.kill()
        status = backup("one")["status"]
        print({key: value for key, value in status.items() if key != "conditions"}, flush=True)
        assert status["sizeBytes"] == status["transferredBytes"] > 0
        assert status["clusterID"] == cluster.get()["status"]["clusterID"]

        (first, *_) = until("one by the clock", made, 120)
        until("a newer one alone", lambda: len(made()) == 1 and made() != [first], 180)
        kube.apply(of(cluster, "RaftBackup", "two", deletionPolicy="Delete"))
        until("another Job", lambda: kube.find("job", "two-take", *where), 90)
        kube.kubectl("delete", "raftbackup", "two", *where, "--timeout=120s")  # under way, or just done
        kube.kubectl("delete", "raftbackupschedule", "often", *where)

        assert ask("PUT", cluster, b"2").status_code == 200
        everything = ("-l", f"oarlock.dev/cluster={cluster.name}", *where)
        kube.kubectl("delete", "pvc,pod", *everything, "--wait=false")
        until("all disks are lost", lambda: cluster.condition("Available")[0] == "False", 120)
        command = f"kubectl raft restore {cluster.name} --from one --yes -n {cluster.namespace}"
        await asyncio.to_thread(Shell(kube, tmp_path).check, command)
        assert cluster.get()["status"]["restore"]["reason"] == "Restored"
        assert 2**31 < cluster.get()["status"]["restore"]["revision"] < 10**14
        assert ask("GET", cluster).content == b"1"

        cluster.change(finalBackup="Required", finalBackupDestination=often["spec"]["destination"])
        until("it is held", lambda: cluster.get()["metadata"].get("finalizers"), 60)
        cluster.remove()
        (last,) = kube.get("raftbackups", *where, "-l", "oarlock.dev/final-backup-of")["items"]
        assert succeeded(last), last
    finally:
        if kube.find("raftcluster", cluster.name, *where):
            cluster.change(finalBackup="None")
        kube.kubectl("delete", "raftbackupschedules,raftbackups", "--all", *where, "--timeout=90s")
        kube.kubectl("delete", "pvc", "backups", *where, "--wait=false")


def ask(method: str, cluster: RaftCluster, content: bytes = b"") -> httpx.Response:
    return cluster.request(method, "/v1/kv/kept", content=content)


def succeeded(backup: Object) -> bool:
    conditions = backup.get("status", {}).get("conditions", [])
    return any(one["type"] == "Succeeded" and one["reason"] == "Verified" for one in conditions)
