"""Installs, upgrades and removes the cluster chart with real Helm and a real API server. No operator runs."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.charts.rendering import CLUSTER, PRODUCTION, Helm
from tests.support.releases import V0_3_0, extract, since
from tests.support.waiting import wait_until

from oarlock_operator import names

pytestmark = pytest.mark.long


MERGE = {"content-type": "application/merge-patch+json"}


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
