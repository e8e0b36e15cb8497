"""Tests that an error about an invalid argument names the Python argument, and not a part of the HTTP request."""

import asyncio

import httpx
import pytest

from oarlock.client import AsyncClient, BulkError, Client, Error, error_of
from oarlock.testing import LocalStore

INVALID_TTL = "ttl must be a number from 1 to 31622400"
ZERO_REVISION = "delete does not accept if_revision=0"


@pytest.fixture(scope="module")
def url():
    with LocalStore() as local:
        yield local.url


@pytest.fixture
def store(url):
    with Client(url, timeout=60) as store:
        yield store


def assert_invalid(error, message):
    assert type(error) is Error
    assert (error.code, error.outcome, error.status) == ("invalid_argument", "not_applied", 400)
    assert str(error).startswith(message)


CALLS_WITH_ZERO_TTL = {
    "put": lambda store: store.put("a", "1", ttl=0),
    "increment": lambda store: store.increment("n", ttl=0),
    "transaction": lambda store: store.transaction(lambda t: t.put("a", 1, ttl=0))(),
    "lease": lambda store: store.lease(ttl=0).__enter__(),
    "lock": lambda store: store.lock("locks/a", ttl=0).__enter__(),
    "election": lambda store: store.election("locks/a", "ann", ttl=0).__enter__(),
}


@pytest.mark.parametrize("call", CALLS_WITH_ZERO_TTL)
def test_invalid_ttl_is_named(store, call):
    with pytest.raises(Error) as raised:
        CALLS_WITH_ZERO_TTL[call](store)
    assert_invalid(raised.value, INVALID_TTL)


def test_invalid_ttl_is_named_in_a_bulk_write(store):
    with pytest.raises(BulkError, match=INVALID_TTL) as raised:
        store.put_many({"a": "1", "b": "2"}, ttl=0)
    assert_invalid(raised.value.failures["b"], INVALID_TTL)


def test_ttl_with_a_lease_is_named(store):
    with store.lease() as lease, pytest.raises(Error) as raised:
        store.put("a", "1", lease=lease, ttl=5)
    assert_invalid(raised.value, "lease and ttl cannot be used together")


def test_direct_http_request_still_names_its_own_parameter(url):
    assert_invalid(error_of(httpx.put(f"{url}/v1/kv/a?ttl_seconds=0", content="1")), "ttl_seconds must be")


def test_delete_rejects_revision_zero_but_accepts_the_keys_revision(store):
    revision = store.put("kept", "1")
    with pytest.raises(Error) as raised:
        store.delete("kept", if_revision=0)
    assert_invalid(raised.value, ZERO_REVISION)
    assert store.delete("kept", if_revision=revision)


async def test_overlapping_async_calls_name_their_arguments(url):
    async with AsyncClient(url, timeout=60) as client:
        puts = [client.put(key, "1", ttl=0) for key in "abc"]
        deletion, *errors = await asyncio.gather(client.delete("a", if_revision=0), *puts, return_exceptions=True)
    assert_invalid(deletion, ZERO_REVISION)
    for error in errors:
        assert_invalid(error, INVALID_TTL)
