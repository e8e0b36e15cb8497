"""Real members reject the requests of a client that belongs to a different cluster."""

import asyncio
from collections.abc import Iterator

import httpx
import pytest

from oarlock.cli.command_client import CommandClient
from oarlock.client import AsyncClient, Client, Error
from oarlock.errors import CallError
from oarlock.testing import LocalStore


@pytest.fixture(scope="module")
def urls() -> Iterator[list[str]]:
    with LocalStore() as first, LocalStore() as second:
        yield [first.url, second.url]


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "/v1/kv/key", b"fast path"),
        ("PUT", "/v1/kv/key", b"large" * 10_000),
        ("GET", "/v1/kv?prefix=", b""),
        ("POST", "/v1/locks/job", b'{"ttl_seconds": 600}'),
        ("POST", "/v3/kv/put", b'{"key": "YQ=="}'),
        ("GET", "/v1/snapshot", b""),
    ],
    ids=lambda value: str(value)[:16],
)
def test_a_member_acts_only_for_its_own_cluster(urls: list[str], method: str, path: str, body: bytes) -> None:
    with httpx.Client(base_url=urls[0], trust_env=False) as http:
        before = http.get("/v1/kv/missing").headers
        for _ in range(2):  # The second request finds its headers in the cache.
            rejected = http.request(method, path, content=body, headers={"oarlock-cluster": "other"})
            assert (rejected.is_client_error, "belongs to the cluster" in rejected.text) == (True, True)
        assert http.get("/v1/kv/missing").headers["oarlock-revision"] == before["oarlock-revision"]
        own = {"oarlock-cluster": before["oarlock-cluster"]}
        assert http.request(method, path, content=body, headers=own).is_success


async def test_new_clients_reject_the_endpoints_of_two_clusters(urls: list[str], monkeypatch) -> None:
    monkeypatch.setattr("oarlock.client.retries.SURVEY_SECONDS", 10)  # The host may be busy.
    with Client(urls, timeout=40) as store:
        for call in (lambda: store.put("stray", "1"), lambda: next(store.watch("stray")), store.lock("a").__enter__):
            with pytest.raises(Error, match="different clusters"):
                call()
    async with AsyncClient(urls, timeout=40) as other:
        errors = await asyncio.gather(*(other.put("stray", "1") for _ in range(3)), return_exceptions=True)
    assert [getattr(error, "code", error) for error in errors] == ["several_clusters"] * 3


def test_a_command_stays_in_its_cluster_after_a_failover(urls: list[str], monkeypatch) -> None:
    monkeypatch.setattr("oarlock.cli.command_client.PAUSE_SECONDS", 0)
    with CommandClient(urls[1]) as client:
        client.prefer(client.urls, {urls[1]: "a cluster that has stopped"})
        with pytest.raises(CallError, match=r"other_cluster.*Nothing was changed"):
            client.write("PUT", "/v1/kv/stray", b"1")
    with Client(urls[1]) as store:
        assert store.get("stray") is None
