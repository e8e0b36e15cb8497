"""The product's main job on a real Kubernetes: a RaftCluster is applied, written to, disturbed, and loses nothing.

The tests of this file run in order on one cluster, as a person would go on with it. They also run on an existing
Kubernetes cluster (existing.py), where they do not power off a Node.
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from tests.e2e.anonymous_client import check_closed
from tests.e2e.cluster import until
from tests.e2e.existing import ExistingKubernetes, FetchedLogs
from tests.e2e.logs import LogKeeper, elected_by_logs
from tests.e2e.pod_support import run_pod
from tests.e2e.raftcluster import RaftCluster, is_ready
from tests.support.load.generator import Load

AVAILABLE_SECONDS = 60.0  # of a sample of three, from `kubectl apply`
SCALE_SECONDS = 120.0
POD_SECONDS = 90.0


def test_a_sample_of_three_is_available_within_a_minute(three: RaftCluster) -> None:
    took = three.wait_available(AVAILABLE_SECONDS)
    three.wait_members(3, 30)
    print(f"Available {took:.1f} s after kubectl apply")
    print(three.kube.kubectl("get", "raftcluster", "three", "-n", three.namespace))


def test_a_write_through_the_service_is_read_from_each_member(three: RaftCluster) -> None:
    """From Pods that mount the administrator's Secret, by the names that DNS gives."""
    kube, namespace, secret = three.kube, three.namespace, "three-client-admin"
    run_pod(kube, "writer", namespace, "oarlock", "put", "greeting", "hello", secret=secret)

    def read(n: int) -> str:
        command = "oarlock", "get", "greeting", "--endpoint", f"https://three-{n}.three-peers.{namespace}.svc:2379"
        return run_pod(kube, f"reader-{n}", namespace, *command, secret=secret).strip()

    with ThreadPoolExecutor() as pool:
        assert list(pool.map(read, range(3))) == ["hello"] * 3


def test_the_sample_requires_tls_and_a_token(three: RaftCluster) -> None:
    check_routes(three)
    check_closed(three)
    output = three.kube.kubectl("exec", "-n", three.namespace, "three-0", "--", "oarlock", "get", "greeting")
    assert output.strip() == "hello"


@pytest.mark.timeout(900)
async def test_scaling_and_loss_of_pods_and_a_node_under_load_lose_no_writes(
    three: RaftCluster, logs: LogKeeper | FetchedLogs
) -> None:
    """3 to 5 to 3, each pod deleted once, a node powered off and on, all under a steady load."""
    three.wait_members(3, 60)
    check_routes(three)
    load = three.new_load()
    async with load.running(), three.tracked_by(load):
        for replicas in (5, 3):
            async with load.disturb(f"kubectl scale --replicas={replicas}"):
                await asyncio.to_thread(three.scale, replicas)
                await asyncio.to_thread(three.wait_members, replicas, SCALE_SECONDS)
            await asyncio.to_thread(logs.keep)

        for n in range(3):
            async with load.disturb(f"kubectl delete pod three-{n}"):
                await asyncio.to_thread(delete_and_wait, three, f"three-{n}")

        if not isinstance(three.kube, ExistingKubernetes):
            await power_cycle_the_leaders_node(three, load)
        await load.steady()

    await asyncio.to_thread(three.wait_members, 3, 60)
    await asyncio.to_thread(three.update_load, load)  # the last member may have come back just now
    final = await load.final_reads()
    assert len(final) == 3
    by_wal = set(await asyncio.to_thread(lambda: list(three.elected_by_wals())))
    await asyncio.to_thread(logs.keep)
    by_logs = set(elected_by_logs(logs.lines(f"{three.namespace}_three-")))
    print(f"\nleaders by the no-op entries of every WAL: {sorted(by_wal)}\nby the logs: {sorted(by_logs)}")
    assert by_wal, "no WAL names a leader"
    assert by_logs, "no log names a leader"
    verdict = load.check_history(final, elected=by_wal | by_logs)
    print(verdict.table())
    verdict.check()


def check_routes(three: RaftCluster) -> None:
    """Fails before any write is sent, unless the addresses of the Service and the Pods lead to this cluster."""
    expected, access = three.get()["status"]["clusterID"], three.access()
    advice = "This host needs routes to the Pod and Service networks. See tests/README.md."
    for url in (access.service, *three.members().values()):
        try:
            found = access.request("GET", f"{url}/v1/status", 10).json()["cluster_id"]
        except (httpx.HTTPError, ValueError, KeyError) as error:
            pytest.fail(f"No member responds at {url}: {error!r}. {advice}")
        assert found == expected, f"{url} belongs to another cluster. {advice}"


async def power_cycle_the_leaders_node(three: RaftCluster, load: Load) -> None:
    kube = three.kube
    node, n = await asyncio.to_thread(lead_from_a_node_to_stop, three)
    async with load.disturb(f"power loss of the leader's node {node}"):
        await asyncio.to_thread(kube.stop_node, n)
        await asyncio.to_thread(until, f"{node} NotReady", lambda: not is_ready(kube.get("node", node)), 60.0)
        await asyncio.sleep(5)  # the operator and the Service see it, and act or leave it be
    async with load.disturb(f"power and boot of node {node}"):
        await asyncio.to_thread(kube.start_node, n)
        await asyncio.to_thread(until, f"{node} Ready", lambda: is_ready(kube.get("node", node)), 60.0)
        await asyncio.to_thread(three.wait_members, 3, POD_SECONDS)


def delete_and_wait(cluster: RaftCluster, pod: str) -> None:
    """Until another pod of that name, with another uid, is Ready."""
    kube, where = cluster.kube, ("-n", cluster.namespace)
    before = kube.get("pod", pod, *where)["metadata"]["uid"]
    kube.kubectl("delete", "pod", pod, *where, "--wait=false")

    def back() -> bool:
        found = kube.find("pod", pod, *where)
        return bool(found) and found["metadata"]["uid"] != before and is_ready(found)

    until(f"{pod} is back", back, POD_SECONDS)
    cluster.wait_members(3, POD_SECONDS)


def lead_from_a_node_to_stop(cluster: RaftCluster) -> tuple[str, int]:
    """Name and number of a node that can be switched off (0 is the control plane); its member leads now."""
    nodes = {p["metadata"]["name"]: p["spec"]["nodeName"] for p in cluster.pods()}
    leader = cluster.leader()
    pod = next(name for name in sorted(nodes, key=lambda name: name != leader) if nodes[name] != "kt-0")
    cluster.transfer(pod)
    return nodes[pod], int(nodes[pod].removeprefix("kt-"))
