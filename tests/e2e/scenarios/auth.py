"""A cluster in use gets access rights; programs in another namespace come in by their RaftUser, and go with it."""

from collections.abc import Iterator

import pytest
from tests.e2e.access import decode_secret
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.pod_support import run_pod
from tests.e2e.raftcluster import NO_AUTH, Found, RaftCluster

TEAM = "team"


@pytest.fixture
def team(installed: Kubernetes) -> Iterator[Kubernetes]:
    installed.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": TEAM}})
    yield installed
    installed.kubectl("delete", "namespace", TEAM, "--wait=false")


def raftuser(cluster: RaftCluster, **rights: list[str]) -> Object:
    spec = {"cluster": {"name": cluster.name, "namespace": cluster.namespace}, **rights}
    meta = {"name": "web", "namespace": TEAM}
    return {"apiVersion": "oarlock.dev/v1alpha1", "kind": "RaftUser", "metadata": meta, "spec": spec}


def token(kube: Kubernetes, name: str, namespace: str) -> str:
    """In a Secret for clients; empty while there is none."""
    return decode_secret(kube.find("secret", name, "-n", namespace)).get("token", "")


def status(cluster: RaftCluster, key: str, secret: str = "") -> int:
    """Of a write through the Service."""
    return cluster.access().with_token(secret).request("PUT", f"/v1/kv/{key}", content=b"1").status_code


@pytest.mark.timeout(600)
def test_raftuser_grants_access_until_it_is_removed(found: Found, team: Kubernetes) -> None:
    cluster = found("rights", auth=NO_AUTH)
    ready = ("wait", "raftuser/web", "-n", TEAM, "--for=condition=Ready", "--timeout=60s")
    pods = {pod["metadata"]["uid"] for pod in cluster.pods()}
    assert cluster.request("PUT", "/v1/kv/app/before").status_code == 201

    team.apply(raftuser(cluster, write=["app/"]))
    refused = ("wait", "raftuser/web", "-n", TEAM, "--for=jsonpath={.status.conditions[0].reason}=NotAccepted")
    team.kubectl(*refused, "--timeout=60s")
    cluster.change(auth={"enabled": False, "userNamespaces": [TEAM]})
    team.kubectl(*ready)
    assert status(cluster, "app/open") == 201, "tokens are given out before they are asked for"

    cluster.change(auth={"enabled": True})
    until("strangers are refused", lambda: status(cluster, "app/a") == 401, 60)
    run_pod(team, "writer", TEAM, "oarlock", "put", "app/a", "1", secret="web")
    with pytest.raises(AssertionError, match="may not write"):
        run_pod(team, "intruder", TEAM, "oarlock", "put", "other", "1", secret="web")
    assert status(cluster, "other", token(team, "rights-client-admin", cluster.namespace)) == 201

    first = token(team, "web", TEAM)
    team.apply(raftuser(cluster, write=["app/", "other"]))
    until("other rights", lambda: status(cluster, "other", first) == 200, 60)
    team.kubectl("delete", "secret", "web", "-n", TEAM)
    second = until("another secret", lambda: token(team, "web", TEAM), 90)
    until("the new token is good", lambda: status(cluster, "app/a", second) == 200, 60)
    assert status(cluster, "app/a", first) == 401

    team.kubectl("delete", "raftuser", "web", "-n", TEAM)
    until("its token has ended", lambda: status(cluster, "app/a", second) == 401, 60)
    until("its Secret is gone", lambda: not team.find("secret", "web", "-n", TEAM), 60)
    assert {pod["metadata"]["uid"] for pod in cluster.pods()} == pods, "nobody had to be restarted"
