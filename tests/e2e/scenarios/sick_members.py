"""Updates, rotations and a TLS migration finish while one member is down, and that member rejoins afterward."""

import asyncio
import contextlib
import json
import time

import pytest
from tests.e2e import operators
from tests.e2e.cluster import until
from tests.e2e.load_trial import trial
from tests.e2e.raftcluster import NO_TLS, is_ready
from tests.e2e.scenarios.rolling_update import images, rolled
from tests.e2e.shell import Shell

from oarlock_operator import names
from oarlock_operator.planner.earlier_faults import ERROR_DEADLINE_SECONDS
from oarlock_operator.planner.rules.rolling_update import START_DEADLINE_SECONDS

pytestmark = pytest.mark.timeout(1800)

NODE = "kt-2"


@contextlib.contextmanager
def node_without_operator(installed):
    """Moves the operator off `NODE`, which is cordoned during the block."""
    installed.kubectl("cordon", NODE)
    try:
        installed.kubectl("delete", "pods", "-n", operators.NAMESPACE, f"--field-selector=spec.nodeName={NODE}")
        installed.kubectl("rollout", "status", "-n", operators.NAMESPACE, "deployment/oarlock-operator")
        yield
    finally:
        installed.kubectl("uncordon", NODE)


def found_five(installed, found, name, **spec):
    """Returns a cluster whose last member is the only one on `NODE`."""
    with node_without_operator(installed):
        cluster = found(name, replicas=4, **spec)
    installed.kubectl("cordon", "kt-0", "kt-1")
    try:
        cluster.scale(5)
        cluster.wait_members(5, 120)
    finally:
        installed.kubectl("uncordon", "kt-0", "kt-1")
    return cluster


def list_node_ids(cluster):
    return {member["nodeID"] for member in cluster.get()["status"]["members"]}


def is_idle(cluster):
    status = cluster.get()["status"]
    is_current = status["observedGeneration"] == cluster.get()["metadata"]["generation"]
    return is_current and not status.get("operation") and cluster.condition("Progressing")[1].startswith("Idle")


def count_ready(cluster, image):
    return sum(pod["spec"]["containers"][0]["image"] == image and is_ready(pod) for pod in cluster.pods())


def stop_node(installed):
    installed.stop_node(2)
    until("the Node is not ready", lambda: not is_ready(installed.get("node", NODE)), 90)


def wait_for_last_member(cluster, image):
    until("the last member is updated", lambda: count_ready(cluster, image) == 5, 300, 2)
    cluster.wait_members(5, 120)


async def test_update_and_token_rotation_finish_while_a_node_is_off(installed, found, logs, newer):
    cluster = found_five(installed, found, "five")
    before = list_node_ids(cluster)

    def finish():
        until("four members are updated", lambda: count_ready(cluster, newer["node"]) == 4, 420, 2)
        until("the token is rotated", lambda: cluster.get()["status"].get("rotateToken") == "1", 600, 2)
        until("the operator is idle", lambda: is_idle(cluster), 60)
        print(cluster.condition("Progressing")[1])
        assert "five-4" in cluster.condition("Progressing")[1]

    async with trial(cluster, logs, cluster.name) as tried:
        async with tried.disturbance("an update and a token rotation beside a Node that is off", finish):
            await asyncio.to_thread(stop_node, installed)
            await asyncio.to_thread(cluster.change, image=newer["node"])
            await asyncio.to_thread(installed.kubectl, "annotate", "raft/five", f"{names.ROTATE_ANNOTATION}=1")
        async with tried.disturbance("the Node returns", lambda: wait_for_last_member(cluster, newer["node"])):
            await asyncio.to_thread(installed.start_node, 2)
    assert list_node_ids(cluster) == before


def test_only_a_bad_update_is_rolled_back_beside_a_drained_node(installed, found, newer, tmp_path):
    """The TLS migration uses the time in which a rollback of the good update would become due."""
    shell, five = Shell(installed, tmp_path), found_five(installed, found, "plain", tls=NO_TLS)
    good, bad = found("good"), found("bad")
    old_images, before = images(bad), list_node_ids(five)
    try:
        shell.check(f"kubectl drain {NODE} --ignore-daemonsets --delete-emptydir-data --force --timeout=120s")
        for cluster in (good, bad):
            until("a Pod is Pending", lambda c=cluster: "not scheduled" in c.condition("Degraded")[1], 90)
        five.change(tls={"mode": "Required"})
        until("the TLS migration has begun", lambda: five.get()["status"].get("operation"), 60)
        good.change(image=newer["node"])
        bad.change(image="localhost/oarlock/node:no-such-tag")
        deadline = time.monotonic() + START_DEADLINE_SECONDS + 30
        until("TLS is required", lambda: five.get()["status"].get("tls", {}).get("mode") == "Required", 900, 2)
        until("the TLS migration has finished", lambda: is_idle(five), 120, 2)
        time.sleep(max(0.0, deadline - time.monotonic()))
        for cluster in (good, bad):
            assert not cluster.get()["status"]["rollout"].get("failedHash")
            findings = json.loads(shell.run(f"kubectl raft doctor {cluster.name} -o json").stdout)["findings"]
            (wait,) = (finding["why"] for finding in findings if finding["what"].startswith("Progressing"))
            print(wait)
            assert all(text in wait for text in ("rolling update", "a quorum needs 2", "kubectl uncordon"))
    finally:
        shell.check(f"kubectl uncordon {NODE}")
    rolled(good, newer["node"])
    until("the rollback", lambda: "RolledBack" in bad.condition("Progressing")[1], ERROR_DEADLINE_SECONDS + 120)
    bad.wait_members(3, 120)
    assert images(bad) == old_images
    five.wait_members(5, 120)
    assert {member["state"] for member in five.get()["status"]["members"]} == {"Participating"}
    assert list_node_ids(five) == before
