"""Checks how a link classifies its failures, with a replaced resolver and a local port that never responds."""

import asyncio
import socket
from random import Random
from unittest.mock import Mock

import pytest

from oarlock.peers import client
from oarlock.peers.incoming import Link
from oarlock.peers.messages import StreamKind
from oarlock.peers.options import PeerCounters, PeerOptions
from oarlock.peers.tokens import ClusterTokens


@pytest.mark.parametrize(
    ("hosts", "cause"),
    [
        (["unknown"], "lookup_failed"),
        (["hanging"], "lookup_failed"),
        (["known"], "unreachable"),
        (["127.0.0.1"], "unreachable"),
        (["known", "unknown"], "unreachable"),
    ],
)
async def test_failed_lookup_of_the_configured_name_is_told_apart(monkeypatch, hosts, cause) -> None:
    async def look_up(host, port, **_):
        if host == "hanging":
            await asyncio.Event().wait()
        if host != "known":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
    monkeypatch.setattr(client, "encode_handshake", lambda _: b"")
    monkeypatch.setattr(PeerOptions, "lasting_seconds", 0)
    owner = Mock(options=PeerOptions(dial_timeout_seconds=0.05), counters=PeerCounters(), rng=Random(0))
    owner.client, attempted = client.PeerClient(ClusterTokens("t" * 32)), asyncio.Event()
    owner.connections_refused = lambda *_: attempted.set()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = [f"http://{host}:{silent.getsockname()[1]}" for host in hosts]
        owner.addresses_of.return_value = [client.addresses(url, "")[0] for url in urls]
        link = Link(owner, "peer", StreamKind.CONTROL)
        link.start()
        await asyncio.wait_for(attempted.wait(), 10)
        await asyncio.wait([link.stop()])
    await owner.client.close()
    assert link.lasting_error.cause == cause
