"""Tests the metrics, the console and the query time limit of an embedded member."""

import json
from pathlib import Path

import httpx
import pytest
from tests.integration.support.threaded_members import local_urls
from tests.support.mounted_member import mounted_member
from tests.support.slow_queries import Reports

from oarlock import MachineError, Member

SECRET = "a-secret-of-all-members"
TOKEN = {"authorization": f"Bearer {SECRET}"}
PATHS = ("metrics", "console/", "v1/overview", "v1/tables/rows", "openapi.json", "admin/status")


async def statuses(http: httpx.AsyncClient, headers: dict[str, str]) -> list[int]:
    return [(await http.get(path, headers=headers)).status_code for path in PATHS]


async def test_metrics_and_console_are_off_by_default(tmp_path: Path) -> None:
    async with (
        mounted_member(tmp_path, Reports, token=SECRET) as (_, url),
        httpx.AsyncClient(base_url=url, timeout=60) as http,
    ):
        assert await statuses(http, {}) == [401] * 6
        assert (await statuses(http, TOKEN))[:4] == [404] * 4


async def test_console_below_a_prefix_needs_a_token_and_does_not_block_the_shutdown(tmp_path: Path) -> None:
    async with httpx.AsyncClient(timeout=60, follow_redirects=True) as http:
        async with mounted_member(tmp_path, Reports, token=SECRET, metrics=True, console=True) as (member, url):
            http.base_url = url
            await member.do(Reports.put, 1)
            assert await statuses(http, {}) == [200, 200, 401, 401, 401, 401]
            assert await statuses(http, TOKEN) == [200] * 6
            assert (await http.post("v1/commands/put", json={"value": 9})).status_code == 401
            assert (await http.get("console")).url == f"{url}/console/"
            assert (await http.get("console/settings.json")).json()["needs_token"]
            assert 'oarlock_machine_executions_total{command="put"}' in (await http.get("metrics")).text
            request = http.build_request("GET", "v1/queries/get", headers={**TOKEN, "accept": "application/x-ndjson"})
            lines = (await http.send(request, stream=True)).aiter_lines()
            assert json.loads(await anext(lines))["result"] == 1
        assert [json.loads(line) async for line in lines][-1]["code"] == "stopping"


async def test_console_accepts_client_tokens_while_authentication_is_enabled(tmp_path: Path) -> None:
    async with (
        mounted_member(tmp_path, Reports, token=SECRET, console=True) as (_, url),
        httpx.AsyncClient(base_url=url, timeout=60) as http,
    ):
        token = (await http.post("admin/access", json={"enabled": True}, headers=TOKEN)).json()["token"]
        assert await statuses(http, {"authorization": f"Bearer {token}"}) == [401, 200, 200, 200, 200, 401]
        assert await statuses(http, {}) == [401, 200, 401, 401, 200, 401]


async def test_member_without_a_token_serves_only_its_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    async with (
        mounted_member(tmp_path / "data", Reports, console=True) as (_, url),
        httpx.AsyncClient(base_url=url, timeout=60) as http,
    ):
        for headers in ({}, {"authorization": "Bearer members without a token speak on loopback only"}):
            assert await statuses(http, headers) == [401, 200, 401, 401, 401, 401]
        token = (tmp_path / ".local/state/oarlock/embedded-token").read_text().strip()
        browser = {"authorization": f"Bearer {token}", "host": "app.example", "accept-language": "en"}
        assert (await statuses(http, browser))[1:] == [200] * 5


def test_member_in_a_thread_aborts_a_query_and_reports_it(tmp_path: Path) -> None:
    (url,) = local_urls(1, "/raft")
    options = {"query_timeout": 1, "timeout": 30, "metrics": True, "console": True}
    with Member(Reports, name="a", data_dir=tmp_path, url=url, **options).in_thread() as member:
        member.do(Reports.put, 1)
        with pytest.raises(MachineError, match="endless exceeded its time limit of 1 s") as raised:
            member.query(Reports.endless, "sleep")
        assert (raised.value.code, raised.value.retryable) == ("query_timeout", False)
        assert "oarlock_query_timeouts_total 1.0" in httpx.get(f"{url}/metrics", timeout=60).text
        assert httpx.get(f"{url}/v1/overview", timeout=60).status_code == 401


@pytest.mark.parametrize("seconds", [0, float("nan"), "5"])
def test_invalid_query_timeout_is_rejected(tmp_path: Path, seconds: float) -> None:
    with pytest.raises(ValueError, match="query_timeout must be"):
        Member(Reports, name="a", data_dir=tmp_path, url="http://127.0.0.1:1", query_timeout=seconds)
