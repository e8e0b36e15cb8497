"""Drains beside a missing or isolated member, repairs under a strict budget, and the remedy for a shared zone."""

import contextlib
import json
import time

import pytest
from tests.e2e import operators
from tests.e2e.cluster import until
from tests.e2e.partitions import cut_off, isolate
from tests.e2e.raftcluster import is_ready
from tests.e2e.shell import Shell

from oarlock_operator import names

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def shell(installed, tmp_path):
    return Shell(installed, tmp_path)


def one_per_node(name):
    term = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": names.selector(name)}}
    return {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}


def pods_by_node(cluster):
    return {pod["spec"]["nodeName"]: pod["metadata"]["name"] for pod in cluster.pods() if "nodeName" in pod["spec"]}


def find(shell, cluster, code):
    findings = json.loads(shell.run(f"kubectl raft doctor {cluster.name} -o json").stdout)["findings"]
    return next((finding for finding in findings if finding["code"] == code), None)


def write(cluster, pod):
    cluster.access().request("PUT", f"{cluster.members()[pod]}/v1/kv/key", 10, content="value").raise_for_status()


def wait_for_budget(cluster, allowed):
    until("the budget", lambda: cluster.kube.get("pdb", cluster.name)["status"]["disruptionsAllowed"] == allowed, 60)


@contextlib.contextmanager
def blocked_drain(shell, cluster, node):
    """Yields the explanation of `doctor`. The drain also evicts the operator if it runs on that Node."""
    try:
        drain = shell.run(f"kubectl drain {node} --ignore-daemonsets --delete-emptydir-data --force --timeout=15s")
        assert drain.returncode
        assert "disruption budget" in drain.stderr
        assert node in pods_by_node(cluster)
        yield find(shell, cluster, "EvictionBlocked")
    finally:
        shell.check(f"kubectl uncordon {node}")


def break_and_correct(cluster):
    """Partitions all members until their Pods are recreated, as a wrong template would, and then changes the spec."""
    kube, members = cluster.kube, list(cluster.ready_pods())
    kube.kubectl("rollout", "status", "-n", operators.NAMESPACE, "deployment/oarlock-operator", "--timeout=120s")
    for pod in members:
        isolate(kube, pod, spared_namespace=operators.NAMESPACE)
    until("no leader", lambda: cluster.condition("Available")[0] == "False", 60)
    wait_for_budget(cluster, 0)
    cluster.change(pod={"labels": {"corrected": "true"}})

    def corrected():
        return sum(is_ready(pod) and "corrected" in pod["metadata"]["labels"] for pod in cluster.pods())

    until("every member has the corrected template", lambda: corrected() == len(members), 300)
    cluster.wait_available(60)
    write(cluster, members[0])


def test_only_its_own_node_can_be_drained_beside_an_isolated_member(found, shell):
    cluster = found("isolated", pod=one_per_node("isolated"))
    pods = pods_by_node(cluster)
    with cut_off(cluster.kube, pods["kt-2"]):
        started = time.monotonic()
        wait_for_budget(cluster, 0)
        print(f"The budget forbade evictions {time.monotonic() - started:.1f} s after the partition.")
        for node in ("kt-0", "kt-1"):
            with blocked_drain(shell, cluster, node) as finding:
                assert pods["kt-2"] in finding["why"]
                write(cluster, pods["kt-0"])
        shell.check("kubectl cordon kt-2")
        try:
            only_member = f"--pod-selector={names.CLUSTER_LABEL}=isolated"
            shell.check(f"kubectl drain kt-2 {only_member} --delete-emptydir-data --dry-run=server --timeout=60s")
        finally:
            shell.check("kubectl uncordon kt-2")
    wait_for_budget(cluster, 1)


def test_corrected_spec_reaches_a_cluster_without_a_leader(found):
    cluster = found("leaderless")
    break_and_correct(cluster)
    cluster.wait_members(3, 120)
    wait_for_budget(cluster, 1)


def test_advice_of_doctor_moves_a_member_to_another_zone(found, shell):
    shell.check("kubectl cordon kt-2")
    try:
        hosts = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"}
        cluster = found("zonal", pod={"topologySpreadConstraints": [hosts]})
        write(cluster, "zonal-0")
        assert find(shell, cluster, "SharedZone") is None
    finally:
        shell.check("kubectl uncordon kt-2")
    for verb in ("patch", "delete pvc"):
        commands = find(shell, cluster, "SharedZone")["commands"]
        assert verb in commands[0]
        for command in commands:
            shell.check(command)
    cluster.wait_members(3, 180)
    assert find(shell, cluster, "SharedZone") is None
    assert "value" in shell.check(f"kubectl exec {pods_by_node(cluster)['kt-2']} -- oarlock get key")


def test_drains_wait_and_repairs_proceed_after_a_lost_node(found, shell):
    cluster = found("short", pod=one_per_node("short"))
    kube, pods = cluster.kube, pods_by_node(cluster)
    kube.stop_node(2)
    kube.kubectl("delete", "node", "kt-2")

    def is_replacement_pending():
        return any(pod["status"]["phase"] == "Pending" for pod in cluster.pods())

    until("two voters", lambda: cluster.get()["status"]["replicas"] == 2 and is_replacement_pending(), 300)
    for node in ("kt-0", "kt-1"):
        with blocked_drain(shell, cluster, node) as finding:
            assert "2 of the 3 requested voters" in finding["why"]
            write(cluster, pods["kt-0"])
    break_and_correct(cluster)
    kube.start_node(2)
    cluster.wait_members(3, 330)
    wait_for_budget(cluster, 1)
