"""The service is usable without HTTP: typed results, typed errors, and its own permission checks."""

import pytest
from tests.support.in_process_member import running_member
from tests.unit.service.support import put, settled, stays_connected

from oarlock.kv.commands import DeleteRange, Operator, RangeCompare, RangePut, Target
from oarlock.kv.key_ranges import ONE_KEY, end_of_prefix
from oarlock.machine.permissions import Permissions
from oarlock.runtime.errors import RequestError
from oarlock.service.auth import Caller
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import LockHeld, PreconditionFailed, RevisionCompacted, ServiceError
from oarlock.service.long_operations import complete
from oarlock.service.reads.selections import RangeQuery
from oarlock.service.store import Store
from oarlock.service.txn.formats import PREFIX_FORMAT, RANGE_FORMAT
from oarlock.service.txn.plans import TxnRequest, plan_transaction
from oarlock.service.types import LINEARIZABLE, Conditions, Contender, DeleteResult, LockRequest, PutResult
from oarlock.service.watch.watchers import WatcherState, WatchRequest


@pytest.fixture
async def store(tmp_path):
    async with running_member(tmp_path / "data") as member:
        yield Store(Consensus(member.node, 20))


async def get(store, key, revision=None, context=None):
    context = context or RequestContext()
    return await store.consensus.run(context, store.keys.prepare_get(context, key, revision))


async def first_page(store, prefix, context):
    read = await store.ranges.begin(context, RangeQuery(prefix, end_of_prefix(prefix)), LINEARIZABLE, stays_connected)
    with read.reader:
        return await read.selection.page()


async def transact(store, context, request, log_format=PREFIX_FORMAT):
    """Returns the branch that ran, and the values that each read found."""
    plan, transactions = complete(plan_transaction(request, context, log_format)), store.transactions
    with await transactions.run(context, plan, stays_connected) as finished:
        pages = [await transactions.selection(finished, read).page() for read in range(len(finished.result.reads))]
    return finished.result.branch, [[item.value for item in page.items] for page in pages]


class Collector:
    """A subscriber that encodes nothing."""

    paused = False

    def __init__(self):
        self.events, self.resume = [], None

    def on_resume(self, callback):
        self.resume = callback

    def start(self):
        pass

    def set_catching_up(self, catching_up):
        pass

    def send(self, batch):
        self.events += [(batch.revision, event.change.key, event.item().value) for event in batch.events]
        return 0

    def send_progress(self, revision, *, resumable):
        pass


async def test_results_and_errors_are_typed(store):
    assert await put(store, b"a", b"1") == PutResult(b"a", created=True, revision=1, version=1)
    assert await put(store, b"a", b"2", Conditions(if_match=1)) == PutResult(b"a", created=False, revision=2, version=2)
    with pytest.raises(PreconditionFailed) as failed:
        await put(store, b"a", b"3", Conditions(if_match=1))
    assert (failed.value.current_revision, failed.value.outcome) == (2, "not_applied")
    assert [item.value for item in (await first_page(store, b"", RequestContext())).items] == [b"2"]
    await store.history.compact(RequestContext(), 2)
    with pytest.raises(RevisionCompacted) as compacted:
        await get(store, b"a", 1)
    assert compacted.value.compact_revision == 2
    assert await store.keys.delete(RequestContext(), b"a") == DeleteResult(1, 3)
    assert await get(store, b"a") is None


@pytest.mark.parametrize("log_format", [PREFIX_FORMAT, RANGE_FORMAT], ids=["prefix", "range"])
async def test_a_transaction_reads_between_its_writes(store, log_format):
    absent, context = RangeCompare(b"a", ONE_KEY, Target.VERSION, Operator.EQ, 0), RequestContext()
    request = TxnRequest((absent,), (RangeQuery(b"a"), RangePut(b"a", b"1"), RangeQuery(b"a")))
    branch, values = await transact(store, context, request, log_format)
    assert (branch.succeeded, branch.steps[1].version, values) == (True, 1, [[], [b"1"]])
    assert context.took_effect


@pytest.mark.parametrize(("idempotency_key", "entries"), [("", 0), ("key", 1)])
async def test_a_comparison_without_writes_is_logged_only_for_a_retry(store, idempotency_key, entries):
    environment = store.consensus.node.environment
    index = environment.applied.index
    request = TxnRequest((RangeCompare(b"a", ONE_KEY, Target.VERSION, Operator.GT, 0),), ())
    branch, _ = await transact(store, RequestContext(idempotency_key=idempotency_key), request)
    assert (branch.succeeded, environment.applied.index) == (False, index + entries)


async def test_only_a_transaction_with_a_put_is_rejected_while_space_is_low(store, monkeypatch):
    monkeypatch.setattr(store.consensus.node.driver.replica.reports, "cluster_low_on_space", lambda: True)
    for key, step in (("read", RangeQuery(b"a")), ("delete", DeleteRange(b"a"))):
        branch, _ = await transact(store, RequestContext(idempotency_key=key), TxnRequest((), (step,)))
        assert branch.succeeded
    with pytest.raises(RequestError) as rejection:
        await transact(store, RequestContext(), TxnRequest((), (), (RangePut(b"a", b""),)))
    assert rejection.value.code == "out_of_space"


async def test_a_held_lock_names_its_holder(store):
    request = LockRequest(b"job", b"first", lease=0, ttl_ms=60_000, wait_seconds=0)
    held = await store.locks.acquire(RequestContext(), request, stays_connected)
    with pytest.raises(LockHeld) as error:
        await store.locks.acquire(RequestContext(), request, stays_connected)
    assert error.value.holder == Contender(held.token, held.lease, b"first")


async def test_a_watcher_passes_through_its_states(store):
    await put(store, b"a", b"1")
    collector = Collector()
    watcher = store.watches.watch(RequestContext(), WatchRequest(b"a", start_revision=1), collector)
    states = [watcher.state]
    await settled()
    states.append(watcher.state)
    collector.paused = True
    await put(store, b"a", b"2")
    await settled()
    states.append(watcher.state)
    collector.paused = False
    collector.resume()
    await settled()
    store.watches.close(watcher)
    assert [*states, watcher.state] == [WatcherState[name] for name in ("READY", "LIVE", "READY", "CLOSED")]
    assert collector.events == [(1, b"a", b"1"), (2, b"a", b"2")]


LOCK = LockRequest(b"k", b"", lease=0, ttl_ms=1000, wait_seconds=0)
POLL = {"seen_revision": 0, "seconds": 0, "freshness": LINEARIZABLE, "disconnect": stays_connected}


async def watch(store, context):
    store.watches.watch(context, WatchRequest(b"k"), Collector())


OPERATIONS = {
    "put": lambda store, context: put(store, b"k", context=context),
    "get": lambda store, context: get(store, b"k", context=context),
    "poll": lambda store, context: store.keys.wait_for_change(context, b"k", **POLL),
    "delete": lambda store, context: store.keys.delete(context, b"k"),
    "delete prefix": lambda store, context: store.keys.delete_prefix(context, b"k"),
    "compact": lambda store, context: store.history.compact(context, 1),
    "range": lambda store, context: first_page(store, b"k", context),
    "txn": lambda store, context: transact(store, context, TxnRequest((), (), (RangeQuery(b"k"),))),
    "batch": lambda store, context: store.batches.run(context, [DeleteRange(b"k")]),
    "grant": lambda store, context: store.leases.grant(context, 1000),
    "list leases": lambda store, context: store.leases.page(context, 0, LINEARIZABLE),
    "lock": lambda store, context: store.locks.acquire(context, LOCK, stays_connected),
    "renew lock": lambda store, context: store.locks.keep_alive(context, b"k", 1),
    "release": lambda store, context: store.locks.release(context, b"k", 1),
    "queue": lambda store, context: store.locks.queue(context, b"k", LINEARIZABLE),
    "leader": lambda store, context: store.elections.leader(context, b"k", LINEARIZABLE),
    "proclaim": lambda store, context: store.elections.proclaim(context, b"k", 1, b""),
    "observe": lambda store, context: store.elections.observe(context, b"k", Collector(), stays_connected),
    "watch": watch,
}


async def test_every_operation_checks_permissions(store):
    for name, operation in OPERATIONS.items():
        with pytest.raises(ServiceError) as error:
            await operation(store, RequestContext(Caller(7, Permissions(read=(b"other/",)))))
        assert error.value.code == "forbidden", name
    assert store.consensus.node.revision == 0
