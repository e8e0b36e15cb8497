"""Tests streams on links that are slow, but work (safety rule 57, slow members)."""

import asyncio
import contextlib
import socket

import pytest
from tests.support.transport_harness import FAST, TestMember, meet, running, until

from oarlock.peers.options import PeerOptions
from oarlock.raft.messages import Append
from oarlock.raft.types import Entry, EntryKind


async def test_stream_stays_open_while_a_narrow_link_moves_data() -> None:
    a, b, widened = TestMember("a"), TestMember("b"), asyncio.Event()

    async def copy(reader, writer) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 20 if widened.is_set() else 2048):
                writer.write(data)
                await asyncio.sleep(0 if widened.is_set() else 0.01)

    async def forward(reader, writer) -> None:
        upstream_reader, upstream_writer = await asyncio.open_connection("127.0.0.1", a.port)
        upstream_writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        await asyncio.gather(copy(reader, upstream_writer), copy(upstream_reader, writer))

    async with await asyncio.start_server(forward, "127.0.0.1") as link:
        a.peer_url = f"http://127.0.0.1:{link.sockets[0].getsockname()[1]}"
        async with running(a, b):
            await meet(a, b)
            assert not b.transport.is_receiving_bulk(a.id)
            entry = Entry(1, 1, EntryKind.COMMANDS, 0, bytes(1 << 20))
            for _ in range(7):
                assert a.transport.send(Append(a.id, b.id, 1, 0, 0, 0, (entry,)))
            await until(lambda: b.transport.is_receiving_bulk(a.id))
            await until(lambda: b.transport.counters.bytes_received > 300_000)  # This takes at least 1.5 s.
            widened.set()
            assert a.transport.counters.streams_stalled == 0
            await until(lambda: len(b.got) == 7)


@pytest.mark.parametrize("lookup_timeouts", [0.6, 1.5])
async def test_stream_opens_although_its_stages_together_exceed_the_timeout(monkeypatch, lookup_timeouts) -> None:
    a, b = TestMember("a", ip=""), TestMember("b")
    decide = a.decide_handshake

    async def look_up(host, port, **_):
        await asyncio.sleep(lookup_timeouts * FAST.dial_timeout_seconds)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    async def decide_slowly(handshake):
        await asyncio.sleep(0.6 * FAST.dial_timeout_seconds)
        return await decide(handshake)

    a.decide_handshake = decide_slowly
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
    monkeypatch.setattr(PeerOptions, "lasting_seconds", 0 if lookup_timeouts > 1 else 100)
    async with running(a, b):
        a.peer_url = f"http://localhost:{a.port}"
        b.transport.set_peers([a.member])
        await until(lambda: b.transport.counters.streams_opened >= 2, "both streams open")
