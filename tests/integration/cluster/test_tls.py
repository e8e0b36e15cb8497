"""A running cluster goes over to TLS, member by member, and gets a new authority, while a client writes."""

import asyncio
import datetime
import pathlib
import shutil
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
import pytest
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster

from oarlock.cli.dev.ca import DevCa
from oarlock.client import AsyncClient
from oarlock.peers.handshake import HEADER_NAME, HandshakeKind, LocalIdentity, encode_handshake, make_handshake
from oarlock.tls import TlsFiles

NAMES = ("a", "b", "c")
HOSTS = ["127.0.0.1", "localhost"]


@asynccontextmanager
async def writing(running: ProcessCluster, prefix: str, ca_file: pathlib.Path) -> AsyncIterator[None]:
    """One write after the other, each acknowledged once; all of them are there at the end."""
    urls, count, over = [running.members[name].client_url for name in NAMES], 0, asyncio.Event()

    async def write() -> None:
        nonlocal count
        async with AsyncClient(*urls, timeout=30, ca_file=str(ca_file)) as client:
            while not over.is_set():
                await client.put(f"{prefix}{count}", str(count), if_revision=0)
                count += 1

    task = asyncio.create_task(write())
    try:
        yield
    finally:
        over.set()
        await task
    async with AsyncClient(*urls, timeout=30, ca_file=str(ca_file)) as client:
        assert {item.key for item in await client.list(prefix)} == {f"{prefix}{n}" for n in range(count)}


async def trust(running: ProcessCluster, ca_file: pathlib.Path) -> None:
    """What the test itself asks with."""
    headers = running.http.headers
    await running.http.aclose()
    trusted = ssl.create_default_context(cafile=ca_file)
    running.http = httpx.AsyncClient(verify=trusted, trust_env=False, timeout=10, headers=headers)


async def restart(running: ProcessCluster, name: str, *options: str) -> None:
    member = running.members[name]
    assert member.stop() == 0
    member.options = list(options)
    member.start()
    await running.participating(name, seconds=60)


async def move(running: ProcessCluster, name: str) -> None:
    """What `oarlock member move` does."""
    status = await running.status(name)
    configuration = (await running.status(await running.leader()))["configuration"]
    voters = [
        one | {key: status[key] for key in ("peer_url", "client_url")} if one["id"] == status["node_id"] else one
        for one in configuration["voters"]
    ]
    body = {"voters": voters, "if_config": configuration["id"]}
    response = await running.http.put(
        f"{running.members[await running.leader()].peer_url}/admin/configuration", json=body
    )
    assert response.status_code == 200, response.text


def options(files: TlsFiles, member: MemberProcess, client: str, peer: str) -> list[str]:
    found = ["--tls-cert", str(files.certificate), "--tls-key", str(files.key), "--tls-ca", str(files.authority)]
    return [*found, "--tls-client", client, "--tls-peer", peer, "--peer-url", member.peer_url]


async def speak_as_member(running: ProcessCluster, name: str, shown: TlsFiles) -> httpx.Response:
    """Somebody who has the cluster's token, and a certificate."""
    context = ssl.create_default_context(cafile=shown.authority)
    context.load_cert_chain(shown.certificate, shown.key)
    target = await running.status(name)
    me = LocalIdentity("x-0000000000000001", target["cluster_id"], "https://127.0.0.1:1", "", 2)
    hello = encode_handshake(make_handshake(me, target["node_id"], HandshakeKind.HELLO)).decode()
    async with httpx.AsyncClient(verify=context, trust_env=False, headers=running.http.headers) as client:
        return await client.get(f"{running.members[name].peer_url}/raft/hello", headers={HEADER_NAME: hello})


@pytest.mark.long
async def test_running_cluster_switches_to_tls_and_rotates_its_ca(tmp_path: pathlib.Path) -> None:
    now = datetime.datetime.now(datetime.UTC)
    old, new = (tmp_path / "old", tmp_path / "new")
    for directory in (old, new):
        directory.mkdir()
    authority, next_authority = DevCa(old, now), DevCa(new, now)
    files = {name: authority.issue(name, HOSTS) for name in NAMES}
    async with cluster(tmp_path, *NAMES) as running:
        async with writing(running, "w", authority.file):
            for name in NAMES:
                member = running.members[name]
                await restart(running, name, *options(files[name], member, "permissive", "permissive"))
            await trust(running, authority.file)
            for name in NAMES:
                member = running.members[name]
                member.scheme = "https"
                await restart(running, name, *options(files[name], member, "permissive", "permissive"))
                await move(running, name)
            for name in NAMES:
                await restart(running, name, *options(files[name], running.members[name], "permissive", "required"))

        member = running.members["a"]
        refused = await running.http.get(f"http://127.0.0.1:{member.ports[1]}/admin/status")
        assert (refused.status_code, refused.json()["code"]) == (400, "tls_required")
        assert (await running.http.get(f"http://127.0.0.1:{member.ports[0]}/v1/kv/w0")).status_code == 200
        assert (await speak_as_member(running, "a", authority.issue("client", ["client.example"]))).status_code == 403
        assert (await speak_as_member(running, "a", files["b"])).status_code != 403

        async with writing(running, "x", authority.file):
            authority.file.write_bytes(authority.file.read_bytes() + next_authority.file.read_bytes())
            await trust(running, authority.file)
            await reloaded(running, 1)
            for name in NAMES:
                made = next_authority.issue(name, HOSTS)
                for path, onto in ((made.key, files[name].key), (made.certificate, files[name].certificate)):
                    shutil.copy(path, onto)
            await reloaded(running, 2)
            async with httpx.AsyncClient(
                verify=ssl.create_default_context(cafile=next_authority.file), trust_env=False
            ) as late:  # who knows the new one alone
                for name in NAMES:
                    url = f"https://127.0.0.1:{running.members[name].ports[0]}/v1/kv/w0"
                    assert (await late.get(url)).status_code == 200
            running.members[await running.leader()].kill()  # the others meet anew, with what they show now
            await running.leader(seconds=30)
        assert running.complaints() == []


async def reloaded(running: ProcessCluster, times: int) -> None:
    async with asyncio.timeout(60):
        for name in NAMES:
            while (  # noqa: ASYNC110
                sum(line.get("event") == "certificates_reloaded" for line in running.members[name].log_lines()) < times
            ):
                await asyncio.sleep(0.2)
