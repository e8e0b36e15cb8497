"""Refuses peers whose release is too old for a rolling upgrade. See safety rule 34 (mixed versions).

The handshakes of releases 0.4 to 0.7 are identical, and name no release. The release of such a peer is therefore read
from its status, once for each of its processes. The next release can rely on `Handshake.release` alone.

A refusal never says that the peer was removed or belongs to a different cluster, so the peer keeps its data.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from oarlock.base.event_logging import log
from oarlock.cluster.releases import explain_skipped_release, is_before_previous_release
from oarlock.peers.client import DialAddress, PeerClient, PeerUnreachable
from oarlock.peers.handshake import BadHandshake, Handshake, HandshakeResult, Process
from oarlock.raft.types import NodeId

STATUS_SECONDS = 5.0  # for each address
MAX_STATUS_BYTES = 1 << 20
MAX_PEERS = 64  # At this limit, a new peer replaces the oldest: rule 33 (bounded resources).


class PeerStatus(msgspec.Struct, frozen=True):
    """The fields of `/admin/status` that matter for an upgrade. Every release has them."""

    node_id: NodeId
    version: str
    cluster_version: int
    state: str


async def read_status(client: PeerClient, node_id: NodeId, addresses: Sequence[DialAddress]) -> PeerStatus | None:
    """Returns None unless the member `node_id` responds at one of the addresses."""
    for address in addresses:
        with suppress(PeerUnreachable, TimeoutError, msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            async with asyncio.timeout(STATUS_SECONDS):
                body = await client.get(address, "/admin/status", MAX_STATUS_BYTES)
            if (status := msgspec.json.decode(body, type=PeerStatus)).node_id == node_id:
                return status
    return None


class _Lookup(NamedTuple):
    process: Process
    task: asyncio.Task[PeerStatus | None]

    @property
    def has_failed(self) -> bool:
        return self.task.done() and (self.task.cancelled() or self.task.result() is None)


class ReleaseCheck:
    """A handshake waits for a lookup for at most `wait_seconds`. The lookup continues, and serves the next attempt."""

    def __init__(self, client: PeerClient, wait_seconds: float) -> None:
        self.refusals: dict[NodeId, str] = {}  # the explanation for each peer whose latest handshake was refused
        self._client, self._wait_seconds = client, wait_seconds
        self._lookups: dict[NodeId, _Lookup] = {}

    async def check(self, handshake: Handshake, addresses: Sequence[DialAddress]) -> None:
        """Raises BadHandshake if the sender's release is too old (UNKNOWN_FORMAT), or not known yet (NOT_READY)."""
        peer, release = handshake.node_id, handshake.release or await self._look_up(handshake, addresses)
        if not is_before_previous_release(release):
            self.refusals.pop(peer, None)
            return
        why = explain_skipped_release(peer, release)
        if self.refusals.get(peer) != why and len(self.refusals) < MAX_PEERS:
            self.refusals[peer] = why
            log.error("peer_too_old", peer=peer, why=why)
        raise BadHandshake(HandshakeResult.UNKNOWN_FORMAT, why)

    async def close(self) -> None:
        tasks = [lookup.task for lookup in self._lookups.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _look_up(self, handshake: Handshake, addresses: Sequence[DialAddress]) -> str:
        peer = handshake.node_id
        lookup = self._lookups.get(peer)
        if lookup is None or lookup.process != handshake.process or lookup.has_failed:
            if lookup is not None or len(self._lookups) >= MAX_PEERS:
                self._lookups.pop(peer if lookup is not None else next(iter(self._lookups))).task.cancel()
            task = asyncio.create_task(read_status(self._client, peer, addresses), name=f"release-{peer}")
            lookup = self._lookups[peer] = _Lookup(handshake.process, task)
        if not lookup.task.done():
            await asyncio.wait([lookup.task], timeout=self._wait_seconds)
        if not lookup.task.done() or lookup.task.cancelled() or (status := lookup.task.result()) is None:
            why = f"the release of {peer} is not known yet, because its status cannot be read at {handshake.peer_url}"
            raise BadHandshake(HandshakeResult.NOT_READY, why)
        return status.version
