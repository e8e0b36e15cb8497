"""The clients of the Service leave a member that cannot serve, and the reports name the cause of a partial failure."""

import contextlib
import json
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from tests.e2e import operators
from tests.e2e.cluster import until
from tests.e2e.partitions import cut_off
from tests.e2e.raftcluster import NO_AUTH
from tests.e2e.shell import Shell
from tools.kube.services import Services

pytestmark = pytest.mark.timeout(600)

RESUME_SECONDS, MOVE_SECONDS = 10, 30
OBSERVED_SECONDS = 60  # A drain that is not renewed would expire within this time.
CLIENT_HEADERS = [{}] * 12 + [{"Connection": "close"}] * 2  # Some of the lasting connections reach each member.
NODES = ("kt-0", "kt-1", "kt-2")


def succeeds(client, method, url):
    try:
        return client.request(method, url, content="value" if method == "PUT" else None).is_success
    except httpx.TransportError:
        return False


@contextlib.contextmanager
def service_calls(access, pause_seconds=0.25):
    """Yields a growing list with the method, the start, the end and the success of each call through the Service."""
    url, calls, stopped = "/v1/kv/key", [], threading.Event()

    def keep_calling(headers):
        with access.http(7, headers) as client:
            while not stopped.wait(pause_seconds):
                for method in ("PUT", "GET"):
                    started = time.monotonic()
                    is_success = succeeds(client, method, url)
                    calls.append((method, started, time.monotonic(), is_success))

    with ThreadPoolExecutor(len(CLIENT_HEADERS)) as pool:
        clients = [pool.submit(keep_calling, headers) for headers in CLIENT_HEADERS]
        try:
            until("the clients work", lambda: sum(call[-1] for call in calls) > 200, 30)
            yield calls
        finally:
            stopped.set()
    for client in clients:
        client.result()


def check_clients_move(cluster, pod, calls):
    fault_at = time.monotonic()
    until("the Pod is unready", lambda: pod not in cluster.ready_pods(), MOVE_SECONDS)
    time.sleep(fault_at + OBSERVED_SECONDS - time.monotonic())
    writes = [end - fault_at for method, start, end, ok in calls if ok and method == "PUT" and start > fault_at + 1]
    last_failure = max((end - fault_at for _, _, end, ok in calls if not ok), default=0)
    assert writes
    print(f"Writes succeeded after {min(writes):.1f} s, and the last call failed after {last_failure:.1f} s.")
    assert min(writes) <= RESUME_SECONDS
    assert last_failure <= MOVE_SECONDS < max(writes)
    assert pod not in cluster.ready_pods()


@contextlib.contextmanager
def hung_disk(cluster, pod, directory):
    with cluster.kube.volume(cluster.claims()[f"data-{pod}"]["spec"]["volumeName"], directory) as mounted:
        subprocess.run(["fsfreeze", "--freeze", mounted], check=True)
        try:
            yield
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", mounted], check=True)


@pytest.mark.parametrize("leader", ["hung-0", "hung-2"], ids=["follower", "leader"])
def test_clients_leave_a_member_whose_disk_hangs(found, tmp_path, leader):
    cluster, pod = found("hung"), "hung-2"
    cluster.transfer(leader)
    node_id = cluster.member(pod)["nodeID"]
    with service_calls(cluster.access()) as calls, hung_disk(cluster, pod, tmp_path / "mounted"):
        check_clients_move(cluster, pod, calls)
        until("the Pod can be evicted", lambda: cluster.kube.get("pdb", cluster.name)["spec"]["minAvailable"] == 2, 30)
        until("the cause is named", lambda: f"{pod} has a hung disk" in cluster.condition("Degraded")[1], 30)
    cluster.wait_members(3, 60)
    assert cluster.member(pod)["nodeID"] == node_id


def test_clients_leave_an_isolated_member_and_return_without_a_majority(found):
    """Authentication is disabled, because a member rejects all tokens after 30 seconds without a leader."""
    cluster, pod = found("apart", auth=NO_AUTH), "apart-2"
    kube, access, stale_url = cluster.kube, cluster.access(), "/v1/kv/key?consistency=stale"
    cluster.transfer("apart-0")
    with contextlib.ExitStack() as faults:
        with service_calls(access) as calls:
            faults.enter_context(cut_off(kube, pod, spared_namespace=operators.NAMESPACE))
            check_clients_move(cluster, pod, calls)
        faults.callback(kube.kubectl, "uncordon", *NODES)
        kube.kubectl("cordon", *NODES)
        deadline = time.monotonic() + MOVE_SECONDS
        kube.kubectl("delete", "pod", "apart-0", "apart-1", "--grace-period=1")
        with access.http(1) as client:
            until("a stale read", lambda: succeeds(client, "GET", stale_url), deadline - time.monotonic())
        assert list(cluster.ready_pods()) == [pod]
    cluster.wait_members(3, 120)


@contextlib.contextmanager
def silent_dns(kube):
    node = Services(kube.state)
    pid = node.log("coredns").with_suffix(".pid").read_text().strip()
    node.run("kill", "-STOP", pid)
    try:
        yield
    finally:
        node.run("kill", "-CONT", pid)


def check_cause_is_named(cluster, directory, *words):
    fault_at = time.monotonic()
    until("Degraded names the cause", lambda: all(word in cluster.condition("Degraded")[1] for word in words), 30)
    print(f"The condition named the cause after {time.monotonic() - fault_at:.1f} s.")
    report = " ".join(Shell(cluster.kube, directory).run(f"kubectl raft doctor {cluster.name}").stdout.split())
    assert all(word in report for word in words)


def test_a_failed_name_lookup_is_named(found, tmp_path):
    def has_restarted():
        pod = cluster.kube.find("pod", "dns-2")
        return pod and pod["status"].get("containerStatuses", [{}])[0].get("started")

    cluster = found("dns")
    cluster.transfer("dns-0")
    with silent_dns(cluster.kube):
        cluster.kube.kubectl("delete", "pod", "dns-2")
        until("the new Pod has started", has_restarted, 60)
        check_cause_is_named(cluster, tmp_path, "dns-2", "cannot look up the address of")
    cluster.wait_members(3, 120)


def test_cpu_throttling_is_named(found, tmp_path):
    cluster = found("slow", resources={"requests": {"cpu": "50m"}, "limits": {"cpu": "1"}})
    cluster.transfer("slow-0")
    resized = {"spec": {"containers": [{"name": "oarlock", "resources": {"limits": {"cpu": "50m"}}}]}}
    with service_calls(cluster.access(), pause_seconds=0):  # The load must exceed the limit on a host of any speed.
        cluster.kube.kubectl("patch", "pod", "slow-0", "--subresource=resize", "--patch", json.dumps(resized))
        check_cause_is_named(cluster, tmp_path, "slow-0 is throttled by its CPU limit")
