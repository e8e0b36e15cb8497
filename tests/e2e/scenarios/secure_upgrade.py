"""An open and a secure cluster of release 0.7.0 are upgraded and rolled back, as docs/run/upgrade.md describes."""

import asyncio
import re
from pathlib import Path

import pytest
from tests.e2e import operators
from tests.e2e.anonymous_client import check_closed, never_served
from tests.e2e.cluster import IMAGES, ROOT, Kubernetes, until
from tests.e2e.raftcluster import RaftCluster, manifest
from tests.e2e.scenarios.downgrades import load
from tests.e2e.scenarios.rolling_update import rolled
from tests.e2e.scenarios.sick_members import is_idle
from tests.e2e.scenarios.storage import containers
from tests.e2e.scenarios.upgrades import NOW, apply
from tests.e2e.service_clients import undisturbed_clients
from tests.e2e.shell import Shell
from tests.etcd.restarts.workloads import GO, PYTHON
from tests.support import manual
from tests.support.releases import V0_7_0

pytestmark = pytest.mark.timeout(900)

OLD_IMAGE = f"localhost/oarlock/node:{V0_7_0}"
EXTRA_STARTUP_SECONDS = 5


@pytest.fixture(scope="module")
def former(installed: Kubernetes, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns the sources of the release, whose images are on every Node."""
    directory = tmp_path_factory.mktemp("former")
    load(installed, V0_7_0, directory, *IMAGES)
    return directory


def replace_operator(kube: Kubernetes, sources: Path, tag: str, *clusters: RaftCluster) -> None:
    """Returns when the new operator manages the clusters."""
    apply(kube, sources, tag=tag)

    def is_alone() -> bool:
        pods = kube.get("pods", "-n", operators.NAMESPACE, "-l", operators.LABEL)["items"]
        holders = {operators.holder(kube, cluster.name, cluster.namespace) for cluster in clusters}
        return len(pods) == 1 and holders <= {pods[0]["metadata"]["name"]}

    until("only the new operator runs, and it holds the Leases", is_alone, 120)


def record_security(shell: Shell, cluster: RaftCluster) -> None:
    """Runs the manual's command that must precede a rollback of the operator."""
    (command,) = re.findall(r"kubectl patch .*\.status\.security.*", manual.page("run/upgrade.md").replace("\\\n", ""))
    shell.check(command.replace("three", cluster.name))


def measure_startup(kube: Kubernetes, name: str) -> float:
    """Returns the seconds until a bare cluster of three is Available, and all its Pods are Ready."""
    cluster = RaftCluster(kube, name)
    kube.apply(manifest(name, minReadySeconds=None, dnsCacheSeconds=None))
    # This command does not poll, which would take processor time from the members.
    kube.kubectl("wait", f"raft/{name}", "--for=jsonpath={.status.readyReplicas}=3", "--timeout=120s")
    cluster.wait_available(60)
    cluster.wait_members(3, 60)
    ready, available = cluster.measure_startup()
    print(f"{name}: all Pods were Ready after {ready:.0f} s, and Available took {available:.0f} s.", flush=True)
    cluster.remove()
    return max(ready, available)


def test_a_new_cluster_is_ready_almost_as_soon_as_with_the_release(installed: Kubernetes, former: Path) -> None:
    """The faster of two starts counts, because the first start also includes the operator's own start."""
    seconds = {}
    for name, sources, tag in (("current", ROOT, NOW), ("released", former, V0_7_0)):
        replace_operator(installed, sources, tag)
        seconds[name] = min(measure_startup(installed, f"{name}-{number}") for number in range(2))
    assert seconds["current"] <= seconds["released"] + EXTRA_STARTUP_SECONDS, seconds


async def test_upgrade_and_rollback_fail_no_call_and_weaken_nothing(
    installed: Kubernetes, former: Path, tmp_path: Path
) -> None:
    kube, shell = installed, Shell(installed, tmp_path)
    clusters = opened, secure = RaftCluster(kube, "open"), RaftCluster(kube, "secure")
    replace_operator(kube, former, V0_7_0)
    kube.apply(manifest("open", image=OLD_IMAGE), manifest("secure", image=OLD_IMAGE, tls={}, auth={}))
    for cluster in clusters:
        cluster.wait_available(120)
        cluster.wait_members(3, 120)
        until("cluster version 5", lambda cluster=cluster: cluster.get()["status"].get("clusterVersion") == 5, 60)
        cluster.request("GET", "/v1/status")  # This waits until the Service routes requests.
    # The release enables authentication only after the cluster has become available.
    until(
        "a token is required", lambda: secure.access().with_token("").request("GET", "/v1/kv/a").status_code == 401, 60
    )
    for cluster in clusters:
        cluster.request("PUT", "/v1/kv/kept", content="value").raise_for_status()
    open_spec, credentials = opened.get()["spec"], secure.access()

    def roll(image: str) -> None:
        for cluster in clusters:
            cluster.change(image=image, holdClusterVersion=True)
        for cluster in clusters:
            rolled(cluster, image)

    def upgrade_operator() -> None:
        processes = [containers(cluster) for cluster in clusters]
        replace_operator(kube, ROOT, NOW, *clusters)
        opened.wait_for_reason("Secure", "Open", 60)
        secure.wait_for_reason("Secure", "Secured", 60)
        assert all(map(is_idle, clusters))
        assert [containers(cluster) for cluster in clusters] == processes
        assert opened.get()["spec"] == open_spec

    def upgrade_members() -> None:
        secure.change(tls=None, auth=None)  # An older manifest omits both, which the old operator would obey.
        roll(IMAGES["node"])
        opened.wait_for_reason("Secure", "Open", 60)
        assert "value" in shell.check("kubectl exec open-0 -- oarlock get kept")
        assert "value" in shell.check("kubectl exec secure-0 -- oarlock get kept")

    def roll_operator_back() -> None:
        for cluster in clusters:
            record_security(shell, cluster)
        replace_operator(kube, former, V0_7_0, *clusters)
        for cluster in clusters:
            cluster.change(minReadySeconds=1)  # The status then shows that the old operator has seen the spec.
        for cluster in clusters:
            until("the old operator is idle", lambda cluster=cluster: is_idle(cluster), 180)
            rolled(cluster, OLD_IMAGE)

    with never_served(secure, pause_seconds=0.5):
        async with (
            undisturbed_clients(opened, "open/", clients=(GO, PYTHON)) as of_open,
            undisturbed_clients(secure, "secure/", clients=(GO, PYTHON)) as of_secure,
        ):
            for name, step in (
                ("upgrade of the operator", upgrade_operator),
                ("upgrade of the members", upgrade_members),
                ("rollback of the members", lambda: roll(OLD_IMAGE)),
                ("rollback of the operator", roll_operator_back),
            ):
                of_open.note(name)
                of_secure.note(name)
                await asyncio.to_thread(step)
                assert [cluster.get()["status"]["clusterVersion"] for cluster in clusters] == [5, 5], name

    check_closed(secure)
    assert secure.access() == credentials
    spec = secure.get()["spec"]
    assert (spec["tls"]["mode"], spec["auth"]["enabled"]) == ("Required", True)
    assert not {"tls", "auth"} & opened.get()["spec"].keys()
    assert [cluster.request("GET", "/v1/kv/kept").text for cluster in clusters] == ["value", "value"]
