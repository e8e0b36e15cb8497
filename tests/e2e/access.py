"""Finds out how a client reaches a RaftCluster, and creates clients with its scheme, CA and administrator token.

An `Access` describes one moment. A restore, a re-creation or a change of TLS needs a new one.
"""

import asyncio
import base64
import contextlib
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any
from unittest import mock

import grpc
import httpx
from tests.e2e.cluster import Kubernetes, Object
from tests.support.etcd_client import EtcdClient
from tests.support.load.http_client import Credentials
from tools.kube.network import host_port

from oarlock.tls import client_context


@dataclass(frozen=True)
class Access:
    """The tests' host does not use the cluster's DNS. Clients therefore connect to addresses, and verify `host`."""

    host: str  # the Service's name
    address: str  # the Service's cluster address
    authorities: str = ""  # PEM, or empty if the clients use plaintext
    token: str = field(default="", repr=False)
    port: int = 2379

    @property
    def scheme(self) -> str:
        return "https" if self.authorities else "http"

    @property
    def service(self) -> str:
        """The client URL with the Service's address."""
        return self.url(self.address)

    def url(self, address: str, port: int | None = None) -> str:
        return f"{self.scheme}://{host_port(address, port or self.port)}"

    def with_token(self, token: str) -> Access:
        """An empty token gives an anonymous client."""
        return replace(self, token=token)

    @cached_property
    def context(self) -> ssl.SSLContext | None:
        return client_context(self.authorities.encode()) if self.authorities else None

    def credentials(self) -> Credentials:
        """Returns the settings for `Load` and `LoadClient`."""
        return Credentials(self.context, self.host, self.token)

    def http(self, timeout: float = 30, headers: dict[str, str] | None = None) -> httpx.Client:
        """Returns a client that sends a path to the Service, and an absolute URL to that member."""

        def name_the_service(request: httpx.Request) -> None:
            request.extensions["sni_hostname"] = self.host

        return httpx.Client(
            base_url=self.service,
            verify=self.context or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
            headers=self.credentials().headers | (headers or {}),
            timeout=timeout,
            trust_env=False,
            event_hooks={"request": [name_the_service]},
        )

    def request(self, method: str, url: str, timeout: float = 30, **options: Any) -> httpx.Response:
        """Sends one request on a new connection."""
        with self.http(timeout) as http:
            return http.request(method, url, **options)

    def etcd(self, url: str) -> EtcdClient:
        credentials = grpc.ssl_channel_credentials(self.authorities.encode()) if self.authorities else None
        return EtcdClient(url, self.token, credentials, [("grpc.ssl_target_name_override", self.host)])

    def write_ca(self, directory: Path) -> str:
        """Returns the path of a new file with the CAs, or an empty string if the clients use plaintext."""
        if not self.authorities:
            return ""
        (file := directory / f"{self.host}.crt").write_text(self.authorities)
        return str(file)

    @contextlib.contextmanager
    def resolved(self) -> Iterator[str]:
        """Yields the URL with the Service's name, which the running event loop can resolve during the block.

        `AsyncClient` needs that URL, because it always verifies the host that it connects to.
        """
        loop = asyncio.get_running_loop()
        look_up = loop.getaddrinfo

        def look_up_service(host: str | bytes | None, *arguments: Any, **options: Any) -> Any:
            return look_up(self.address if host in (self.host, self.host.encode()) else host, *arguments, **options)

        with mock.patch.object(loop, "getaddrinfo", look_up_service):
            yield self.url(self.host)


def decode_secret(secret: Object | None) -> dict[str, str]:
    """Returns the data of a Secret, which is empty if the Secret does not exist."""
    return {key: base64.b64decode(value).decode() for key, value in (secret or {}).get("data", {}).items()}


def discover(kube: Kubernetes, name: str, namespace: str) -> Access:
    """Uses TLS as soon as every member serves it. Raises RuntimeError if the cluster has no Service.

    The administrator's Secret shows the scheme while there is no status, and the status shows it without that Secret.
    """
    wanted = f"service/{name}", f"raftcluster/{name}", f"configmap/{name}-ca", f"secret/{name}-client-admin"
    found = {item["kind"]: item for item in (kube.find(*wanted, "-n", namespace) or {"items": []})["items"]}
    if "Service" not in found:
        raise RuntimeError(f"the RaftCluster {namespace}/{name} has no Service")
    admin, status = decode_secret(found.get("Secret")), found.get("RaftCluster", {}).get("status", {})
    mode = (status.get("tls") or {}).get("mode")
    has_tls = mode in ("Permissive", "Required") or admin.get("endpoint", "").startswith("https:")
    authorities = found.get("ConfigMap", {}).get("data", {}).get("ca.crt", "") if has_tls else ""
    return Access(f"{name}.{namespace}.svc", found["Service"]["spec"]["clusterIP"], authorities, admin.get("token", ""))
