"""Tests how a member learns the release of a peer whose handshake does not name it (rule 34, mixed versions)."""

import asyncio

import msgspec
import pytest

from oarlock.peers.client import PeerUnreachable, addresses
from oarlock.peers.handshake import BadHandshake, Handshake, HandshakeKind, HandshakeResult
from oarlock.peers.releases import PeerStatus, ReleaseCheck

URL = "http://b.example:2380"


class Peer:
    """Replaces the client of the member. The peer responds while `responds` is set."""

    def __init__(self, release: str, node_id: str = "b") -> None:
        self.status, self.requests, self.responds = PeerStatus(node_id, release, 5, "Participating"), 0, asyncio.Event()
        self.responds.set()

    async def get(self, address, path, max_bytes) -> bytes:
        self.requests += 1
        await self.responds.wait()
        if self.status is None:
            raise PeerUnreachable("the connection was refused")
        return msgspec.json.encode(self.status)


async def verdict(check: ReleaseCheck, process_id: str = "1", release: str = "") -> HandshakeResult:
    handshake = Handshake(1, "c", "b", URL, "", "a", 5, HandshakeKind.DATA, process_id=process_id, release=release)
    try:
        await check.check(handshake, addresses(URL, ""))
    except BadHandshake as error:
        return error.verdict
    return HandshakeResult.OK


async def test_status_is_read_once_for_each_process():
    check = ReleaseCheck(peer := Peer("0.6.0"), 1.0)
    assert await asyncio.gather(verdict(check), verdict(check)) == [HandshakeResult.UNKNOWN_FORMAT] * 2
    peer.status = PeerStatus("b", "0.7.0", 5, "Participating")
    assert (await verdict(check), peer.requests, list(check.refusals)) == (HandshakeResult.UNKNOWN_FORMAT, 1, ["b"])
    assert (await verdict(check, "2"), peer.requests, check.refusals) == (HandshakeResult.OK, 2, {})


async def test_handshake_that_names_its_release_needs_no_request():
    check = ReleaseCheck(peer := Peer("0.6.0"), 1.0)
    assert (await verdict(check, release="0.8.0"), peer.requests) == (HandshakeResult.OK, 0)


@pytest.mark.parametrize("status", [None, PeerStatus("another", "0.7.0", 5, "Participating")])
async def test_peer_is_not_accepted_until_its_release_is_known(status):
    check = ReleaseCheck(peer := Peer("0.7.0"), 1.0)
    peer.status, correct = status, peer.status
    assert await verdict(check) is HandshakeResult.NOT_READY
    peer.status = correct
    assert await verdict(check) is HandshakeResult.OK


async def test_slow_lookup_serves_a_later_handshake():
    check = ReleaseCheck(peer := Peer("0.7.0"), 0.01)
    peer.responds.clear()
    assert [await verdict(check), await verdict(check)] == [HandshakeResult.NOT_READY] * 2
    peer.responds.set()
    assert (await verdict(check), peer.requests) == (HandshakeResult.OK, 1)
    await check.close()
