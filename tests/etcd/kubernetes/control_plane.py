"""Runs the real kube-apiserver and its store on loopback, without nodes and without root.

async with oarlock_store(root) as store, api_server(root, store.flags) as server, client_of(server) as client:
    await client.post(CONFIG_MAPS, json=config_map("a", "1"))

`api_server` works with any store. For an etcd, pass `["--etcd-servers=URL,URL,URL"]`.
"""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import httpx
from tests.apiserver.server import ApiServer
from tests.etcd import real_etcd
from tests.support.client_certificates import new_ca
from tests.support.process_cluster import ProcessCluster, cluster

from oarlock.cli.dev.ca import DevCa
from oarlock.tls import TlsFiles

MEMBERS = ("a", "b", "c")
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
ETCD_API_CLUSTER_VERSION = 4


@dataclass(frozen=True)
class OarlockStore:
    """Three members that use TLS on their client and peer ports, and require a client certificate."""

    cluster: ProcessCluster
    server_ca: Path
    client_ca: DevCa
    client: TlsFiles

    def as_client(self, name: str) -> OarlockStore:
        """Returns this store with a new client certificate, whose common name is `name`."""
        return replace(self, client=self.client_ca.issue(name, ["client.test"]))

    @property
    def flags(self) -> list[str]:
        """The flags with which kube-apiserver uses this store."""
        urls = ",".join(member.client_url for member in self.cluster.members.values())
        files = {"cafile": self.server_ca, "certfile": self.client.certificate, "keyfile": self.client.key}
        return [f"--etcd-servers={urls}", *(f"--etcd-{name}={path}" for name, path in files.items())]


@contextlib.asynccontextmanager
async def oarlock_store(root: Path, *options: str, keeps_all_revisions: bool = True) -> AsyncIterator[OarlockStore]:
    """Runs an empty store as docs/etcd/clients.md describes it, with these further options of `serve`."""
    directory = root / "oarlock"
    directory.mkdir(parents=True)
    own = new_ca(directory / "members").issue("member", ["127.0.0.1"])
    client_ca = new_ca(directory / "clients")
    client = client_ca.issue("kube-apiserver-etcd-client", ["client.test"])
    settings = ["--tls-cert", own.certificate, "--tls-key", own.key, "--tls-ca", own.authority]
    settings += [
        "--tls-client-ca",
        client.authority,
        *(["--keep-revisions=all"] if keeps_all_revisions else []),
        *options,
    ]
    async with cluster(directory, *MEMBERS, options=map(str, settings), ca_file=own.authority) as running:
        await serving_etcd_api(running)
        yield OarlockStore(running, own.authority, client_ca, client)


async def serving_etcd_api(running: ProcessCluster) -> None:
    """Waits until every member has activated the cluster version that etcd's API needs."""
    async with asyncio.timeout(30):
        for name in running.members:
            while (await running.status(name))["cluster_version"] < ETCD_API_CLUSTER_VERSION:  # noqa: ASYNC110
                await asyncio.sleep(0.05)


@contextlib.asynccontextmanager
async def api_server(root: Path, flags: Sequence[str]) -> AsyncIterator[ApiServer]:
    """Runs kube-apiserver until it is ready. `flags` must name the store. Call this from the main thread."""
    server = ApiServer(Path(real_etcd.command()[0]).parent, root / "kubernetes", flags)
    try:
        server.start()
        await asyncio.to_thread(server.wait)
        yield server
    finally:
        server.stop()
        server.http.close()


def client_of(server: ApiServer) -> httpx.AsyncClient:
    """Returns an administrator's client. Its timeout exceeds the 60 seconds that kube-apiserver allows a request."""
    trusted = ssl.create_default_context(cafile=server.state / "pki/ca.crt")
    headers = {"Authorization": server.http.headers["Authorization"]}
    return httpx.AsyncClient(base_url=server.url, verify=trusted, headers=headers, trust_env=False, timeout=90)


def config_map(name: str, value: str) -> dict[str, Any]:
    return {"metadata": {"name": name}, "data": {"value": value}}
