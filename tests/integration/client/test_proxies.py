"""The client, and plain HTTP, behind real nginx and HAProxy."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from tests.integration.support.proxies import IDLE_SECONDS, PREFIX, PROXIES, proxy
from tests.integration.support.shared_cluster import shared_cluster
from tests.support.process_cluster import free_ports

from oarlock.client import BulkError, Client, Conflict, Error, Held

pytestmark = pytest.mark.long

NAMES = ["a", "a/b", "/a", "a/", "a//b", "x/../a", ".", "..", "a/keepalive", "a b", "a+b", "a%2Fb", "a%", "a?b", "a#b"]
NAMES += ["a;b", "a\\b", "a\0b", "a\r\nb", "Grüße", "caf\udce9", "é" * 700]


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with shared_cluster(tmp_path_factory.mktemp("cluster"), "m1") as shared:
        yield shared


@pytest.fixture(params=PROXIES)
def kind(request):
    return request.param


@pytest.fixture
def url(kind, member, tmp_path):
    with proxy(kind, tmp_path, *member.urls) as url:
        yield url


def test_keys_and_values_arrive_unchanged(member, url):
    with Client(url) as store, Client(member.urls) as direct:
        store.delete_all()
        for key in NAMES:
            revision = store.put(key, key * 100, if_revision=0)
            assert store.get(key) == direct.get(key)
            assert store.get(key).revision == revision
            with pytest.raises(Conflict):
                store.put(key, "x", if_revision=revision + 1)
        assert {item.key for item in direct.list()} == set(NAMES)
        assert all(store.delete(key) and store.get(key) is None for key in NAMES)
        store.put("large", bytes(1_500_000))
        assert store.get("large").value == bytes(1_500_000)


def test_a_list_follows_its_pages_below_the_path_prefix(member, url):
    prefix = "ü" * 700
    for start in (0, 700):
        puts = [{"put": f"{prefix}{number:04}", "value": ""} for number in range(start, start + 700)]
        member.http.post(f"{url}/v1/batch", json={"operations": puts}).raise_for_status()
    with Client(url) as store:
        assert [item.key for item in store.list(prefix)] == [f"{prefix}{number:04}" for number in range(1400)]


def test_each_name_is_its_own_lock(member, url):
    with Client(url) as store, Client(member.urls) as direct:
        for name in NAMES:
            with store.election(name, "first") as term:
                term.proclaim("second")
                store.put("fenced", "x", fence=term)
                assert store.leader(name) == "second"
                assert direct.get(f"{name}/{term.id}").text == "second"
            assert store.leader(name) is None


def test_waiters_and_watches_outlast_the_idle_timeout(member, url, caplog):
    with Client(url) as store, ThreadPoolExecutor() as pool:
        revision = store.put("idle", "before")
        change = pool.submit(next, store.watch("idle", since=revision + 1))
        with store.lock("job", ttl=60):
            started_at = time.monotonic()
            with pytest.raises(Held):
                store.lock("job", wait=IDLE_SECONDS + 2).__enter__()
            assert time.monotonic() - started_at >= IDLE_SECONDS + 2
            assert len(member.entries("job")) == 1
        store.put("idle", "after")
        assert change.result(30).text == "after"
    assert caplog.text == ""


@pytest.mark.parametrize("path", ["/v1/watch?key=streamed", "/v1/elections/streamed/observe"])
def test_streams_reach_a_client_that_accepts_gzip(url, path):
    """Without the heartbeats, or if the proxy held them back, the read would time out."""
    headers = {"accept-encoding": "gzip", "accept": "application/x-ndjson", "oarlock-heartbeat": "1"}
    with httpx.stream("GET", url + path, headers=headers, trust_env=False, timeout=IDLE_SECONDS) as response:
        lines = response.iter_lines()
        assert all('"revision"' in next(lines) for _ in range(IDLE_SECONDS + 2))


def test_the_documentation_page_loads_below_the_path_prefix(member, url):
    page = member.http.get(f"{url}/docs")
    links = re.findall(r"""(?:href=|src=|url: )["']([^"']+)""", page.text)
    assert len(links) >= 4
    for link in links:
        member.http.get(page.url.join(link)).raise_for_status()
    (server,) = member.http.get(f"{url}/openapi.json").json()["servers"]
    assert str(page.url.join(server["url"])) == f"{url}/"


def test_a_value_that_is_too_large_does_not_stop_a_bulk_write(url):
    with Client(url) as store:
        with pytest.raises(BulkError) as raised:
            store.put_many({"bulk/large": bytes(2_200_000), "bulk/small": "v"})
        assert (list(raised.value.failures), store.delete("bulk/small")) == (["bulk/large"], True)


def test_a_proxys_error_pages_are_never_read_as_results(kind, member, url, tmp_path):
    with Client(url.removesuffix(PREFIX)) as store, pytest.raises(Error, match="HTTP 404"):
        store.get("key")
    with proxy(kind, tmp_path, f"http://127.0.0.1:{free_ports(1)[0]}") as without_member:
        with Client(without_member, url) as store:
            revision = store.put("key", "x")
        with Client(without_member, url) as store:
            assert next(store.watch("key", since=revision)).text == "x"
        with Client(without_member, timeout=0.5) as store, pytest.raises(Error, match="proxy") as failure:
            next(store.watch("key"))
        assert failure.value.retryable
