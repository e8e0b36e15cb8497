"""The store is enough: after every Oarlock object is lost, `kubectl raft` lists the backups and restores the latest.

The S3 server listens on the bridge of the tests' Kubernetes. Its credentials may not delete.
"""

import json
import pathlib
from collections.abc import Iterator

import pytest
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.raftcluster import RaftCluster, manifest
from tests.e2e.scenarios.backups import succeeded
from tests.e2e.shell import Shell
from tests.s3 import server
from tests.support.process_cluster import free_ports

BRIDGE = "10.213.0.1"
NAMESPACES = ("bucket-prod", "bucket-staging", "bucket-claim")


@pytest.fixture(scope="module")
def kube_with_namespaces(installed: Kubernetes) -> Iterator[Kubernetes]:
    yield installed
    installed.kubectl("delete", "namespace", *NAMESPACES, "--ignore-not-found", "--timeout=240s")


def create_namespace(kube: Kubernetes, name: str, credentials: dict[str, str], secret: str = "s3") -> None:
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    kube.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
    meta = {"name": secret, "namespace": name}
    kube.apply({"apiVersion": "v1", "kind": "Secret", "metadata": meta, "stringData": credentials})


def start(kube: Kubernetes, namespace: str, **spec: object) -> RaftCluster:
    kube.apply(manifest("db", namespace, replicas=1, **spec))
    cluster = RaftCluster(kube, "db", namespace)
    cluster.wait_available(120)
    return cluster


def back_up(cluster: RaftCluster, name: str, destination: Object) -> None:
    meta = {"name": name, "namespace": cluster.namespace}
    spec = {"cluster": {"name": cluster.name}, "destination": destination}
    cluster.kube.apply({"apiVersion": "oarlock.dev/v1alpha1", "kind": "RaftBackup", "metadata": meta, "spec": spec})
    until(name, lambda: succeeded(cluster.kube.get("raftbackup", name, "-n", cluster.namespace)), 120)


def ask(cluster: RaftCluster, method: str, value: bytes = b"") -> bytes:
    return cluster.request(method, "/v1/kv/kept", content=value).raise_for_status().content


@pytest.mark.timeout(900)
def test_cluster_is_restored_from_the_bucket_alone(kube_with_namespaces: Kubernetes, tmp_path: pathlib.Path) -> None:
    kube, shell = kube_with_namespaces, Shell(kube_with_namespaces, tmp_path)
    prod, staging, _ = NAMESPACES
    with server.serving(tmp_path / "s3", free_ports(1)[0], host=BRIDGE) as s3:
        s3.request("PUT", "/backups")
        credentials = s3.user("writer", "backups", "s3:ListBucket", "s3:GetObject", "s3:PutObject")
        destination = {"s3": {"bucket": "backups", "prefix": "raft", "endpoint": s3.url, "credentialsSecretName": "s3"}}
        for namespace, spec in ((prod, {}), (staging, {"job": {"scratch": {"size": "64Mi"}}})):
            create_namespace(kube, namespace, credentials)
            cluster = start(kube, namespace, **spec)
            for value in ("old", "new"):
                ask(cluster, "PUT", f"{namespace} {value}".encode())
                back_up(cluster, value, destination)
        kube.kubectl("delete", "namespace", prod, staging, "--timeout=240s")

        create_namespace(kube, prod, credentials)
        store = f"--from s3://backups/raft --endpoint {s3.url} --credentials s3 -n {prod}"
        listed = json.loads(shell.check(f"kubectl raft backups {store} -o json"))
        assert [(one["owner"]["namespace"], one["owner"]["backup"]) for one in listed] == [
            (namespace, name) for namespace in (prod, staging) for name in ("old", "new")
        ]
        assert "NoSuchBucket" in shell.run(f"kubectl raft backups {store.replace('//backups', '//missing')}").stderr
        assert f"--of {staging}/db" in shell.run(f"kubectl raft restore db {store} --latest").stderr

        shell.check(f"kubectl raft restore db {store} --latest --of {prod}/db")
        restored = RaftCluster(kube, "db", prod)
        spec = restored.get()["spec"]
        assert (spec["replicas"], spec["storage"]["size"], spec["tls"]["mode"]) == (1, "320Mi", "Required")
        assert "bootstrap" not in spec
        assert ask(restored, "GET") == f"{prod} new".encode()
        git = manifest("db", prod, replicas=1, minReadySeconds=3)
        kube.kubectl("apply", "--server-side", "-f", "-", stdin=json.dumps(git))

        shell.check(f"kubectl raft restore copy {store} --latest --of {prod}/db")
        assert ask(RaftCluster(kube, "copy", prod), "GET") == f"{prod} new".encode()


@pytest.mark.timeout(600)
def test_cluster_that_was_recreated_empty_is_restored_from_the_backup_pvc(
    kube_with_namespaces: Kubernetes, tmp_path: pathlib.Path
) -> None:
    kube, shell, namespace = kube_with_namespaces, Shell(kube_with_namespaces, tmp_path), NAMESPACES[2]
    create_namespace(kube, namespace, {})
    size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "320Mi"}}}
    meta = {"name": "backups", "namespace": namespace}
    kube.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta, "spec": size})
    destination = {"persistentVolumeClaim": {"claimName": "backups"}}
    cluster = start(kube, namespace)
    ask(cluster, "PUT", b"kept")
    back_up(cluster, "full", destination)
    original = cluster.get()["status"]["clusterID"]
    kube.kubectl("delete", "raftbackups", "--all", "-n", namespace)
    cluster.remove()

    back_up(start(kube, namespace), "empty", destination)
    command = f"kubectl raft restore db --from pvc://backups --latest --yes -n {namespace}"
    refused = shell.run(command)
    assert refused.returncode == 1
    assert f"--cluster-id {original}" in refused.stderr
    shell.check(f"{command} --cluster-id {original} --min-revision {2 * 10**15} --bump-revision 7")
    assert cluster.get()["status"]["restore"]["revision"] == 2 * 10**15 + 7
    assert ask(cluster, "GET") == b"kept"
    assert not kube.get("pods", "-n", namespace, "-l", "app.kubernetes.io/name=oarlock-backup,!job-name")["items"]
