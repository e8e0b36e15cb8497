"""Tests that no route accepts a write that a page of another site may have sent."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from tests.support.in_process_member import running_member
from tests.unit.api.support import Ledger

from oarlock.api.http.browser_writes import browser_write_error
from oarlock.typed import TypedMachine

CROSS_SITE = {"origin": "http://other.test"}
REBOUND = {"origin": "http://other.test:2379", "host": "other.test:2379", "connection": "keep-alive"}


def is_rejected(headers: dict[str, str], method: str = "PUT", *, authentication: bool = False) -> bool:
    scope = {"method": method, "headers": [(name.encode(), value.encode()) for name, value in headers.items()]}
    return browser_write_error(scope, "http://m1.example:2379", authentication=authentication) is not None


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
    assert not is_rejected(headers, "GET")


def test_with_authentication_the_token_decides() -> None:
    assert is_rejected(CROSS_SITE, authentication=True)
    assert not is_rejected({**CROSS_SITE, "authorization": "Bearer token"}, authentication=True)
    assert not is_rejected(REBOUND, authentication=True)
