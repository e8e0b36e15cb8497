"""Page faults block the event loop only briefly, and change no result (safety rule 25, short read transactions)."""

import asyncio
import random
import sys
import threading
import time

import pytest
from tests.support import etcd_kv
from tests.support.etcd_watch import WatchCall, adapter_of
from tests.support.in_process_member import running_member, until
from tests.unit.service.support import stays_connected, watch

from oarlock.api.client_port import ClientApp
from oarlock.machine.checksums import crc32c
from oarlock.machine.integrity.scrub import Scrub
from oarlock.runtime.clients.cold_reads import FaultBudget
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.store import Store

KEYS = [b"k%03d" % number for number in range(128)]  # more than LMDB's reader slots
ALL = {"key": b"k", "range_end": b"l"}
MAX_FAULTS = 40  # in one iteration; without interruptions, each of the reads below causes more than 100


class SlowDisk:
    """Treats the first check of each record after `evict` as a page fault, which costs the event loop 1 ms."""

    def __init__(self) -> None:
        self.faults = self.most_faults = self._in_iteration = 0
        self._cached: set[int] | None = None
        self._loop_thread = threading.get_ident()
        self.host = Host(monotonic=lambda: time.monotonic() + self.faults / 1000, major_faults=lambda: self.faults)

    def evict(self) -> None:
        self._cached = set()

    def checksum(self, data: bytes) -> int:
        if self._cached is not None and hash(data) not in self._cached:
            self._cached.add(hash(data))
            if threading.get_ident() == self._loop_thread:
                if not self._in_iteration:
                    asyncio.get_running_loop().call_soon(setattr, self, "_in_iteration", 0)
                self.faults, self._in_iteration = self.faults + 1, self._in_iteration + 1
                self.most_faults = max(self.most_faults, self._in_iteration)
        return crc32c(data)


@pytest.fixture
def disk(monkeypatch):
    slow = SlowDisk()
    for name, module in list(sys.modules.items()):
        if name.startswith(("oarlock.kv.", "oarlock.machine.records")) and hasattr(module, "crc32c"):
            monkeypatch.setattr(module, "crc32c", slow.checksum)
    return slow


@pytest.fixture
async def client(tmp_path, disk):
    """Yields a client of a store with two versions of each key, and a final write of the key `z`."""
    async with running_member(tmp_path / "data", host=disk.host) as member:
        caller, data = etcd_kv.KvCaller(member), random.Random(0)
        for _ in range(2):
            await caller.call("Txn", success=[etcd_kv.put(key, data.randbytes(20)) for key in KEYS])
            await caller.call("Put", key=b"large", value=data.randbytes(900_000))
        await caller.call("Put", key=b"z")
        member.node.environment.flush()  # Uncommitted pages cannot be cold.
        yield caller


async def fast_get(app, key):
    response, path = asyncio.get_running_loop().create_future(), b"/v1/kv/" + key
    scope = {"type": "http", "method": "GET", "path": path.decode(), "raw_path": path, "query_string": b""}
    app.serve_fast({**scope, "headers": []}, b"", lambda status, _, body, __: not response.set_result((status, body)))
    status, body = await response
    assert status == 200
    return body


async def fast_gets(client):
    app = ClientApp(client.node, client.member.limits, client.member.counts)
    return await asyncio.gather(*(fast_get(app, key) for key in KEYS))


async def http_get(client, path):
    return (await client.member.client.get(path)).raise_for_status().content


async def etcd_watch(client):
    call = WatchCall(adapter_of(client.node))
    call.request(create_request={"key": b"a", "range_end": b"\0", "start_revision": 1, "prev_kv": True})
    await until(client.node, lambda: any(event.kv.key == b"z" for one in call.responses for event in one.events))
    call.disconnect()
    assert not call.violations
    return [event for response in call.responses for event in response.events]


async def http_watch(client, begin=1):
    hub = Store(Consensus(client.node, 20)).watches
    stream, watcher = await watch(client.member, hub, begin=begin, previous=True)
    await until(client.node, lambda: b'"key":"z"' in stream.data)
    hub.close(watcher)
    return [message for message in stream.messages if "events" in message]


async def scrub(client):
    walk = Scrub(client.node.environment)
    while not walk.step(32 << 10, FaultBudget(client.node.host).check):  # noqa: ASYNC110
        await asyncio.sleep(0)


READS = {
    "gets": lambda client: asyncio.gather(*(client.call("Range", key=key) for key in KEYS)),
    "stale-gets": lambda client: asyncio.gather(
        *(client.call("Range", key=key, serializable=True) for key in KEYS * 2)
    ),
    "fast-http-gets": fast_gets,
    "http-gets": lambda client: asyncio.gather(*(http_get(client, f"/v1/kv/{key.decode()}") for key in KEYS * 2)),
    "scrub": scrub,
    "large-value": lambda client: client.call("Range", key=b"large"),
    "large-value-in-task": lambda client: http_get(client, "/v1/kv/large"),
    "list": lambda client: client.call("Range", **ALL),
    "http-list": lambda client: http_get(client, "/v1/kv?prefix=k&limit=100"),
    "count": lambda client: client.call("Range", **ALL, count_only=True),
    "sorted-list": lambda client: client.call("Range", **ALL, sort_order="DESCEND"),
    "transaction": lambda client: client.call("Txn", success=[etcd_kv.get(key) for key in KEYS]),
    "usage": lambda client: http_get(client, "/v1/usage"),
    "browsing": lambda client: http_get(client, "/v1/browse"),
    "key-history": lambda client: http_get(client, "/v1/history?key=large"),
    "hash": lambda client: Store(Consensus(client.node, 20)).history.hash(RequestContext(), 3, stays_connected),
    "etcd-watch": etcd_watch,
    "http-watch": http_watch,
    "watch-with-cold-previous-values": lambda client: http_watch(client, client.node.revision - 2),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", READS)
async def test_cold_read_has_the_same_result_and_does_not_block_the_loop(client, disk, name):
    expected = await READS[name](client)
    assert client.node.metrics.cold_reads == 0, "a read of cached pages was interrupted"
    disk.evict()
    is_same = await READS[name](client) == expected  # pytest would take minutes to show a difference.
    assert is_same
    assert 0 < disk.most_faults <= MAX_FAULTS


async def test_thread_loads_the_pages_of_a_revision_that_is_not_committed_to_the_file(client, disk):
    await client.call("Put", key=b"y")
    disk.evict()
    assert (await client.call("Range", **ALL)).count == len(KEYS)
    assert disk.most_faults <= MAX_FAULTS
    assert client.node.metrics.cold_reads == 1


async def test_live_watchers_receive_cold_previous_values_in_pieces(client, disk):
    await client.call("Put", key=b"large2", value=bytes(900_000))
    await client.call("Put", key=b"large3", value=bytes(800_000))
    client.node.environment.flush()
    call = WatchCall(adapter_of(client.node))
    call.request(create_request={"key": b"l", "range_end": b"m", "prev_kv": True})
    await until(client.node, lambda: call.responses)
    disk.evict()
    await client.call("DeleteRange", key=b"l", range_end=b"m")
    await until(client.node, lambda: len(call.responses) > 1)
    assert [len(event.prev_kv.value) for event in call.responses[1].events] == [900_000, 900_000, 800_000]
    assert disk.most_faults <= MAX_FAULTS
