"""Runs real members that verify client certificates, and creates the certificates and contexts of their clients."""

import contextlib
import datetime
import pathlib
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import httpx
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster

from oarlock.cli.dev.ca import DevCa
from oarlock.tls import TlsFiles


def new_ca(directory: pathlib.Path) -> DevCa:
    directory.mkdir()
    return DevCa(directory, datetime.datetime.now(datetime.UTC), directory.name)


@dataclass
class CertifyingMember:
    """A cluster of one member. Its client port is permissive, and its peer port uses no TLS."""

    cluster: ProcessCluster
    own: TlsFiles
    clients: DevCa
    client_ca_file: pathlib.Path

    @property
    def process(self) -> MemberProcess:
        return self.cluster.members["a"]

    @property
    def port(self) -> int:
        return self.process.ports[0]

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    def certificate(self, name: str) -> TlsFiles:
        return self.clients.issue(name, ["client.test"])

    def context(self, presented: TlsFiles | None = None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.own.authority)
        if presented is not None:
            context.load_cert_chain(presented.certificate, presented.key)
        return context

    def http(self, presented: TlsFiles | None = None, token: str = "") -> httpx.AsyncClient:
        headers = {"authorization": f"Bearer {token}"} if token else {}
        context = self.context(presented)
        return httpx.AsyncClient(base_url=self.url, verify=context, headers=headers, trust_env=False, timeout=30)

    def plaintext(self) -> httpx.AsyncClient:
        return httpx.AsyncClient(base_url=self.process.client_url, trust_env=False, timeout=30)

    async def admin(self, path: str, **body: Any) -> Any:
        response = await self.cluster.http.post(f"{self.process.peer_url}/admin/{path}", json=body)
        assert response.is_success, response.text
        return response.json()

    async def switch_authentication(self, enabled: bool) -> str:
        """Returns the administrator token if authentication is being enabled."""
        return (await self.admin("access", enabled=enabled))["token"] or ""


@contextlib.asynccontextmanager
async def certifying_member(
    root: pathlib.Path, *more: object, ca_option: str = "--tls-client-ca"
) -> AsyncIterator[CertifyingMember]:
    own, clients = new_ca(root / "members").issue("a", ["127.0.0.1", "localhost"]), new_ca(root / "clients")
    trusted = root / "client-ca.pem"
    trusted.write_bytes(clients.file.read_bytes())
    options = ["--tls-cert", own.certificate, "--tls-key", own.key, "--tls-ca", own.authority]
    options += [*((ca_option, trusted) if ca_option else ()), "--tls-client", "permissive", "--tls-peer", "off"]
    async with cluster(root, "a", options=map(str, [*options, *more])) as running:
        yield CertifyingMember(running, own, clients, trusted)
        assert running.complaints() == []
