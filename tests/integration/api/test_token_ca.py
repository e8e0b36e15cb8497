"""Tests `--tls-token-ca` with a real member: its certificates count only while authentication is enabled."""

import asyncio
import pathlib

from tests.support.client_certificates import certifying_member, new_ca


async def test_token_ca_does_not_satisfy_a_required_client_certificate(tmp_path: pathlib.Path) -> None:
    users = new_ca(tmp_path / "users")
    async with (
        certifying_member(tmp_path, "--tls-token-ca", users.file) as member,
        member.http(member.certificate("web")) as own,
        member.http(users.issue("web", [])) as user,
    ):

        async def assert_only_the_client_ca_admits() -> None:
            assert (await own.put("/v1/kv/web/k", content=b"confidential")).is_success
            for method, path in (("PUT", "/v1/kv/web/k"), ("GET", "/v1/kv/web/k"), ("GET", "/v1/snapshot")):
                assert (await user.request(method, path)).json().get("code") == "certificate_required"
            assert "requires a client certificate" in (await user.post("/v3/kv/range", json={"key": "aw=="})).text

        await assert_only_the_client_ca_admits()
        await member.switch_authentication(True)
        await member.admin("tokens", name="web", certificate=True, read=["web/"], write=["web/"])
        for client in (own, user):  # The first request caches a caller with the same common name.
            assert (await client.put("/v1/kv/other")).json()["code"] == "forbidden"
            assert (await client.put("/v1/kv/web/k")).is_success
        async with user.stream("GET", "/v1/watch?key=web/k") as watch, asyncio.timeout(60):
            assert watch.status_code == 200
            await member.switch_authentication(False)
            await assert_only_the_client_ca_admits()
            lines = (line async for line in watch.aiter_lines() if "confidential" in line or "certificate" in line)
            assert "certificate_required" in await anext(lines)


async def test_token_ca_alone_requires_no_certificate(tmp_path: pathlib.Path) -> None:
    async with (
        certifying_member(tmp_path, ca_option="--tls-token-ca") as member,
        member.http(member.certificate("web")) as web,
        member.http() as nobody,
    ):
        assert (await member.cluster.status("a"))["client_authorities"] == []
        assert [(await client.put("/v1/kv/k")).status_code for client in (web, nobody)] == [201, 200]
        token = await member.switch_authentication(True)
        await member.admin("tokens", name="web", certificate=True, read=["k"], write=["k"])
        assert [(await client.put("/v1/kv/k")).status_code for client in (web, nobody)] == [200, 401]
        assert (await nobody.put("/v1/kv/k", headers={"authorization": f"Bearer {token}"})).status_code == 200
        for method in ("GET", "PUT"):
            assert (await web.request(method, "/v1/kv/k", headers={"origin": "https://other.test"})).status_code == 403
