"""Tests `kubectl raft console` with real members. tests/console/test_kubectl.py adds a real browser."""

import contextlib
import pathlib
import stat

import httpx
import pytest
from tests.support.client_certificates import new_ca
from tests.support.kubectl_console import Plugin, default_cluster
from tests.support.process_cluster import cluster


async def sign_in(client: httpx.AsyncClient, url: str) -> str:
    """Returns the path of the new session. The client keeps the cookie."""
    response = await client.get(url)
    assert response.status_code == 303
    return response.headers["location"].removesuffix("/console/")


@pytest.mark.slow
async def test_the_address_stays_valid_when_the_member_stops(tmp_path: pathlib.Path) -> None:
    async with (
        cluster(tmp_path, "demo-0", "demo-1") as running,
        (plugin := Plugin(tmp_path, running, {})).serving() as client,
    ):
        assert await plugin.opened() == plugin.url == str(client.base_url.join("/console/"))
        assert (await client.get(plugin.url)).text.startswith("<!doctype html>")
        assert (await client.get("/v1/status")).json()["node_id"].startswith("demo-0")
        async with httpx.AsyncClient(trust_env=False, timeout=60) as other_site:
            rebound = await other_site.get(client.base_url.join("/v1/status"), headers={"host": "other.test"})
            assert rebound.status_code == 403

        running.members["demo-0"].kill()
        status = None
        for _ in range(3):  # One failure closes the old connection, and a second one ends the port forward.
            with contextlib.suppress(httpx.TransportError):
                status = (await client.get("/v1/status")).json()
        assert status is not None
        assert status["node_id"].startswith("demo-1")


@pytest.mark.slow
async def test_only_the_signed_in_browser_gets_the_administrator_token(tmp_path: pathlib.Path) -> None:
    async with default_cluster(tmp_path) as plugin, plugin.serving() as client:
        start_page = pathlib.Path(httpx.URL(await plugin.opened()).path)
        assert (start_page.parent, stat.S_IMODE(start_page.stat().st_mode)) == (tmp_path, 0o600)  # noqa: ASYNC240
        assert (await client.get("/v1/kv/k")).status_code == 401

        session, value = await sign_in(client, plugin.url), b"GET / HTTP/1.1\r\n\r\n" * 10_000
        assert (await client.put(f"{session}/v1/kv/k", content=value)).status_code == 201
        assert (await client.get(f"{session}/v1/kv/k")).content == value
        assert (await client.get("/v1/kv/k")).status_code == 401, "on the same connection"
        settings = [(await client.get(f"{path}/console/settings.json")).json() for path in (session, "")]
        assert [one["needs_token"] for one in settings] == [False, True]
        for header in ({"origin": "http://127.0.0.1:1"}, {"sec-fetch-site": "same-site"}, {"host": "other.test"}):
            assert (await client.get(f"{session}/v1/kv/k", headers=header)).status_code == 403
        assert (await client.get(f"{session}/v1/kv/k", headers={"authorization": "Bearer own"})).status_code == 401

        async with httpx.AsyncClient(base_url=client.base_url, trust_env=False, timeout=60) as other_user:
            for path in (plugin.url, f"{session}/v1/kv/k", "/sign-in/guess/console/", "/session/guess/v1/kv/k"):
                assert "not signed in" in (await other_user.get(path)).text
            guess = {"cookie": "oarlock-session=guess"}
            assert (await other_user.get(f"{session}/v1/kv/k", headers=guess)).status_code == 403
    assert "To sign in another browser, open http://127.0.0.1" in plugin.notes
    assert plugin.token not in plugin.notes + plugin.url


@pytest.mark.long
async def test_the_console_asks_for_a_token_if_the_secret_cannot_be_used(tmp_path: pathlib.Path) -> None:
    async def read_notes() -> str:
        async with plugin.serving("--no-browser") as client:
            assert plugin.url == str(client.base_url.join("/console/"))
            assert (await client.get("/console/settings.json")).json()["needs_token"]
            assert (await client.get("/v1/status")).status_code == 401
            assert (await client.get("/v1/status", headers={"authorization": f"Bearer {token}"})).status_code == 200
        return plugin.notes

    async with default_cluster(tmp_path) as plugin:
        token = plugin.token
        plugin.store_token(f"{token}x")
        assert "the members reject the token in the Secret demo-client-admin" in await read_notes()
        plugin.store_token("\n")
        assert "demo-client-admin cannot be used: the token is empty" in await read_notes()
        (tmp_path / "secret.json").write_text("")
        assert "demo-client-admin cannot be used: it does not exist" in await read_notes()
        plugin.forbid_secrets()
        assert "you may not get secrets" in await read_notes()


@pytest.mark.long
async def test_tls_is_verified_and_a_client_certificate_is_presented(tmp_path: pathlib.Path) -> None:
    members, clients = new_ca(tmp_path / "members"), new_ca(tmp_path / "clients")
    own = members.issue("member", ["127.0.0.1", "*.demo-peers.prod.svc"])
    options = ["--tls-cert", own.certificate, "--tls-key", own.key, "--tls-ca", own.authority]
    options += ["--tls-client-ca", clients.file]
    async with cluster(tmp_path, "demo-0", options=map(str, options), ca_file=members.file) as running:
        plugin = Plugin(tmp_path, running, {"tls": {}}, ca=clients.file.read_text())
        assert "certificate verify failed" in await plugin.failure()
        plugin.write("ca", {"data": {"ca.crt": members.file.read_text()}})
        assert "requires a client certificate; give --cert-file" in await plugin.failure()

        web = clients.issue("web", ["client.test"])
        async with plugin.serving("--no-browser", "--cert-file", web.certificate, "--key-file", web.key) as client:
            session, own_page = await sign_in(client, plugin.url), {"origin": str(client.base_url).rstrip("/")}
            assert (await client.put(f"{session}/v1/kv/k", headers=own_page)).status_code == 201
            assert (await client.put(f"{session}/v1/kv/k", headers={"origin": "http://other.test"})).status_code == 403
            # These requests share a connection, on which only the session may use the certificate.
            paths = (f"{session}/v1/kv/k", "/v1/kv/k", f"{session}/v1/kv/k")
            assert [(await client.get(path)).status_code for path in paths] == [200, 403, 200]
        assert not (tmp_path / "opened").exists()


@pytest.mark.long
async def test_the_command_explains_why_there_is_no_console(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "demo-0", options=["--no-console"]) as running:
        assert "remove spec.console" in await Plugin(tmp_path, running, {"console": False}).failure()
        plugin = Plugin(tmp_path, running, {})
        assert "demo-0 has no console" in await plugin.failure()
        plugin.write("pods", {"items": [{"metadata": {"name": "demo-0"}, "status": {"phase": "Pending"}}]})
        assert "has no running member" in await plugin.failure()
