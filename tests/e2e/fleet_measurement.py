"""Measures the operator's cost and reaction times, first with one cluster and then with a fleet.

Only the first cluster has running Pods. See benchmarks/README.md for the command.
"""

import json
import os
import signal
import time
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime

import httpx
import pytest
from tests.e2e import audit, operators
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.raftcluster import RaftCluster, manifest
from tests.support.waiting import async_wait_until
from tools.kube.network import host_port

from oarlock_operator import names

SIZE = int(os.environ.get("OARLOCK_FLEET_SIZE", "200"))
CLUSTERS_PER_NAMESPACE = 20
SAMPLE_SECONDS = 70  # The sample has seven renewals of each Lease, and two polls of each cluster's objects.


@pytest.mark.timeout(900)
async def test_measure_a_fleet(kube: Kubernetes) -> None:
    operators.install(kube)
    operators.apply_replicas(kube, 2)
    running = RaftCluster(kube, "running")
    kube.apply(manifest(running.name))
    running.wait_members(3, 120)
    pods = list_operator_pods(kube)
    print("\nWith 1 cluster:")
    await measure_reactions(running)
    measure_cost(kube, 1, 20)

    started_at = time.monotonic()
    async with kube.client() as api:
        for path, body in build_fleet():
            (await api.post(path, json=body)).raise_for_status()
    until("the fleet is idle", lambda: is_idle(kube), 300, 5)
    print(f"With {SIZE} clusters, which were created in {time.monotonic() - started_at:.0f} s:")
    await measure_reactions(running)
    assert measure_cost(kube, SIZE, SAMPLE_SECONDS) <= 15
    assert list_operator_pods(kube) == pods, "an operator restarted"
    measure_takeover(kube)


def measure_takeover(kube: Kubernetes) -> None:
    """Deletes the leader's Pod, and prints the time until its successor has reconciled every cluster."""
    (leader,) = (address for address in list_operator_pods(kube) if scrape(address)["oarlock_operator_leader"])
    started_at = time.monotonic()
    kube.kubectl("delete", "pods", "-n", operators.NAMESPACE, f"--field-selector=status.podIP={leader}")
    kube.kubectl("rollout", "status", "deployment/oarlock-operator", "-n", operators.NAMESPACE, "--timeout=90s")

    def has_taken_over() -> bool:
        series = [name for address in list_operator_pods(kube) for name in scrape(address)]
        return sum(name.startswith("oarlock_operator_cluster_desired_members{") for name in series) == SIZE

    until("the new leader has reconciled every cluster", has_taken_over, 180, 3)
    print(f"  A new leader had reconciled every cluster after {time.monotonic() - started_at:.0f} s.")


def build_fleet() -> Iterator[tuple[str, Object]]:
    """Yields the objects of the additional clusters, each with the path of its collection."""
    schedule = {
        "schedule": f"0 {(datetime.now(UTC).hour + 12) % 24} * * *",
        "destination": {"persistentVolumeClaim": {"claimName": "backups"}},
    }
    spec = {"replicas": 1, "tls": {"mode": "Required"}, "auth": {}, "pod": {"nodeSelector": {"missing": "label"}}}
    for number in range(SIZE - 1):
        name, namespace = f"idle-{number}", f"fleet-{number // CLUSTERS_PER_NAMESPACE}"
        if number % CLUSTERS_PER_NAMESPACE == 0:
            yield "/api/v1/namespaces", {"metadata": {"name": namespace}}
        path, cluster = f"/apis/{names.API_VERSION}/namespaces/{namespace}", manifest(name, namespace, **spec)
        yield f"{path}/{names.PLURAL}", cluster
        for kind, fields in ((names.USER_KIND, {"read": ["a/"]}), (names.SCHEDULE_KIND, schedule)):
            yield f"{path}/{kind.lower()}s", cluster | {"kind": kind, "spec": {"cluster": {"name": name}, **fields}}


def is_idle(kube: Kubernetes) -> bool:
    """Returns True if every Pod exists, and the operator has written nothing but Leases for five seconds."""
    recent = list_requests(kube, time.time() - 5)
    if any(verb in ("create", "patch") for verb, _ in recent):
        return False
    return len(kube.kubectl("get", "pods", "-A", "-l", names.CLUSTER_LABEL, "-o", "name").split()) == SIZE + 2


def list_requests(kube: Kubernetes, since: float) -> list[tuple[str, str]]:
    """Returns the verb and resource of each request of both replicas, from the API server's audit log."""
    requests = {}
    for line in reversed((kube.state / "audit.log").read_text().split("\n")[:-1]):
        event = json.loads(line)
        if datetime.fromisoformat(event["stageTimestamp"]).timestamp() < since:
            break
        if event["user"]["username"] == audit.INSTALLED:
            requests[event["auditID"]] = event["verb"], event.get("objectRef", {}).get("resource", "")
    return list(requests.values())


def list_operator_pods(kube: Kubernetes) -> dict[str, int]:
    """Returns the number of restarts by IP address."""
    pods = kube.get("pods", "-n", operators.NAMESPACE, "-l", operators.LABEL)["items"]
    statuses = [pod["status"] for pod in pods if "deletionTimestamp" not in pod["metadata"]]
    return {status["podIP"]: status["containerStatuses"][0]["restartCount"] for status in statuses}


def scrape(address: str) -> dict[str, float]:
    lines = httpx.get(f"http://{host_port(address, 8080)}/metrics", trust_env=False, timeout=30).text.splitlines()
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))}


def measure_cost(kube: Kubernetes, clusters: int, seconds: float) -> float:
    """Prints the cost of both replicas, and returns their requests per minute and cluster."""
    before, started_at = {address: scrape(address) for address in list_operator_pods(kube)}, time.time()
    time.sleep(seconds)
    requests = Counter(list_requests(kube, started_at))
    rate = 60 * requests.total() / seconds
    print(f"  {rate:.0f} requests a minute, {rate / clusters:.1f} per cluster; in {seconds} s: {dict(requests)}")
    for address, first in before.items():
        last = scrape(address)
        cores = (last["process_cpu_seconds_total"] - first["process_cpu_seconds_total"]) / (time.time() - started_at)
        role = "leader" if last["oarlock_operator_leader"] else "standby"
        assert last["oarlock_operator_clusters"] == (clusters if role == "leader" else 0)
        print(f"  {role}: {1000 * cores:.0f}m CPU, {last['process_resident_memory_bytes'] / 2**20:.0f} MiB")
    return rate / clusters


async def measure_reactions(cluster: RaftCluster) -> None:
    """Prints the time from a follower's failure until the condition Degraded reports it."""
    leader = cluster.leader()
    follower = next(pod["metadata"] for pod in cluster.pods() if pod["metadata"]["name"] != leader)
    async with cluster.kube.client() as api:

        async def wait_for_degraded(value: str) -> float:
            async def has_value() -> bool:
                path = f"/apis/{names.API_VERSION}/namespaces/{cluster.namespace}/{names.PLURAL}/{cluster.name}"
                conditions = (await api.get(path)).json()["status"]["conditions"]
                return any((item["type"], item["status"]) == ("Degraded", value) for item in conditions)

            started_at = time.monotonic()
            await async_wait_until(has_value, seconds=90, interval=0.1)
            return time.monotonic() - started_at

        await wait_for_degraded("False")
        pid = min(operators.processes(follower["uid"], "oarlock"))
        for _ in range(2):
            os.kill(pid, signal.SIGSTOP)
            try:
                print(f"  A frozen member was reported after {await wait_for_degraded('True'):.1f} s.")
            finally:
                os.kill(pid, signal.SIGCONT)
            await wait_for_degraded("False")
        os.kill(pid, signal.SIGKILL)
        print(f"  A killed member was reported after {await wait_for_degraded('True'):.1f} s.")
        # The cluster would stay Degraded for minutes while the Pod shows the restart.
        cluster.kube.kubectl("delete", "pod", follower["name"], "-n", cluster.namespace)
        await wait_for_degraded("False")
    cluster.wait_members(3, 60)
