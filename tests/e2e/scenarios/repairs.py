"""The annotation alone restores three voters, and Helm works while a Node is off."""

import asyncio
import contextlib
import json
from pathlib import Path

import pytest
from tests.charts.rendering import CLUSTER, Helm
from tests.e2e.cluster import until
from tests.e2e.load_trial import trial
from tests.e2e.raftcluster import RaftCluster, is_ready
from tests.e2e.scenarios.impairments import hung_disk
from tests.e2e.scenarios.nodes import node_of
from tests.e2e.scenarios.sick_members import NODE, list_node_ids, node_without_operator
from tests.e2e.shell import Shell

from oarlock_operator import names

pytestmark = pytest.mark.timeout(900)


@contextlib.contextmanager
def slow_disk(cluster, pod, directory):
    """Limits the Pod's writes to its volume with cgroup v1's blkio controller. The limit ends with the Pod."""
    volume = cluster.kube.get("pv", cluster.claims()[f"data-{pod}"]["spec"]["volumeName"])
    device = Path("/sys/class/block", Path(volume["spec"]["local"]["path"]).name, "dev").read_text().strip()
    uid = cluster.kube.get("pod", pod)["metadata"]["uid"]
    limits = list(Path("/sys/fs/cgroup/blkio").glob(f"**/pod{uid}/*/blkio.throttle.write_iops_device"))
    assert limits, "the scenario needs cgroup v1's blkio controller"
    for limit in limits:
        limit.write_text(f"{device} 2")
    yield


@contextlib.contextmanager
def node_off(cluster, pod, directory):
    cluster.kube.stop_node(2)
    try:
        yield
    finally:
        cluster.kube.start_node(2)
        until("the Node is ready", lambda: is_ready(cluster.kube.get("node", NODE)), 120)


def find_advice(cluster, directory):
    """Returns the command with which `doctor` advises a replacement, or None."""
    findings = json.loads(Shell(cluster.kube, directory).run(f"kubectl raft doctor {cluster.name} -o json").stdout)
    commands = (command for finding in findings["findings"] for command in finding["commands"])
    return next((command for command in commands if names.REPLACE_ANNOTATION in command), None)


@pytest.mark.parametrize(
    ("fault", "causes"),
    [
        (slow_disk, ("slower disk", "hung disk")),
        (hung_disk, ("its process is blocked", "hung disk")),
        (node_off, (f"Node {NODE} is not ready",)),
    ],
    ids=["slow", "frozen", "off"],
)
async def test_annotation_alone_restores_three_voters(installed, found, logs, tmp_path, request, fault, causes):
    with node_without_operator(installed):
        pass
    cluster = found(request.node.callspec.id)
    (pod,) = (name for name in cluster.ready_pods() if node_of(cluster, name) == NODE)
    old_id, old_claim = cluster.member(pod)["nodeID"], cluster.claims()[f"data-{pod}"]["metadata"]["uid"]

    def request_replacement():
        until("the cause is named", lambda: any(cause in cluster.condition("Degraded")[1] for cause in causes), 120)
        print(cluster.condition("Degraded")[1])
        Shell(installed, tmp_path).check(until("doctor advises it", lambda: find_advice(cluster, tmp_path), 90))

    def await_replacement():
        until("the member is replaced", lambda: cluster.member(pod).get("nodeID") not in (None, old_id), 300)
        cluster.wait_members(3, 120)

    async with trial(cluster, logs, cluster.name) as tried:
        with contextlib.ExitStack() as faults:
            async with tried.disturbance(f"a replacement after {fault.__name__}", await_replacement):
                await asyncio.to_thread(faults.enter_context, fault(cluster, pod, tmp_path / "mounted"))
                await asyncio.to_thread(request_replacement)
            assert cluster.claims()[f"data-{pod}"]["metadata"]["uid"] != old_claim
            repaired = list_node_ids(cluster), cluster.get()["status"]["term"]
            async with tried.disturbance("the fault ends", lambda: cluster.wait_members(3, 60)):
                await asyncio.to_thread(faults.close)
                await asyncio.sleep(15)  # The old process can run again, if it still exists.
            assert (list_node_ids(cluster), cluster.get()["status"]["term"]) == repaired


def test_helm_changes_a_user_while_a_node_is_off_but_a_bad_image_fails(installed, tmp_path):
    helm, cluster = Helm(installed.kubeconfig), RaftCluster(installed, "db")

    def release(user, *flags):
        values = {"storage": {"size": "320Mi"}, "auth": {"enabled": True}, "users": {user: {"read": ["app/"]}}}
        (tmp_path / "values.yaml").write_text(json.dumps(values))
        arguments = "--install", "db", CLUSTER, "-f", tmp_path / "values.yaml", "--rollback-on-failure"
        return helm.run("upgrade", *arguments, "--timeout=3m", *flags)

    def list_users():
        return [user["metadata"]["name"] for user in installed.get("raftusers")["items"]]

    with node_without_operator(installed):
        pass
    try:
        assert (done := release("old")).returncode == 0, done.stderr
        with node_off(cluster, None, None):
            until("a Pod is unready", lambda: len(cluster.ready_pods()) == 2, 120)
            assert (done := release("new")).returncode == 0, done.stderr
            assert (list_users(), cluster.condition("Degraded")[0]) == (["db-user-new"], "True")
            done = release("new", "--set=image.tag=no-such-tag", "--timeout=40s")
            assert done.returncode != 0
            assert "has been rolled back" in done.stderr, "the rollback itself must succeed"
            assert len(cluster.ready_pods()) == 2
        cluster.wait_members(3, 180)
    finally:
        helm.run("uninstall", "db")
        cluster.remove()
