"""A count of all keys comes from the store's metadata if that is exact, and from a scan otherwise."""

import pytest
from msgspec.structs import replace
from tests.support import etcd_kv
from tests.support.in_process_member import running_member

from oarlock.kv.reads import key_count, query
from oarlock.service.reads.views import PARTS, View

KEYS = [b"\0", *(b"k%02d" % number for number in range(58)), b"\xff"]
ALL = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture
async def client(tmp_path, monkeypatch):
    """Yields a client of a store that had 60 keys at revision 2, and has 59 now. A page has ten keys."""
    monkeypatch.setattr(query, "PAGE_STEPS", 10 * PARTS)
    async with running_member(tmp_path / "data") as member:
        caller = etcd_kv.KvCaller(member)
        await caller.call("Txn", success=[etcd_kv.put(key) for key in KEYS])
        await caller.call("DeleteRange", key=b"k30")
        yield caller


@pytest.fixture
def pages(monkeypatch):
    """Returns a list that gets an item for each page that is read."""
    read, page = [], View.page

    def recorded(*arguments, **options):
        read.append(arguments)
        return page(*arguments, **options)

    monkeypatch.setattr(View, "page", recorded)
    return read


async def http_count(client, parameters=""):
    return (await client.member.client.get(f"/v1/kv?count_only=true{parameters}")).json()


async def test_count_of_all_keys_needs_no_scan(client, pages):
    assert await http_count(client) == await http_count(client, "&revision=3") == {"count": 59, "revision": 3}
    assert not pages
    for options in ({"count_only": True}, {"limit": 2}, {"limit": 2, "min_mod_revision": 1}):
        await client.call("Put", key=b"k00")  # The cached count of the previous revision must not help.
        pages.clear()
        assert (await client.call("Range", **ALL, **options)).count == 59
        assert len(pages) == 1, options
    assert (await client.call("Range", key=b"k00\0", range_end=b"\0", limit=2)).count == 57
    assert len(pages) <= 3, "the next page of a list continues from the stored count"


async def test_other_counts_are_not_taken_from_the_stored_count(client):
    for parameters, count in (("&revision=2", 60), ("&after=k09", 48), ("&prefix=k", 57), ("&prefix=%00", 1)):
        assert (await http_count(client, parameters))["count"] == count, parameters
    for options, count in (({"revision": 2}, 60), ({"key": b"\0\0"}, 58), ({"range_end": b"\xff"}, 58)):
        assert (await client.call("Range", **ALL | options, count_only=True)).count == count, options


async def test_count_in_a_transaction_sees_only_the_earlier_changes(client):
    count = etcd_kv.get(**ALL, count_only=True)
    response = await client.call("Txn", success=[count, etcd_kv.put(b"a"), count, etcd_kv.put(b"b"), count])
    assert [step.response_range.count for step in response.responses[::2]] == [59, 60, 61]


async def test_unfinished_stored_count_is_not_used(client, monkeypatch):
    """The count of a store from an earlier release is completed in the background."""
    read = key_count.read_metadata
    monkeypatch.setattr(key_count, "read_metadata", lambda trees: replace(read(trees), key_count=1, counted_to=b"k"))
    monkeypatch.setattr(key_count, "is_due", lambda trees: False)
    assert (await http_count(client))["count"] == (await client.call("Range", **ALL, count_only=True)).count == 59
