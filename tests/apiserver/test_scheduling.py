"""The real kube-scheduler places the Pods of new clusters on Node objects that are 30% to 60% full."""

import random
from collections import Counter
from dataclasses import replace

import pytest
from tests.apiserver.support import MERGE
from tests.e2e.cluster import until
from tests.operator.builders import world

from oarlock_operator.api.pod import PodSettings
from oarlock_operator.resources.placement import HOSTNAME, ZONE
from oarlock_operator.resources.recorded_defaults import REQUESTS, Defaults
from oarlock_operator.resources.statefulset import build_template

pytestmark = pytest.mark.long

PODS, PLACEMENTS = "/api/v1/namespaces/default/pods", 20


@pytest.fixture(scope="module")
def scheduled(own):
    options = ("--leader-elect=false", "--secure-port=0", "--kube-api-qps=1000")
    own.run("kube-scheduler", f"--kubeconfig={own.kubeconfig}", *options)
    return own


def add_nodes(server, pool, zones, rng):
    capacity = {"cpu": "100", "memory": "100Gi", "pods": "110"}
    for number, zone in enumerate(zones):
        name, used = f"{pool}-{number}", rng.randint(30, 60)
        labels = {HOSTNAME: name, "pool": pool} | ({} if zone == "-" else {ZONE: zone})
        server.make("/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": {"capacity": capacity}})
        server.http.patch(f"/api/v1/nodes/{name}", json={"spec": {"taints": None}}, headers=MERGE).raise_for_status()
        load = {"name": "load", "image": "a", "resources": {"requests": {"cpu": str(used), "memory": f"{used}Gi"}}}
        server.make(PODS, {"metadata": {"name": name}, "spec": {"nodeName": name, "containers": [load]}})
    # The scheduler knows all Nodes once it has placed a Pod on the last one.
    probe = {"nodeSelector": {HOSTNAME: name}, "containers": [{"name": "probe", "image": "a"}]}
    schedule(server, {"metadata": {}, "spec": probe}, 1)


def schedule(server, template, count):
    """Creates the Pods together, as the StatefulSet does, and returns the numbers of their Nodes."""
    pod = {"metadata": {**template["metadata"], "generateName": "pod-"}, "spec": template["spec"]}
    names = [server.http.post(PODS, json=pod).raise_for_status().json()["metadata"]["name"] for _ in range(count)]

    def wait(name):
        return until("a Node", lambda: server.http.get(f"{PODS}/{name}").json()["spec"].get("nodeName"), 60, 0.02)

    return [int(wait(name).rpartition("-")[2]) for name in names]


def place(server, zones, size, *, spread=True):
    """Yields the Nodes of one new cluster after another. Each cluster gets its own Nodes, with new loads."""
    rng = random.Random(f"{zones} {size} {spread}")
    for _ in range(PLACEMENTS):
        pool = f"pool{rng.getrandbits(32)}"
        add_nodes(server, pool, zones, rng)
        cluster = replace(world().cluster, name=pool).with_spec(pod=PodSettings(node_selector={"pool": pool}))
        template = build_template(cluster, "a", defaults=Defaults(requests=REQUESTS, spread_over_zones=spread)).body
        volumes = [*template["spec"]["volumes"], {"name": "data", "emptyDir": {}}]
        yield schedule(server, {**template, "spec": {**template["spec"], "volumes": volumes}}, size)


def count_majorities(placements, domains):
    return sum(2 * max(Counter(domains[node] for node in nodes).values()) > len(nodes) for nodes in placements)


@pytest.mark.parametrize(
    ("zones", "size"), [("aaaabbbbcccc", 3), ("aaaabbbbcccc", 5), ("aaaaaabc", 3), ("aaaaaabbcc", 5)]
)
def test_no_zone_holds_a_majority(scheduled, zones, size):
    assert count_majorities(place(scheduled, zones, size), zones) == 0


def test_members_share_a_zone_rather_than_a_node(scheduled):
    assert all(len(set(nodes)) == 5 for nodes in place(scheduled, "aaaaaabc", 5))


def test_zones_hold_majorities_without_the_preference(scheduled):
    majorities = count_majorities(place(scheduled, "aaaabbbbcccc", 3, spread=False), "aaaabbbbcccc")
    print(f"Without the preference, a zone holds a majority in {majorities} of {PLACEMENTS} placements.")
    assert majorities >= 5


@pytest.mark.parametrize(("zones", "size"), [("---", 3), ("---", 5), ("aaa", 3), ("aaa-", 3), ("aab", 3)])
def test_members_still_spread_over_nodes_without_three_zones(scheduled, zones, size):
    assert count_majorities(place(scheduled, zones, size), range(len(zones))) == 0
