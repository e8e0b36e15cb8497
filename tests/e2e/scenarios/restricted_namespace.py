"""The operator, a cluster, a backup and a restore run under a user id that admission assigns, as on OpenShift, in a
namespace with a ResourceQuota and a LimitRange. The RaftCluster has no settings for any of this."""

import contextlib
import json
import pathlib
from collections.abc import Iterator

import pytest
from tests.e2e import operators
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.raftcluster import RaftCluster, manifest
from tests.e2e.scenarios.backups import ask, of, succeeded
from tests.e2e.shell import Shell
from tests.support import openshift

HOME = "restricted"
WHERE = ("-n", HOME)
LIMITS = {
    "type": "Container",
    "max": {"cpu": "1", "memory": "384Mi"},
    "defaultRequest": {"cpu": "50m", "memory": "96Mi"},
}
QUOTA = {"requests.cpu": "2", "requests.memory": "2Gi", "limits.cpu": "8", "limits.memory": "4Gi"}


def core(kind: str, name: str, spec: Object) -> Object:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "namespace": HOME}, "spec": spec}


def restart_operator(kube: Kubernetes) -> None:
    kube.kubectl("rollout", "restart", "deployment/oarlock-operator", "-n", operators.NAMESPACE)
    kube.kubectl("rollout", "status", "deployment/oarlock-operator", "-n", operators.NAMESPACE, "--timeout=120s")


def dry_run(kube: Kubernetes, **security: int) -> str:
    """Returns the admitted pod, or an empty string if it is rejected."""
    with contextlib.suppress(RuntimeError):
        pod = json.dumps(openshift.probe(HOME, **security))
        return kube.kubectl("create", "--dry-run=server", "-o", "json", "-f", "-", stdin=pod)
    return ""


def user_of(kube: Kubernetes, namespace: str, pod: str) -> str:
    return kube.kubectl(
        "exec", "-n", namespace, pod, "--", "python3", "-c", "import os; print(os.getuid(), os.getgid())"
    )


@pytest.fixture
def restricted(installed: Kubernetes) -> Iterator[Kubernetes]:
    kube = installed
    kube.kubectl("create", "namespace", HOME)
    try:
        kube.kubectl("label", "namespace", HOME, operators.NAMESPACE, f"{openshift.LABEL}=true")
        kube.apply(*openshift.policies())
        kube.apply(core("LimitRange", "limits", {"limits": [LIMITS]}), core("ResourceQuota", "quota", {"hard": QUOTA}))
        until(
            "the policies are active",
            lambda: str(openshift.USER) in dry_run(kube) and not dry_run(kube, runAsUser=1),
            60,
        )
        until("the quota is counted", lambda: kube.get("resourcequota", "quota", *WHERE)["status"].get("used"), 60)
        restart_operator(kube)
        yield kube
    finally:
        kube.kubectl("delete", "namespace", HOME, "--timeout=180s")
        kube.kubectl("label", "namespace", operators.NAMESPACE, f"{openshift.LABEL}-")
        kube.kubectl(
            "delete", "--ignore-not-found", *(f"{one['kind']}/{openshift.NAME}" for one in openshift.policies())
        )
        restart_operator(kube)


@pytest.mark.timeout(900)
def test_a_cluster_is_backed_up_and_restored_under_an_assigned_user(
    restricted: Kubernetes, tmp_path: pathlib.Path
) -> None:
    kube, assigned = restricted, f"{openshift.USER} 0\n"
    assert user_of(kube, operators.NAMESPACE, "deployment/oarlock-operator") == assigned
    cluster = RaftCluster(kube, "n" * 40, HOME)  # the longest name
    kube.apply(manifest(cluster.name, HOME))
    cluster.wait_available(120)
    cluster.wait_members(3, 120)
    for pod in cluster.pods():
        assert user_of(kube, HOME, pod["metadata"]["name"]) == assigned
        assert pod["spec"]["containers"][0]["resources"]["requests"] == LIMITS["defaultRequest"]
    assert ask("PUT", cluster, b"1").status_code == 201

    claim_spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    backup = "b" * 52
    kube.apply(core("PersistentVolumeClaim", "backups", claim_spec), of(cluster, "RaftBackup", backup))
    until("the backup is stored", lambda: succeeded(kube.get("raftbackup", backup, *WHERE)), 180)
    cluster.remove()

    Shell(kube, tmp_path).check(f"kubectl raft restore again --from {backup} --yes -n {HOME}")
    again = RaftCluster(kube, "again", HOME)
    again.wait_available(120)
    assert ask("GET", again).content == b"1"
