"""Tests how a real member serves the console's files. tests/console tests the page in a browser."""

import pathlib
import subprocess
import sys

import httpx
import pytest
from tests.support.process_cluster import cluster

BROWSER = {"accept": "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"}


async def test_files_need_no_token_and_only_browsers_are_redirected(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "a") as running:
        member = running.members["a"]
        (await running.http.post(f"{member.peer_url}/admin/access", json={"enabled": True})).raise_for_status()
        async with httpx.AsyncClient(base_url=member.client_url, trust_env=False, timeout=60) as client:
            for response in (await client.get("/", headers=BROWSER), await client.get("/console")):
                assert (response.status_code, response.headers["location"]) == (302, "console/")
            for accept in ("*/*", "application/json", "text/html, image/gif, image/jpeg, */*; q=0.2"):
                assert (await client.get("/", headers={"accept": accept})).json()["code"] == "no_such_route"

            page = await client.get("/console/")
            assert page.headers["content-type"] == "text/html; charset=utf-8"
            assert page.headers["content-security-policy"].startswith("default-src 'none'; script-src 'self';")
            assert (await client.get("/console/", headers={"if-none-match": page.headers["etag"]})).status_code == 304
            assert (await client.get("/console/settings.json")).json()["needs_token"] is True
            assert (await client.put("/console/main.js")).status_code == 405
            for path in ("missing.js", "lib", "%2e%2e/app.py", "%00"):
                assert (await client.get(f"/console/{path}")).status_code == 404
        assert running.complaints() == []


async def test_the_console_can_be_turned_off(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OARLOCK_CONSOLE", "false")  # The operator uses this variable.
    async with cluster(tmp_path, "a") as running:
        for path in ("/", "/console", "/console/", "/console/main.js", "/console/settings.json"):
            response = await running.http.get(running.members["a"].client_url + path, headers=BROWSER)
            assert response.status_code == 404, path


async def test_small_writes_from_other_sites_do_not_bypass_the_check(tmp_path: pathlib.Path) -> None:
    """A small write normally takes the fast path, and a repeated one also skips the parser."""
    async with cluster(tmp_path, "a") as running:
        url = f"{running.members['a'].client_url}/v1/kv/k"
        for _ in range(3):
            assert (await running.http.put(url, content=b"own")).is_success
        for _ in range(3):
            response = await running.http.put(url, content=b"new", headers={"origin": "http://other.test"})
            assert response.status_code == 403
        assert (await running.http.get(url)).content == b"own"


def test_a_member_does_not_import_the_console_at_startup() -> None:
    program = "import sys, oarlock.api.server; print([name for name in sys.modules if 'api.console' in name])"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"
