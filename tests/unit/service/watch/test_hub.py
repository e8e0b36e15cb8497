"""Watches, past the network: what is written to a client, whatever it does."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.support.etcd_watch import iterations
from tests.support.in_process_member import RunningMember, install, running_member, until
from tests.support.node_control import seeming_to_stop
from tests.support.waiting import async_wait_until
from tests.unit.service.support import settled, use_short_steps, watch, write

from oarlock.api.kv import watch_stream
from oarlock.kv import encode_put
from oarlock.kv.commands import DeleteKeys, PutKey, Txn, encode, encode_compact
from oarlock.service.errors import RevisionCompacted
from oarlock.service.watch import hub as watch_hub
from oarlock.service.watch import topics
from oarlock.service.watch.hub import WatchHub
from oarlock.service.watch.watchers import Interest


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path / "data") as running:
        yield running


async def test_watch_delivers_history_and_live_events_in_one_stream(member: RunningMember) -> None:
    hub = WatchHub(member.node)
    await write(member, *[encode_put(b"a", b"%d" % n) for n in range(5)])
    client, watcher = await watch(member, hub, begin=2)
    late, _ = await watch(member, hub)
    await write(member, encode_put(b"a", b"new"), encode_put(b"b", b"new"))
    assert client.revisions == [2, 3, 4, 5, 6, 7]
    assert late.revisions == [6, 7]
    hub.close(watcher)
    await write(member, encode_put(b"a", b"later"))
    assert client.revisions == [2, 3, 4, 5, 6, 7]


async def test_watch_from_a_future_revision_skips_earlier_events(member: RunningMember) -> None:
    hub = WatchHub(member.node)
    client, _ = await watch(member, hub, begin=3)
    events_client, _ = await watch(member, hub, begin=3, ndjson=False)
    await write(member, *[encode_put(b"a", b"%d" % n) for n in range(4)])
    assert client.revisions == [3, 4]
    assert events_client.data.startswith(b"event: progress\n"), "its id would bring the client back too early"


async def test_watch_filters_by_key_and_event_type_and_includes_previous_values(member: RunningMember) -> None:
    hub = WatchHub(member.node)
    one, _ = await watch(member, hub, b"a", prefix=False, previous=True)
    gone, _ = await watch(member, hub, b"a", puts=False)
    await write(member, encode_put(b"ab", b"x"), encode_put(b"a", b"1"), encode_put(b"a", b"2"))
    await write(member, encode(Txn((), (DeleteKeys(b"a", prefix=True),))))
    events = [event for message in one.messages for event in message.get("events", ())]
    assert [(e["type"], e["key"], e.get("prev", {}).get("value")) for e in events] == [
        *(("put", "a", None), ("put", "a", "1"), ("delete", "a", "2")),
    ]
    assert [[e["key"] for e in m["events"]] for m in gone.messages if "events" in m] == [["a", "ab"]]


@pytest.mark.slow
async def test_paused_watcher_receives_every_event_after_resuming(member: RunningMember) -> None:
    hub = WatchHub(member.node)
    client, _ = await watch(member, hub)
    client.paused = True
    await write(member, *[encode_put(b"a", b"%d" % n) for n in range(600)])
    assert client.revisions == []
    client.resume()
    await async_wait_until(lambda: len(client.revisions) >= 600)
    assert client.revisions == list(range(1, 601))


async def test_slow_watcher_is_disconnected_with_its_resume_revision(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_hub, "SLOW_SECONDS", 0.1)
    hub = WatchHub(member.node)
    client, _ = await watch(member, hub)
    await write(member, encode_put(b"a", b"1"))
    client.paused = True
    await write(member, encode_put(b"a", b"2"))
    async with asyncio.timeout(5):
        while not client.ended:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    last = client.messages[-1]
    assert (last["code"], last["from"], client.ended) == ("too_slow", 2, "whole")
    assert (member.node.metrics.watchers, member.node.metrics.watchers_cut_off) == (0, 1)


async def test_large_revision_is_delivered_complete_in_several_writes(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A revision with many changes, and one with a large value: nothing of them waits in memory."""
    monkeypatch.setattr(watch_stream, "PIECE_BYTES", 500)
    hub = WatchHub(member.node)
    puts = [PutKey(b"k%04d" % n, b"v") for n in range(400)]
    for at in range(0, 400, 100):
        await write(member, encode(Txn((), tuple(puts[at : at + 100]))))
    client, _ = await watch(member, hub, begin=1)
    other, _ = await watch(member, hub, b"other")
    await write(member, encode(Txn((), (DeleteKeys(b"k", prefix=True),))), encode_put(b"big", b"x" * 5000))
    await write(member, encode_put(b"other", b"1"))
    for _ in range(10):
        await settled()
    changes = [message["events"] for message in client.messages if "events" in message]
    assert [len(one) for one in changes] == [100, 100, 100, 100, 400, 1, 1]
    assert [event["key"].encode() for event in changes[4]] == [put.key for put in puts]
    assert changes[5][0]["value"] == "x" * 5000
    assert other.revisions == [7]


async def test_delivery_to_many_watchers_is_spread_over_loop_iterations(
    monkeypatch: pytest.MonkeyPatch, member: RunningMember
) -> None:
    """Every watcher receives each revision once. The patch must outlast the member's timers."""
    use_short_steps(member.node)
    monkeypatch.setattr(watch_hub, "WHEEL_SLOTS", 1)
    hub = WatchHub(member.node)
    clients = [(await watch(member, hub, b"a" if n % 2 else b""))[0] for n in range(20)]

    def delivered() -> int:
        return sum(len(client.revisions) for client in clients)

    await asyncio.gather(*[member.node.propose(encode_put(b"a", value)) for value in (b"1", b"2")])
    assert delivered() < 20
    while (before := delivered()) < 40:
        hub._on_tick()
        await asyncio.sleep(0)
        assert delivered() - before <= 4
    for client in clients:
        assert client.revisions == [1, 2]
        revisions = [message["revision"] for message in client.messages]
        assert revisions == sorted(revisions), "progress goes back behind a change"


async def test_new_watcher_works_after_the_last_one_left_during_a_large_revision(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The last one left in the middle of a large revision."""
    use_short_steps(member.node)
    monkeypatch.setattr(topics, "PART_CHANGES", 10)
    hub = WatchHub(member.node)
    _, watcher = await watch(member, hub)
    await member.node.propose(encode(Txn((), tuple([PutKey(b"k%04d" % n, b"v") for n in range(100)]))))
    assert hub._delivery.live.job is not None
    hub.close(watcher)
    client, _ = await watch(member, hub)
    await write(member, encode_put(b"a", b"1"))
    assert client.revisions == [2]
    assert hub._delivery.live.job is None, "it works on, though there is nothing to tell"


async def test_watcher_overtaken_by_compaction_gets_a_compacted_error(member: RunningMember) -> None:
    hub = WatchHub(member.node)
    client, _ = await watch(member, hub)
    client.paused = True
    await write(member, *[encode_put(b"a", b"%d" % n) for n in range(5)])
    response = await member.client.post("/v1/compact", json={"revision": 4})
    assert response.status_code == 200
    assert member.node.driver is not None
    while member.node.housekeeping.maintain():  # noqa: ASYNC110
        await asyncio.sleep(0)
    client.resume()
    await settled()
    assert (client.messages[-1]["code"], client.messages[-1]["compact_revision"]) == ("compacted", 4)
    with pytest.raises(RevisionCompacted):
        await watch(member, hub, begin=3)
    with pytest.raises(RevisionCompacted):
        await watch(member, hub, begin=4, previous=True)
    late, _ = await watch(member, hub, begin=4)
    await settled()
    assert late.revisions == [4, 5]


async def test_watch_continues_after_a_snapshot_install(member: RunningMember, tmp_path: Path) -> None:
    hub = WatchHub(member.node)
    client, _ = await watch(member, hub)
    await write(member, encode_put(b"a", b"1"))
    install(member.node, tmp_path / "other.mdb", encode_put(b"b", b"2"), encode_put(b"c", b"3"))
    for callback in member.node.on_applied:
        callback()
    await settled()
    assert client.revisions == [1, 2, 3]


async def test_stopping_member_ends_watches_with_a_retryable_error(member: RunningMember) -> None:
    hub = WatchHub(member.node)
    client, _ = await watch(member, hub)
    with seeming_to_stop(member.node):
        async with asyncio.timeout(5):
            while not client.ended:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
    assert (client.messages[-1]["code"], client.messages[-1]["retryable"]) == ("stopping", True)


async def test_watcher_receives_the_changes_since_it_stalled_on_a_heartbeat(member: RunningMember) -> None:
    hub = WatchHub(member.node)
    client, watcher = await watch(member, hub)
    client.paused = True
    hub._on_progress_due(watcher)
    await write(member, encode_put(b"a", b"1"))
    client.resume()
    await settled()
    assert client.revisions == [1]


@pytest.mark.parametrize(("previous", "revisions", "ended"), [(False, [2], ""), (True, [], "whole")])
async def test_slow_watcher_continues_at_the_compaction_revision_unless_it_needs_previous_versions(
    member: RunningMember, previous: bool, revisions: list[int], ended: str
) -> None:
    hub = WatchHub(member.node)
    await write(member, encode_put(b"a", b"1"))
    client, _ = await watch(member, hub, previous=previous)
    client.paused = True
    await write(member, encode_put(b"a", b"2"), encode_compact(2))
    await until(member.node, lambda: not member.node.housekeeping.maintain())
    client.resume()
    await settled()
    assert (client.revisions, client.ended) == (revisions, ended)


async def test_watcher_catches_up_while_the_live_feed_is_busy(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_short_steps(member.node)
    monkeypatch.setattr(topics, "PART_CHANGES", 2)
    hub = WatchHub(member.node)
    await write(member, encode_put(b"old", b"1"))
    await watch(member, hub, b"new")
    await member.node.propose(encode(Txn((), tuple([PutKey(b"new%d" % n, b"") for n in range(200)]))))
    client, _ = await watch(member, hub, b"old", begin=1)
    await iterations(60)
    assert (client.revisions, hub._delivery.live.matcher.position) == ([1], 1)


async def test_watcher_of_one_key_does_not_visit_the_rest_of_a_large_revision(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub, visited = WatchHub(member.node), []
    monkeypatch.setattr(Interest, "wants", lambda _, change: not visited.append(change.key))
    client, _ = await watch(member, hub, b"k500", prefix=False)
    await write(member, encode(Txn((), tuple([PutKey(b"k%d" % n, b"") for n in range(1000)]))))
    assert (client.revisions, set(visited)) == ([1], {b"k500"})
