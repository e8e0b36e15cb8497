"""Simulates the network between members with in-memory connections, below the real transport of oarlock.peers.

As in TCP, a connection delivers in order or breaks, and data waits until a partition heals. In addition, whole Raft
messages can be lost, duplicated or reordered, which the core must tolerate. Forwarded commands are exempt, because they
rely on the guarantees of the stream.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import msgspec
from tests.simulation.infrastructure.scheduler import Loop, World

from oarlock.peers.client import DialAddress, HandshakeRejected, PeerClient, PeerGone, PeerUnreachable
from oarlock.peers.frames import EMPTY_FRAME, HEADER
from oarlock.peers.handshake import HEADER_NAME, BadHandshake, Handshake, decode_handshake, encode_handshake
from oarlock.peers.outgoing import DIRECT_KEY
from oarlock.peers.stream_client import StreamBroken
from oarlock.peers.tokens import ClusterTokens

if TYPE_CHECKING:
    from tests.simulation.infrastructure.process import Process

MTU_BYTES = 1400
WINDOW_BYTES = 256 * 1024  # how much undelivered data a connection accepts
FORWARDS = (14, 15)  # the tags of the messages that are never lost, duplicated or reordered
END = object()


class Network:
    """The connectivity between members. If `cut` contains `(a, b)`, data from `a` to `b` is held back."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.processes: dict[str, Process] = {}
        self.cut: set[tuple[str, str]] = set()
        self.latency = (0.0002, 0.002)
        self.slow: dict[str, float] = {}  # by member, the average additional seconds of each message from or to it
        self.small_mtu: set[str] = set()  # A connection from or to such a member stalls at its first large packet.
        self.loss = self.doubling = self.swapping = 0.0
        self.connections: list[Connection] = []
        self.swallowing = 0  # the number of future connections that will silently drop their traffic
        self.unfinished: set[tuple[str, str]] = set()  # (member, snapshot path) of each incomplete range request
        self.on_range: Callable[[Connection], None] = lambda _: None  # called for each snapshot range after the first

    def delay(self) -> float:
        rng = self.world.rng
        return rng.uniform(*self.latency) * (20 if rng.random() < 0.01 else 1)

    def heal(self) -> None:
        self.loss = self.doubling = self.swapping = 0.0
        self.swallowing = 0
        self.heal_cuts()

    def heal_cuts(self) -> None:
        self.cut = set()
        for connection in list(self.connections):
            connection.forth.release()
            connection.back.release()

    def died(self, process: Process) -> None:
        """Resets the connections of a killed process, as its kernel would."""
        for connection in [c for c in self.connections if process.name in (c.opener, c.server)]:
            connection.lost(process.name)

    def swallow(self, connection: Connection) -> None:
        """Makes one or both directions silently drop all data, even after the network has healed."""
        pipes = (connection.forth, connection.back)
        for pipe in self.world.rng.choice((pipes, pipes[:1], pipes[1:])):
            pipe.swallows = True

    def break_one(self) -> bool:
        """Resets a random connection at both ends. Returns False if there is none."""
        if not self.connections:
            return False
        connection = self.world.rng.choice(self.connections)
        connection.lost("")
        return True


class Pipe:
    """One direction of a connection."""

    def __init__(self, network: Network, source: str, target: str, loop: Loop, take: Callable[[Any], None]) -> None:
        self._network, self._way, self._loop, self._take = network, (source, target), loop, take
        self._queue: deque[tuple[Any, int]] = deque()
        self._last = 0.0
        self._held = 0
        self.waiting_bytes = 0
        self.swallows = False
        self.drained: Callable[[], None] = lambda: None

    def put(self, item: Any, size: int = 0) -> None:
        self._queue.append((item, size))
        self.waiting_bytes += size
        network, delay = self._network, self._network.delay()
        if network.slow:
            delay += max(network.slow.get(name, 0.0) for name in self._way) * network.world.rng.uniform(0.9, 1.1)
        self.swallows |= size > MTU_BYTES and not network.small_mtu.isdisjoint(self._way)
        self._last = max(self._last, network.world.now + delay)
        self._loop.after(self._last - self._network.world.now, self._arrive)
        self._network.processes[self._way[0]].loop.handover("a message is sent")

    def drop_last(self, items: int) -> None:
        """Drops the last `items` in flight. Later items can use their scheduled arrival times."""
        for _ in range(items):
            self.waiting_bytes -= self._queue.pop()[1]

    @property
    def in_flight(self) -> int:
        return len(self._queue)

    def _arrive(self) -> None:
        if not self._queue or self.swallows:
            return
        if self._way in self._network.cut:
            self._held += 1
            return
        item, size = self._queue.popleft()
        self.waiting_bytes -= size
        self.drained()
        self._take(item)
        self._loop.handover("a message arrives")

    def release(self) -> None:
        held, self._held = self._held, 0
        for _ in range(held):
            self._loop.after(self._network.delay(), self._arrive)


class Connection:
    """One request and its response. The client's loop reads the response, and the server's loop runs the app."""

    def __init__(self, network: Network, opener: Process, server: Process, scope: dict[str, Any]) -> None:
        self.opener, self.server = opener.name, server.name
        self.status = 0
        self.headers: dict[bytes, bytes] = {}
        self._network, self._scope = network, scope
        self._opener_loop, self._server_loop = opener.loop, server.loop
        self._app = server.node.transport.asgi if server.node is not None else None
        self._head: asyncio.Future[None] = opener.loop.create_future()
        self._end: asyncio.Future[None] = opener.loop.create_future()
        self._pieces: deque[bytes] = deque()
        self._more = asyncio.Event()
        self._on_chunk: Callable[[bytes], None] | None = None
        self._gone: asyncio.Future[None] = server.loop.create_future()
        self._space_available: asyncio.Future[None] | None = None
        self.forth = Pipe(network, self.opener, self.server, server.loop, self._at_server)
        self.back = Pipe(network, self.server, self.opener, opener.loop, self._at_opener)
        self.back.drained = self._drained
        self._responded = False
        self._late = b""  # a frame that has been overtaken
        network.connections.append(self)
        if network.swallowing:
            network.swallowing -= 1
            network.swallow(self)
        self.forth.put(scope)

    # -- the server's side

    def _at_server(self, item: Any) -> None:
        if item is END:
            self._disconnect()
        elif self._app is None:
            self.back.put(END)
        else:
            self._server_loop.create_task(self._serve())

    async def _serve(self) -> None:
        async def receive() -> dict[str, Any]:
            await asyncio.shield(self._gone)
            return {"type": "http.disconnect"}

        async def send(message: dict[str, Any]) -> None:
            while self.back.waiting_bytes > WINDOW_BYTES and not self._gone.done():
                self._space_available = self._server_loop.create_future()
                await self._space_available
            if not self._gone.done():
                self.back.put(message, len(message.get("body", b"")))

        def direct(body: bytes) -> bool:
            if self.back.waiting_bytes > WINDOW_BYTES or self._gone.done():
                return False
            self.back.put({"type": "http.response.body", "body": body, "more_body": True}, len(body))
            return True

        assert self._app is not None
        await self._app({**self._scope, DIRECT_KEY: direct}, receive, send)  # type: ignore[arg-type]
        self.back.put(END)

    def _disconnect(self) -> None:
        if not self._gone.done():
            self._gone.set_result(None)
        self._drained()

    def _drained(self) -> None:
        if self._space_available is not None and not self._space_available.done() and not self._server_loop.dead:
            self._space_available.set_result(None)

    # -- the opener's side

    def _at_opener(self, message: Any) -> None:
        if message is END:
            self._finish(StreamBroken("the connection was closed"))
        elif message["type"] == "http.response.start":
            self.status = message["status"]
            self.headers = {name.lower(): value for name, value in message["headers"]}
            if not self._head.done():
                self._head.set_result(None)
        else:
            if message["body"]:
                self._took(self._mangled(message["body"]))
            if not message.get("more_body", False):
                self._finish(None)

    def _took(self, body: bytes) -> None:
        if self._end.done():
            return
        if self._on_chunk is None:
            self._pieces.append(body)
            self._more.set()
            return
        try:
            self._on_chunk(body)
        except Exception as error:
            self._finish(error)

    def _mangled(self, body: bytes) -> bytes:
        """Randomly drops, duplicates or reorders the Raft messages in `body`."""
        network, rng = self._network, self._network.world.rng
        faulty = network.loss or network.doubling or network.swapping or self._late
        if not faulty or self._scope["path"] != "/raft/stream":
            return body
        frames, at = [], 0
        late, self._late = self._late, b""
        while at < len(body):
            end = at + HEADER.size + HEADER.unpack_from(body, at)[0]
            if end > len(body):
                return late + body  # A frame that spans chunks is delivered unchanged.
            frame = body[at:end]
            at = end
            if frame == EMPTY_FRAME or msgspec.msgpack.decode(frame[HEADER.size :])[0] in FORWARDS:
                frames.append(frame)
            elif rng.random() < network.loss:
                network.world.reach("network: a message lost")
            elif rng.random() < network.doubling:
                network.world.reach("network: a message duplicated")
                frames += [frame, frame]
            elif not late and not self._late and rng.random() < network.swapping:
                network.world.reach("network: messages reordered")
                self._late = frame
            else:
                frames.append(frame)
        return b"".join([*frames, late])

    async def read_headers(self) -> None:
        await self._head

    async def read(self, on_chunk: Callable[[bytes], None]) -> None:
        self._on_chunk = on_chunk
        pieces, self._pieces = self._pieces, deque()
        for piece in pieces:
            self._took(piece)
        await self._end

    async def pieces(self) -> AsyncIterator[bytes]:
        while True:
            while self._pieces:
                yield self._pieces.popleft()
            if self._end.done():
                self._end.result()
                return
            self._more.clear()
            await self._more.wait()

    def close(self) -> None:
        self._finish(StreamBroken("closed here"))
        if self in self._network.connections:
            self._network.connections.remove(self)
            self.forth.put(END)

    def lost(self, dead: str) -> None:
        """Resets the connection, which can lose data in flight. `dead` names the process that died, if any."""
        if self in self._network.connections:
            self._network.connections.remove(self)
        rng = self._network.world.rng
        for pipe in (self.forth, self.back):
            pipe.drop_last(rng.randint(0, pipe.in_flight))
        if dead != self.server:
            self.forth.put(END)
        if dead != self.opener:
            self.back.put(END)

    def _finish(self, error: Exception | None) -> None:
        self._more.set()
        for future in (self._head, self._end):
            if future.done() or self._opener_loop.dead:
                continue
            if error is None:
                future.set_result(None)
            else:
                future.set_exception(error)
                future.exception()


class Response:
    """Implements the part of httpx.Response that a snapshot fetch uses."""

    def __init__(self, connection: Connection) -> None:
        self.status_code = connection.status
        self.headers = {name.decode(): value.decode() for name, value in connection.headers.items()}
        self._connection = connection

    def aiter_raw(self) -> AsyncIterator[bytes]:
        return _as_httpx(self._connection.pieces())


async def _as_httpx(pieces: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    import httpx

    try:
        async for piece in pieces:
            yield piece
    except StreamBroken as error:
        raise httpx.ReadError(str(error)) from error


class Client(PeerClient):
    """Opens a member's peer connections on the simulated network."""

    def __init__(self, network: Network, process: Process, tokens: ClusterTokens) -> None:
        self._network, self._process = network, process
        self._tokens = tokens

    async def close(self) -> None:
        pass

    @asynccontextmanager
    async def open_stream(
        self, address: DialAddress, path: str, handshake: Handshake, on_stage: object
    ) -> AsyncIterator[tuple[Any, Handshake]]:
        async with self._open(address, path, handshake, {}) as (connection, response):
            yield connection, response

    @asynccontextmanager
    async def open(
        self, address: DialAddress, path: str, handshake: Handshake, headers: Mapping[str, str] | None = None
    ) -> AsyncIterator[tuple[Any, Handshake]]:
        fetch = (self._process.name, path)
        broken = self._network.unfinished
        first = (headers or {}).get("range", "bytes=0-").startswith("bytes=0-")
        if not first:
            self._network.world.reach("peers: a snapshot came in parts")
            if fetch in broken:
                self._network.world.reach("peers: an interrupted snapshot was resumed")
        broken.add(fetch)  # The entry remains if an error or a kill interrupts this range.
        async with self._open(address, path, handshake, headers or {}) as (connection, response):
            if not first:
                self._network.on_range(connection)
            yield Response(connection), response
        broken.discard(fetch)

    @asynccontextmanager
    async def _open(
        self, address: DialAddress, path: str, handshake: Handshake, headers: Mapping[str, str]
    ) -> AsyncIterator[tuple[Connection, Handshake]]:
        network, here = self._network, self._process
        there = network.processes.get(address.connect_to)
        if there is None or not there.up or address.port != there.port:
            await asyncio.sleep(network.delay())
            if there is None or not network.cut.isdisjoint({(here.name, there.name), (there.name, here.name)}):
                raise PeerUnreachable(f"{address.base_url}: no way to it")
            raise PeerGone(f"{address.base_url}: connection refused")
        parts = urlsplit(path)
        scope = {
            "type": "http",
            "method": "GET",
            "path": parts.path,
            "query_string": parts.query.encode(),
            "headers": [
                (b"authorization", self._tokens.authorization),
                (HEADER_NAME.encode(), encode_handshake(handshake)),
                *((name.encode(), value.encode()) for name, value in headers.items()),
            ],
        }
        connection = Connection(network, here, there, scope)
        try:
            try:
                await connection.read_headers()
            except StreamBroken as error:
                raise PeerUnreachable(f"{address.base_url}: {error}") from error
            response = _decode_reply(connection.headers.get(HEADER_NAME.encode(), b""))
            if connection.status not in (200, 206):
                body = bytearray()
                async for piece in connection.pieces():
                    body += piece
                code = msgspec.json.decode(bytes(body) or b"{}").get("code", "")
                raise HandshakeRejected(connection.status, code or f"http_{connection.status}", "", response)
            assert response is not None, "the peer's response has no handshake"
            yield connection, response
        finally:
            connection.close()


def _decode_reply(value: bytes) -> Handshake | None:
    try:
        return decode_handshake(value) if value else None
    except BadHandshake:
        return None
