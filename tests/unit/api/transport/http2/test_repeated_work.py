"""Tests the work that a connection saves between calls: acknowledging bandwidth pings, and checking equal headers."""

import pytest
from tests.support.grpc_server import ECHO, UNARY, serving
from tests.support.raw_http2 import connect, message

from oarlock.api.transport.http2 import bandwidth_pings
from oarlock.api.transport.http2.bandwidth_pings import ACKNOWLEDGMENT, DELAY_SECONDS, BandwidthPings
from oarlock.api.transport.http2.connection import MAX_KEPT_FIELDS

GRPC_GO_PING = bytes((2, 4, 16, 16, 9, 14, 7, 7))


def test_only_one_acknowledgment_waits_and_it_is_sent_once() -> None:
    pings = BandwidthPings()
    assert pings.edit(ACKNOWLEDGMENT, 0, has_backlog=True) == ACKNOWLEDGMENT
    assert pings.edit(ACKNOWLEDGMENT + b"a", 0, has_backlog=False) == b"a"
    assert pings.edit(ACKNOWLEDGMENT + b"b", 0, has_backlog=False) == ACKNOWLEDGMENT + b"b"
    assert pings.edit(b"c", DELAY_SECONDS, has_backlog=False) == ACKNOWLEDGMENT + b"c"
    assert pings.edit(b"d", DELAY_SECONDS, has_backlog=False) == b"d"


async def test_bandwidth_ping_waits_until_flow_control_blocks_a_response(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bandwidth_pings, "DELAY_SECONDS", 3600)
    async with serving() as server, connect(server.port, window=100) as client:
        await client.synchronize()
        before = client.pings_acknowledged
        client.h2.ping(GRPC_GO_PING)
        await client.complete(ECHO, message(b"small"))
        assert client.pings_acknowledged == before
        await client.call(ECHO, message(bytes(200)))
        await client.until(lambda: client.pings_acknowledged > before)


async def test_sweep_acknowledges_the_bandwidth_ping_of_an_idle_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bandwidth_pings, "DELAY_SECONDS", 3600)
    async with serving() as server, connect(server.port) as client:
        await client.synchronize()
        client.h2.ping(GRPC_GO_PING)
        await client.synchronize()
        before = client.pings_acknowledged
        server.connections[0]._pings.due_at -= 3600
        server.sweep(0)
        await client.until(lambda: client.pings_acknowledged > before)


@pytest.mark.parametrize("further_fields", [0, MAX_KEPT_FIELDS])
async def test_each_call_has_its_own_token_and_counts_toward_the_limit(further_fields: int) -> None:
    further = {f"x{number}": "x" for number in range(further_fields)}
    async with serving(max_streams=4) as server, connect(server.port) as client:
        for token in "aabb":
            await client.call(UNARY, message(b""), token=token, **further)
        await client.complete(UNARY, message(b""), token="b", **further)
        metadata = [recorded.call.metadata for recorded in server.calls]
        assert [fields[b"token"] for fields in metadata] == [b"a", b"a", b"b", b"b"]
        assert (metadata[0] is metadata[1]) == (not further_fields)
        assert server.rejected_calls == {"too_many_streams": 1}
