"""Members without a core, for tests of peers/: each a Transport on a real server, in one process."""

import asyncio
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from urllib.parse import urlsplit

import httpx
import uvicorn
from tests.support.waiting import async_wait_until

from oarlock.peers.client import PeerClient
from oarlock.peers.handshake import (
    HEADER_NAME,
    Handshake,
    HandshakeKind,
    HandshakeResult,
    LocalIdentity,
    encode_handshake,
    make_handshake,
)
from oarlock.peers.messages import PeerMessage
from oarlock.peers.options import PeerOptions
from oarlock.peers.tokens import ClusterTokens
from oarlock.peers.transport import Transport
from oarlock.raft.types import Member, NodeId

TOKEN = "correct horse"
CLUSTER = "test.00ff"
FAST = PeerOptions(
    heartbeat_seconds=0.02,
    silence_seconds=0.4,
    dial_timeout_seconds=0.4,
    backoff_min_seconds=0.01,
    backoff_max_seconds=0.1,
    fetch_stall_seconds=2.0,
)


until = partial(async_wait_until, seconds=10, interval=0.005)


class _Server(uvicorn.Server):
    """Many in one process: none of them takes the process's signals."""

    def capture_signals(self) -> AbstractContextManager[None]:  # type: ignore[override]
        return nullcontext()


@dataclass
class TestMember:
    """`judged` may be replaced; `got` holds what arrived, `events` what the runtime would hear."""

    __test__ = False

    name: str
    cluster_id: str = CLUSTER
    ip: str = "127.0.0.1"
    token: str = TOKEN
    options: PeerOptions = FAST
    verdict: HandshakeResult = HandshakeResult.OK
    tombstones: set[NodeId] = field(default_factory=set)
    port: int = 0
    peer_url: str = ""  # advertised; the loopback address unless a test says otherwise
    got: list[PeerMessage] = field(default_factory=list)
    events: list[tuple[str, NodeId]] = field(default_factory=list)
    unheard: list[NodeId] = field(default_factory=list)
    gone: list[NodeId] = field(default_factory=list)
    handshakes: dict[NodeId, Handshake] = field(default_factory=dict)
    further: tuple[str, ...] = ()
    files: dict[str, Path] = field(default_factory=dict)
    progress: Counter[tuple[NodeId, str]] = field(default_factory=Counter)
    on_message: Callable[[PeerMessage], None] | None = None
    certificate: Path | None = None  # PEM, key and certificate; it is also the only authority that is trusted
    scope: str = ""
    process_id: str = ""  # Older releases send none.

    def __post_init__(self) -> None:
        self.id = f"{self.name}-{self.name.encode().hex():0>16}"
        self.tokens = ClusterTokens(self.token)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def member(self) -> Member:
        return Member(self.id, self.peer_url or self.url, "http://unused:1")

    def identity(self) -> LocalIdentity:
        url = self.peer_url or self.url
        return LocalIdentity(self.id, self.cluster_id, url, self.ip, 1, scope=self.scope, process_id=self.process_id)

    async def decide_handshake(self, handshake: Handshake) -> HandshakeResult:
        if self.verdict is HandshakeResult.OK and not self.cluster_id and handshake.kind in ("control", "data"):
            self.cluster_id = handshake.cluster_id  # an Idle member believes the first cluster that means it
        return self.verdict

    def _take(self, message: PeerMessage) -> None:
        if self.on_message is not None:
            self.on_message(message)
        else:
            self.got.append(message)

    async def start(self) -> None:
        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", self.port))
        self.port = listener.getsockname()[1]
        self.transport = Transport(
            local=self.identity,
            local_id=lambda: self.id,
            tokens=self.tokens,
            admit=self.decide_handshake,
            is_removed=lambda node_id: node_id in self.tombstones,
            on_message=self._take,
            on_connected=lambda peer: self.events.append(("connected", peer)),
            on_disconnected=lambda peer: self.events.append(("disconnected", peer)),
            on_reply_stream_closed=self.unheard.append,
            on_gone=self.gone.append,
            on_removed=lambda by: self.events.append(("removed", by)),
            on_stale=lambda by: self.events.append(("stale", by)),
            on_duplicate=lambda handshake: self.events.append(("double", handshake.node_id)),
            extra_urls=self.further,
            on_handshake=lambda handshake: self.handshakes.__setitem__(handshake.node_id, handshake),
            snapshot_file=self.files.get,
            on_snapshot_progress=lambda peer, digest: self.progress.update([(peer, digest)]),
            options=self.options,
            rng=Random(self.name),
            client=PeerClient(self.tokens, ssl.create_default_context(cafile=self.certificate))
            if self.certificate
            else None,
        )
        config = uvicorn.Config(
            self.transport.asgi,
            lifespan="off",
            http="httptools",
            ws="none",
            timeout_graceful_shutdown=1,
            log_level="critical",
            access_log=False,
            ssl_certfile=self.certificate,
        )
        self._server = _Server(config)
        self._serving = asyncio.create_task(self._server.serve([listener]))
        await until(lambda: self._server.started, "the server starts")
        self.transport.start()

    async def stop(self) -> None:
        await self.transport.close()
        self._server.should_exit = True
        await self._serving

    def handshake_to(self, other: TestMember, kind: HandshakeKind) -> Handshake:
        return make_handshake(self.identity(), other.id, kind)


@asynccontextmanager
async def running(*members: TestMember) -> AsyncIterator[None]:
    for member in members:
        await member.start()
    try:
        yield
    finally:
        await asyncio.gather(*(member.stop() for member in members))  # none waits for the others' streams to end


async def meet(*members: TestMember) -> None:
    """All in one configuration, all streams open, both kinds, both ways."""
    for member in members:
        member.transport.set_peers([other.member for other in members])
    for member in members:
        for other in members:
            if other is not member:
                await until(lambda m=member, o=other: m.transport.connected(o.id), f"{member.name} -> {other.name}")


async def ask(
    target: TestMember, path: str, handshake: Handshake | None, token: str | None = TOKEN, **headers: str
) -> httpx.Response:
    """One raw request, as a stranger might send it; a stream's body is not waited for."""
    if token is not None:
        headers["authorization"] = f"Bearer {token}"
    if handshake is not None:
        headers[HEADER_NAME] = encode_handshake(handshake).decode()
    async with (
        httpx.AsyncClient(trust_env=False, verify=False, timeout=5.0) as client,
        client.stream("GET", target.url + path, headers=headers) as response,
    ):
        if response.status_code != 200 or "content-length" in response.headers:
            await response.aread()
        return response


async def open_raw(
    target: TestMember, path: str, handshake: Handshake
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a request, read the answer's head, and leave the rest to the test; the reader takes little of its own."""
    tls = ssl.create_default_context(cafile=target.certificate) if target.certificate else None
    name = urlsplit(target.peer_url).hostname if tls else None
    reader, writer = await asyncio.open_connection("127.0.0.1", target.port, limit=4096, ssl=tls, server_hostname=name)
    lines = (f"GET {path} HTTP/1.1", "host: test", f"authorization: Bearer {TOKEN}", f"{HEADER_NAME}: ")
    writer.write("\r\n".join(lines).encode() + encode_handshake(handshake) + b"\r\n\r\n")
    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 "), head
    return reader, writer
