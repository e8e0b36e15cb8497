"""Runs a cluster of Oarlock or of etcd with the keys that the loads read. Both are filled through etcd's JSON API."""

import base64
import contextlib
import datetime
import pathlib
import secrets
import ssl
from collections.abc import AsyncIterator
from typing import NamedTuple

import httpx
from benchmarks.harness.clusters import ClusterFactory, Network, Oarlock, System, running
from benchmarks.python_client.loads import KEYS, LISTED, WATCHED

from oarlock.cli.dev.ca import DevCa
from oarlock.tls import TlsFiles

VALUE_BYTES = (100, 10 << 10)
PUTS_PER_TRANSACTION = 100


class OarlockWithHistory(Oarlock):
    options = ("--keep-revisions", "all")  # etcd keeps its history too.


class Server(NamedTuple):
    system: System
    port: int  # the leader's
    since: int
    tls: tuple[str, str, str] | None
    user: str | None
    password: str | None


def network_in(directory: pathlib.Path) -> Network:
    def issue(name: str) -> TlsFiles:
        (directory / name).mkdir()
        return DevCa(directory / name, datetime.datetime.now(datetime.UTC), f"{name} CA").issue(name, ["127.0.0.1"])

    return Network("127.0.0.1", issue("member"), issue("client"))


@contextlib.asynccontextmanager
async def serving(make: ClusterFactory, network: Network | None) -> AsyncIterator[Server]:
    """With a network, the cluster requires TLS and a token."""

    def make_in_network(root: pathlib.Path, members: int) -> System:
        system = make(root, members)
        if network:
            system.use_network(network)
        return system

    context, tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), None
    if network:
        tls = str(network.member.authority), str(network.client.certificate), str(network.client.key)
        context.load_verify_locations(tls[0])
        context.load_cert_chain(*tls[1:])
    async with running(make_in_network) as system:
        url = httpx.URL(system.url(await system.leader()))
        async with httpx.AsyncClient(base_url=url, verify=context, trust_env=False, timeout=60) as http:
            for size in VALUE_BYTES:
                await _fill(http, f"k{size}/", KEYS, size)
            since = await _fill(http, "l/", LISTED, VALUE_BYTES[0])
            await _fill(http, "w/", WATCHED, VALUE_BYTES[0])
            user, password = await _require_token(system, http) if network else (None, None)
        assert url.port is not None
        yield Server(system, url.port, since, tls, user, password)


async def _fill(http: httpx.AsyncClient, prefix: str, count: int, value_bytes: int) -> int:
    """Returns the last revision."""
    value = base64.b64encode(b"v" * value_bytes).decode()
    for start in range(0, count, PUTS_PER_TRANSACTION):
        keys = (base64.b64encode(f"{prefix}{start + one}".encode()).decode() for one in range(PUTS_PER_TRANSACTION))
        puts = [{"request_put": {"key": key, "value": value}} for key in keys]
        response = (await http.post("/v3/kv/txn", json={"success": puts})).raise_for_status()
    return int(response.json()["header"]["revision"])


async def _require_token(system: System, http: httpx.AsyncClient) -> tuple[str, str]:
    """Enables authentication, and returns an administrator's name and password. A token is its name's password."""
    if isinstance(system, Oarlock):
        url = f"{system.cluster.members[await system.leader()].peer_url}/admin/access"
        response = await system.cluster.http.post(url, json={"enabled": True, "name": "admin"})
        return "admin", response.raise_for_status().json()["token"]
    password = secrets.token_hex()
    for path, body in (
        ("user/add", {"name": "root", "password": password}),
        ("role/add", {"name": "root"}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("enable", {}),
    ):
        (await http.post(f"/v3/auth/{path}", json=body)).raise_for_status()
    return "root", password
