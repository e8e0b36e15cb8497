"""Runs the same tests on a directory, Azurite, a real S3 server, and that server with other providers' responses."""

import asyncio
import itertools
import os
import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest
from tests.azurite import server as azure_server
from tests.s3 import server
from tests.s3.proxy import proxying
from tests.support.process_cluster import free_ports

from oarlock.archive.objects import create_object, read_object
from oarlock.object_store import s3_client
from oarlock.object_store.interface import PART_BYTES, ChecksumsRejected, ObjectExists, StoreError
from oarlock.object_store.urls import open_url

NUMBERS = itertools.count()
NOT_IMPLEMENTED = 501, "NotImplemented", "A header you provided implies functionality that is not implemented"


def has_checksum(request) -> bool:
    return any(name.lower().startswith("x-amz-checksum-") for name in request.headers)


def once_for_each_object(method: str, response: tuple[int, str, str]):
    def rule(request, seen: Counter):
        seen[request.method, request.path] += 1
        return response if request.method == method and seen[method, request.path] == 1 else None

    return rule


PROVIDERS = {
    # Backblaze B2 rejects conditional writes, and used to reject checksums too.
    "no conditional writes": lambda request, _: NOT_IMPLEMENTED if "If-None-Match" in request.headers else None,
    "no optional headers": lambda request, _: (
        NOT_IMPLEMENTED
        if request.method == "PUT" and ("If-None-Match" in request.headers or has_checksum(request))
        else None
    ),
    # Amazon S3 documents these two, and asks for a retry.
    "conflicts": lambda request, seen: (
        once_for_each_object("PUT", (409, "ConditionalRequestConflict", "Retry."))(request, seen)
        if "If-None-Match" in request.headers
        else None
    ),
    "throttling": once_for_each_object("PUT", (503, "SlowDown", "Please reduce your request rate.")),
}


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    if not server.buildable():
        pytest.skip("needs Go, to compile an S3 server")
    with server.serving(tmp_path_factory.mktemp("s3"), free_ports(1)[0], "bucket") as running:
        yield running


@pytest.fixture(scope="module")
def azurite(tmp_path_factory):
    with azure_server.serving(tmp_path_factory.mktemp("azurite"), free_ports(1)[0], "container") as running:
        yield running


@pytest.fixture
def rejections() -> list[int]:
    return []


@pytest.fixture(
    params=[
        "directory",
        pytest.param("Azure", marks=pytest.mark.slow),
        *(pytest.param(name, marks=pytest.mark.long) for name in ("S3", *PROVIDERS)),
    ]
)
def place(request, tmp_path):
    fixture = "azurite" if request.param == "Azure" else "s3"
    return request.param, None if request.param == "directory" else request.getfixturevalue(fixture)


@pytest.fixture
async def store(place, tmp_path, monkeypatch, rejections):
    def rule(request):
        response = PROVIDERS[kind](request, seen)
        rejections.extend(response[:1] if response else ())
        return response

    (kind, service), seen = place, Counter()
    if service is None:
        yield open_url(str(tmp_path / "store"), {})
        return
    monkeypatch.setenv("NO_PROXY", "*")
    if kind == "Azure":
        yield open_url(service.location(f"container/{next(NUMBERS)}"), service.environment)
        return
    async with AsyncExitStack() as stack:
        endpoint = service.url if kind == "S3" else await stack.enter_async_context(proxying(service.url, rule))
        yield open_url(f"s3://bucket/{next(NUMBERS)}?endpoint={endpoint}", service.environment)


async def stored(store, path: str, data: bytes) -> None:
    """Repeats once after the two errors that ask for it. An error must never leave the object behind."""
    try:
        await create_object(store, path, data)
    except StoreError as error:
        if not isinstance(error, ChecksumsRejected) and "HTTP 409" not in str(error):
            raise
        assert await store.size(path) is None
        await create_object(store, path, data)


async def parts(*pieces: bytes | Exception) -> AsyncIterator[bytes]:
    for piece in pieces:
        if isinstance(piece, Exception):
            raise piece
        yield piece


@pytest.mark.parametrize("data", [b"", b"data"])
async def test_a_created_object_is_readable_and_is_never_overwritten(store, data) -> None:
    assert await store.size("name") is None
    await stored(store, "name", data)
    with pytest.raises(ObjectExists):
        await store.create("name", b"other")
    assert (await store.size("name"), await read_object(store, "name", len(data))) == (len(data), data)


async def test_replace_overwrites_and_delete_can_be_repeated(store) -> None:
    await stored(store, "name", b"first")
    await store.replace("name", b"second")
    assert await read_object(store, "name", 6) == b"second"
    for _ in range(2):
        await store.delete("name")
    assert await store.names() == []


async def test_listings_have_every_object_and_nothing_of_a_neighbor(store) -> None:
    objects = {"a/log/1": b"1", "a/receipt/log/1.2.ab": b"", "a/top": b"123", "ab/other": b"12"}
    for path, data in objects.items():
        await stored(store, path, data)
    assert {path: size async for path, size in store.walk()} == {path: len(data) for path, data in objects.items()}
    assert sorted([path async for path, _ in store.below("a").walk()]) == ["log/1", "receipt/log/1.2.ab", "top"]
    assert (await store.directories(), await store.below("a/log").names()) == (["a", "ab"], ["1"])
    assert [one async for one in store.below("absent").walk()] == []


async def test_a_large_object_appears_only_when_it_is_complete(store) -> None:
    data = random.Random(0).randbytes(PART_BYTES + 1000)
    await stored(store, "first", b"")  # The store learns which headers it may send.
    with pytest.raises((StoreError, OSError)):
        await store.write("large", parts(data[:PART_BYTES], OSError("the source failed")), len(data))
    assert await store.names() == ["first"]
    await store.write("large", parts(data[:1000], data[1000:]), len(data))
    assert await read_object(store, "large", len(data)) == data


async def test_a_missing_object_cannot_be_read(store) -> None:
    with pytest.raises(StoreError):
        await read_object(store, "absent", 1)


async def test_an_unsupported_header_costs_few_requests(store, rejections) -> None:
    for number in range(5):
        await stored(store.below("log"), str(number), b"data")
    assert rejections.count(501) <= 3
    assert len(await store.below("log").names()) == 5


# ---- the environment. These tests need only the proxy, which rejects every request.

KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"}
OTHER_VARIABLES = (
    "AWS_REGION",
    "AWS_BUCKET",
    "AWS_TOKEN",
    "AWS_CA_BUNDLE",
    "AWS_CONDITIONAL_PUT",
    "AWS_SKIP_SIGNATURE",
)


def recording(requests: list):
    return proxying("", lambda request: requests.append(request) or (403, "AccessDenied", "Rejected by the test."))


@pytest.fixture
def environment(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in {**KEYS, "NO_PROXY": "*"}.items():
        monkeypatch.setenv(name, value)
    return monkeypatch.setenv


@pytest.mark.parametrize("variable", s3_client.ENDPOINTS)
async def test_the_url_takes_precedence_over_the_environment(environment, variable) -> None:
    named, other = [], []
    async with recording(named) as named_url, recording(other) as other_url:
        environment(variable, other_url)
        environment("AWS_REGION", "from-environment")
        for query in (f"?endpoint={named_url}&region=from-url", ""):
            with pytest.raises(StoreError, match="AccessDenied"):
                await open_url(f"s3://bucket{query}", os.environ).size("name")
    regions = [[request.headers["Authorization"].split("/")[2] for request in one] for one in (named, other)]
    assert (regions, os.environ[variable]) == ([["from-url"], ["from-environment"]], other_url)


@pytest.mark.parametrize("variable", [*KEYS, *s3_client.OPTIONAL, *s3_client.ENDPOINTS[:2], *OTHER_VARIABLES])
async def test_no_value_of_a_variable_crashes_the_client(environment, variable) -> None:
    values = ("a\nb", "a b", "grün", "\udcff", "\x7f", "http://[", "http://127.0.0.1:99999", "http://1.2.3.4.5", "%")
    async with recording([]) as url:
        environment("AWS_ENDPOINT", url)
        for value in values:
            environment(variable, value)
            with pytest.raises(StoreError):
                await asyncio.wait_for(open_url("s3://bucket?checksums=false", os.environ).replace("name", b""), 30)
