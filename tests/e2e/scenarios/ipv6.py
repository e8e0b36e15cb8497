"""A cluster with TLS is created, loses its leader, grows, and is backed up and restored, on IPv6 and on dual stack."""

from __future__ import annotations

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
from tests.support.load.http_client import LoadClient
from tools.kube.network import host_port


@pytest.fixture(scope="session", params=["ipv6", "ipv4,ipv6"], ids=["single", "dual"])
def ip_families(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.mark.timeout(900)
async def test_a_cluster_with_tls_is_operated_and_restored(
    ip_families: str, found: Found, logs: LogKeeper, tmp_path: pathlib.Path
) -> None:
    cluster = found("six", https=True, tls={}, service={"ipFamilyPolicy": "PreferDualStack"})
    kube, shell = cluster.kube, Shell(cluster.kube, tmp_path)
    of_pods = [[one["ip"] for one in pod["status"]["podIPs"]] for pod in cluster.pods()]
    for addresses in (*of_pods, kube.get("service", "six")["spec"]["clusterIPs"]):
        assert ",".join(f"ipv{ipaddress.ip_address(one).version}" for one in addresses) == ip_families
        for address in addresses:
            assert await request(cluster, "GET", f"https://{host_port(address, 2379)}") == 404

    async with trial(cluster, logs, cluster.name) as tried:
        async with tried.disturbance("the leader's pod is deleted", lambda: cluster.wait_members(3, 120)):
            await asyncio.to_thread(lambda: kube.kubectl("delete", "pod", cluster.leader()))
        async with tried.disturbance("scale to 4", lambda: cluster.wait_members(4, 120)):
            await asyncio.to_thread(cluster.scale, 4)

    status = json.loads(shell.check("kubectl raft status six -o json"))
    assert status["leader"] == cluster.leader()
    assert shell.check("kubectl raft members six").count(" voter ") == 4

    assert await request(cluster, "PUT", cluster.service(), b"backed up") == 201
    size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "320Mi"}}}
    kube.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": size})
    restored = RaftCluster(kube, "restored")
    try:
        kube.apply(of(cluster, "RaftBackup", "one"))
        until("the backup has succeeded", lambda: succeeded(kube.get("raftbackup", "one")), 120)
        assert await request(cluster, "PUT", cluster.service(), b"later") == 200
        shell.check("kubectl raft restore restored --from one --yes")
        until("the restore is reported", partial(is_restored, restored), 60)
        # This read goes through cluster DNS and the Service, as an application's does.
        scheme = "https" if "tls" in restored.get()["spec"] else "http"
        endpoint = f"{scheme}://restored.default.svc:2379"
        read = kube.kubectl("exec", "restored-0", "--", "oarlock", "get", "kept", "--endpoint", endpoint)
        assert read.strip() == "backed up"
    finally:
        restored.remove()
        kube.kubectl("delete", "raftbackups", "--all", "--timeout=90s")
        kube.kubectl("delete", "pvc", "backups", "--wait=false")


def is_restored(cluster: RaftCluster) -> bool:
    return bool(cluster.get()["status"]["restore"]["reason"] == "Restored")


async def request(cluster: RaftCluster, method: str, url: str, content: bytes = b"") -> int:
    """Returns the status code of a request for the key `kept`."""
    async with LoadClient(20, cluster.trust) as http:
        return (await http.request(method, f"{url}/v1/kv/kept", content)).status_code
