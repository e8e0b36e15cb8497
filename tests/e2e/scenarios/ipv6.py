"""A cluster with TLS is created, loses its leader, grows, and is backed up and restored, on IPv6 and on dual stack."""

import asyncio
import ipaddress
import json
import pathlib
from functools import partial

import pytest
from tests.e2e.cluster import until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster
from tests.e2e.scenarios.backups import of, succeeded
from tests.e2e.shell import Shell
from tools.kube.network import host_port

KEY = "/v1/kv/kept"


@pytest.fixture(scope="session", params=["ipv6", "ipv4,ipv6"], ids=["single", "dual"])
def ip_families(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.mark.timeout(900)
async def test_a_cluster_with_tls_is_operated_and_restored(
    ip_families: str, found: Found, logs: LogKeeper, tmp_path: pathlib.Path
) -> None:
    cluster = found("six", service={"ipFamilyPolicy": "PreferDualStack"})
    kube, shell = cluster.kube, Shell(cluster.kube, tmp_path)
    of_pods = [[one["ip"] for one in pod["status"]["podIPs"]] for pod in cluster.pods()]
    for addresses in (*of_pods, kube.get("service", "six")["spec"]["clusterIPs"]):
        assert ",".join(f"ipv{ipaddress.ip_address(one).version}" for one in addresses) == ip_families
        for address in addresses:
            assert cluster.request("GET", f"https://{host_port(address, 2379)}{KEY}").status_code == 404

    async with trial(cluster, logs, cluster.name) as tried:
        async with tried.disturbance("the leader's pod is deleted", lambda: cluster.wait_members(3, 120)):
            await asyncio.to_thread(lambda: kube.kubectl("delete", "pod", cluster.leader()))
        async with tried.disturbance("scale to 4", lambda: cluster.wait_members(4, 120)):
            await asyncio.to_thread(cluster.scale, 4)

    status = json.loads(shell.check("kubectl raft status six -o json"))
    assert status["leader"] == cluster.leader()
    assert shell.check("kubectl raft members six").count(" voter ") == 4

    assert cluster.request("PUT", KEY, content=b"backed up").status_code == 201
    size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "320Mi"}}}
    kube.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": size})
    restored = RaftCluster(kube, "restored")
    try:
        kube.apply(of(cluster, "RaftBackup", "one"))
        until("the backup has succeeded", lambda: succeeded(kube.get("raftbackup", "one")), 120)
        assert cluster.request("PUT", KEY, content=b"later").status_code == 200
        shell.check("kubectl raft restore restored --from one --yes")
        until("the restore is reported", partial(is_restored, restored), 60)
        # This read goes through cluster DNS and the Service, as an application's does.
        endpoint = "https://restored.default.svc:2379"
        read = kube.kubectl("exec", "restored-0", "--", "oarlock", "get", "kept", "--endpoint", endpoint)
        assert read.strip() == "backed up"
    finally:
        restored.remove()
        kube.kubectl("delete", "raftbackups", "--all", "--timeout=90s")
        kube.kubectl("delete", "pvc", "backups", "--wait=false")


def is_restored(cluster: RaftCluster) -> bool:
    return bool(cluster.get()["status"]["restore"]["reason"] == "Restored")
