"""Tests that no route serves a request that a page of another site may have sent."""

import re
from pathlib import Path

import httpx
import pytest
from tests.support.in_process_member import running_member
from tests.unit.api.support import Ledger

from oarlock.api.http.browser_requests import browser_error
from oarlock.testing import LocalStore
from oarlock.typed import TypedMachine

CROSS_SITE = {"origin": "http://other.test"}
REBOUND = {"origin": "http://other.test:2379", "host": "other.test:2379", "connection": "keep-alive"}
REBOUND_READ = {"host": "other.test:2379", "connection": "keep-alive", "accept-language": "en"}


def is_rejected(headers: dict[str, str], method: str = "PUT", *, authentication: bool = False) -> bool:
    scope = {"method": method, "headers": [(name.encode(), value.encode()) for name, value in headers.items()]}
    return browser_error(scope, "http://m1.example:2379", authentication=authentication) is not None


def own_page(origin: str) -> dict[str, str]:
    return {"origin": origin, "host": origin.partition("://")[2], "connection": "keep-alive"}


@pytest.mark.slow
@pytest.mark.parametrize("custom_machine", [False, True])
async def test_every_write_route_rejects_other_sites(tmp_path: Path, custom_machine: bool) -> None:
    async with running_member(tmp_path, machine=TypedMachine(Ledger) if custom_machine else None) as member:
        paths = (await member.client.get("/openapi.json")).json()["paths"]
        writes = [
            (method, re.sub("{.*?}", "1", path))
            for path, methods in paths.items()
            for method in methods.keys() & {"put", "post", "delete"}
        ]
        assert len(writes) > 4
        for headers in (CROSS_SITE, REBOUND):
            for method, path in writes:
                response = await member.client.request(method, path, headers=headers, json={})
                assert (response.status_code, response.json()["code"]) == (403, "foreign_origin"), (method, path)
            gateway = await member.client.post("/v3/kv/put", headers=headers, json={"key": "aw=="})
            assert (gateway.status_code, gateway.json()["code"]) == (403, 7)


@pytest.mark.parametrize(
    "headers",
    [
        {"host": "other.test:2379", "connection": "keep-alive"},
        own_page("http://127.0.0.1:8080"),
        own_page("http://[::1]:2379"),
        own_page("http://localhost:2379"),
        own_page("http://m1.example:2379"),
        own_page("https://any.example"),
        {"origin": "http://proxy.example", "host": "proxy.example"},
        {"origin": "https://proxy.example", "host": "10.0.0.1:2379", "sec-fetch-site": "same-origin"},
    ],
)
def test_programs_and_the_members_own_pages_may_write(headers: dict[str, str]) -> None:
    assert not is_rejected(headers)


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "null", "host": "localhost:2379"},
        {"origin": "http://localhost:8080", "host": "localhost:2379"},
        {"origin": "http://m1.example", "host": "m1.example", "sec-fetch-site": "cross-site"},
        own_page("http://localhost.other.test:2379"),
        own_page("http://127.0.0.1.other.test:2379"),
        own_page("http://[broken"),
        {**REBOUND, "authorization": "Bearer ignored-without-authentication"},
    ],
)
def test_other_pages_may_not_write(headers: dict[str, str]) -> None:
    assert is_rejected(headers)


@pytest.mark.slow
@pytest.mark.parametrize("custom_machine", [False, True])
async def test_every_read_route_rejects_a_foreign_host(tmp_path: Path, custom_machine: bool) -> None:
    async with running_member(tmp_path, machine=TypedMachine(Ledger) if custom_machine else None) as member:
        paths = (await member.client.get("/openapi.json")).json()["paths"]
        reads = [re.sub("{.*?}", "1", path) for path, methods in paths.items() if "get" in methods]
        assert "/v1/snapshot" in reads
        for path in reads:
            response = await member.client.get(path, headers=REBOUND_READ)
            assert (response.status_code, response.json()["code"]) == (403, "foreign_origin"), path


@pytest.mark.slow
def test_the_fast_path_of_a_local_store_rejects_a_foreign_host() -> None:
    with LocalStore() as local, httpx.Client(base_url=local.url, trust_env=False) as http:
        http.put("/v1/kv/a", content="private").raise_for_status()
        for _ in range(3):  # Later requests are found in the header cache.
            assert http.get("/v1/kv/a", headers={"host": "three.default.svc:2379"}).text == "private"
            assert http.get("/v1/kv/a", headers={"accept-language": "en"}).text == "private"
            assert http.get("/v1/kv/a", headers=REBOUND_READ).status_code == 403
            assert http.head("/v1/kv/a", headers=REBOUND_READ).status_code == 403


@pytest.mark.parametrize(
    "headers",
    [
        {"accept-language": "en-US,en;q=0.9", "user-agent": "python-httpx/0.28.1"},
        {"accept-language": ""},
        {"accept-language": "*", "x-forwarded-for": "192.0.2.7", "authorization": "Bearer ignored"},
        {"user-agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"},
        {"referer": "http://other.test:2379/"},
    ],
)
def test_a_page_cannot_disguise_its_read(headers: dict[str, str]) -> None:
    direct = {**headers, "connection": "keep-alive"}
    assert is_rejected({**direct, "host": "other.test:2379"}, "GET")
    assert not is_rejected({**direct, "host": "other.test:2379"}, "GET", authentication=True)
    assert not is_rejected({**headers, "host": "proxy.example"}, "GET")
    for host in ("localhost:2379", "127.0.0.1:2379", "[::1]:2379", "172.17.0.2", "M1.example:2379"):
        assert not is_rejected({**direct, "host": host}, "GET")


@pytest.mark.parametrize(
    "headers",
    [
        {"user-agent": "python-requests/2.32.3", "accept-encoding": "gzip, deflate"},
        {"user-agent": "node", "accept-language": "*", "sec-fetch-mode": "cors"},
        {"user-agent": "Mozilla/5.0 (Windows NT; Windows NT 10.0; en-US) WindowsPowerShell/5.1"},
    ],
)
def test_programs_may_use_any_host_name(headers: dict[str, str]) -> None:
    for method in ("GET", "PUT"):
        assert not is_rejected({**headers, "host": "three.default.svc:2379", "connection": "keep-alive"}, method)


def test_with_authentication_the_token_decides() -> None:
    assert is_rejected(CROSS_SITE, authentication=True)
    assert not is_rejected({**CROSS_SITE, "authorization": "Bearer token"}, authentication=True)
    assert not is_rejected(REBOUND, authentication=True)
