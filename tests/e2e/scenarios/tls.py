"""A running cluster goes over to TLS under load, gets another authority, and refuses plain HTTP in the end."""

import asyncio

import pytest
from tests.e2e.anonymous_client import check_closed
from tests.e2e.cluster import Kubernetes, until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import NO_TLS, Found, RaftCluster

ROLL_SECONDS = 240.0
FILES_SECONDS = 240.0  # for each kubelet to bring a Secret up to date, twice


def tls(cluster: RaftCluster, key: str = "mode") -> str:
    return str((cluster.get()["status"].get("tls") or {}).get(key, ""))


def speaks(cluster: RaftCluster, mode: str) -> None:
    until(f"every pod is {mode}", lambda: tls(cluster) == mode, ROLL_SECONDS)
    cluster.wait_members(3, 60)


def annotate(cluster: RaftCluster, annotation: str) -> None:
    cluster.kube.kubectl("annotate", "raftcluster", cluster.name, annotation, "--overwrite")


@pytest.mark.timeout(1800)
async def test_running_cluster_switches_to_tls_and_rotates_its_ca(
    found: Found, logs: LogKeeper, kube: Kubernetes
) -> None:
    cluster = found("secret", tls=NO_TLS)
    async with trial(cluster, logs, cluster.name) as tried:
        async with tried.disturbance("plain HTTP to TLS", lambda: speaks(cluster, "Permissive")):
            await asyncio.to_thread(cluster.change, tls={"mode": "Permissive"})

        def signs() -> None:
            until("a new authority is published", lambda: tls(cluster, "nextAuthority"), 60)
            new = tls(cluster, "nextAuthority")
            annotate(cluster, f"oarlock.dev/ca-trusted={new}")
            until("it signs", lambda: tls(cluster, "authority") == new, FILES_SECONDS)

        pods = {pod["metadata"]["uid"] for pod in cluster.pods()}
        async with tried.disturbance("a new authority", signs):
            await asyncio.to_thread(annotate, cluster, "oarlock.dev/rotate-ca=2026")
        assert {pod["metadata"]["uid"] for pod in cluster.pods()} == pods, "nobody is restarted for a certificate"

    await asyncio.to_thread(cluster.change, tls={"mode": "Required"})
    await asyncio.to_thread(speaks, cluster, "Required")
    check_closed(cluster)
    cluster.request("PUT", "/v1/kv/a", content=b"1").raise_for_status()
    output = kube.kubectl("exec", "secret-0", "--", "oarlock", "get", "a")
    assert output.strip() == "1", "the commands in a pod know their authority"
