"""Tests that watchers share a member fairly (safety rule 53, fair sharing). The tests count work instead of time."""

import asyncio
import dataclasses
from contextlib import ExitStack
from random import Random

import pytest
from tests.support.etcd_watch import idle
from tests.support.in_process_member import running_member, until
from tests.support.settings import override
from tests.unit.service.support import use_short_steps

from oarlock.kv.commands import PutKey, Txn, encode, encode_compact, encode_put
from oarlock.kv.reads.history import KeyChange
from oarlock.machine.command import MEMBER
from oarlock.runtime.errors import RequestError
from oarlock.runtime.sharing.capacity import WATCH_BYTES, Capacity, CapacitySizes
from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.auth import CLUSTER, Caller
from oarlock.service.context import RequestContext
from oarlock.service.watch import hub as watch_hub
from oarlock.service.watch import memory_waits, topics
from oarlock.service.watch.hub import WatchHub
from oarlock.service.watch.watchers import Interest, WatchRequest
from oarlock.service.watch.workers import WAKEUPS_PER_ITERATION


class Client:
    """One stream, which is also the subscriber of all its watchers. It records the revision of each event."""

    paused = repeats_revision = merges_revisions = False

    def __init__(self, hub, account, caller=CLUSTER):
        self._hub, self._context = hub, RequestContext(caller)
        self._context.usage = RequestUsage(account, account.flow)
        self.stream = hub.open_stream(self._context)
        self.revisions, self.error = [], None

    def watch(self, key, **options):
        return self._hub.watch(self._context, WatchRequest(key, heartbeats=False, **options), self, self.stream)

    def start(self):
        pass

    def set_catching_up(self, catching_up):
        pass

    def on_resume(self, callback):
        self.resume = callback

    def send(self, batch):
        return self.send_piece(batch.revision, batch.events, last=True)

    def send_piece(self, revision, events, *, last):
        self.revisions += [revision for _ in events]
        return 1

    def fail(self, error):
        self.paused, self.error = True, error


@pytest.fixture
async def member(tmp_path):
    async with running_member(tmp_path / "data") as running:
        use_short_steps(running.node)
        yield running


@pytest.fixture
def node(member):
    return member.node


@pytest.fixture
async def hub(node):
    return WatchHub(node)


async def iterations_until(condition):
    for count in range(50_000):
        if condition():
            return count
        await asyncio.sleep(0)
    raise AssertionError("the condition did not become true")


def puts(count):
    return encode(Txn((), tuple(PutKey(b"k/%04d" % number, b"") for number in range(count))))


@pytest.mark.slow
@pytest.mark.parametrize("is_distinct", [False, True])
@pytest.mark.parametrize(
    ("shared", "connections", "streams"), [("nothing", 200, 1), ("caller", 1, 200), ("connection", 1, 1)]
)
async def test_heavy_fan_out_does_not_delay_other_watchers(node, hub, shared, connections, streams, is_distinct):
    accounts = [node.memory.account("heavy") for _ in range(connections)]
    heavy = [Client(hub, account) for account in accounts for _ in range(streams)]
    for number in range(2000):
        heavy[number % len(heavy)].watch(b"k/", end=b"k/z%d" % number if is_distinct else b"k0")
    name = "quiet" if shared == "nothing" else "heavy"
    quiet = Client(hub, accounts[0] if shared == "connection" else node.memory.account(name))
    quiet.watch(b"k/", prefix=True)

    def sent():
        return sum(len(client.revisions) for client in heavy)

    await node.propose(puts(1))
    await iterations_until(lambda: sent() > 400)
    progress = []
    await quiet.stream.report_progress(progress.append)
    quiet.watch(b"k/0000", start_revision=1)
    assert await iterations_until(lambda: quiet.revisions == [1, 1]) < 60
    assert (progress, sent() < 1000) == ([1], True)
    await idle(node)
    assert sent() == 2000


@pytest.mark.slow
async def test_long_catch_up_does_not_delay_a_short_one(node, hub):
    await asyncio.gather(*[node.propose(puts(20)) for _ in range(200)])
    heavy = [Client(hub, node.memory.account("same")) for _ in range(20)]
    for client in heavy:
        client.watch(b"k/", prefix=True, start_revision=1)
    await iterations_until(lambda: heavy[0].revisions)
    quiet = Client(hub, node.memory.account("same"))
    quiet.watch(b"k/0001", start_revision=200)
    await iterations_until(lambda: quiet.revisions == [200])
    assert max(len(client.revisions) for client in heavy) < 1000
    await idle(node)
    assert all(client.revisions == sorted([*range(1, 201)] * 20) for client in heavy)


async def test_equal_watchers_are_matched_once(node, hub, monkeypatch):
    matched = []
    monkeypatch.setattr(Interest, "wants", lambda _, change: not matched.append(change.key))
    clients = [Client(hub, node.memory.account(str(number % 5))) for number in range(50)]
    for client in clients:
        client.watch(b"k/", prefix=True)
    await node.propose(puts(10))
    await idle(node)
    assert (len(matched), {len(client.revisions) for client in clients}) == (10, {10})


def test_overlapping_ranges_share_a_limited_number_of_topics():
    rng, matcher = Random(0), topics.Matcher(None, 0)
    keys = [b"%03d" % number for number in range(1000)]
    interests = [Interest(low, end=high) for low, high in (sorted(rng.sample(keys, 2)) for _ in range(2000))]
    joined = [(interest, matcher.join(interest, 0)) for interest in interests]
    for key in rng.sample(keys, 50):
        change = KeyChange(1, 0, key, False, b"")
        found = matcher.matching(change)
        assert {topic for interest, topic in joined if interest.wants(change)} <= set(found)
        assert len(found) <= 3 * (topics.TOPICS_PER_PREFIX + 1)
    for _, topic in joined:
        matcher.leave(topic)
    assert (matcher.topics, matcher._prefixes, matcher._lengths) == ({}, {}, {})


async def test_revision_is_complete_with_prefixes_of_many_lengths(node, hub):
    client = Client(hub, node.memory.account("a"))
    for length in range(topics.PART_LOOKUPS // 100):
        client.watch(b"x" * length, prefix=True)
    await node.propose(puts(200))
    await idle(node)
    assert client.revisions == [1] * 200


async def test_slow_watcher_finds_dropped_matches_in_the_history(node):
    """The watcher has been idle since before a compaction, which must not end its watch."""
    node.settings = override(node.settings, watch_match_bytes=3000)
    hub = WatchHub(node)
    client = Client(hub, node.memory.account("a"))
    watcher, client.paused = client.watch(b"a"), True
    for payload in (*[encode_put(b"b", b"")] * 3, encode_compact(3), *[encode_put(b"a", bytes(500))] * 10):
        await node.propose(payload)
        await idle(node)
    await until(node, lambda: not node.housekeeping.maintain())
    assert len(watcher.topic.matches) == 2
    client.paused = False
    client.resume()
    await idle(node)
    assert client.revisions == list(range(4, 14))
    await until(node, lambda: not watcher.topic.matches)


async def test_no_event_is_sent_after_a_token_expires_during_a_fan_out(member, node, hub, monkeypatch):
    (await member.peer.post("/admin/access", json={"enabled": True})).raise_for_status()
    (await member.peer.post("/admin/tokens", json={"name": "t", "read": [""], "ttl_seconds": 100})).raise_for_status()
    token = node.auth.state.tokens["t"]
    client = Client(hub, node.memory.account("t"), Caller(token.number, token.rights))
    for _ in range(100):
        client.watch(b"a")
    await node.propose(encode_put(b"a", b""), by=MEMBER)
    await iterations_until(lambda: client.revisions)
    sent, later = len(client.revisions), node.host.wall_ms() + 101_000
    monkeypatch.setattr(node, "host", dataclasses.replace(node.host, wall_ms=lambda: later))
    await idle(node)
    assert len(client.revisions) == sent < 100
    assert client.error.code == "unauthenticated"


async def test_waiting_requests_wake_over_several_iterations_and_callers_take_turns(node, hub):
    node.scheduler.clock = lambda: 0.0  # The scheduler alone would allow all wakeups in one step.
    heavy, quiet = (RequestUsage(one, one.flow) for one in map(node.memory.account, ("heavy", "quiet")))
    with ExitStack() as stack:
        many = [stack.enter_context(hub.next_change(heavy, b"k/%04d" % (number % 2))) for number in range(1000)]
        few = [stack.enter_context(hub.next_change(quiet, b"k/0001")) for _ in range(20)]
        await node.propose(puts(2))
        await asyncio.wait(few)
        assert sum(future.done() for future in many) <= 10 * WAKEUPS_PER_ITERATION
        await asyncio.wait(many)


def fill(client, key=b"a"):
    """Opens watches until one is rejected, and returns their number."""
    with pytest.raises(RequestError, match="use another member"):
        all(client.watch(key) for _ in range(5000))
    return len(client.stream.watchers)


async def test_light_clients_have_limited_headroom_above_the_limit(node, hub, monkeypatch):
    monkeypatch.setattr(watch_hub, "MAX_WATCHERS", 2000)
    assert [fill(Client(hub, node.memory.account("heavy"))) for _ in range(52)] == [2000, *[2] * 50, 0]
    assert [fill(Client(hub, node.memory.account(str(number)))) for number in range(6)] == [*[20] * 5, 0]


async def test_long_keys_count_toward_the_memory_budget(hub):
    budget = MemoryBudget(1 << 20)
    client = Client(hub, budget.account("a"))
    assert 700 < fill(client, b"k" * 100_000) < 820
    client.watch(b"short")
    for watcher in list(client.stream.watchers):
        hub.close(watcher)
    assert budget.used_bytes == 0


async def put(node, key, value):
    await node.propose(encode_put(key, value), by=MEMBER)


async def test_large_events_wait_while_their_caller_holds_the_budget(node, hub):
    heavy = node.memory.account("heavy")
    large, small, other = Client(hub, heavy), Client(hub, heavy), Client(hub, node.memory.account("other"))
    large.watch(b"large"), small.watch(b"small"), other.watch(b"large")
    heavy.add(held_bytes := node.memory.limit_bytes * 9 // 10)
    await put(node, b"large", bytes(5000))
    await put(node, b"small", b"v")
    await until(node, lambda: small.revisions and other.revisions)
    assert not large.revisions
    heavy.add(-held_bytes)
    await until(node, lambda: large.revisions == other.revisions)


async def test_small_event_with_a_large_previous_value_waits_in_a_full_budget(node, hub, monkeypatch):
    monkeypatch.setattr(memory_waits, "MAX_WAIT_SECONDS", 0.2)
    await put(node, b"k", bytes(5000))
    client = Client(hub, node.memory.account("light"))
    client.watch(b"k")
    node.memory.account("heavy").add(node.memory.limit_bytes)
    await put(node, b"k", b"v")
    await until(node, lambda: client.error)
    assert (client.error.code, client.revisions, node.metrics.watchers) == ("overloaded", [], 0)


async def test_all_unread_output_is_discarded_early_only_while_a_light_caller_waits(node, hub):
    heavy, idle = node.memory.account("heavy"), node.memory.account("idle")
    own, light = Client(hub, heavy), Client(hub, node.memory.account("light"))
    own.watch(b"own"), light.watch(b"light")
    heavy.add(held_bytes := node.memory.limit_bytes * 9 // 10)
    await put(node, b"own", bytes(5000))
    await asyncio.sleep(3 * watch_hub.TICK_SECONDS)
    assert (own.revisions, idle.must_release) == ([], False)
    heavy.add(node.memory.limit_bytes - held_bytes)
    await put(node, b"light", bytes(5000))
    await until(node, lambda: node.memory.delays_events)
    heavy.add(-node.memory.limit_bytes)
    assert idle.must_release
    await until(node, lambda: light.revisions and not idle.must_release)


async def test_watches_share_the_capacity_and_leave_a_reserve(node, hub):
    node.capacity = Capacity(node.memory, CapacitySizes(3200 * WATCH_BYTES))
    clients = [Client(hub, node.memory.account(name)) for name in (*["heavy"] * 4, "light")]
    assert [fill(client) for client in clients] == [3200, 100, 100, 0, 200]
    for watcher in [watcher for client in clients for watcher in client.stream.watchers]:
        hub.close(watcher)
    assert node.capacity.used_bytes == 0
