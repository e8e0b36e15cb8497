"""A team's nodes have taints, its registry wants a secret, its policies want labels, and its clients are outside."""

import asyncio
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster
from tests.e2e.scenarios.rolling_update import ROLL_SECONDS

from oarlock.client import Client

TAINT = "dedicated=db:NoSchedule"
PRIORITY = "for-databases"
ASKED: Object = {
    "labels": {"team": "shop"},
    "tolerations": [{"key": "dedicated", "operator": "Equal", "value": "db", "effect": "NoSchedule"}],
    "imagePullSecrets": [{"name": "registry"}],
    "topologySpreadConstraints": [
        {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule"}
    ],
    "volumes": [{"name": "shared", "emptyDir": {}}],
    "volumeMounts": [{"name": "shared", "mountPath": "/shared", "readOnly": True}],
}
SETTINGS = {"logLevel": "debug", "electionTimeoutMilliseconds": 1500}
AGENT = """
import pathlib, signal, socket, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
pathlib.Path("/out/name").write_text(socket.gethostname())
signal.pause()
"""
SIDECAR: Object = {
    "name": "agent",  # The kubelet reports this container before the member's.
    "imagePullPolicy": "IfNotPresent",
    "command": ["python3", "-c", AGENT],
    "volumeMounts": [{"name": "shared", "mountPath": "/out"}],
    "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
}
INSPECT = "cat /shared/name; echo; printenv OARLOCK_LOG_LEVEL OARLOCK_ELECTION_TIMEOUT_MS"


@pytest.fixture
def tainted(installed: Kubernetes) -> Iterator[Kubernetes]:
    """The first Node alone takes pods that do not tolerate it, such as the operator's."""
    nodes = [node["metadata"]["name"] for node in installed.get("nodes")["items"]][1:]
    installed.kubectl("taint", "nodes", *nodes, TAINT)
    yield installed
    installed.kubectl("taint", "nodes", *nodes, f"{TAINT}-")
    installed.kubectl("delete", "priorityclass", PRIORITY, "--ignore-not-found")


def uids(cluster: RaftCluster) -> set[str]:
    return {pod["metadata"]["uid"] for pod in cluster.pods()}


def renewed(cluster: RaftCluster, before: set[str]) -> None:
    """Until every pod is another one, and nothing is under way."""
    until("every pod is renewed", lambda: len(uids(cluster) - before) == 3 == len(uids(cluster)), ROLL_SECONDS)
    cluster.wait_members(3, 60)


def first_node_address(kube: Kubernetes) -> str:
    return str(kube.get("nodes")["items"][0]["status"]["addresses"][0]["address"])


def outside(cluster: RaftCluster) -> list[str]:
    """Each member's own address outside Kubernetes: a port of the first Node."""
    address = first_node_address(cluster.kube)
    services = [cluster.kube.find("service", f"{cluster.name}-{n}", "-n", cluster.namespace) for n in range(3)]
    return [f"https://{address}:{one['spec']['ports'][0]['nodePort']}" for one in services if one is not None]


@pytest.mark.timeout(600)
async def test_pod_and_service_settings_are_validated_and_applied(
    found: Found, logs: LogKeeper, tainted: Kubernetes, tmp_path: Path
) -> None:
    tls = {"alternativeNames": [first_node_address(tainted)]}
    cluster = await asyncio.to_thread(found, "shop", pod={"tolerations": ASKED["tolerations"]}, tls=tls)
    first = uids(cluster)
    sidecar = SIDECAR | {"image": cluster.pods()[0]["spec"]["containers"][0]["image"]}
    settings = {**ASKED, "priorityClassName": PRIORITY, "extraContainers": [sidecar]}

    def refused() -> None:
        def is_reported() -> bool:
            return cluster.condition("Progressing")[1].startswith("TemplateRefused")

        until("TemplateRefused", is_reported, 60)
        assert f"no PriorityClass with name {PRIORITY} was found" in cluster.condition("Progressing")[1]
        assert uids(cluster) == first

    async with trial(cluster, logs, cluster.name) as tried:
        async with tried.disturbance("a Service for each member", lambda: until("they", lambda: outside(cluster), 60)):
            await asyncio.to_thread(cluster.change, service={"perPod": {"type": "NodePort"}})
        async with tried.disturbance("pods that Kubernetes refuses", refused):
            await asyncio.to_thread(cluster.change, pod=settings, **SETTINGS)
        made = tried.disturbance("what they lacked is made", lambda: renewed(cluster, first), kill="RollingUpdate")
        async with made:
            kind = {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "value": 1000}
            await asyncio.to_thread(tainted.apply, {**kind, "metadata": {"name": PRIORITY}})
    for pod in cluster.pods():
        assert pod["metadata"]["labels"]["team"] == "shop"
        assert (pod["spec"]["priorityClassName"], pod["spec"]["imagePullSecrets"]) == (PRIORITY, [{"name": "registry"}])
        restarts = {container["name"]: container["restartCount"] for container in pod["status"]["containerStatuses"]}
        assert restarts == {"agent": 0, "oarlock": 0}
        name = pod["metadata"]["name"]
        printed = tainted.kubectl("exec", "-n", cluster.namespace, name, "--", "sh", "-c", INSPECT)
        assert printed.split() == [name, "debug", "1500"]

    endpoints = until("three Services", lambda: len(there := outside(cluster)) == 3 and there, 30)
    access = cluster.access()
    connect = partial(Client, token=access.token, ca_file=access.write_ca(tmp_path))
    for one in endpoints:  # each member by itself, then all together
        with connect(one) as client:
            client.put("from/outside", one)
    with connect(*endpoints) as client:
        item = client.get("from/outside")
    assert item is not None
    assert item.value.decode() == endpoints[-1]
    cluster.change(service=None, networkPolicy={"enabled": False})
    policy = ("networkpolicy", f"{cluster.name}-members", "-n", cluster.namespace)
    until("the policy is deleted", lambda: tainted.find(*policy) is None, 60)
    until("their Services are gone", lambda: not outside(cluster), 60)
