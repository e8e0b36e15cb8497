"""Tests the requests and responses of etcd's Watch service on a member in this process."""

import asyncio
import dataclasses
import hashlib

import lmdb
import pytest
from tests.support.etcd_watch import WatchCall, adapter_of, iterations
from tests.support.in_process_member import running_member, until
from tests.support.node_control import seeming_to_stop
from tests.unit.service.support import use_short_steps

from oarlock.api.etcd import watch_responses, watch_stream, watch_subscriber
from oarlock.api.etcd.adapter import STREAMS_PER_ITERATION
from oarlock.api.etcd.watch_output import MAX_CONTROL_BACKLOG
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv.commands import DeleteKeys, PutKey, Txn, encode, encode_compact, encode_put
from oarlock.machine.auth.tokens import MAX_FORMER
from oarlock.machine.command import MEMBER
from oarlock.runtime.sharing.usage import CALL_BYTES
from oarlock.service.watch import hub as watch_hub

ALL_KEYS = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture
async def member(tmp_path):
    """A member at revision 1, at which the key `first` was created."""
    async with running_member(tmp_path / "data") as running:
        await running.node.propose(encode_put(b"first", b"1"))
        yield running


@pytest.fixture
async def adapter(member):
    return adapter_of(member.node)


@pytest.fixture
async def open_call(adapter):
    calls = []

    def opened(**metadata):
        calls.append(WatchCall(adapter, **metadata))
        return calls[-1]

    yield opened
    for one in calls:
        one.disconnect()
    await iterations()


@pytest.fixture
async def call(open_call):
    return open_call()


async def write(member, *payloads):
    await asyncio.gather(*[member.node.propose(payload) for payload in payloads])


def keys(responses):
    return [[event.kv.key for event in response.events] for response in responses]


def progress(responses):
    return [(response.watch_id, response.header.revision) for response in responses if not response.events]


async def test_ids_count_from_zero_and_skip_the_ids_that_the_client_chose(call):
    for chosen in (0, 1, 2, 0, -7, 0):
        call.request(create_request={"key": b"a", "watch_id": chosen})
    created = await call.take()
    assert [(one.watch_id, one.created, one.header.revision) for one in created] == [
        (watch_id, True, 1) for watch_id in (0, 1, 2, 3, -7, 4)
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"range_end": b"a"}, "mvcc: watcher range is empty"),
        ({"start_revision": -1}, "etcdserver: mvcc: required revision has been compacted"),
        ({"watch_id": 5}, "mvcc: duplicate watch ID provided on the WatchStream"),
        ({"watch_id": -1}, "oarlock: the watch ID -1 is reserved for responses that concern the whole stream"),
    ],
)
async def test_invalid_watcher_is_rejected_without_ending_the_stream(call, fields, reason):
    await call.exchange(create_request={"key": b"a", "watch_id": 5})
    (rejected,) = await call.exchange(create_request={"key": b"a", **fields})
    assert (rejected.watch_id, rejected.created, rejected.canceled, rejected.cancel_reason) == (-1, True, True, reason)
    assert (await call.exchange(create_request={"key": b"a"}))[0].watch_id == 0


async def test_canceled_watcher_gets_no_events_and_others_outlive_the_last_request(member, call):
    call.request(create_request={"key": b"a"})
    await call.exchange(create_request={"key": b"a"})
    (canceled,) = await call.exchange(cancel_request={"watch_id": 0})
    assert (canceled.watch_id, canceled.canceled) == (0, True)
    assert await call.exchange(cancel_request={"watch_id": 0}) == []
    call.listener.on_requests_end()
    await write(member, encode_put(b"a", b"1"))
    assert [one.watch_id for one in await call.take()] == [1]


async def test_empty_key_and_overlong_bounds_select_the_right_keys(member, call):
    longest = b"k" * 1536
    call.request(create_request={})
    call.request(create_request={"key": longest + b"k" * 3000})
    call.request(create_request={"key": b"j", "range_end": longest + b"\0" * 3000})
    call.request(create_request={"key": longest + b"\0" * 3000, "range_end": b"\0"})
    await call.take()
    for key in (b"\0", longest, b"\xff" * 1536):
        await write(member, encode_put(key, b""))
    assert [one.watch_id for one in await call.take()] == [0, 2, 3]


async def test_watch_can_start_at_the_compaction_revision_but_not_before_it(member, call):
    await write(member, encode(Txn((), (DeleteKeys(b"first"),))), encode_compact(2))
    created, canceled = await call.exchange(create_request={**ALL_KEYS, "start_revision": 1})
    assert (created.created, created.canceled, canceled.canceled, canceled.compact_revision) == (True, False, True, 2)
    _, deleted = await call.exchange(create_request={**ALL_KEYS, "start_revision": 2, "prev_kv": True})
    (event,) = deleted.events
    assert (deleted.watch_id, event.type, event.kv.key, event.HasField("prev_kv")) == (1, event.DELETE, b"first", False)
    assert [one.canceled for one in await call.exchange(cancel_request={"watch_id": 0})] == [True]


async def test_event_at_the_compaction_revision_has_no_previous_version_before_the_sweep(member, call):
    with member.node.pins.hold(1):
        await write(member, encode_put(b"first", b"2"), encode_put(b"first", b"3"), encode_compact(2))
        _, batch = await call.exchange(create_request={"key": b"first", "start_revision": 2, "prev_kv": True})
    assert [event.prev_kv.value for event in batch.events] == [b"", b"2"]


async def test_stream_remembers_a_limited_number_of_compacted_ids(member, call, monkeypatch):
    monkeypatch.setattr(watch_stream, "MAX_COMPACTED_IDS", 2)
    await write(member, encode_put(b"a", b"1"), encode_compact(2))
    for _ in range(3):
        await call.exchange(create_request={"key": b"a", "start_revision": 1})
    assert [len(await call.exchange(cancel_request={"watch_id": one})) for one in range(3)] == [0, 1, 1]


async def test_old_revisions_come_in_batches_of_1000_and_live_revisions_come_separately(member, call):
    await write(member, *[encode_put(b"a", b"")] * 1001)
    _, *batches = await call.exchange(create_request={"key": b"a", "start_revision": 1})
    assert [(len(one.events), one.header.revision) for one in batches] == [(1000, 1002), (1, 1002)]
    await write(member, *[encode_put(b"a", b"")] * 2)
    assert [(len(one.events), one.header.revision) for one in await call.take()] == [(1, 1003), (1, 1004)]


@pytest.mark.slow
@pytest.mark.parametrize(("value_bytes", "sizes"), [(10, [1] * 8), (2048, [8]), (30_000, [1] * 3), (30_000, [4])])
async def test_one_watcher_gets_a_backlog_of_large_values_in_one_response(member, call, value_bytes, sizes):
    await call.exchange(create_request={"key": b"a", "prev_kv": True})
    await write(member, *[encode_put(b"a", bytes(value_bytes))] * sum(sizes))
    responses = await call.take()
    assert [len(response.events) for response in responses] == sizes
    assert [event.prev_kv.version for response in responses for event in response.events] == list(range(sum(sizes)))


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [10, 30_000])
async def test_many_watchers_get_several_revisions_in_one_response_if_they_fit(member, call, value_bytes):
    selections = [ALL_KEYS, {"key": b"k1"}, {"key": b"k1", "range_end": b"k3"}]
    for selection in selections * 20:
        call.request(create_request=selection)
    await call.take()
    written = [b"k%d" % (number % 4) for number in range(100)]
    await write(member, *[encode_put(key, bytes(value_bytes)) for key in written])
    responses = await call.exchange(progress_request={})
    while not progress(responses):
        responses += await call.take()
    assert progress(responses) == progress(responses[-1:]) == [(-1, 101)]
    for watch_id, wanted in enumerate([set(written), {b"k1"}, {b"k1", b"k2"}] * 20):
        own = [response for response in responses if response.watch_id == watch_id]
        received = [(event.kv.mod_revision, event.kv.key) for response in own for event in response.events]
        assert received == [(revision, key) for revision, key in enumerate(written, 2) if key in wanted]
        assert all(response.header.revision == response.events[-1].kv.mod_revision for response in own)
        assert value_bytes > 10 or len(own) < len(received)


async def test_many_watchers_that_catch_up_share_their_batches(member, call, monkeypatch):
    batches, send = [], watch_subscriber.EtcdSubscriber.send
    monkeypatch.setattr(
        watch_subscriber.EtcdSubscriber, "send", lambda self, batch: batches.append(batch) or send(self, batch)
    )
    for _ in range(20):
        call.request(create_request=ALL_KEYS)
    await call.take()
    call.read(0)
    await write(member, *[encode_put(b"a", b"1")] * 50)
    assert await call.take() == []
    call.read()
    await until(member.node, lambda: len(call.responses) == 20)
    assert [[event.kv.mod_revision for event in one.events] for one in call.responses] == [list(range(2, 52))] * 20
    assert len(set(batches)) == 1


async def test_watchers_can_leave_and_join_while_a_revision_is_being_sent(member, call, open_call):
    use_short_steps(member.node)
    for _ in range(30):
        call.request(create_request=ALL_KEYS)
    await call.take()
    late = open_call()
    await iterations()

    def after_the_first_event(response):
        call.on_response = call.responses.append
        call.responses.append(response)
        loop = asyncio.get_running_loop()
        loop.call_soon(lambda: call.request(cancel_request={"watch_id": 29}))
        loop.call_soon(lambda: late.request(create_request=ALL_KEYS | {"start_revision": 2}))

    call.on_response = after_the_first_event
    await write(member, encode_put(b"a", b"1"))
    responses = await call.take()
    assert [one.watch_id for one in responses if one.events] == list(range(29))
    assert [one.watch_id for one in responses if one.canceled] == [29]
    assert member.node.metrics.watchers_stalled == 0
    assert [event.kv.mod_revision for one in await late.take() for event in one.events] == [2]


async def test_batch_of_old_revisions_ends_at_one_mebibyte(member, call):
    await write(member, *[encode_put(b"a", bytes(400_000))] * 5)
    _, *batches = await call.exchange(create_request={"key": b"a", "start_revision": 1})
    assert [len(one.events) for one in batches] == [2, 2, 1]


@pytest.mark.slow
@pytest.mark.parametrize("fragment", [False, True])
async def test_event_above_the_fragment_size_is_one_response(member, call, fragment):
    await write(member, encode_put(b"a", bytes(1 << 20)))
    await call.exchange(create_request={"key": b"a", "prev_kv": True, "fragment": fragment})
    await write(member, encode_put(b"a", bytes(1 << 20)))
    (response,) = await call.take()
    assert (len(response.events[0].prev_kv.value), response.fragment) == (1 << 20, False)


async def test_response_is_aborted_if_the_sweep_removes_previous_versions_from_it(member, call):
    """The announced size no longer matches, so the response could otherwise be incomplete or never end."""
    await write(member, *[encode_put(b"k%d" % n, bytes(400_000)) for n in range(5)])
    await call.exchange(create_request={"key": b"k", "range_end": b"l", "prev_kv": True})
    call.read(1000)
    await write(member, encode(Txn((), (DeleteKeys(b"k", prefix=True),))))
    assert (await call.take(), call.missing_bytes > 0) == ([], True)
    await write(member, encode_compact(7))
    await until(member.node, lambda: not member.node.housekeeping.maintain())
    call.read()
    assert (await call.take(), call.ended) == ([], True)
    assert call.error.code == Code.UNAVAILABLE


@pytest.mark.slow
async def test_huge_revision_is_encoded_over_many_loop_iterations(member, call, monkeypatch):
    await write(member, encode(Txn((), tuple(PutKey(b"k%d" % n, b"") for n in range(12_000)))))
    encoded, per_iteration = [], []
    fill = watch_responses._fill_key_value
    monkeypatch.setattr(watch_responses, "_fill_key_value", lambda *arguments: encoded.append(fill(*arguments)))
    call.request(create_request={**ALL_KEYS, "start_revision": 2})
    while len(call.responses) < 2:
        await iterations(1)
        per_iteration.append(len(encoded))
        encoded.clear()
    assert (len(call.responses[1].events), max(per_iteration) <= 2000) == (12_000, True)


async def test_watchers_on_different_streams_share_the_encoding(member, open_call, monkeypatch):
    calls, filled = [open_call() for _ in range(3)], []
    for one in calls:
        await one.exchange(create_request={"key": b"a"})
    fill = watch_responses._fill_key_value
    monkeypatch.setattr(watch_responses, "_fill_key_value", lambda *arguments: filled.append(fill(*arguments)))
    await write(member, encode_put(b"a", b"1"))
    assert ([keys(await one.take()) for one in calls], len(filled)) == ([[[b"a"]]] * 3, 1)


async def test_new_watcher_waits_for_the_revisions_that_this_member_has_reported(member, adapter, call):
    adapter.headers.of(2)
    assert await call.exchange(create_request={"key": b"a"}) == []
    await write(member, encode_put(b"a", b"1"))
    assert [(one.created, one.header.revision) for one in await call.take()] == [(True, 2)]


async def test_progress_request_waits_for_reported_revisions_and_follows_their_events(member, adapter, call):
    await call.exchange(create_request=ALL_KEYS)
    adapter.headers.of(2)
    assert await call.exchange(progress_request={}) == []
    await write(member, encode(Txn((), tuple(PutKey(b"k%d" % n, b"") for n in range(3)))))
    events, reported = await call.take()
    assert (len(events.events), progress([reported])) == (3, [(-1, 2)])


async def test_progress_request_waits_for_a_live_feed_that_needs_several_iterations(member, call):
    await call.exchange(create_request={"key": b"other"})
    await member.node.propose(encode(Txn((), tuple(PutKey(b"k%d" % n, b"") for n in range(3000)))))
    assert progress(await call.exchange(progress_request={})) == [(-1, 2)]


async def test_progress_request_is_dropped_without_watchers_and_before_a_future_start(member, call):
    """Safety rule 42 (watch progress): the client would resume the watcher before its start revision."""
    assert await call.exchange(progress_request={}) == []
    await call.exchange(create_request={"key": b"a", "start_revision": 3})
    assert await call.exchange(progress_request={}) == []
    await write(member, encode_put(b"b", b"1"))
    assert progress(await call.exchange(progress_request={})) == [(-1, 2)]


async def test_periodic_progress_goes_only_to_watchers_that_asked_for_it(member, call):
    member.node.settings = dataclasses.replace(member.node.settings, watch_progress_seconds=0.01)
    call.request(create_request={"key": b"a"})
    call.request(create_request={"key": b"a", "progress_notify": True, "start_revision": 9})
    call.request(create_request={"key": b"a", "progress_notify": True})
    await until(member.node, lambda: len(call.responses) > 5)
    assert set(progress(call.responses[3:])) == {(2, 1)}


@pytest.mark.slow
async def test_periodic_progress_reaches_every_watcher_of_a_slow_client(member, call):
    member.node.settings = dataclasses.replace(member.node.settings, watch_progress_seconds=0.01)
    count = 4 * MAX_CONTROL_BACKLOG
    for _ in range(count):
        call.request(create_request={"key": b"a", "progress_notify": True})
    await until(member.node, lambda: member.node.metrics.watchers == count)
    call.read(0)
    await call.take()
    notified = set()
    for _ in range(20):
        call.read(1000)
        await asyncio.sleep(0.02)
        notified.update(watch_id for watch_id, _ in progress(await call.take()))
    assert notified == set(range(count))


@pytest.mark.parametrize("is_revoked", [False, True])
async def test_events_wait_until_the_token_is_checked_again(member, open_call, monkeypatch, is_revoked):
    token = (await member.peer.post("/admin/access", json={"enabled": True})).json()["token"]
    call = open_call(token=token)
    call.request(create_request={"key": b"a"})
    await until(member.node, lambda: call.responses)
    await call.take()
    with monkeypatch.context() as patch:
        patch.setattr("oarlock.service.auth.ALONE_SECONDS", -1)
        await write(member, encode_put(b"a", b"1"))
        assert (await call.take(), call.ended) == ([], False)
        if is_revoked:  # The new administrator token replaces the old token.
            await member.peer.post("/admin/access", json={"enabled": True})
    await until(member.node, lambda: call.responses or call.ended)
    assert (keys(await call.take()), call.ended) == ([] if is_revoked else [[b"a"]], is_revoked)


async def test_slow_watcher_is_not_cut_off(member, call, monkeypatch):
    monkeypatch.setattr(watch_hub, "SLOW_SECONDS", 0.0)
    await call.exchange(create_request={"key": b"a"})
    call.read(0)
    await write(member, encode_put(b"a", b"1"))
    await asyncio.sleep(3 * watch_hub.TICK_SECONDS)
    assert member.node.metrics.watchers_stalled == 1
    call.read()
    assert (keys(await call.take()), member.node.metrics.watchers_stalled) == ([[b"a"]], 0)


async def test_requests_wait_while_the_client_reads_no_responses(call):
    call.read(0)
    for _ in range(MAX_CONTROL_BACKLOG + 10):
        call.request(create_request={"key": b"a"})
    assert len(await call.take()) == MAX_CONTROL_BACKLOG
    call.read()
    assert len(await call.take()) == 10


async def test_damage_cancels_all_watchers_even_if_the_client_is_not_reading(member, call):
    count = MAX_CONTROL_BACKLOG + 10
    for _ in range(count):
        call.request(create_request={"key": b"a"})
    assert len(await call.take()) == count
    call.read(0)
    member.node.environment.on_damage(lmdb.CorruptedError("a page has the wrong type"))
    await until(member.node, lambda: call.ended)
    assert [one.watch_id for one in call.responses if one.compact_revision] == list(range(count))


async def test_watcher_beyond_the_limit_is_rejected(member, call, monkeypatch):
    monkeypatch.setattr(watch_hub, "MAX_WATCHERS", 1)
    await call.exchange(create_request={"key": b"a"})
    (rejected,) = await call.exchange(create_request={"key": b"a"})
    assert rejected.cancel_reason == "rpc error: code = ResourceExhausted desc = etcdserver: too many requests"
    assert (member.node.metrics.watchers_rejected, call.ended) == (1, False)


async def test_stopping_member_ends_a_stream_without_watchers(member, call):
    await iterations()
    with seeming_to_stop(member.node):
        await until(member.node, lambda: call.ended)
    assert (call.error.code, call.error.message) == (Code.UNAVAILABLE, "etcdserver: server stopped")


async def largest_change(read, final):
    """Waits until `read()` returns `final`. Returns the largest change of that value in one loop iteration."""
    largest = 0
    async with asyncio.timeout(20):
        while (before := read()) != final:
            await asyncio.sleep(0)
            largest = max(largest, abs(read() - before))
    return largest


async def test_many_streams_end_over_several_iterations(member, open_call, monkeypatch):
    calls = [open_call() for _ in range(3 * STREAMS_PER_ITERATION)]
    await iterations()
    with seeming_to_stop(member.node):
        assert await largest_change(lambda: sum(one.ended for one in calls), len(calls)) == STREAMS_PER_ITERATION


async def test_many_watchers_open_and_close_in_steps(member, call):
    use_short_steps(member.node)
    for _ in range(100):
        call.request(create_request={"key": b"a"})
    assert await largest_change(lambda: member.node.metrics.watchers, 100) < 10
    call.disconnect()
    assert await largest_change(lambda: member.node.metrics.watchers, 0) < 10


@pytest.mark.parametrize("value_bytes", [1000, 600_000])
async def test_watchers_and_their_events_count_as_load(member, call, value_bytes):
    await call.exchange(create_request={"key": b"app/", "range_end": b"app0"})
    await write(member, encode(Txn((), tuple(PutKey(b"app/%d" % n, bytes(value_bytes)) for n in range(3)))))
    (response,) = await call.take()
    rows = [row for _, period in member.node.load.periods for (_, prefix), row in period.items() if prefix == b"app/"]
    assert (sum(row.requests for row in rows), sum(row.keys for row in rows)) == (1, 3)
    assert 3 * value_bytes < sum(row.response_bytes for row in rows) <= response.ByteSize()


async def reader_token(member, **options):
    (await member.peer.post("/admin/access", json={"enabled": True})).raise_for_status()
    created = await member.peer.post("/admin/tokens", json={"name": "reader", "read": ["a/"], **options})
    return created.raise_for_status().json()["token"]


async def test_range_must_lie_within_a_readable_prefix(member, open_call):
    call = open_call(token=await reader_token(member))
    for key, end in ((b"a/", b"a0"), (b"a/1", b"a/5"), (b"a/", b""), (b"a/", b"a1"), (b"a/", b"\0"), (b"a", b"")):
        call.request(create_request={"key": key, "range_end": end})
    denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    assert [one.cancel_reason for one in await call.take()] == ["", "", "", denied, denied, denied]


@pytest.mark.parametrize("cause", ["revoked", "expired"])
async def test_stream_ends_before_the_next_event_once_its_token_is_invalid(member, open_call, monkeypatch, cause):
    node = member.node
    call = open_call(token=await reader_token(member, ttl_seconds=100))
    await call.exchange(create_request={"key": b"a/1"})
    if cause == "revoked":
        (await member.peer.delete("/admin/tokens/reader")).raise_for_status()
    else:
        later = node.host.wall_ms() + 101_000
        monkeypatch.setattr(node, "host", dataclasses.replace(node.host, wall_ms=lambda: later))
    await node.propose(encode_put(b"a/1", b"secret"), by=MEMBER)
    assert await call.take() == []
    assert (call.error.code, call.error.message) == (Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
    assert node.metrics.watchers == 0


async def set_permissions(member, **options):
    """Gives the token `reader.secret` these permissions."""
    body = {"name": "reader", "sha256": hashlib.sha256(b"reader.secret").hexdigest(), "replace": True}
    (await member.peer.post("/admin/tokens", json=body | options)).raise_for_status()


async def switch_authentication(member, enabled):
    (await member.peer.post("/admin/access", json={"enabled": enabled})).raise_for_status()


@pytest.fixture
async def reader(member, open_call):
    """A stream that watches `a/1`, and may read `a/`."""
    await switch_authentication(member, True)
    await set_permissions(member, read=["a/"])
    call = open_call(token="reader.secret")
    await call.exchange(create_request={"key": b"a/1"})
    return call


async def test_stream_gains_added_permissions_and_ends_when_it_loses_one(member, reader):
    for count in range(MAX_FORMER + 2):
        await set_permissions(member, read=["a/", "b/", *map(str, range(count))])
    assert not (await reader.exchange(create_request={"key": b"b/1"}))[0].canceled
    for key in (b"a/1", b"b/1"):
        await member.node.propose(encode_put(key, b""), by=MEMBER)
        assert keys(await reader.take()) == [[key]]
    await set_permissions(member, read=["a/"])
    await member.node.propose(encode_put(b"b/1", b"secret"), by=MEMBER)
    assert await reader.take() == []
    assert reader.error.code == Code.UNAVAILABLE


@pytest.mark.parametrize("cause", ["new secret", "issued again", "new expiry", "lost while disabled"])
async def test_stream_does_not_follow_its_token_through_a_loss_of_access(member, reader, monkeypatch, cause):
    node = member.node
    if cause == "new secret":
        await set_permissions(member, read=["a/"], sha256="0" * 64)
    elif cause == "issued again":
        (await member.peer.delete("/admin/tokens/reader")).raise_for_status()
        await set_permissions(member, read=["a/"])
    elif cause == "new expiry":
        await set_permissions(member, read=["a/"], ttl_seconds=100)
        later = node.host.wall_ms() + 101_000
        monkeypatch.setattr(node, "host", dataclasses.replace(node.host, wall_ms=lambda: later))
    else:
        await switch_authentication(member, False)
        await set_permissions(member, read=["b/"])
        await write(member, encode_put(b"a/1", b"public"))
        assert keys(await reader.take()) == [[b"a/1"]]
        await switch_authentication(member, True)
    await node.propose(encode_put(b"a/1", b"secret"), by=MEMBER)
    assert (await reader.take(), reader.ended) == ([], True)


async def rejection(member, call):
    """Creates a watcher, and waits for the read barrier that precedes the rejection of a token."""
    call.request(create_request={"key": b"a/1", "start_revision": 1})
    await until(member.node, lambda: call.responses or call.ended)
    return await call.take()


@pytest.mark.parametrize(
    ("token", "status"),
    [
        ("reader.old", "Unauthenticated desc = etcdserver: invalid auth token"),
        ("", "InvalidArgument desc = etcdserver: user name is empty"),
    ],
)
async def test_stream_without_valid_credentials_stays_open_and_gets_no_data(member, open_call, token, status):
    await reader_token(member)
    used_bytes, call = WatchCall.account.used_bytes, open_call(token=token)
    reason = f"rpc error: code = {status}"
    expected = pb.WatchResponse(header={}, watch_id=-1, created=True, canceled=True, cancel_reason=reason)
    assert await rejection(member, call) == [expected]
    await member.node.propose(encode_put(b"a/1", b"secret"), by=MEMBER)
    assert await call.exchange(progress_request={}) == []
    call.window = 1
    for _ in range(3):
        call.request(create_request={"key": b"a/1"})
    assert await call.take() == [expected], "the member buffers nothing for a client that does not read"
    call.read()
    call.listener.on_requests_end()
    assert (await call.take(), call.ended, member.node.metrics.watchers) == ([expected] * 2, False, 0)
    assert WatchCall.account.used_bytes == used_bytes + CALL_BYTES
    call.disconnect()
    await iterations()
    assert WatchCall.account.used_bytes == used_bytes


async def test_rejected_stream_ends_once_it_needs_no_credentials(member, open_call):
    await reader_token(member)
    call = open_call()
    assert await rejection(member, call)
    await switch_authentication(member, False)
    assert (await rejection(member, call), call.error.code) == ([], Code.UNAVAILABLE)


async def test_stream_of_the_node_client_fails_if_its_token_is_outdated(member, open_call):
    await reader_token(member)
    call = open_call(token="reader.old", **{"user-agent": "grpc-node-js/1.14.0"})
    assert (await rejection(member, call), call.error.code) == ([], Code.UNAUTHENTICATED)
