"""Tests `GET /v1/usage` while the store changes, and the metrics of the store's size."""

import asyncio
import json

import pytest
from examples.seats import Seats
from tests.support.in_process_member import install, running_member, until
from tests.support.metrics import metric
from tests.unit.service.support import stays_connected

from oarlock.api.server import Listeners, Servers, bind
from oarlock.kv import encode_compact, encode_delete, encode_put
from oarlock.kv.reads.version_sizes import STEP_VERSIONS
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.kv import store_usage
from oarlock.service.kv.store_usage import StoreUsage, UsageQuery
from oarlock.service.types import LINEARIZABLE
from oarlock.typed import TypedMachine

KEYS = [b"k/%04d" % number for number in range(3 * STEP_VERSIONS)]
LINES = {"accept": "application/x-ndjson"}


@pytest.fixture
async def member(tmp_path, monkeypatch):
    monkeypatch.setattr(store_usage, "PROGRESS_SECONDS", 0)
    async with running_member(tmp_path / "data") as running:
        await write_keys(running)
        yield running


async def write_keys(member):
    await asyncio.gather(*(member.node.propose(encode_put(key, b"1234")) for key in KEYS))


async def measure(member, on_progress):
    query = UsageQuery(b"", 2, 5, LINEARIZABLE)
    return await StoreUsage(Consensus(member.node, 20)).measure(RequestContext(), query, stays_connected, on_progress)


async def test_deleted_prefix_is_listed_until_it_is_compacted(member):
    await member.client.delete("/v1/kv?prefix=k/")
    totals = {"keys": 0, "live_bytes": 0, "history_bytes": 16 * len(KEYS), "changes": 2 * len(KEYS)}
    assert (await member.client.get("/v1/usage?depth=1")).json()["children"] == [{"prefix": "k/", **totals}]
    await member.node.propose(encode_compact(member.node.revision))
    assert (await member.client.get("/v1/usage")).json()["children"] == []


async def test_progress_lines_precede_the_result(member):
    *progress, result = map(json.loads, (await member.client.get("/v1/usage", headers=LINES)).text.splitlines())
    assert progress == [{"scanned": step * STEP_VERSIONS} for step in range(3)]
    assert result == (await member.client.get("/v1/usage")).json()
    for query in ("depth=0", "depth=9", "limit=501"):
        assert (await member.client.get(f"/v1/usage?{query}", headers=LINES)).status_code == 400


async def test_scan_ends_with_an_error_line_when_the_caller_loses_access(member, monkeypatch):
    share_loop = store_usage.LongOperation.share_loop

    async def enable_authentication(operation):
        (await member.peer.post("/admin/access", json={"enabled": True})).raise_for_status()
        await share_loop(operation)

    monkeypatch.setattr(store_usage.LongOperation, "share_loop", enable_authentication)
    first, last = map(json.loads, (await member.client.get("/v1/usage", headers=LINES)).text.splitlines())
    assert (first, last["code"]) == ({"scanned": 0}, "rights_changed")


async def test_scan_counts_each_key_once_despite_a_compaction_and_a_snapshot_installation(member, tmp_path):
    async def disturb(scanned):
        if scanned == STEP_VERSIONS:
            await write_keys(member)
            await member.node.propose(encode_compact(member.node.revision))
            while member.node.housekeeping.maintain():
                pass
        elif scanned == 2 * STEP_VERSIONS:
            install(member.node, tmp_path / "other", encode_put(b"last", b"123456"))

    assert (await measure(member, disturb)).root.totals[:2] == (len(KEYS) + 1, 10 * (len(KEYS) + 1))


async def test_scan_stops_when_the_client_closes_its_socket(member, monkeypatch):
    is_scanning = asyncio.Event()

    def read_endless_store(*_):
        is_scanning.set()
        return [], b""

    monkeypatch.setattr(store_usage, "read_sizes", read_endless_store)
    listeners = Listeners(*(bind("127.0.0.1", 0) for _ in range(3)))
    servers = await Servers.start(member.node, listeners)
    try:
        _, writer = await asyncio.open_connection(*listeners.client.getsockname())
        writer.write(b"GET /v1/usage HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await until(member.node, is_scanning.is_set)
        assert member.node.scheduler.is_busy
        writer.close()
        await until(member.node, lambda: not member.node.scheduler.is_busy)
    finally:
        await servers.stop()


async def test_metrics_follow_the_store(member):
    before = (await member.ops.get("/metrics")).text
    for payload in (encode_delete(KEYS[0]), encode_put(KEYS[1], bytes(1 << 20))):
        await member.node.propose(payload)
    after = (await member.ops.get("/metrics")).text
    assert [metric(text, "oarlock_store_keys") for text in (before, after)] == [len(KEYS), len(KEYS) - 1]
    assert metric(after, "oarlock_store_used_bytes") - metric(before, "oarlock_store_used_bytes") >= 1 << 20


async def test_custom_state_machine_has_a_size_but_no_keys(tmp_path):
    async with running_member(tmp_path, machine=TypedMachine(Seats)) as member:
        assert "not the key-value store" in (await member.client.get("/v1/usage")).json()["detail"]
        text = (await member.ops.get("/metrics")).text
    assert metric(text, "oarlock_store_used_bytes") > 0
    assert "\noarlock_store_keys" not in text
