"""The client Service carries gRPC and HTTP/1.1, and a RaftCluster can require client certificates on both."""

import datetime
import pathlib
import ssl

import grpc
import httpx
import pytest
from tests.e2e.cluster import Kubernetes, until
from tests.e2e.raftcluster import Found
from tests.support.etcd_client import EtcdClient, status_of

from oarlock.cli.dev.ca import DevCa

pytestmark = pytest.mark.long


NAME = "certified"
HOST = f"{NAME}.default.svc"


def test_service_carries_both_protocols_for_clients_with_a_certificate(
    installed: Kubernetes, found: Found, tmp_path: pathlib.Path
) -> None:
    clients = DevCa(tmp_path, datetime.datetime.now(datetime.UTC), "clients")
    web = clients.issue("web", ["web.test"])
    metadata = {"name": f"{NAME}-clients", "namespace": "default"}
    data = {"ca.crt": clients.file.read_text()}
    installed.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
    tls = {"clientCA": {"configMapName": metadata["name"]}}
    cluster = found(NAME, replicas=1, keepRevisions="all", tls=tls)
    access = cluster.access()
    url, authorities = access.service, access.authorities

    context = ssl.create_default_context(cadata=authorities)
    context.load_cert_chain(web.certificate, web.key)
    with httpx.Client(base_url=url, verify=context, trust_env=False, timeout=5) as http:

        def get(path: str) -> httpx.Response:
            return http.get(path, extensions={"sni_hostname": HOST})

        def is_routed() -> bool:
            try:
                return get("/v1/status").json()["cluster_version"] >= 4
            except httpx.TransportError:
                return False

        until("kube-proxy routes the Service, and etcd's API is active", is_routed, 30)
        options = [("grpc.ssl_target_name_override", HOST)]
        pair = web.key.read_bytes(), web.certificate.read_bytes()
        with EtcdClient(url, None, grpc.ssl_channel_credentials(authorities.encode(), *pair), options) as client:
            client.call("Put", key=b"greeting", value=b"hello")
        with EtcdClient(url, None, grpc.ssl_channel_credentials(authorities.encode()), options) as client:
            code, message = status_of(client.call, "Put", key=b"greeting", value=b"overwritten")
        assert (code, "requires a client certificate" in message) == ("UNAUTHENTICATED", True)
        assert get("/v1/kv/greeting").content == b"hello"

    assert cluster.condition("Degraded")[0] == "False", cluster.condition("Degraded")
    assert cluster.leader() == f"{NAME}-0"  # The peer port needs no client certificate.
    installed.kubectl("delete", "configmap", metadata["name"], "-n", "default")
