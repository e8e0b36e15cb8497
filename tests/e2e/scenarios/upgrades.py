"""Upgrades the CRDs, the operator and the members of the previous release under load, with kubectl and with Helm."""

import asyncio
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
from tests.charts.rendering import OPERATOR
from tests.e2e import operators
from tests.e2e.cluster import IMAGES, ROOT, Kubernetes, until
from tests.e2e.load_trial import ELECTION_TIMEOUT_SECONDS, trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found
from tests.e2e.scenarios import sick_members
from tests.e2e.scenarios.downgrades import load
from tests.e2e.scenarios.helm import Helm
from tests.e2e.scenarios.rolling_update import images, rolled
from tests.support.releases import V0_7_0

from oarlock.kv.machine import KvMachine
from oarlock_operator import names

NOW = IMAGES["node"].rpartition(":")[2]
RELEASE = "oarlock-operator"  # Helm's, and the Deployment's name either way


@pytest.fixture(scope="module")
def release() -> str:
    return V0_7_0


@pytest.fixture(scope="module")
def former(installed: Kubernetes, release: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Sources of the release, whose images are on every node, with its commit as their tag."""
    directory = tmp_path_factory.mktemp("former")
    load(installed, release, directory, *IMAGES)
    return directory


@dataclass(frozen=True)
class Way:
    """How people install the release, and upgrade it to these sources."""

    install: Callable[[], object]
    upgrade: Callable[[], object]


@pytest.fixture
def way(request: pytest.FixtureRequest, installed: Kubernetes, former: Path, release: str) -> Iterator[Way]:
    if request.param == "kubectl":
        yield Way(lambda: apply(installed, former, tag=release), lambda: apply(installed, ROOT, tag=NOW))
        return
    helm, where = Helm(installed), ("-n", operators.NAMESPACE, "--wait", "--timeout=90s")
    # As people have it who never used kubectl for this: else it would own the fields that an upgrade changes.
    installed.kubectl("delete", "-f", ROOT / "manifests/install.yaml", "--timeout=90s")
    chart = former / "charts/oarlock-operator"
    yield Way(
        lambda: helm("install", RELEASE, chart, *where, "--create-namespace", tags(release)),
        lambda: helm("upgrade", RELEASE, OPERATOR, *where, "--reset-then-reuse-values", tags(NOW)),
    )
    helm("uninstall", RELEASE, *where)
    operators.install(installed)


def apply(kube: Kubernetes, sources: Path, *, tag: str) -> None:
    """Applies the manifest of these sources, with this tag for both images."""
    text = (sources / "manifests/install.yaml").read_text()
    kube.kubectl("apply", "-f", "-", stdin=re.sub(r"(oarlock/(?:node|operator)):[\w.]+", rf"\1:{tag}", text))
    kube.kubectl("rollout", "status", f"deployment/{RELEASE}", "-n", operators.NAMESPACE, "--timeout=60s")


def tags(tag: str) -> str:
    return f"--set-string=image.tag={tag},nodeImage.tag={tag}"


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("way", "name", "kill"),
    [("kubectl", "by-kubectl", None), ("kubectl", "killed", "RollingUpdate"), ("helm", "by-helm", None)],
    indirect=["way"],
    ids=["kubectl", "operator-killed", "helm"],
)
async def test_a_release_is_upgraded(
    way: Way, release: str, found: Found, logs: LogKeeper, name: str, kill: str | None
) -> None:
    """A cluster that names no image gets the new operator's. Members of both versions serve beside each other."""
    way.install()
    cluster = found(name, minReadySeconds=15, dnsCacheSeconds=None)
    assert images(cluster) == {f"localhost/oarlock/node:{release}"}
    before = {member["nodeID"] for member in cluster.get()["status"]["members"]}

    def versions() -> tuple[str | None, int | None]:
        status = cluster.get()["status"]
        return status.get("version"), status.get("clusterVersion")

    def goal() -> None:
        """Keeps the load running until the new formats are active, so that the check for lost writes covers them."""
        rolled(cluster, f"localhost/oarlock/node:{NOW}")
        until("the new cluster version is active", lambda: versions() == (NOW, KvMachine.version), 90)

    async with trial(cluster, logs, cluster.name) as tried:
        async with tried.disturbance(f"upgrade from {release}", goal, kill=kill) as upgrade:
            await asyncio.to_thread(way.upgrade)
            await asyncio.to_thread(until, "both versions run", lambda: len(images(cluster)) == 2, 150)
        if kill is None:
            # All clients, not the slowest: the API server takes up the definitions on the members' cores, meanwhile.
            assert upgrade.longest_gap < ELECTION_TIMEOUT_SECONDS, "the clients waited for an election"
    assert {member["nodeID"] for member in cluster.get()["status"]["members"]} == before, "an upgrade replaces nobody"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("way", ["kubectl"], indirect=True)
def test_a_new_operator_restarts_no_member_with_a_fixed_image(way: Way, release: str, found: Found) -> None:
    def processes() -> list[tuple[str, int]]:
        return [
            (pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for pod in cluster.pods()
        ]

    def holder() -> str:
        return cluster.kube.get("lease", names.lease(cluster.name))["spec"].get("holderIdentity", "")

    way.install()
    cluster = found("fixed", image=f"localhost/oarlock/node:{release}", dnsCacheSeconds=None)
    before, template, old_holder = processes(), cluster.kube.get("sts", "fixed")["spec"]["template"], holder()
    way.upgrade()
    until("the new operator manages the cluster", lambda: holder() not in ("", old_holder), 120)
    time.sleep(30)
    assert cluster.condition("Progressing")[1].startswith("Idle")
    assert (processes(), cluster.kube.get("sts", "fixed")["spec"]["template"]) == (before, template)


@pytest.mark.timeout(1500)
@pytest.mark.parametrize("way", ["kubectl"], indirect=True)
async def test_documented_upgrade_and_rollback_fail_no_call(
    way: Way, release: str, found: Found, logs: LogKeeper
) -> None:
    """Follows docs/run/upgrade.md with the hold, without which the release could not read the data again."""
    way.install()
    old, new = (f"localhost/oarlock/node:{tag}" for tag in (release, NOW))
    cluster = found("reverted", image=old, minReadySeconds=15, dnsCacheSeconds=None)
    unheld = {pod["metadata"]["uid"] for pod in cluster.pods()}
    cluster.change(holdClusterVersion=True)
    until("every member has restarted", lambda: unheld.isdisjoint(p["metadata"]["uid"] for p in cluster.pods()), 300)
    rolled(cluster, old)
    before = {member["nodeID"] for member in cluster.get()["status"]["members"]}

    def holder() -> str:
        return cluster.kube.get("lease", names.lease(cluster.name))["spec"].get("holderIdentity", "")

    def replace_operator(install: Callable[[], object]) -> None:
        old_holder, pods = holder(), {pod["metadata"]["uid"] for pod in cluster.pods()}
        install()
        until("the other operator manages the cluster", lambda: holder() not in ("", old_holder), 120)
        time.sleep(30)
        assert cluster.condition("Progressing")[1].startswith("Idle")
        assert {pod["metadata"]["uid"] for pod in cluster.pods()} == pods

    async with trial(cluster, logs, cluster.name) as tried:
        for name, step, image in (
            (f"upgrade of the operator from {release}", partial(replace_operator, way.upgrade), old),
            (f"upgrade of the members from {release}", partial(cluster.change, image=new), new),
            (f"rollback of the members to {release}", partial(cluster.change, image=old), old),
            (f"rollback of the operator to {release}", partial(replace_operator, way.install), old),
        ):
            async with tried.planned(name, partial(rolled, cluster, image)):
                await asyncio.to_thread(step)
            assert cluster.get()["status"]["clusterVersion"] == 5
    assert {member["nodeID"] for member in cluster.get()["status"]["members"]} == before


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("way", ["kubectl"], indirect=True)
async def test_upgrade_of_five_members_finishes_while_a_node_is_off(
    way: Way, release: str, installed: Kubernetes, found: Found, logs: LogKeeper
) -> None:
    """The Node fails under the old operator, so the new operator has no record of that fault."""
    way.install()
    old, new = (f"localhost/oarlock/node:{tag}" for tag in (release, NOW))
    cluster = sick_members.found_five(installed, found, "five", image=old, dnsCacheSeconds=None)
    before = sick_members.list_node_ids(cluster)

    def finish() -> None:
        until("four members are upgraded", lambda: sick_members.count_ready(cluster, new) == 4, 600, 2)
        until("the operator is idle", lambda: sick_members.is_idle(cluster), 60)
        assert "five-4" in cluster.condition("Progressing")[1]

    async with trial(cluster, logs, cluster.name) as tried:
        async with tried.disturbance(f"upgrade from {release} beside a Node that is off", finish):
            await asyncio.to_thread(sick_members.stop_node, installed)
            await asyncio.to_thread(way.upgrade)
            await asyncio.to_thread(cluster.change, image=new)
        async with tried.disturbance("the Node returns", partial(sick_members.wait_for_last_member, cluster, new)):
            await asyncio.to_thread(installed.start_node, 2)
    assert sick_members.list_node_ids(cluster) == before
