"""One member's peers: whom to hear, whom to speak to, and everything that ties a node id to its streams.

Rules of this module:
* `send` never waits and never raises for a peer's sake: a message leaves on the stream that is open now, or is dropped.
* Callbacks run on the loop, between two awaits; they may call back into the transport.
* Peers are those of the configuration, and guests: openers that no configuration we know names yet. A guest is heard
  for as long as it hears us (an Idle member must answer a leader that it has never heard of).

    A (in the configuration)                       B
      |-- GET stream, hello --------------------->|   A hears B
      |<------------------- frames (response) ----|
      |<-------------------- GET stream, hello ---|   B, opened, opens its own back
      |-- frames (response) --------------------->|   B hears A
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from oarlock.peers.address_book import PeerAddresses
from oarlock.peers.asgi import RaftStreamApp
from oarlock.peers.client import DialAddress, HandshakeRejected, PeerClient, PeerUnreachable, check_response
from oarlock.peers.duplicates import Duplicates
from oarlock.peers.handshake import (
    Handshake,
    HandshakeKind,
    HandshakeResult,
    LocalIdentity,
    Process,
    in_other_scope,
    is_duplicate,
    make_handshake,
)
from oarlock.peers.incoming import Link
from oarlock.peers.messages import KINDS, Forward, PeerMessage, StreamKind, encode_message
from oarlock.peers.options import PeerCounters, PeerOptions
from oarlock.peers.outgoing import Outbox
from oarlock.peers.snapshot_fetch import fetch_file
from oarlock.peers.tokens import ClusterTokens
from oarlock.raft.types import Member, NodeId, SnapshotMeta


@dataclass(slots=True)
class _Peer:
    node_id: NodeId
    places: PeerAddresses
    configured: bool = False
    links: dict[StreamKind, Link] = field(default_factory=dict)
    outboxes: dict[StreamKind, Outbox] = field(default_factory=dict)
    path_open: bool = False
    process: Process | None = None  # that reads the outboxes


@dataclass(frozen=True, slots=True)
class PeerConnectionStatus:
    """For status and metrics. `hears`/`heard`: the kinds of streams open from it to us, and from us to it."""

    node_id: NodeId
    configured: bool
    hears: tuple[StreamKind, ...]
    heard: tuple[StreamKind, ...]
    queued_bytes: int
    last_failure: str


def _nothing(*_: object) -> None:
    return None


class Transport:
    """Made before the loop runs, started on it by `start`, ended by `close`.

    `asgi` is the app for /raft/*. `further`: URLs where members of the configuration may be that answer nowhere else.
    Callbacks:
    * `local()`: our identity now. `local_id()`: its node id alone, which is asked for each message.
    * `judge(hello)`: the runtime's verdict on an opener whose identity fits (tombstones: REMOVED; an Idle member
      persists `hello.cluster_id` before it answers OK to a stream, rule 16).
    * `is_removed(id)`: is the id tombstoned? Asked about openers that look for another member at our address.
    * `on_message(message)`: from a member that the stream's hello named, addressed to us.
    * `on_connected(id)`/`on_disconnected(id)`: both our streams to it are open / one of them has gone.
    * `on_unheard(id)`: the stream on which it would answer our forwards has gone.
    * `on_gone(id)`: nobody listens where it was, and no stream of it is open. Said again with each try to open one.
    * `on_handshake(hello)`: every acceptable hello, of openers and of those we open (its cluster version counts, rule
      34).
    * `on_removed(by)`: a member of our own cluster says that our id is tombstoned (rule 10).
    * `on_stale(by)`: a member of our configuration answered that it belongs to another cluster.
    * `on_double(hello)`: a second process with a member's id, or a member of another scope, was rejected (rule 39).
    * `snapshot_file(digest)`: a finished file to serve. `on_snapshot_progress(id, digest)`: some of it was sent.
    """

    def __init__(
        self,
        *,
        local: Callable[[], LocalIdentity],
        local_id: Callable[[], NodeId],
        tokens: ClusterTokens,
        on_message: Callable[[PeerMessage], None],
        judge: Callable[[Handshake], Awaitable[HandshakeResult]],
        is_removed: Callable[[NodeId], bool] = lambda _: False,
        on_connected: Callable[[NodeId], None] = _nothing,
        on_disconnected: Callable[[NodeId], None] = _nothing,
        on_unheard: Callable[[NodeId], None] = _nothing,
        on_gone: Callable[[NodeId], None] = _nothing,
        on_handshake: Callable[[Handshake], None] = _nothing,
        on_removed: Callable[[NodeId], None] = _nothing,
        on_stale: Callable[[NodeId], None] = _nothing,
        on_double: Callable[[Handshake], None] = _nothing,
        snapshot_file: Callable[[str], Path | None] = lambda _: None,
        on_snapshot_progress: Callable[[NodeId, str], None] = _nothing,
        further: Sequence[str] = (),
        options: PeerOptions | None = None,
        rng: Random | None = None,
        client: PeerClient | None = None,
    ) -> None:
        self.options = options if options is not None else PeerOptions()
        self.counters = PeerCounters()
        self.rng = rng if rng is not None else Random()
        self.client = client if client is not None else PeerClient(tokens)
        self.asgi = RaftStreamApp(self, tokens)
        self.local_identity = local
        self._local_id = local_id
        self.is_removed = is_removed
        self.snapshot_path = snapshot_file
        self.snapshot_progress = on_snapshot_progress
        self._on_handshake = on_handshake
        self._on_gone = on_gone
        self.reported_removed = on_removed
        self.reported_stale = on_stale
        self._on_message = on_message
        self._judge = judge
        self._on_connected = on_connected
        self._on_disconnected = on_disconnected
        self._on_unheard = on_unheard
        self._further = tuple(further)
        self._silence_ticks = max(2, math.ceil(self.options.silence_seconds / self.options.heartbeat_seconds))
        self.duplicates = Duplicates(
            self._connected_process,
            on_double,
            confirm_ticks=2 * self._silence_ticks,
            keep_ticks=math.ceil(self.options.duplicate_seconds / self.options.heartbeat_seconds),
        )
        self._peers: dict[NodeId, _Peer] = {}
        self._pumps: dict[Outbox, asyncio.Timeout] = {}
        self._stopping: set[asyncio.Task[None]] = set()
        self._ticker: asyncio.TimerHandle | None = None
        self._closed = False

    # --- the runtime's side -----------------------------------------------------------------------------------------

    def start(self) -> None:
        """Begin to keep time; on the loop. Openings are answered 503 before this and after `close`."""
        self._ticker = asyncio.get_running_loop().call_later(self.options.heartbeat_seconds, self._tick)

    async def close(self) -> None:
        """End every stream, both ways, what is queued being sent first; then drop the client's connections."""
        self._closed = True
        if self._ticker is not None:
            self._ticker.cancel()
        for peer in list(self._peers.values()):
            peer.configured = False
            for outbox in list(peer.outboxes.values()):
                outbox.close()
            self._stop_links(peer)
        if self._stopping:
            await asyncio.wait(self._stopping)
        await self.client.close()

    def set_peers(self, members: Iterable[Member]) -> None:
        """Whom to hear: the voters, outgoing voters and learners of the latest configuration. Ourselves are left out.

        A member that is no longer named loses its streams: it will open them again, and be told that it was removed if
        it was."""
        own = self._local_id()
        wanted = {member.id: member for member in members if member.id != own}
        for node_id, member in wanted.items():
            peer = self._peers.get(node_id)
            if peer is None:
                peer = self._peers[node_id] = _Peer(node_id, PeerAddresses(member.peer_url))
            peer.configured = True
            peer.places.peer_url = member.peer_url
            self._start_links(peer)
        for node_id, peer in list(self._peers.items()):
            if node_id not in wanted and peer.configured:
                peer.configured = False
                for outbox in list(peer.outboxes.values()):
                    outbox.close()
                self._stop_links(peer)
                self._forget_if_gone(peer)

    def send(self, message: PeerMessage) -> bool:
        """Queue it for `message.to`. False: dropped, because no stream is open or its window is full.

        A forward needs the way back too: a member that has restarted hears us before we hear it, and what it answers
        while its stream to us is not open is lost."""
        peer = self._peers.get(message.to)
        outbox = peer.outboxes.get(KINDS[message.__class__]) if peer is not None else None
        if outbox is None or (message.__class__ is Forward and not self._hears(message.to)):
            self.counters.dropped["no_stream"] += 1
            return False
        return outbox.put(encode_message(message))

    def connected(self, node_id: NodeId) -> bool:
        """Are both our streams to it open?"""
        peer = self._peers.get(node_id)
        return peer is not None and peer.path_open

    def url_of(self, node_id: NodeId) -> str | None:
        """Where we would call this peer, as a configuration or its own hello says."""
        peer = self._peers.get(node_id)
        return peer.places.peer_url if peer is not None else None

    def drop_all(self) -> None:
        """End every stream and forget every peer: this member is about to be another (reset)."""
        for peer in list(self._peers.values()):
            peer.configured = False
            for outbox in list(peer.outboxes.values()):
                outbox.close()
            self._stop_links(peer)
        self._peers.clear()

    def statuses(self) -> list[PeerConnectionStatus]:
        return [
            PeerConnectionStatus(
                node_id=peer.node_id,
                configured=peer.configured,
                hears=tuple(kind for kind, link in peer.links.items() if link.connected),
                heard=tuple(peer.outboxes),
                queued_bytes=sum(outbox.queued_bytes for outbox in peer.outboxes.values()),
                last_failure=next((link.last_failure for link in peer.links.values() if link.last_failure), ""),
            )
            for peer in self._peers.values()
        ]

    async def dial(self, member: Member) -> Handshake:
        """Ask a member for its hello; nothing changes there. Tries the addresses in turn and raises the last one's
        HandshakeRejected or PeerUnreachable."""
        handshake = self.handshake_for(member.id, HandshakeKind.HELLO)
        failure: HandshakeRejected | PeerUnreachable = PeerUnreachable(f"{member.peer_url!r} is no http://host:port")
        for address in self._places(member).all():
            try:
                async with (
                    asyncio.timeout(self.options.dial_timeout_seconds),
                    self.client.open(address, "/raft/hello", handshake) as (_, answer),
                ):
                    check_response(handshake, answer)
                    self.received_handshake(answer)
                    return answer
            except TimeoutError:
                failure = PeerUnreachable(f"{address.base_url}: no answer in {self.options.dial_timeout_seconds} s")
            except (HandshakeRejected, PeerUnreachable) as error:
                failure = error
        raise failure

    async def runs_at(self, url: str) -> bool:
        """Returns True if a different process with this member's id and scope responds at `url` (rule 39).

        Every release rejects a request from its own id without side effects, and sends its hello with the rejection.
        """
        own = self.local_identity()
        try:
            await self.dial(Member(own.node_id, url, ""))
        except HandshakeRejected as rejection:
            return (
                rejection.handshake is not None
                and is_duplicate(own, rejection.handshake)
                and not in_other_scope(own, rejection.handshake)
            )
        except PeerUnreachable:
            pass
        return False

    async def fetch_snapshot(
        self, source: Member, meta: SnapshotMeta, destination: Path, on_progress: Callable[[int], None] = _nothing
    ) -> None:
        """See snapshot_fetch.fetch_file. Raises SnapshotFetchFailed, and OSError of our own disk."""
        handshake = self.handshake_for(source.id, HandshakeKind.SNAPSHOT)
        candidates = self._places(source).all(self._further)
        await fetch_file(
            self.client, candidates, handshake, meta, destination, on_progress, self.options, self.counters
        )

    # --- what links ask (incoming.LinkOwner) ------------------------------------------------------------------------

    def handshake_for(self, peer: NodeId, kind: HandshakeKind) -> Handshake:
        hearing = [p for p in self._peers.values() if p.outboxes and p.node_id != peer]
        known = {p.node_id: p.places.ip for p in hearing if p.places.ip}
        moved = {p.node_id: p.places.moved_to for p in hearing if p.places.moved_to}
        return make_handshake(self.local_identity(), peer, kind, known, moved)

    def admit_answer(self, answer: Handshake) -> None:
        """Raises HandshakeRejected if a second process responded, so that both streams come from one process."""
        if self.duplicates.rejects(answer):
            raise HandshakeRejected(
                409, HandshakeResult.DUPLICATE, f"{answer.peer_url} is a second process with this id", answer
            )
        if (peer := self._peers.get(answer.node_id)) is not None and peer.process != answer.process:
            self._drop_outboxes(peer)

    def received_handshake(self, handshake: Handshake) -> None:
        """Learn too where those are now that we have lost, or never found."""
        for node_id in {**handshake.known, **handshake.moved}:
            peer = self._peers.get(node_id)
            if peer is None or peer.outboxes or self._hears(node_id):
                continue
            ip = handshake.known.get(node_id, peer.places.ip)
            news = peer.places.ip != ip
            peer.places.ip = ip
            if node_id in handshake.moved:
                news |= peer.places.heard(handshake.moved[node_id])
            if news:
                for link in peer.links.values():
                    link.nudge(moved=True)
        self._on_handshake(handshake)

    def addresses_of(self, peer: NodeId) -> list[DialAddress]:
        """In the order in which to try them. None: the configuration has a URL that is none, and status says so."""
        known = self._peers[peer]
        return known.places.all(self._further if known.configured else ())

    def deliver(self, message: PeerMessage) -> None:
        if message.to != self._local_id():
            self.counters.rejected["misaddressed"] += 1
            return
        self._on_message(message)

    def unheard(self, peer: NodeId, kind: StreamKind) -> None:
        if kind is StreamKind.DATA:
            self._on_unheard(peer)

    def nobody_at(self, addresses: Collection[DialAddress], peer: NodeId) -> None:
        known = self._peers[peer]
        own = known.places.all()  # without `further`, where other members are
        heard = [link for link in known.links.values() if link.connected]
        if own and not heard and all(address in addresses for address in own):
            self._on_gone(peer)

    # --- what the app asks (asgi.Served) ----------------------------------------------------------------------------

    async def judge(self, handshake: Handshake) -> HandshakeResult:
        if self._closed or self._ticker is None:
            return HandshakeResult.NOT_READY
        if self.duplicates.rejects(handshake):
            return HandshakeResult.DUPLICATE
        verdict = await self._judge(handshake)
        if verdict is not HandshakeResult.OK:
            return verdict
        if self._closed:
            return HandshakeResult.NOT_READY
        if handshake.kind in (HandshakeKind.CONTROL, HandshakeKind.DATA) and handshake.node_id not in self._peers:
            guests = sum(not peer.configured for peer in self._peers.values())
            if guests >= self.options.max_guests:
                return HandshakeResult.TOO_MANY
        return HandshakeResult.OK

    def note_rejected(self, handshake: Handshake, verdict: HandshakeResult) -> None:
        """Reports an opener whose identity alone shows that it is a copy of a member of this cluster."""
        own = self.local_identity()
        of_this_cluster = bool(own.cluster_id) and handshake.cluster_id == own.cluster_id
        if of_this_cluster and (verdict is HandshakeResult.WRONG_SCOPE or is_duplicate(own, handshake)):
            self.duplicates.report(handshake)

    def open_outbox(self, handshake: Handshake, kind: StreamKind) -> Outbox:
        """The opener hears us from now on; the newest stream of a kind replaces the one before."""
        window = self.options.data_window_bytes if kind is StreamKind.DATA else self.options.control_window_bytes
        outbox = Outbox(
            handshake.node_id, kind, window_bytes=window, chunk_bytes=self.options.chunk_bytes, counters=self.counters
        )
        if self._closed or self.duplicates.rejects(handshake):  # between the verdict and now
            outbox.close()
            return outbox
        peer = self._peers.get(handshake.node_id)
        if peer is None:
            peer = self._peers[handshake.node_id] = _Peer(handshake.node_id, PeerAddresses(handshake.peer_url))
        places, previous = peer.places, peer.outboxes.get(kind)
        moved = places.ip not in ("", handshake.ip)
        places.ip = handshake.ip
        if not peer.configured:
            places.peer_url = handshake.peer_url
        moved |= places.heard(handshake.peer_url)
        self.counters.streams_accepted += 1
        if peer.process != handshake.process:
            self._drop_outboxes(peer)
        elif previous is not None:
            previous.abandon()
            self._detach(previous)
        peer.process = handshake.process
        self._peers[handshake.node_id] = peer  # once more: detaching the stream before may have forgotten a guest
        peer.outboxes[kind] = outbox
        outbox.greet()
        self._start_links(peer)
        for link in peer.links.values():
            link.nudge(moved)
        self.received_handshake(handshake)
        if len(peer.outboxes) == len(StreamKind) and not peer.path_open:
            peer.path_open = True
            self._on_connected(peer.node_id)
        return outbox

    def register_pump(self, outbox: Outbox, timeout: asyncio.Timeout) -> None:
        """`timeout` ends the writing; the ticks decide when, for a stream that was replaced too."""
        self._pumps[outbox] = timeout

    def close_outbox(self, outbox: Outbox) -> None:
        self._pumps.pop(outbox, None)
        self._detach(outbox)

    # --- inside -----------------------------------------------------------------------------------------------------

    def _places(self, member: Member) -> PeerAddresses:
        """Of a peer; a member that is none yet, or none at this URL, is where the caller says."""
        peer = self._peers.get(member.id)
        if peer is not None and peer.places.peer_url == member.peer_url:
            return peer.places
        return PeerAddresses(member.peer_url, peer.places.ip if peer is not None else "")

    def _hears(self, node_id: NodeId) -> bool:
        link = self._peers[node_id].links.get(StreamKind.DATA)
        return link is not None and link.connected

    def _connected_process(self, node_id: NodeId) -> Process | None:
        """Only a stream from the peer shows that it lives: a stream to a host without power stays open for long."""
        peer = self._peers.get(node_id)
        return next((link.process for link in peer.links.values() if link.connected), None) if peer else None

    def _drop_outboxes(self, peer: _Peer) -> None:
        """Ends the streams to a process that a different one has replaced."""
        for outbox in list(peer.outboxes.values()):
            outbox.abandon()
            self._detach(outbox)

    def _detach(self, outbox: Outbox) -> None:
        peer = self._peers.get(outbox.peer)
        if peer is None or peer.outboxes.get(outbox.kind) is not outbox:
            return  # replaced before
        del peer.outboxes[outbox.kind]
        if peer.path_open:
            peer.path_open = False
            self._on_disconnected(peer.node_id)
        self._forget_if_gone(peer)

    def _tick(self) -> None:
        """Once each heartbeat. The next one counts from now, so that a pause of this process is one tick, not many."""
        loop = asyncio.get_running_loop()
        self._ticker = loop.call_later(self.options.heartbeat_seconds, self._tick)
        for peer in list(self._peers.values()):
            for link in peer.links.values():
                link.tick(self._silence_ticks)
        self.duplicates.tick()
        for outbox in list(self._pumps):
            if outbox.tick() >= self._silence_ticks:
                self._pumps.pop(outbox).reschedule(loop.time())

    def _start_links(self, peer: _Peer) -> None:
        for kind in StreamKind:
            if kind not in peer.links:
                peer.links[kind] = Link(self, peer.node_id, kind)
                peer.links[kind].start()

    def _stop_links(self, peer: _Peer) -> None:
        for link in peer.links.values():
            task = link.stop()
            self._stopping.add(task)
            task.add_done_callback(self._stopping.discard)
        peer.links.clear()

    def _forget_if_gone(self, peer: _Peer) -> None:
        if not peer.configured and not peer.outboxes:
            self._stop_links(peer)
            self._peers.pop(peer.node_id, None)
