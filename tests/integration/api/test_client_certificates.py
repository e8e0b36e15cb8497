"""Tests client certificates on /v1, with a real member. tests/integration/etcd covers gRPC and the JSON gateway."""

import asyncio
import datetime
import http.client
import pathlib
import shutil
import socket
import ssl
from collections.abc import AsyncIterator

import httpx
import pytest
from tests.integration.support.commands import Shell
from tests.support import x509_certificates
from tests.support.client_certificates import CertifyingMember, certifying_member, new_ca

from oarlock.client import AsyncClient, Client, Error

REQUESTS = [
    ("PUT", "/v1/kv/k"),
    ("GET", "/v1/kv/k"),
    ("GET", "/v1/kv?prefix=k"),
    ("POST", "/v1/txn"),
    ("GET", "/v1/status"),
    ("GET", "/v1/snapshot?fresh=true"),
    ("GET", "/openapi.json"),
    ("GET", "/version"),
    ("GET", "/health"),
    ("GET", "/no/such/route"),
]


@pytest.fixture
async def member(tmp_path: pathlib.Path) -> AsyncIterator[CertifyingMember]:
    async with certifying_member(tmp_path) as running:
        yield running


def code_of(response: httpx.Response) -> tuple[int, str]:
    return response.status_code, "" if response.is_success else response.json()["code"]


def request_over(member: CertifyingMember, context: ssl.SSLContext, session: ssl.SSLSession | None = None):
    """Sends one request on a new connection. Returns the status, the TLS session and whether it was resumed."""
    with (
        socket.create_connection(("127.0.0.1", member.port), 30) as plain,
        context.wrap_socket(plain, server_hostname="localhost", session=session) as tls,
    ):
        tls.sendall(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n")
        response = http.client.HTTPResponse(tls)
        response.begin()
        response.read()
        found = response.status, tls.session, tls.session_reused
        tls.unwrap()  # The server keeps a session for resumption only after an orderly shutdown.
        return found


async def test_without_authentication_every_route_requires_a_certificate(member: CertifyingMember) -> None:
    async with member.http(member.certificate("web")) as web, member.http() as nobody, member.plaintext() as plain:
        assert (await web.put("/v1/kv/k", content=b"first")).status_code == 201
        for client in (nobody, plain):
            for method, path in REQUESTS:
                assert code_of(await client.request(method, path)) == (403, "certificate_required"), path
        assert (await web.get("/v1/kv/k")).content == b"first"
        assert (await web.get("/v1/status")).status_code == 200
    assert len((await member.cluster.status("a"))["client_authorities"]) == 1
    assert (await member.cluster.http.get(f"{member.process.ops_url}/healthz/ready")).status_code == 200
    assert (await member.cluster.http.get(f"{member.process.peer_url}/admin/snapshot")).status_code == 200


async def test_a_members_certificate_is_not_a_client_certificate(member: CertifyingMember) -> None:
    async with member.http(member.own) as client:
        with pytest.raises(httpx.TransportError):
            await client.get("/v1/status")


async def test_common_name_selects_only_a_certificate_token(member: CertifyingMember) -> None:
    admin = await member.switch_authentication(True)
    assert (await member.admin("tokens", name="web", certificate=True, write=["web/"]))["token"] is None
    other = (await member.admin("tokens", name="other", write=["other/"]))["token"]
    web = member.certificate("web")
    cases = [
        (web, "", "web/k", 201),
        (web, "", "other/k", 403),
        (web, other, "other/k", 201),  # A token in the request wins, also if it is narrower or unknown.
        (web, other, "web/k", 403),
        (web, "web.wrong", "web/k", 401),
        (None, "web.", "web/k", 401),
        (None, "", "web/k", 401),
        (None, other, "other/j", 201),
        (member.certificate("admin"), "", "web/k", 401),  # This token has a secret.
        (member.certificate("unknown"), "", "web/k", 401),
    ]
    for presented, token, key, expected in cases:
        async with member.http(presented, token) as client:
            assert (await client.put(f"/v1/kv/{key}", content=b"small")).status_code == expected, (presented, token)
            large = await client.put(f"/v1/kv/{key}-large", content=bytes(20_000))  # This takes the ASGI path.
            assert large.status_code == expected, (presented, token)
            assert (await client.get("/v1/status")).status_code == (401 if expected == 401 else 200)
    async with member.http(web) as client, member.http(token=admin) as administrator:
        assert (await client.get("/v1/tokens")).status_code == 403
        listed = (await administrator.get("/v1/tokens")).json()["tokens"]
        assert [one["name"] for one in listed if one["certificate"]] == ["web"]
        both = await administrator.post("/v1/tokens", json={"name": "x", "certificate": True, "sha256": "0" * 64})
        assert both.status_code == 400
        assert (await administrator.delete("/v1/tokens/web")).status_code == 204
        assert (await client.put("/v1/kv/web/k")).status_code == 401


async def test_header_cache_does_not_share_certificates_between_connections(member: CertifyingMember) -> None:
    """The connections send identical bytes, and each has already used the fast path, so they share a cache entry."""
    await member.switch_authentication(True)
    for name in ("one", "two"):
        await member.admin("tokens", name=name, certificate=True, write=[f"{name}/"])
    token = (await member.admin("tokens", name="three", write=["three/"]))["token"]
    streams = {
        name: await asyncio.open_connection("127.0.0.1", member.port, ssl=member.context(presented))
        for name, presented in (("one", member.certificate("one")), ("two", member.certificate("two")), ("three", None))
    }

    async def put(name: str, prefix: str, header: str = "") -> int:
        reader, writer = streams[name]
        writer.write(f"PUT /v1/kv/{prefix}/k HTTP/1.1\r\nhost: a\r\n{header}content-length: 1\r\n\r\nv".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        await reader.readexactly(int(head.partition(b"content-length: ")[2].split()[0]))
        return int(head[9:12])

    assert await put("three", "three", f"authorization: Bearer {token}\r\n") == 201
    assert [await put(name, name) for name in ("one", "two", "one", "two")] == [201, 201, 200, 200]
    assert [await put("one", "two"), await put("two", "one"), await put("three", "two")] == [403, 403, 401]
    await member.switch_authentication(False)
    assert [await put("one", "two"), await put("three", "two")] == [200, 403]
    for _, writer in streams.values():
        writer.close()


async def test_disabling_authentication_cuts_off_clients_without_a_certificate(member: CertifyingMember) -> None:
    token = await member.switch_authentication(True)
    async with (
        member.http(token=token) as bare,
        member.http(member.certificate("web"), token) as certified,
        bare.stream("GET", "/v1/watch?key=k") as ended,
        certified.stream("GET", "/v1/watch?key=k") as continued,
    ):
        assert (ended.status_code, continued.status_code) == (200, 200)
        reader, writer = await asyncio.open_connection("127.0.0.1", member.port, ssl=member.context())
        writer.write(f"PUT /v1/kv/k HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n".encode())
        writer.write(b"content-length: 1\r\n\r\n")  # The fast path accepts this head, and waits for the body.
        assert (await bare.put("/v1/kv/other")).status_code == 201
        await member.switch_authentication(False)
        writer.write(b"v")
        assert (await reader.readline()).startswith(b"HTTP/1.1 403")
        writer.close()
        assert code_of(await bare.put("/v1/kv/other")) == (403, "certificate_required")
        assert (await certified.put("/v1/kv/k", content=b"confidential")).status_code == 201
        async with asyncio.timeout(30):
            async for line in continued.aiter_lines():
                if "confidential" in line:
                    break
            async for line in ended.aiter_lines():
                assert "confidential" not in line
                if "certificate_required" in line:
                    break
            else:
                pytest.fail("the watch ended without an error")


@pytest.mark.parametrize("authentication", [False, True])
async def test_foreign_page_cannot_use_the_browsers_certificate(member: CertifyingMember, authentication: bool) -> None:
    if authentication:
        await member.switch_authentication(True)
        await member.admin("tokens", name="browser", certificate=True, admin=True)
    requests = [*REQUESTS[:6], ("POST", "/v1/tokens"), ("POST", "/%761/tokens"), ("DELETE", "/v1/kv/k")]
    async with member.http(member.certificate("browser")) as browser:
        for headers in ({"origin": "https://other.test"}, {"origin": "null"}, {"sec-fetch-site": "cross-site"}):
            for method, path in requests:
                response = await browser.request(method, path, headers=headers)
                assert code_of(response) == (403, "foreign_origin"), (method, path, headers)
        own = {"origin": member.url, "sec-fetch-site": "same-origin"}
        assert (await browser.put("/v1/kv/k", headers=own)).status_code == 201


@pytest.mark.long
async def test_removed_ca_loses_its_connections_and_sessions(member: CertifyingMember, tmp_path: pathlib.Path) -> None:
    kept, added = new_ca(tmp_path / "kept"), new_ca(tmp_path / "added")
    member.client_ca_file.write_bytes(member.clients.file.read_bytes() + kept.file.read_bytes())
    assert member.process.stop() == 0
    member.process.start()
    await member.cluster.ready("a")
    old = member.certificate("old")
    context = member.context(old)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    _, session, _ = request_over(member, context)
    assert request_over(member, context, session)[::2] == (200, True)
    async with (
        member.http(old) as removed,
        member.http(kept.issue("kept", ["client.test"])) as remaining,
        removed.stream("GET", "/v1/watch?key=k") as ended,
        remaining.stream("GET", "/v1/watch?key=k") as continued,
        asyncio.timeout(60),
    ):
        member.client_ca_file.write_bytes(kept.file.read_bytes() + added.file.read_bytes())
        with pytest.raises(httpx.TransportError):
            await ended.aread()
        with pytest.raises(OSError):  # noqa: PT011  # The failure is a TLS alert or a reset, depending on timing.
            request_over(member, context, session)
        async with member.http(added.issue("new", ["client.test"])) as new:
            assert (await new.put("/v1/kv/k", content=b"later")).status_code == 201
        assert await anext(line async for line in continued.aiter_lines() if "later" in line)


@pytest.mark.long
async def test_resumed_session_does_not_outlive_its_certificate(member: CertifyingMember) -> None:
    age = datetime.datetime.now(datetime.UTC) - member.clients._now
    brief = member.clients.issue("brief", ["client.test"], days=(age.total_seconds() + 4) / 86400)
    modern, older = member.context(brief), member.context(brief)
    older.maximum_version = ssl.TLSVersion.TLSv1_2
    status, session, _ = request_over(member, older)
    assert status == 200
    assert not request_over(member, modern)[1].has_ticket
    await asyncio.sleep(4.1)
    assert request_over(member, older, session)[::2] == (403, True)


@pytest.mark.long
async def test_clients_and_the_command_present_a_certificate(member: CertifyingMember, tmp_path: pathlib.Path) -> None:
    web, ca_file = member.certificate("web"), str(member.own.authority)
    files = {"ca_file": ca_file, "cert_file": str(web.certificate), "key_file": str(web.key)}
    async with AsyncClient(member.url, **files) as client:
        await client.put("web/k", "value")
    with Client(member.url, ca_file=ca_file) as bare, pytest.raises(Error, match="OARLOCK_CERT_FILE") as raised:
        bare.put("web/k", "other")
    assert (raised.value.code, raised.value.outcome) == ("certificate_required", "not_applied")

    shell = Shell.of(member.cluster).having(OARLOCK_ENDPOINTS=member.url, OARLOCK_CA_FILE=ca_file)
    assert b"requires a client certificate" in shell.run("get", "web/k").stderr
    assert b"value" in shell.output("--cert-file", web.certificate, "--key-file", web.key, "get", "web/k")
    rejected = shell.run("--cert-file", member.own.certificate, "--key-file", member.own.key, "get", "web/k")
    assert b"--tls-client-ca" in rejected.stderr, rejected

    token = await member.switch_authentication(True)
    assert shell.output("token", "create", "web", "--certificate", "--read", "web/", "--token", token) == b""
    assert b"web (certificate)" in shell.output("token", "list", "--token", token)
    combined = tmp_path / "combined.pem"
    combined.write_bytes(web.certificate.read_bytes() + web.key.read_bytes())
    assert b"value" in shell.having(OARLOCK_CERT_FILE=str(combined)).output("get", "web/k")


async def test_client_uses_a_renewed_certificate_for_new_connections(member: CertifyingMember) -> None:
    await member.switch_authentication(True)
    await member.admin("tokens", name="renewed", certificate=True, write=[""])
    first, renewed = member.certificate("first"), member.certificate("renewed")
    files = {"ca_file": str(member.own.authority), "cert_file": str(first.certificate), "key_file": str(first.key)}
    with Client(member.url, **files) as client:
        shutil.copy(renewed.certificate, first.certificate)  # The key does not match yet, so the old pair is used.
        with pytest.raises(Error, match="common name 'first'"):
            client.put("k", "v")
        shutil.copy(renewed.key, first.key)
        assert member.process.stop() == 0
        member.process.start()
        await member.cluster.ready("a")
        client.put("k", "v")


def test_unusable_client_ca_prevents_the_start(tmp_path: pathlib.Path) -> None:
    members = new_ca(tmp_path / "members")
    own = members.issue("a", ["127.0.0.1"])
    serve = ["serve", "--data-dir", tmp_path / "data", "--cluster-token-file", tmp_path / "absent"]
    tls = ["--tls-cert", own.certificate, "--tls-key", own.key, "--tls-ca", own.authority]
    unconstrained = tmp_path / "unconstrained.pem"
    unconstrained.write_bytes(x509_certificates.certificate(datetime.datetime.now(datetime.UTC), ca="root").certificate)
    for options, message in [
        (["--tls-client-ca", members.file], b"requires TLS on the client port"),
        ([*tls, "--tls-client", "off", "--tls-client-ca", members.file], b"requires TLS on the client port"),
        ([*tls, "--tls-client-ca", tmp_path / "missing.pem"], b"missing.pem cannot be read"),
        ([*tls, "--tls-client-ca", own.key], b"does not contain a PEM certificate"),
        ([*tls, "--tls-client-ca", members.file], b"use a separate CA for clients"),
        ([*tls, "--tls-client-ca", own.certificate], b"use a separate CA for clients"),
        (["--tls-token-ca", members.file], b"--tls-token-ca requires TLS on the client port"),
        ([*tls, "--tls-token-ca", members.file], b"use a separate CA for clients"),
        ([*tls, "--tls-token-ca", unconstrained], b"pathlen:0"),
    ]:
        result = Shell({}).run(*serve, *options)
        assert result.returncode != 0
        assert message in result.stderr, result
