"""Puts a proxy in front of Azurite and a real S3 server, which loses responses and rejects deletions."""

import itertools
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from tests.azurite import server as azure_server
from tests.s3 import server as s3_server
from tests.s3.proxy import proxying
from tests.support.process_cluster import free_ports

from oarlock.archive.objects import read_object
from oarlock.object_store import bucket
from oarlock.object_store.interface import PART_BYTES, ObjectExists, StoreError, StoreUnavailable
from oarlock.object_store.urls import open_url

NUMBERS = itertools.count()
DATA = random.Random(0).randbytes(PART_BYTES + 1000)
BUSY = 503, "ServerBusy", "The server is busy."
UNKNOWN_UPLOAD = 404, "NoSuchUpload", "Unknown."


@pytest.fixture(
    scope="module", params=[pytest.param("Azure", marks=pytest.mark.slow), pytest.param("S3", marks=pytest.mark.long)]
)
def service(request, tmp_path_factory):
    if request.param == "S3" and not s3_server.buildable():
        pytest.skip("needs Go, to compile an S3 server")
    server = azure_server if request.param == "Azure" else s3_server
    with server.serving(tmp_path_factory.mktemp("store"), free_ports(1)[0], "backups") as running:
        yield running


@pytest.fixture
def opened(service, monkeypatch):
    """Each call opens the same prefix through a new proxy."""
    monkeypatch.setenv("NO_PROXY", "*")
    prefix, account = next(NUMBERS), azure_server.ACCOUNT

    @asynccontextmanager
    async def open_store(rule=lambda _: None, **options):
        async with proxying(service.url.removesuffix(f"/{account}"), rule, **options) as url:
            if isinstance(service, azure_server.Server):
                yield open_url(f"azure://{account}/backups/{prefix}?endpoint={url}/{account}", service.environment)
            else:
                yield open_url(f"s3://backups/{prefix}?endpoint={url}", service.environment)

    return open_store


def is_commit(request) -> bool:
    return request.query.get("comp") == "blocklist" or (request.method == "POST" and "uploadId" in request.query)


def is_deletion(request) -> bool:
    return request.method == "DELETE" or request.query.get("comp") == "batch"


class First:
    """Selects the first requests of a kind, and counts all of that kind."""

    def __init__(self, matches, limit: int = 1) -> None:
        self.matches, self.limit, self.count = matches, limit, 0

    def __call__(self, request) -> bool:
        self.count += self.matches(request)
        return self.matches(request) and self.count <= self.limit


async def once(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def test_an_upload_survives_the_loss_of_its_last_response(opened) -> None:
    """Some servers accept the repeated request, so the proxy rejects it, as Azure does and as S3 may."""
    lost = First(is_commit)
    async with opened(lambda one: UNKNOWN_UPLOAD if is_commit(one) and lost.count else None, loses=lost) as store:
        await store.write("name", once(DATA), len(DATA))
        assert await read_object(store, "name", len(DATA)) == DATA
    assert lost.count == 1


@pytest.mark.parametrize("other", [None, b"date", b"dat", b"data and more"])
async def test_a_failed_upload_is_not_mistaken_for_a_different_object(opened, other) -> None:
    async with opened(lambda request: UNKNOWN_UPLOAD if is_commit(request) else None) as store:
        if other:
            await store.create("name", other)
        with pytest.raises(StoreError, match="NoSuchUpload"):
            await store.write("name", once(b"data"), 4)


async def test_an_upload_that_cannot_be_read_back_stays_a_failure(opened) -> None:
    def rule(request):
        if request.method == "GET":
            return 403, "AccessDenied", "Denied."
        return UNKNOWN_UPLOAD if is_commit(request) and lost.count else None

    async with opened(rule, loses=(lost := First(is_commit))) as store:
        with pytest.raises(StoreError, match="NoSuchUpload"):
            await store.write("name", once(b"data"), 4)


@pytest.mark.parametrize("data", [b"", b"data"])
async def test_a_creation_survives_the_loss_of_its_response(opened, data) -> None:
    async with opened(loses=(lost := First(lambda one: "If-None-Match" in one.headers))) as store:
        for name in ("first", "second"):  # Only the first creation is sent without the library's retries.
            lost.count = 0
            await store.create(name, data)
            assert (await read_object(store, name, len(data)), lost.count > 0) == (data, True)


async def test_a_creation_that_loses_a_race_and_its_response_fails(opened) -> None:
    async with opened() as winner:
        await winner.create("name", b"ours")
    is_early = First(lambda request: request.method == "GET")
    async with opened(
        lambda request: (404, "NotFound", "Not yet.") if is_early(request) else None,
        loses=First(lambda request: request.method == "PUT"),
    ) as loser:
        with pytest.raises(ObjectExists):
            await loser.create("name", b"mine")
        assert await read_object(loser, "name", 4) == b"ours"


async def test_a_deletion_is_retried_while_the_store_is_busy(opened) -> None:
    is_busy = First(is_deletion, 2)
    async with opened(lambda request: BUSY if is_busy(request) else None) as store:
        await store.create("name", b"data")
        await store.delete("name")
        assert (await store.names(), is_busy.count) == ([], 3)


async def test_a_rejected_deletion_is_not_retried_and_has_a_plain_message(opened) -> None:
    is_locked = First(is_deletion, 100)
    async with opened(lambda one: (409, "Immutable", "It is immutable.") if is_locked(one) else None) as store:
        with pytest.raises(StoreError, match=r"/\d+: DELETE failed .*\(HTTP 409\): It is immutable\.$") as raised:
            await store.delete("name")
    assert (is_locked.count, type(raised.value)) == (1, StoreError)


async def test_deleting_a_missing_object_with_a_long_path_succeeds(opened) -> None:
    async with opened() as store:
        await store.below("a" * 200).delete("b" * 200)
        assert await store.names() == []


async def test_the_retries_of_a_deletion_in_azure_end(monkeypatch) -> None:
    monkeypatch.setattr(bucket, "DELETE_RETRY_SECONDS", (0, 0))
    monkeypatch.setenv("NO_PROXY", "*")
    requests = []
    async with proxying("", lambda request: requests.append(request) or BUSY) as url:
        store = open_url(f"azure://account/backups?endpoint={url}", {"AZURE_STORAGE_KEY": azure_server.KEY})
        with pytest.raises(StoreUnavailable, match="HTTP 503"):
            await store.delete("name")
    assert len(requests) == 3
