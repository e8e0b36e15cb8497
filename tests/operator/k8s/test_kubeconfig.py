"""How the API server is reached, and as whom: by our own client, and by the watches."""

import asyncio
import json
import ssl
import time
from pathlib import Path

import pytest
from aiohttp import web
from tests.operator.fake.foreign_certificates import authority
from tests.operator.fake.http_api_server import Clusters, api_server, kubeconfig, running
from tests.operator.k8s.support import listed, operator, until
from tests.operator.k8s.support import surroundings as surroundings

from oarlock_operator import names
from oarlock_operator.k8s import kubeconfig as access
from oarlock_operator.k8s.client import KubeClient, KubeError
from oarlock_operator.settings import CannotStart

PLUGIN = """#!/bin/sh
n=$(($(cat {count}) + 1))
echo $n > {count}.$$ && mv {count}.$$ {count} # The test may read the file at any time.
echo '{{"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": {{"token": "'$n'"}}}}'
"""


async def test_expired_token_is_renewed_by_the_credential_plugin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As the clouds' kubeconfigs have it: each token of theirs ends within the hour."""
    monkeypatch.setattr(access, "RENEW_SECONDS", 0.0)  # here, at once
    plugin, count, ended = tmp_path / "plugin", tmp_path / "count", [0]
    count.write_text("0")
    plugin.write_text(PLUGIN.format(count=count))
    plugin.chmod(0o700)

    def refuses(request: web.Request) -> int:
        kind, _, token = request.headers.get("Authorization", "").partition(" ")
        return 0 if kind == "Bearer" and int(token) > ended[0] else 401

    clusters = Clusters(refuses)
    user = {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": str(plugin)}}
    async with api_server(clusters.respond) as url:
        kubeconfig(tmp_path / "config", url, user)
        async with operator() as (kube, seen):
            for name in ("one", "two", "three"):
                clusters.add(name)
                await until(name, seen)
                assert name in await listed(kube)
                ended[0] = int(count.read_text())
                clusters.end_watches()
            many = await asyncio.gather(*(listed(kube) for _ in range(50)))
            assert many == [["one", "two", "three"]] * 50
    assert int(count.read_text()) <= 2 + 3 * 2, "one run of the plugin renews them for all"


async def test_renewal_of_rejected_credentials_is_rate_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An API server that starts may refuse good ones for a while: the watches begin anew, and do not hurry."""
    monkeypatch.setattr(access, "RENEW_SECONDS", 0.5)
    clusters, started_at = Clusters(lambda _: 401), time.monotonic()
    async with api_server(clusters.respond) as url:
        kubeconfig(tmp_path / "config", url, {"token": "a"})
        async with operator() as (kube, _):
            for _ in range(20):
                with pytest.raises(KubeError, match="401"):
                    await listed(kube)
            await asyncio.sleep(2)
    renewals = 1 + (time.monotonic() - started_at) / 0.5
    ours = sum(request.path.endswith(names.PLURAL) for request in clusters.asked)
    assert 20 < ours <= 20 + renewals
    assert 4 <= len(clusters.asked) - ours <= 2 * renewals + 2, "it begins with two requests"


@pytest.mark.parametrize(
    ("does", "why"),
    [
        ("echo log in first >&2; exit 3", "exited with status 3: log in first"),
        ("echo none today >&2", "returned no credentials: none today"),
        ("echo '{\"status\": null}'", "returned no credentials"),
        ('echo \'{"status": {"token": ""}}\'', "returned no credentials"),
        ("exec sleep 600", "timed out after 2 s"),
    ],
)
async def test_credential_plugin_that_returns_no_credentials_prevents_startup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, does: str, why: str
) -> None:
    """Without credentials the API server would take us for anybody, and answer 403 for ever."""
    monkeypatch.setattr(access, "LOAD_SECONDS", 2)
    plugin, pid = tmp_path / "plugin", tmp_path / "pid"
    plugin.write_text(f"#!/bin/sh\necho $$ > {pid}\n{does}\n")
    plugin.chmod(0o700)
    user = {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": str(plugin)}}
    kubeconfig(tmp_path / "config", "http://127.0.0.1:1", user)
    with pytest.raises(CannotStart, match=why):
        await KubeClient.connect()
    assert not running(int(pid.read_text()))


async def test_a_plugin_may_give_a_certificate(tmp_path: Path) -> None:
    """Some give that in place of a token, and it is what the API server asks for."""
    tls = authority(tmp_path)
    tls.load_verify_locations(tmp_path / "ca.crt")
    tls.verify_mode = ssl.CERT_REQUIRED
    pem = (tmp_path / "server.pem").read_text()
    key, _, certificate = pem.partition("-----BEGIN CERTIFICATE")
    status = {"clientCertificateData": f"-----BEGIN CERTIFICATE{certificate}", "clientKeyData": key}
    (tmp_path / "answer").write_text(json.dumps({"status": status}))
    user = {"exec": {"apiVersion": "a", "command": "cat", "args": [str(tmp_path / "answer")]}}
    clusters = Clusters()
    clusters.add("demo")
    async with api_server(clusters.respond, tls) as url:
        kubeconfig(tmp_path / "config", url, user, certificate_authority=str(tmp_path / "ca.crt"))
        async with operator() as (kube, seen):
            assert await listed(kube) == ["demo"]
            await until("demo", seen)


@pytest.mark.parametrize("by", ["environment", "kubeconfig"])
async def test_requests_use_the_proxy_from_the_environment_or_the_kubeconfig(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, by: str
) -> None:
    """The server's name exists nowhere: only the proxy can have answered."""
    clusters = Clusters()
    clusters.add("demo")
    async with api_server(clusters.respond) as proxy:
        if by == "environment":
            monkeypatch.setenv("http_proxy", proxy)
            kubeconfig(tmp_path / "config", "http://kubernetes.invalid")
        else:
            monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
            monkeypatch.setenv("no_proxy", "*")
            kubeconfig(tmp_path / "config", "http://kubernetes.invalid", proxy_url=proxy)
        async with operator() as (kube, seen):
            assert await listed(kube) == ["demo"]
            await until("demo", seen)
    assert {request.host for request in clusters.asked} == {"kubernetes.invalid"}


async def test_tls_is_tunneled_through_the_proxy_with_connect(tmp_path: Path) -> None:
    """As companies have them: it is told the server's name, and sees nothing else."""
    clusters, observed = Clusters(), set()
    clusters.add("demo")

    async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        while some := await source.read(65536):
            target.write(some)
        target.close()

    async def tunnel(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        observed.add((head.split()[0], "Proxy-Authorization: Basic dXNlcjpzZWNyZXQ=" in head, "Bearer" in head))
        there, back = await asyncio.open_connection("127.0.0.1", int(head.split()[1].rpartition(":")[2]))
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, back), copy(there, writer), return_exceptions=True)

    proxy = await asyncio.start_server(tunnel, "127.0.0.1", 0)
    way = f"http://user:secret@127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
    async with proxy, api_server(clusters.respond, authority(tmp_path)) as url:
        ca = str(tmp_path / "ca.crt")
        kubeconfig(tmp_path / "config", url, {"token": "a"}, certificate_authority=ca, proxy_url=way)
        async with operator() as (kube, seen):
            assert await listed(kube) == ["demo"]
            await until("demo", seen)
    assert observed == {("CONNECT", True, False)}


async def test_no_proxy_is_read_as_kubectl_reads_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", "http://127.0.0.1:1")
    kubeconfig(tmp_path / "config", "https://[2001:db8::1]:6443")
    assert (await access.load()).proxy == "http://127.0.0.1:1"
    monkeypatch.setenv("no_proxy", "2001:db8::/32")
    assert (await access.load()).proxy is None


async def test_unsupported_proxy_scheme_is_reported_without_its_password(tmp_path: Path) -> None:
    kubeconfig(tmp_path / "config", "http://kubernetes.invalid", proxy_url="socks5://user:secret@127.0.0.1:1")
    with pytest.raises(CannotStart, match="socks5://, but only http:// and https:// proxies are supported") as error:
        await KubeClient.connect()
    assert "secret" not in str(error.value)


async def test_ca_without_key_identifiers_and_tls_server_name_are_supported(tmp_path: Path) -> None:
    clusters = Clusters()
    clusters.add("demo")
    async with api_server(clusters.respond, authority(tmp_path, host="127.0.0.2")) as url:
        ca = str(tmp_path / "ca.crt")
        kubeconfig(tmp_path / "config", url, certificate_authority=ca, tls_server_name="127.0.0.2")
        async with operator() as (kube, seen):
            assert await listed(kube) == ["demo"]
            await until("demo", seen)
        kubeconfig(tmp_path / "config", url, certificate_authority=ca)
        async with operator() as (kube, seen):
            with pytest.raises(KubeError, match="certificate verify failed"):
                await listed(kube)
            await asyncio.sleep(0.5)
            assert not seen
