"""Manages the peers of one member, and the streams to and from each of them.

Invariants:
* `send` never waits, and never raises because of a peer. A message is sent on the currently open stream, or dropped.
* Callbacks run synchronously on the event loop, and may call back into the transport.
* A peer is either a member of the configuration or a guest. A guest has opened a stream, but is not in this member's
  configuration. While the guest's stream is open, this member also opens its own streams to receive from the guest.
  For example, an Idle member has no configuration, so it treats the leader that adds it as a guest.

The receiver opens each stream, and the messages flow in the response body:

    A (has B in its configuration)                 B
      |-- GET stream, handshake ----------------->|   A receives from B
      |<------------------- frames (response) ----|
      |<---------------- GET stream, handshake ---|   B opens its own stream in return
      |-- frames (response) --------------------->|   B receives from A

Details of safety rule 31 (peer handshake):

* Messages travel in the response to `GET /raft/stream`. With a streamed request body, httpx would never deliver a
  rejection.
* An idle stream carries an empty frame in every second heartbeat interval, and is closed after an election timeout of
  silence. Data is written in chunks of 256 KiB, and each peer's queue is limited.
* A sender closes a blocked stream after an election timeout only if its peer is silent too, and otherwise after 60
  timeouts. On a narrow link, only the receiver sees that data is moving.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from oarlock.peers.asgi import RaftStreamApp
from oarlock.peers.client import DialAddress, HandshakeRejected, PeerClient, PeerUnreachable, addresses, check_response
from oarlock.peers.duplicates import Duplicates
from oarlock.peers.handshake import (
    STATUS,
    BadHandshake,
    Handshake,
    HandshakeKind,
    HandshakeResult,
    LocalIdentity,
    Process,
    in_other_scope,
    is_duplicate,
    make_handshake,
)
from oarlock.peers.incoming import Link, PeerError
from oarlock.peers.messages import KINDS, Forward, PeerMessage, StreamKind, encode_message
from oarlock.peers.options import NARROW_LINK_FACTOR, PeerCounters, PeerOptions
from oarlock.peers.outgoing import Outbox
from oarlock.peers.releases import ReleaseCheck
from oarlock.peers.snapshot_fetch import fetch_file
from oarlock.peers.tokens import ClusterTokens
from oarlock.raft.types import Member, NodeId, SnapshotMeta


@dataclass(slots=True)
class _Peer:
    node_id: NodeId
    addresses: PeerAddresses
    configured: bool = False
    links: dict[StreamKind, Link] = field(default_factory=dict)
    outboxes: dict[StreamKind, Outbox] = field(default_factory=dict)
    path_open: bool = False
    process: Process | None = None  # the process that reads the outboxes
    send_failures: int = 0  # messages to this peer that were dropped before sending


@dataclass(frozen=True, slots=True)
class PeerConnectionStatus:
    """The streams that are open between this member and one peer, for status and metrics.

    `incoming` lists the streams on which this member receives from the peer. `outgoing` lists the streams on which this
    member sends to the peer.
    """

    node_id: NodeId
    configured: bool
    incoming: tuple[StreamKind, ...]
    outgoing: tuple[StreamKind, ...]
    queued_bytes: int
    last_failure: str


def _noop(*_: object) -> None:
    return None


class Transport:
    """The peer transport of one member. It can be created before the event loop runs, and runs from `start` to `close`.

    `asgi` is the application for /raft/*. The argument `extra_urls` lists additional URLs, which are tried if a
    configured member does not respond at its other addresses.

    Callbacks:
    * `local()` returns this member's current identity. `local_id()` returns only the node ID, and is called for every
      incoming message.
    * `admit(handshake)` is called for a request with a valid identity. It returns the runtime's decision, such as
      REMOVED for a tombstoned sender. An Idle member must persist `handshake.cluster_id` before it accepts a stream
      (safety rule 16, cluster ID binding).
    * `is_removed(id)` returns whether the ID is tombstoned. If a request is addressed to a different member, the
      transport checks the sender's ID with this callback, so that a removed sender still learns of its removal.
    * `on_message(message)` receives a message that is addressed to this member and comes from the stream's peer.
    * `on_connected(id)`: both streams to the peer are open. `on_disconnected(id)`: one of them has closed.
    * `on_reply_stream_closed(id)`: the data stream from the peer has closed. That stream carries the replies to
      forwarded commands.
    * `on_gone(id)`: all of the peer's addresses refuse connections, and no stream from the peer is open. As long as
      both conditions hold, `on_gone` is called again after each attempt to connect.
    * `on_handshake(handshake)` receives every accepted handshake, from requests and from responses. The runtime needs
      the cluster version in the handshake for safety rule 34 (mixed versions).
    * `on_removed(by)`: a member of the same cluster reports that this member's ID is tombstoned. See safety rule 10
      (membership never blocks votes).
    * `on_stale(by)`: the configured member `by` reports that its cluster ID differs from this member's.
    * `on_duplicate(handshake)`: this member has rejected the sender of `handshake`. Either the sender duplicates the
      node ID of another running process, or its scope (installation name) differs from this member's. See safety rule
      39 (duplicate processes).
    * `on_rejected(handshake)` receives the handshake of every request that had a valid token, but was rejected.
    * `snapshot_file(digest)` returns the path of a complete snapshot to serve, or None.
    * `on_snapshot_progress(id, digest)`: a part of that snapshot was sent to the peer.
    * `on_tick()` is called one heartbeat interval after its previous call, or later if the event loop is busy.
    """

    def __init__(
        self,
        *,
        local: Callable[[], LocalIdentity],
        local_id: Callable[[], NodeId],
        tokens: ClusterTokens,
        on_message: Callable[[PeerMessage], None],
        admit: Callable[[Handshake], Awaitable[HandshakeResult]],
        is_removed: Callable[[NodeId], bool] = lambda _: False,
        on_connected: Callable[[NodeId], None] = _noop,
        on_disconnected: Callable[[NodeId], None] = _noop,
        on_reply_stream_closed: Callable[[NodeId], None] = _noop,
        on_gone: Callable[[NodeId], None] = _noop,
        on_handshake: Callable[[Handshake], None] = _noop,
        on_removed: Callable[[NodeId], None] = _noop,
        on_stale: Callable[[NodeId], None] = _noop,
        on_duplicate: Callable[[Handshake], None] = _noop,
        on_rejected: Callable[[Handshake], None] = _noop,
        snapshot_file: Callable[[str], Path | None] = lambda _: None,
        on_snapshot_progress: Callable[[NodeId, str], None] = _noop,
        on_tick: Callable[[], None] = _noop,
        extra_urls: Sequence[str] = (),
        options: PeerOptions | None = None,
        rng: Random | None = None,
        client: PeerClient | None = None,
    ) -> None:
        self.options = options if options is not None else PeerOptions()
        self.counters = PeerCounters()
        self.rng = rng if rng is not None else Random()
        self.client = client if client is not None else PeerClient(tokens)
        self.asgi = RaftStreamApp(self, tokens)
        self._releases = ReleaseCheck(self.client, self.options.dial_timeout_seconds)
        self.local_identity = local
        self._local_id = local_id
        self.is_removed = is_removed
        self.snapshot_path = snapshot_file
        self.snapshot_progress = on_snapshot_progress
        self._on_handshake = on_handshake
        self._on_rejected = on_rejected
        self._on_gone = on_gone
        self._on_tick = on_tick
        self.reported_removed = on_removed
        self.reported_stale = on_stale
        self._on_message = on_message
        self._admit = admit
        self._on_connected = on_connected
        self._on_disconnected = on_disconnected
        self._on_reply_stream_closed = on_reply_stream_closed
        self._extra_urls = tuple(extra_urls)
        self._silence_ticks = max(2, math.ceil(self.options.silence_seconds / self.options.heartbeat_seconds))
        self.duplicates = Duplicates(
            self._connected_process,
            on_duplicate,
            confirm_ticks=2 * self._silence_ticks,
            keep_ticks=math.ceil(self.options.duplicate_seconds / self.options.heartbeat_seconds),
        )
        self._peers: dict[NodeId, _Peer] = {}
        self._pumps: dict[Outbox, asyncio.Timeout] = {}
        self._stopping: set[asyncio.Task[None]] = set()
        self._ticker: asyncio.TimerHandle | None = None
        self._closed = False

    # --- called by the runtime --------------------------------------------------------------------------------------

    def start(self) -> None:
        """Starts the tick timer on the running event loop. Before `start` and after `close`, every request gets 503."""
        self._ticker = asyncio.get_running_loop().call_later(self.options.heartbeat_seconds, self._tick)

    async def close(self) -> None:
        """Closes all streams, and then the client's connections. Outgoing streams send their queued messages first."""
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
        await self._releases.close()
        await self.client.close()

    def set_peers(self, members: Iterable[Member]) -> None:
        """Updates the list of peers from the latest configuration.

        `members` has the voters, the learners, and the voters that are leaving in a joint configuration. This member
        itself is skipped. If a peer has left the configuration, its streams are closed. If that peer's ID is
        tombstoned, the peer is told of its removal when it reconnects.
        """
        own = self._local_id()
        wanted = {member.id: member for member in members if member.id != own}
        for node_id, member in wanted.items():
            peer = self._peers.get(node_id)
            if peer is None:
                peer = self._peers[node_id] = _Peer(node_id, PeerAddresses(member.peer_url))
            peer.configured = True
            peer.addresses.peer_url = member.peer_url
            self._start_links(peer)
        for node_id, peer in list(self._peers.items()):
            if node_id not in wanted and peer.configured:
                peer.configured = False
                for outbox in list(peer.outboxes.values()):
                    outbox.close()
                self._stop_links(peer)
                self._forget_if_gone(peer)

    def send(self, message: PeerMessage) -> bool:
        """Queues a message for `message.to`. If no stream is open or the queue is full, drops it and returns False.

        A Forward is also dropped if the data stream from the peer is not open, because the reply would be lost. After a
        peer restarts, the stream to the peer can open before the stream from the peer does.
        """
        peer = self._peers.get(message.to)
        outbox = peer.outboxes.get(KINDS[message.__class__]) if peer is not None else None
        if outbox is None or (message.__class__ is Forward and not self._receives_from(message.to)):
            self.counters.dropped["no_stream"] += 1
        else:
            try:
                encoded = encode_message(message)
            except MemoryError:  # The message contains clients' writes, and is sent again like any dropped message.
                pass
            else:
                if outbox.put(encoded):
                    return True
        if peer is not None:
            peer.send_failures += 1
        return False

    def send_failures(self) -> dict[NodeId, int]:
        """Returns the number of dropped messages for each peer in the configuration."""
        return {peer.node_id: peer.send_failures for peer in self._peers.values() if peer.configured}

    def connected(self, node_id: NodeId) -> bool:
        """Returns True if both streams to the peer are open."""
        peer = self._peers.get(node_id)
        return peer is not None and peer.path_open

    def unheard(self) -> tuple[NodeId, ...]:
        """Returns the configured peers whose control stream is closed in either direction."""
        control = StreamKind.CONTROL
        peers = (peer for peer in self._peers.values() if peer.configured)
        return tuple(one.node_id for one in peers if control not in one.outboxes or not one.links[control].connected)

    def url_of(self, node_id: NodeId) -> str | None:
        """Returns the peer's configured URL, or the URL from its handshake if it is not in the configuration."""
        peer = self._peers.get(node_id)
        return peer.addresses.peer_url if peer is not None else None

    def drop_all(self) -> None:
        """Closes all streams and forgets all peers, because this member is being reset and gets a new node ID."""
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
                incoming=tuple(kind for kind, link in peer.links.items() if link.connected),
                outgoing=tuple(peer.outboxes),
                queued_bytes=sum(outbox.queued_bytes for outbox in peer.outboxes.values()),
                last_failure=next((link.last_failure for link in peer.links.values() if link.last_failure), ""),
            )
            for peer in self._peers.values()
        ]

    def lasting_errors(self) -> dict[NodeId, PeerError]:
        """Returns the last error for each configured peer whose control stream has long been failing to open."""
        links = (peer.links.get(StreamKind.CONTROL) for peer in self._peers.values() if peer.configured)
        return {link.peer: error for link in links if link is not None and (error := link.lasting_error) is not None}

    def release_refusal(self) -> str:
        """Returns why this member refuses a configured peer because of its release, or ""."""
        refusals = self._releases.refusals
        return next((refusals[peer] for peer, one in self._peers.items() if one.configured and peer in refusals), "")

    def addresses_for(self, member: Member) -> list[DialAddress]:
        """Returns the addresses of `member` in the order in which to try them.

        The result does not include `extra_urls`, the fallback URLs from this member's startup options.
        """
        return self._peer_addresses(member).all()

    async def dial(self, member: Member) -> Handshake:
        """Requests a member's handshake, which has no side effects on that member.

        Tries each address in turn. If all of them fail, raises the last HandshakeRejected or PeerUnreachable.
        """
        handshake = self.handshake_for(member.id, HandshakeKind.HELLO)
        failure: HandshakeRejected | PeerUnreachable = PeerUnreachable(
            f"{member.peer_url!r} is not a URL of the form http://host:port"
        )
        for address in self._peer_addresses(member).all():
            try:
                async with (
                    asyncio.timeout(self.options.dial_timeout_seconds),
                    self.client.open(address, "/raft/hello", handshake) as (_, response),
                ):
                    check_response(handshake, response)
                    await self.check_release(response, address)
                    self.received_handshake(response)
                    return response
            except TimeoutError:
                failure = PeerUnreachable(
                    f"{address.base_url}: no response within {self.options.dial_timeout_seconds} s"
                )
            except (HandshakeRejected, PeerUnreachable) as error:
                failure = error
        raise failure

    async def runs_at(self, url: str) -> bool:
        """Returns True if a different process with this member's node ID and scope responds at `url`.

        This check is part of safety rule 39 (duplicate processes). This member sends `url` a handshake request that
        names its own node ID as both the sender and the target. In every Oarlock release, a process with the same node
        ID rejects that request. The rejection has no side effects, and includes the handshake that identifies the
        responding process.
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
        self,
        source: Member,
        meta: SnapshotMeta,
        destination: Path,
        on_progress: Callable[[int], None] = _noop,
        pace: Callable[[int], Awaitable[None]] | None = None,
    ) -> None:
        """Downloads a snapshot with `fetch_file`. Raises SnapshotFetchFailed, or OSError if the local disk fails."""
        handshake = self.handshake_for(source.id, HandshakeKind.SNAPSHOT)
        candidates = self._peer_addresses(source).all(self._extra_urls)
        await fetch_file(
            self.client, candidates, handshake, meta, destination, on_progress, self.options, self.counters, pace
        )

    # --- called by links (incoming.LinkOwner) -----------------------------------------------------------------------

    def handshake_for(self, peer: NodeId, kind: HandshakeKind) -> Handshake:
        connected = [p for p in self._peers.values() if p.outboxes and p.node_id != peer]
        known = {p.node_id: p.addresses.ip for p in connected if p.addresses.ip}
        moved = {p.node_id: p.addresses.moved_to for p in connected if p.addresses.moved_to}
        return make_handshake(self.local_identity(), peer, kind, known, moved)

    async def check_release(self, response: Handshake, address: DialAddress) -> None:
        """Raises HandshakeRejected unless the release of the peer at `address` is known to be recent enough."""
        try:
            await self._releases.check(response, [address])
        except BadHandshake as error:
            raise HandshakeRejected(STATUS[error.verdict], error.verdict, str(error), response) from None

    def admit_response(self, response: Handshake) -> None:
        """Raises HandshakeRejected if the response is from a second process that uses the peer's node ID.

        This check ensures that a peer's control stream and data stream always come from the same process.
        """
        if self.duplicates.rejects(response):
            raise HandshakeRejected(
                409,
                HandshakeResult.DUPLICATE,
                f"{response.peer_url} is a second process with the peer's node ID",
                response,
            )
        if (peer := self._peers.get(response.node_id)) is not None and peer.process != response.process:
            self._drop_outboxes(peer)

    def received_handshake(self, handshake: Handshake) -> None:
        """Learns peer addresses from an accepted handshake, and then passes the handshake to `on_handshake`.

        A handshake lists the addresses of the sender's peers. If this member has no connection to one of those peers,
        it tries the listed address.
        """
        for node_id in {**handshake.known, **handshake.moved}:
            self._try_address(node_id, handshake.known.get(node_id, ""), handshake.moved.get(node_id, ""))
        self._on_handshake(handshake)

    def addresses_of(self, peer: NodeId) -> list[DialAddress]:
        """Returns the peer's addresses in the order in which to try them. The list is empty if no URL is valid."""
        entry = self._peers[peer]
        return entry.addresses.all(self._extra_urls if entry.configured else ())

    def deliver(self, message: PeerMessage) -> None:
        if message.to != self._local_id():
            self.counters.rejected["misaddressed"] += 1
            return
        self._on_message(message)

    def stream_closed(self, peer: NodeId, kind: StreamKind) -> None:
        if kind is StreamKind.DATA:
            self._on_reply_stream_closed(peer)

    def connections_refused(self, addresses: Collection[DialAddress], peer: NodeId) -> None:
        entry = self._peers[peer]
        peer_addresses = entry.addresses.all()  # excludes `extra_urls`, because other members may listen at those URLs
        open_links = [link for link in entry.links.values() if link.connected]
        if peer_addresses and not open_links and all(address in addresses for address in peer_addresses):
            self._on_gone(peer)

    # --- called by the ASGI application (asgi.TransportEndpoint) ----------------------------------------------------

    async def check_handshake(self, handshake: Handshake) -> HandshakeResult:
        """Raises BadHandshake unless the sender's release is known to be recent enough."""
        if self._closed or self._ticker is None:
            return HandshakeResult.NOT_READY
        if not self.is_removed(handshake.node_id):  # A removed member learns of its removal, whatever its release is.
            await self._releases.check(handshake, self._sender_addresses(handshake))
        if self.duplicates.rejects(handshake):
            return HandshakeResult.DUPLICATE
        result = await self._admit(handshake)
        if result is not HandshakeResult.OK:
            return result
        if self._closed:
            return HandshakeResult.NOT_READY
        if handshake.kind in (HandshakeKind.CONTROL, HandshakeKind.DATA) and handshake.node_id not in self._peers:
            unconfigured = sum(not peer.configured for peer in self._peers.values())
            if unconfigured >= self.options.max_unconfigured_peers:
                return HandshakeResult.TOO_MANY
        return HandshakeResult.OK

    def note_rejected(self, handshake: Handshake, result: HandshakeResult) -> None:
        """Reports a rejected sender, and records it as a duplicate if it runs on a copy of a member's data.

        That is the case if the sender has this member's cluster ID, and also has either a different scope or this
        member's own node ID.

        A peer that was away while this member replaced another still addresses the predecessor. This member then
        connects to the sender's address, because the sender's name may resolve to its old address for a long time.
        """
        own = self.local_identity()
        of_this_cluster = bool(own.cluster_id) and handshake.cluster_id == own.cluster_id
        if of_this_cluster and (result is HandshakeResult.WRONG_SCOPE or is_duplicate(own, handshake)):
            self.duplicates.report(handshake)
        elif of_this_cluster and result is HandshakeResult.WRONG_TARGET:
            self._try_address(handshake.node_id, handshake.ip, handshake.peer_url)
        self._on_rejected(handshake)

    def open_outbox(self, handshake: Handshake, kind: StreamKind) -> Outbox:
        """Creates the send queue for a stream that a peer has opened.

        The new stream replaces that peer's earlier stream of the same kind, if there is one.
        """
        window = self.options.data_window_bytes if kind is StreamKind.DATA else self.options.control_window_bytes
        outbox = Outbox(
            handshake.node_id, kind, window_bytes=window, chunk_bytes=self.options.chunk_bytes, counters=self.counters
        )
        # Either condition may have changed since `check_handshake`.
        if self._closed or self.duplicates.rejects(handshake):
            outbox.close()
            return outbox
        peer = self._peers.get(handshake.node_id)
        if peer is None:
            peer = self._peers[handshake.node_id] = _Peer(handshake.node_id, PeerAddresses(handshake.peer_url))
        addresses, previous = peer.addresses, peer.outboxes.get(kind)
        moved = addresses.ip not in ("", handshake.ip)
        addresses.ip = handshake.ip
        if not peer.configured:
            addresses.peer_url = handshake.peer_url
        moved |= addresses.record_advertised(handshake.peer_url)
        self.counters.streams_accepted += 1
        if peer.process != handshake.process:
            self._drop_outboxes(peer)
        elif previous is not None:
            previous.abandon()
            self._detach(previous)
        peer.process = handshake.process
        self._peers[handshake.node_id] = peer  # Detaching the previous stream may have removed a guest.
        peer.outboxes[kind] = outbox
        outbox.queue_keepalive()
        self._start_links(peer)
        for link in peer.links.values():
            link.retry_soon(moved)
        self.received_handshake(handshake)
        if len(peer.outboxes) == len(StreamKind) and not peer.path_open:
            peer.path_open = True
            self._on_connected(peer.node_id)
        return outbox

    def register_pump(self, outbox: Outbox, timeout: asyncio.Timeout) -> None:
        """Registers the `timeout` of an outgoing stream. `_tick` triggers the timeout if the stream stalls.

        `_tick` keeps checking the stream until `close_outbox` is called, even if the peer has opened a newer stream.
        """
        self._pumps[outbox] = timeout

    def close_outbox(self, outbox: Outbox) -> None:
        self._pumps.pop(outbox, None)
        self._detach(outbox)

    # --- internal ---------------------------------------------------------------------------------------------------

    def _peer_addresses(self, member: Member) -> PeerAddresses:
        """Returns the stored `PeerAddresses` of `member`.

        If the peer is unknown or its configured URL has changed, returns a new `PeerAddresses` instead.
        """
        peer = self._peers.get(member.id)
        if peer is not None and peer.addresses.peer_url == member.peer_url:
            return peer.addresses
        return PeerAddresses(member.peer_url, peer.addresses.ip if peer is not None else "")

    def _try_address(self, node_id: NodeId, ip: str, advertised_url: str) -> None:
        """Records where a disconnected peer may be, and connects there. An empty value leaves the known value."""
        peer = self._peers.get(node_id)
        if peer is None or peer.outboxes or self._receives_from(node_id):
            return
        has_moved = ip not in ("", peer.addresses.ip)
        peer.addresses.ip = ip or peer.addresses.ip
        if advertised_url:
            has_moved |= peer.addresses.record_advertised(advertised_url)
        if has_moved:
            for link in peer.links.values():
                link.retry_soon(moved=True)

    def _sender_addresses(self, handshake: Handshake) -> list[DialAddress]:
        peer = self._peers.get(handshake.node_id)
        configured = [peer.addresses.peer_url] if peer is not None else []
        return PeerAddresses(handshake.peer_url, handshake.ip).all(configured)

    def _receives_from(self, node_id: NodeId) -> bool:
        link = self._peers[node_id].links.get(StreamKind.DATA)
        return link is not None and link.connected

    def is_receiving_bulk(self, node_id: NodeId) -> bool:
        """Returns whether the peer's data stream has brought more than a trickle in the last heartbeat interval."""
        peer = self._peers.get(node_id)
        return peer is not None and StreamKind.DATA in peer.links and peer.links[StreamKind.DATA].is_receiving_bulk

    def _connected_process(self, node_id: NodeId) -> Process | None:
        """Identifies the process from which this member receives the peer's messages. Returns None if there is none.

        Only an incoming stream shows that a peer is alive. An outgoing stream stays open even if the peer loses power.
        """
        peer = self._peers.get(node_id)
        return next((link.process for link in peer.links.values() if link.connected), None) if peer else None

    def _drop_outboxes(self, peer: _Peer) -> None:
        """Closes the streams to a peer's old process once a new process has connected with the same node ID."""
        for outbox in list(peer.outboxes.values()):
            outbox.abandon()
            self._detach(outbox)

    def _detach(self, outbox: Outbox) -> None:
        peer = self._peers.get(outbox.peer)
        if peer is None or peer.outboxes.get(outbox.kind) is not outbox:
            return  # The outbox has already been replaced.
        del peer.outboxes[outbox.kind]
        if peer.path_open:
            peer.path_open = False
            self._on_disconnected(peer.node_id)
        self._forget_if_gone(peer)

    def _tick(self) -> None:
        """Runs once per heartbeat interval.

        Each tick schedules the next tick, and missed ticks are not made up. Even a long pause of this process therefore
        counts as only one tick.
        """
        loop = asyncio.get_running_loop()
        self._ticker = loop.call_later(self.options.heartbeat_seconds, self._tick)
        self._on_tick()
        for peer in list(self._peers.values()):
            for link in peer.links.values():
                link.tick(self._silence_ticks)
        self.duplicates.tick()
        for outbox in list(self._pumps):
            if (ticks := outbox.tick()) >= self._silence_ticks and not self._may_be_slow(outbox, ticks):
                self._pumps.pop(outbox).reschedule(loop.time())

    def _may_be_slow(self, outbox: Outbox, blocked_ticks: int) -> bool:
        """Returns whether a blocked write gets more time, because it may be moving through a narrow link.

        Only the receiver sees that progress. If a live receiver gets nothing, it replaces the stream itself.
        """
        is_alive = not outbox.closed and self._connected_process(outbox.peer) is not None
        return is_alive and blocked_ticks < NARROW_LINK_FACTOR * self._silence_ticks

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


@dataclass(slots=True)
class PeerAddresses:
    """The addresses of one peer.

    `peer_url` comes from the configuration. If the peer is not in the configuration, the URL comes from its handshake.

    The URL in the configuration is always tried first. If no member with the peer's node ID responds there, the peer's
    advertised URL is tried next. The additional peer URLs from this member's startup options are tried last. These
    fallback addresses are not persisted. To change a member's address permanently, the Raft configuration must be
    changed.
    """

    peer_url: str
    ip: str = ""  # the IP address in the peer's last handshake
    # the peer's advertised URL, as last reported in a handshake by the peer or by a third member
    advertised_url: str = ""

    def all(self, extra_urls: Sequence[str] = ()) -> list[DialAddress]:
        """Returns the distinct addresses in the order in which to try them. Invalid URLs are skipped."""
        distinct: list[DialAddress] = []
        for url, ip in ((self.peer_url, self.ip), (self.moved_to, self.ip), *((url, "") for url in extra_urls)):
            try:
                distinct += [address for address in addresses(url, ip) if address not in distinct] if url else []
            except BadHandshake:  # The configuration contains an invalid URL.
                continue
        return distinct

    @property
    def moved_to(self) -> str:
        """The URL that the peer advertises, or "" if that URL is unknown or equals the configured URL."""
        return self.advertised_url if self.advertised_url != self.peer_url else ""

    def record_advertised(self, peer_url: str) -> bool:
        """Records the URL that the peer advertises. Returns True if this changes `moved_to`."""
        before, self.advertised_url = self.moved_to, peer_url
        return self.moved_to != before
