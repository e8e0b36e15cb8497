"""Installs, upgrades and removes the cluster chart with real Helm and a real API server. No operator runs."""

from pathlib import Path

import pytest
import yaml
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.charts.rendering import CLUSTER, PRODUCTION, Helm
from tests.support.releases import V0_3_0, extract, since
from tests.support.waiting import wait_until

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller import act, observe
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.secure_defaults import plan_defaults
from oarlock_operator.state.observed import ObservedState

pytestmark = pytest.mark.long


MERGE = {"content-type": "application/merge-patch+json"}
BOOTSTRAPPED = {"seed": "db-0", "nodeID": "a", "clusterID": "a"}


@pytest.fixture
def helm(server: ApiServer, real: Port) -> Helm:
    return Helm(server.kubeconfig, real.namespace)


def test_backup_volume_survives_rollback_and_uninstall(server: ApiServer, helm: Helm) -> None:
    name = "a" * 40
    example = (name, CLUSTER, "-f", PRODUCTION, "--set=users.reports.name=reports")
    path = f"/api/v1/namespaces/{helm.namespace}/persistentvolumeclaims/{name}-backups"
    helm("install", name, CLUSTER)
    helm("upgrade", *example)
    assert "kind: Job" in helm("get", "manifest", name)
    uid = server.http.patch(path, json={"spec": {"volumeName": "disk"}}, headers=MERGE).json()["metadata"]["uid"]
    for command in (("rollback", name, 1), ("rollback", name, 2), ("uninstall", name), ("install", *example)):
        helm(*command)
        metadata = server.http.get(path).json()["metadata"]
        assert (metadata["uid"], metadata.get("deletionTimestamp")) == (uid, None), command
    assert "kind: Job" not in helm("get", "manifest", name)
    helm("uninstall", name)


@pytest.mark.parametrize("release", since(V0_3_0))
def test_reused_values_of_a_release_keep_the_spec_and_accept_new_values(
    server: ApiServer, helm: Helm, tmp_path: Path, release: str
) -> None:
    extract(release, tmp_path, "charts")
    path = f"/apis/{names.API_VERSION}/namespaces/{helm.namespace}"
    upgrade = ("upgrade", "db", CLUSTER, "--reuse-values")
    helm("install", "db", tmp_path / "charts/oarlock-cluster", "--set=tls.mode=Required,auth.enabled=true")
    helm(*upgrade)
    assert server.http.get(f"{path}/raftclusters/db").json()["metadata"]["generation"] == 1
    helm(*upgrade, "-f", PRODUCTION)
    helm("upgrade", "db", CLUSTER, "--reset-then-reuse-values", "--set=users.app=null")
    users = server.http.get(f"{path}/raftusers").json()["items"]
    assert [user["metadata"]["name"] for user in users] == ["db-user-reports"]
    helm("uninstall", "db")


@pytest.mark.parametrize("server_side", ["true", "false"])  # Helm 3 applies on the client side.
async def test_upgrades_neither_undo_nor_conflict_with_the_secure_defaults(
    server: ApiServer, real: Port, helm: Helm, server_side: str
) -> None:
    def read() -> Manifest:
        cluster: Manifest = server.http.get(
            f"/apis/{names.API_VERSION}/namespaces/{helm.namespace}/raftclusters/db"
        ).json()
        return cluster

    def upgrade(*values: str) -> Manifest:
        helm("upgrade", "--install", "db", CLUSTER, f"--server-side={server_side}", "-f", PRODUCTION, *values)
        return read()

    world = ObservedState(observe.parse_cluster(upgrade()), default_image="a:1")
    await act.perform_child_step(plan_defaults(world, diagnose(world)), world, real.kube)
    secured = read()
    assert (secured["spec"]["tls"]["mode"], secured["spec"]["auth"]["enabled"]) == ("Required", True)
    repeated = upgrade()
    assert (repeated["spec"], repeated["metadata"]["generation"]) == (
        secured["spec"],
        secured["metadata"]["generation"],
    )

    spec = upgrade("--set=tls.mode=Permissive,auth.enabled=false")["spec"]
    assert (spec["tls"]["mode"], spec["auth"]["enabled"]) == ("Permissive", False)
    assert upgrade("--set=tls.mode=Required,tls.clientCA.secretName=clients,auth.enabled=true")["spec"]["tls"][
        "clientCA"
    ]
    everyone = '--set-json=networkPolicy.clientsFrom=[{"everyone": true}]'
    spec = upgrade("--set=tls.mode=Off,tls.clientCA.enabled=false,tls.opsPort=false,auth.enabled=true", everyone)[
        "spec"
    ]
    assert (spec["tls"]["clientCA"]["enabled"], spec["tls"]["opsPort"]) == (False, False)
    assert spec["networkPolicy"]["clientsFrom"] == [{"everyone": True}]


def test_values_that_an_existing_cluster_would_ignore_are_rejected(server: ApiServer, helm: Helm) -> None:
    def report(security: Manifest) -> None:
        path = f"/apis/{names.API_VERSION}/namespaces/{helm.namespace}/raftclusters/db/status"
        status = {"bootstrap": BOOTSTRAPPED, "security": security}
        server.http.patch(path, json={"status": status}, headers=MERGE).raise_for_status()

    upgrade = ("upgrade", "db", CLUSTER)
    helm("install", "db", CLUSTER)
    report({})
    helm(*upgrade, "--set=tls.opsPort=false")
    assert "users requires auth.enabled" in helm.run(*upgrade, "--set=users.web.read={a}").stderr
    report({"tls": {"mode": "Required", "opsPort": True}, "auth": {"enabled": True}})
    helm(*upgrade, "--set=users.web.read={a}")
    assert "tls.opsPort requires tls.mode" in helm.run(*upgrade, "--set=tls.opsPort=false").stderr


def test_older_definitions_reject_new_fields_instead_of_dropping_them(own: ApiServer, tmp_path: Path) -> None:
    extract(V0_3_0, tmp_path, "charts")
    definition = yaml.safe_load((tmp_path / "charts/oarlock-operator/files/raftclusters.yaml").read_text())
    own.make("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    helm = Helm(own.kubeconfig, "default")
    wait_until(lambda: not helm.run("install", "db", CLUSTER, "--dry-run=server").returncode, "the CRD", seconds=60)
    helm("install", "db", CLUSTER)
    done = helm.run("upgrade", "db", CLUSTER, "--set=networkPolicy.enabled=false")
    assert done.returncode != 0
    assert "networkPolicy: field not declared in schema" in done.stderr
