"""Restores a cluster from a backup and from an archive in Azurite, which listens on the bridge of the Kubernetes."""

import json
from pathlib import Path

import pytest
from tests.azurite import server
from tests.e2e.cluster import Kubernetes
from tests.e2e.raftcluster import RaftCluster
from tests.e2e.scenarios.archive import get, put, wait_until_archived
from tests.e2e.scenarios.restore_from_store import BRIDGE, back_up, create_namespace, start
from tests.e2e.shell import Shell
from tests.support.client_certificates import new_ca
from tests.support.process_cluster import free_ports

LOST, NEW = "azure-lost", "azure-new"


@pytest.mark.timeout(900, func_only=True)
def test_cluster_is_restored_from_the_container_alone(installed: Kubernetes, tmp_path: Path) -> None:
    """The cluster writes with the account key. The restore has only a SAS token that cannot write."""
    kube, shell, tls = installed, Shell(installed, tmp_path), new_ca(tmp_path / "ca").issue("azurite", [BRIDGE])
    ca = {"ca.crt": tls.authority.read_text()}
    with server.serving(tmp_path / "azurite", free_ports(1)[0], "backups", host=BRIDGE, tls=tls) as azurite:
        backups, archive = (
            azurite.destination("backups", prefix=prefix, credentialsSecretName="azure") for prefix in ("raft", "log")
        )
        create_namespace(kube, LOST, azurite.environment | ca, "azure")
        cluster = start(kube, LOST, archive={"destination": archive})
        put(cluster, "in the backup")
        back_up(cluster, "one", backups)
        put(cluster, "only in the archive")
        wait_until_archived(cluster)
        kube.kubectl("delete", "namespace", LOST, "--timeout=240s")

        create_namespace(kube, NEW, {"AZURE_STORAGE_SAS_TOKEN": server.sas_token("rl", "backups")} | ca, "azure")
        container, access = f"azure://{server.ACCOUNT}/backups", f"--endpoint {azurite.url} -n {NEW} --credentials"
        assert "existing Secret" in shell.run(f"kubectl raft backups --from {container} {access} typo").stderr
        listed = json.loads(shell.check(f"kubectl raft backups --from {container}/raft {access} azure -o json"))
        assert [one["owner"]["backup"] for one in listed] == ["one"]
        shell.check(f"kubectl raft restore first --from {container}/raft --latest --of {LOST}/db {access} azure")
        assert get(RaftCluster(kube, "first", NEW)) == "in the backup"
        shell.check(f"kubectl raft restore second --archive {container}/log --latest {access} azure")
        assert get(RaftCluster(kube, "second", NEW)) == "only in the archive"
        kube.kubectl("delete", "namespace", NEW, "--timeout=240s")
