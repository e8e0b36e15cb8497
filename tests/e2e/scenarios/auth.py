"""A cluster in use gets access rights; programs in another namespace come in by their RaftUser, and go with it."""

from __future__ import annotations

import base64
from collections.abc import Iterator

import httpx
import pytest
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.pod_support import run_pod
from tests.e2e.raftcluster import Found, RaftCluster

TEAM = "team"
ENVIRONMENT = [
    {"name": name, "valueFrom": {"secretKeyRef": {"name": "web", "key": key}}}
    for name, key in (("OARLOCK_ENDPOINTS", "endpoint"), ("OARLOCK_CLIENT_TOKEN", "token"))
]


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
    found = kube.find("secret", name, "-n", namespace) or {"data": {"token": ""}}
    return base64.b64decode(found["data"]["token"]).decode()


def status(cluster: RaftCluster, key: str, secret: str = "") -> int:
    """Of a write through the Service."""
    headers = {"Authorization": f"Bearer {secret}"} if secret else {}
    return httpx.put(f"{cluster.service()}/v1/kv/{key}", content=b"1", headers=headers, trust_env=False).status_code


@pytest.mark.timeout(600)
def test_raftuser_grants_access_until_it_is_removed(found: Found, team: Kubernetes) -> None:
    cluster, ready = found("rights"), ("wait", "raftuser/web", "-n", TEAM, "--for=condition=Ready", "--timeout=60s")
    pods = {pod["metadata"]["uid"] for pod in cluster.pods()}
    assert status(cluster, "app/before") == 201

    cluster.change(auth={"enabled": False})
    team.apply(raftuser(cluster, write=["app/"]))
    refused = ("wait", "raftuser/web", "-n", TEAM, "--for=jsonpath={.status.conditions[0].reason}=NotAccepted")
    team.kubectl(*refused, "--timeout=60s")
    cluster.change(auth={"enabled": False, "userNamespaces": [TEAM]})
    team.kubectl(*ready)
    assert status(cluster, "app/open") == 201, "tokens are given out before they are asked for"

    cluster.change(auth={"enabled": True})
    until("strangers are refused", lambda: status(cluster, "app/a") == 401, 60)
    run_pod(team, "writer", TEAM, "oarlock", "put", "app/a", "1", env=ENVIRONMENT)
    with pytest.raises(AssertionError, match="may not write"):
        run_pod(team, "intruder", TEAM, "oarlock", "put", "other", "1", env=ENVIRONMENT)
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
