"""A bad image waits beside a Node that is off, and the two remaining members then lose contact for a short time."""

import subprocess
import time

import pytest
from tests.e2e import operators
from tests.e2e.anonymous_client import check_closed
from tests.e2e.cluster import NEXT, until
from tests.e2e.partitions import cut_off
from tests.e2e.raftcluster import is_ready
from tests.e2e.scenarios.evictions import one_per_node, pods_by_node
from tests.e2e.scenarios.rolling_update import ROLL_SECONDS, images, rolled
from tests.e2e.scenarios.sick_members import NODE, node_without_operator, stop_node
from tests.e2e.scenarios.tls import speaks, tls

from oarlock_operator.planner.earlier_faults import ERROR_DEADLINE_SECONDS

pytestmark = pytest.mark.timeout(1500)

BAD_IMAGE = "localhost/oarlock/node:no-such-tag"
PARTITION_SECONDS = 25
QUORUM_SECONDS = 15


def found_on_three_nodes(installed, found, name, **spec):
    """Moves the operator off the Node that the test stops, and then creates a cluster with a member on each Node."""
    with node_without_operator(installed):
        pass
    return found(name, pod=one_per_node(name), **spec)


def can_write(cluster, pod):
    """The command in the Pod works with and without TLS."""
    command = cluster.kube.command("exec", pod, "--", "oarlock", "put", "key", "value")
    try:
        return subprocess.run(command, capture_output=True, timeout=3, check=False).returncode == 0
    except subprocess.TimeoutExpired:
        return False


def partition_beside_waiting_update(installed, cluster):
    """Checks that no member gets the bad image during the partition, and that the quorum returns without a user."""
    pods, before = pods_by_node(cluster), images(cluster)
    survivors = {pods["kt-0"], pods["kt-1"]}

    def list_uids():
        return {pod["metadata"]["uid"] for pod in cluster.pods() if pod["metadata"]["name"] in survivors}

    uids = list_uids()
    stop_node(installed)
    try:
        cluster.wait_available(60)
        cluster.change(image=BAD_IMAGE)
        until("the update waits", lambda: "a quorum needs 2" in cluster.condition("Progressing")[1], 60)
        with cut_off(installed, pods["kt-1"], spared_namespace=operators.NAMESPACE):
            started = time.monotonic()
            until("the update is held", lambda: "older than this outage" in cluster.condition("Progressing")[1], 60)
            time.sleep(max(0.0, started + PARTITION_SECONDS - time.monotonic()))
        healed = time.monotonic()
        until("a write succeeds", lambda: can_write(cluster, pods["kt-0"]), 60, 0.25)
        seconds = time.monotonic() - healed
        print(f"The quorum returned {seconds:.1f} s after the partition had ended.")
        assert seconds <= QUORUM_SECONDS
        assert (list_uids(), images(cluster)) == (uids, before)
    finally:
        installed.start_node(2)
    until("the Node is ready", lambda: is_ready(installed.get("node", NODE)), 120)


def wait_for_rollback(cluster):
    seconds = ERROR_DEADLINE_SECONDS + 2 * ROLL_SECONDS
    until("the rollback", lambda: cluster.condition("Progressing")[1].startswith("RolledBack"), seconds)
    cluster.wait_members(3, 120)


def test_quorum_returns_after_a_partition_beside_a_waiting_update(installed, found):
    cluster = found_on_three_nodes(installed, found, "waiting")
    before = images(cluster)
    partition_beside_waiting_update(installed, cluster)
    wait_for_rollback(cluster)
    assert images(cluster) == before


def test_rollback_keeps_the_release_and_the_required_tls_of_the_previous_update(installed, found, newer):
    cluster = found_on_three_nodes(installed, found, "strict", tls={"mode": "Permissive"})
    cluster.change(image=newer["node"], tls={"mode": "Required"})
    speaks(cluster, "Required")
    rolled(cluster, newer["node"])
    partition_beside_waiting_update(installed, cluster)
    wait_for_rollback(cluster)
    assert (images(cluster), cluster.get()["status"]["version"], tls(cluster)) == ({newer["node"]}, NEXT, "Required")
    check_closed(cluster)
