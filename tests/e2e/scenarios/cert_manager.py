"""Real cert-manager issues and renews a cluster's certificate under load, as docs/run/security.md describes."""

import asyncio
import base64
import json
import socket
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest
import yaml
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.load_trial import Trial, trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster
from tests.support import manual
from tools.kube import cert_manager

from oarlock.tls import certificate_id, certificate_infos

FILES_SECONDS = 300.0  # A kubelet updates a mounted Secret twice: first the CAs, then the certificate.


@pytest.fixture(scope="module", autouse=True)
def controllers(kube: Kubernetes) -> Iterator[None]:
    with cert_manager.running(kube):
        yield


def documented(cluster: str) -> dict[str, Object]:
    """Returns the manifests of the manual by kind and name, with the cluster's name replaced."""
    (text,) = (one for one in manual.code_blocks(manual.page("run/security.md"), "yaml") if "cert-manager.io" in one)
    manifests = yaml.safe_load_all(text.replace("three", cluster))
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in manifests}


def issued(kube: Kubernetes, secret: str) -> str:
    """Returns the id of the certificate in a Secret."""
    return certificate_infos(base64.b64decode(kube.get("secret", secret)["data"]["tls.crt"]))[0].id


def served(cluster: RaftCluster) -> set[str]:
    """Returns the ids of the certificates that the members present on new, verified connections."""
    found, access = set(), cluster.access()
    assert access.context is not None
    for address in cluster.ready_pods().values():
        with (
            socket.create_connection((address, 2379), 10) as plain,
            access.context.wrap_socket(plain, server_hostname=access.host) as secure,
        ):
            found.add(certificate_id(secure.getpeercert(binary_form=True) or b""))
    return found


def renew(kube: Kubernetes, certificate: str) -> None:
    """Sets the condition `Issuing`, as `cmctl renew` does, and waits for the new certificate."""
    before, now = issued(kube, certificate), f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    condition = {"type": "Issuing", "status": "True", "reason": "ManuallyTriggered", "lastTransitionTime": now}
    patch = json.dumps([{"op": "add", "path": "/status/conditions/-", "value": condition}])
    kube.kubectl("patch", "certificate", certificate, "--subresource=status", "--type=json", "-p", patch)
    until("cert-manager has renewed the certificate", lambda: issued(kube, certificate) != before, 60)


def change(kube: Kubernetes, certificate: str, **spec: object) -> None:
    """Changes a Certificate, and waits until cert-manager has issued it again."""
    before = issued(kube, certificate)
    kube.kubectl("patch", "certificate", certificate, "--type=merge", "-p", json.dumps({"spec": spec}))
    until("cert-manager has issued the certificate", lambda: issued(kube, certificate) != before, 60)


def in_use(cluster: RaftCluster) -> None:
    def everywhere() -> bool:
        return served(cluster) == {issued(cluster.kube, f"{cluster.name}-tls")}

    until("every member presents the new certificate", everywhere, FILES_SECONDS, every=2)
    until("the cluster is not degraded", lambda: cluster.condition("Degraded")[0] == "False", 60)


async def replace_leader(tried: Trial) -> None:
    """Existing connections survive a renewal, so only new ones show that members accept each other's certificates."""
    cluster = tried.cluster
    async with tried.disturbance("the leader's pod is deleted", lambda: cluster.wait_members(3, 120)):
        await asyncio.to_thread(lambda: cluster.kube.kubectl("delete", "pod", cluster.leader()))


def restarts(cluster: RaftCluster) -> dict[str, int]:
    return {pod["metadata"]["uid"]: pod["status"]["containerStatuses"][0]["restartCount"] for pod in cluster.pods()}


@pytest.mark.timeout(1500)
async def test_certificate_from_a_ca_issuer_is_renewed_without_restarts(
    found: Found, logs: LogKeeper, kube: Kubernetes
) -> None:
    manifests = documented("signed")
    spec = manifests.pop("RaftCluster/signed")["spec"]
    kube.apply(*manifests.values())
    cluster = found("signed", **spec)
    async with trial(cluster, logs, cluster.name) as tried:
        pods = restarts(cluster)
        async with tried.disturbance("cert-manager renews the certificate", lambda: in_use(cluster)):
            await asyncio.to_thread(renew, kube, "signed-tls")

        before = served(cluster)
        await asyncio.to_thread(change, kube, "signed-tls", usages=["server auth"])
        await asyncio.to_thread(until, "Degraded", lambda: "clientAuth" in cluster.condition("Degraded")[1], 90)
        assert {issued(kube, "signed-certificate")} == served(cluster) == before

        async with tried.disturbance("a new CA, and an Ed25519 key", lambda: in_use(cluster)):
            await asyncio.to_thread(renew, kube, "signed-root")
            usages, key = manifests["Certificate/signed-tls"]["spec"]["usages"], {"algorithm": "Ed25519"}
            await asyncio.to_thread(change, kube, "signed-tls", usages=usages, privateKey=key)
        assert len(certificate_infos(kube.get("configmap", "signed-ca")["data"]["ca.crt"].encode())) == 2
        assert restarts(cluster) == pods
        await replace_leader(tried)


@pytest.mark.timeout(1500)
async def test_self_signed_certificate_is_renewed_without_restarts(
    found: Found, logs: LogKeeper, kube: Kubernetes
) -> None:
    manifests = documented("alone")
    certificate = manifests["Certificate/alone-tls"]
    certificate["spec"]["issuerRef"]["name"] = "self-signed"
    kube.apply(manifests["Issuer/self-signed"], certificate)
    cluster = found("alone", **manifests["RaftCluster/alone"]["spec"])
    async with trial(cluster, logs, cluster.name) as tried:
        pods = restarts(cluster)
        async with tried.disturbance("cert-manager renews a self-signed certificate", lambda: in_use(cluster)):
            await asyncio.to_thread(renew, kube, "alone-tls")
        assert restarts(cluster) == pods
        await replace_leader(tried)
