"""Pins keep compacted revisions readable on a running member, and the history service compacts and hashes."""

import asyncio

import pytest
from tests.support.in_process_member import install, running_member
from tests.unit.service.support import put, stays_connected

from oarlock import kv
from oarlock.kv.commands import RangePut
from oarlock.kv.metadata import REVISIONS
from oarlock.kv.reads import revision_hash
from oarlock.machine.permissions import Permissions
from oarlock.runtime.clients import pins
from oarlock.runtime.clients.pins import PinEnded
from oarlock.service.auth import Caller
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import RevisionCompacted, RevisionInFuture, ServiceError
from oarlock.service.long_operations import complete
from oarlock.service.reads.selections import RangeQuery
from oarlock.service.store import Store
from oarlock.service.txn.formats import PREFIX_FORMAT
from oarlock.service.txn.plans import TxnRequest, plan_transaction
from oarlock.service.types import LINEARIZABLE


@pytest.fixture
async def store(tmp_path):
    """Yields a store in which the key `a` was written at the revisions 1, 2 and 3."""
    async with running_member(tmp_path / "data") as member:
        store = Store(Consensus(member.node, 20))
        for value in (b"1", b"2", b"3"):
            await put(store, b"a", value)
        yield store


@pytest.fixture
def node(store):
    return store.consensus.node


def versions_after_a_sweep(node):
    while node.housekeeping.maintain():
        pass
    with node.environment.reader() as trees:
        return trees.txn.stat(trees.named[REVISIONS])["entries"]


async def test_the_sweep_stops_at_the_lowest_pin(store, node):
    with node.pins.hold(2) as higher:
        with node.pins.hold(1) as lower:
            await store.history.compact(RequestContext(), 3)
            assert versions_after_a_sweep(node) == 3
            with lower.reader() as trees:
                assert kv.get(trees, b"a", 1).value == b"1"
        assert versions_after_a_sweep(node) == 2
        with higher.reader() as trees:
            assert kv.get(trees, b"a", 2).value == b"2"
            with pytest.raises(kv.Compacted):
                kv.get(trees, b"a", 1)
    assert versions_after_a_sweep(node) == 1
    assert higher.ended


async def test_a_pin_expires(store, node, monkeypatch):
    now = 0.0
    monkeypatch.setattr(node.pins, "clock", lambda: now)
    with node.pins.hold(1) as pin:
        await store.history.compact(RequestContext(), 3)
        now = pins.MAX_PIN_SECONDS - 1
        assert (pin.ended, versions_after_a_sweep(node)) == (False, 3)
        now = pins.MAX_PIN_SECONDS
        assert (pin.ended, versions_after_a_sweep(node)) == (True, 1)
        with pytest.raises(PinEnded, match="longer than 60 s"), pin.reader():
            pass


async def test_an_installed_snapshot_ends_a_pin(node, tmp_path):
    with node.pins.hold(1) as pin:
        install(node, tmp_path / "installed.mdb", kv.encode_compact(3))
        assert (pin.ended, node.pins.lowest) == (True, None)
        with pytest.raises(PinEnded, match="installed a snapshot"), pin.reader():
            pass


async def test_a_transaction_reads_although_a_compaction_follows_it_immediately(store, node):
    context, read = RequestContext(), RangeQuery(b"a")
    plan = complete(plan_transaction(TxnRequest((), (read, RangePut(b"a", b"4"), read)), context, PREFIX_FORMAT))
    finished, _ = await asyncio.gather(
        store.transactions.run(context, plan, stays_connected),
        store.history.compact(RequestContext(), 4),
    )
    with finished:
        versions_after_a_sweep(node)
        pages = [await store.transactions.selection(finished, position).page() for position in range(2)]
    assert [page.items[0].value for page in pages] == [b"3", b"4"]
    assert versions_after_a_sweep(node) == 1


async def test_a_list_outlasts_its_pin_until_its_revision_is_compacted(store, node, tmp_path):
    query = RangeQuery(b"a", b"b", revision=2)
    read = await store.ranges.begin(RequestContext(), query, LINEARIZABLE, stays_connected)
    with read.reader:
        install(node, tmp_path / "first.mdb", kv.encode_compact(2))
        assert (await read.selection.page()).items[0].value == b"2"
        install(node, tmp_path / "second.mdb", kv.encode_compact(3))
        with pytest.raises(RevisionCompacted):
            await read.selection.page()


async def test_waiting_for_the_sweep_outlasts_a_pin(store, node):
    with node.pins.hold(2):
        await store.history.compact(RequestContext(), 3)
        waiting = asyncio.ensure_future(store.history.wait_for_sweep(3, stays_connected))
        await asyncio.sleep(0.05)
        assert not waiting.done()
    await waiting
    with node.environment.reader() as trees:
        assert trees.txn.stat(trees.named[REVISIONS])["entries"] == 1


async def test_the_hash_of_a_revision_survives_writes_and_a_concurrent_compaction(store, node, monkeypatch):
    for number in range(30):
        await put(store, b"k%d" % number)
    before = await store.history.hash(RequestContext(), 0, stays_connected)
    assert (before.hashed_revision, before.compact_revision, before.revision) == (33, 0, 33)
    await put(store, b"k9", b"changed")
    assert (await store.history.hash(RequestContext(), 0, stays_connected)).value != before.value

    monkeypatch.setattr(revision_hash, "PAGE_STEPS", 0)  # The hash makes no progress until the sweep has run.
    hashing = asyncio.ensure_future(store.history.hash(RequestContext(), 33, stays_connected))
    await store.history.compact(RequestContext(), 34)
    versions_after_a_sweep(node)
    monkeypatch.setattr(revision_hash, "PAGE_STEPS", 4)
    assert (await hashing).value == before.value


async def test_the_hash_outlasts_its_pin_until_its_revision_is_compacted(store, monkeypatch):
    expected = await store.history.hash(RequestContext(), 2, stays_connected)
    monkeypatch.setattr(pins, "MAX_PIN_SECONDS", 0)
    assert await store.history.hash(RequestContext(), 2, stays_connected) == expected
    monkeypatch.setattr(revision_hash, "PAGE_STEPS", 0)
    hashing = asyncio.ensure_future(store.history.hash(RequestContext(), 2, stays_connected))
    await store.history.compact(RequestContext(), 3)
    with pytest.raises(RevisionCompacted):
        await hashing


async def test_the_hash_rejects_unavailable_revisions_and_other_callers(store):
    await store.history.compact(RequestContext(), 2)
    assert (await store.history.hash(RequestContext(), 2, stays_connected)).compact_revision == 2
    for revision, error in ((1, RevisionCompacted), (4, RevisionInFuture)):
        with pytest.raises(error):
            await store.history.hash(RequestContext(), revision, stays_connected)
    with pytest.raises(ServiceError) as rejected:
        await store.history.hash(RequestContext(Caller(7, Permissions(read=(b"",)))), 0, stays_connected)
    assert rejected.value.code == "forbidden"
