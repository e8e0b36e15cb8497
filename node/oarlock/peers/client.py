"""Opening a peer: the addresses to try, the two ways to ask, and what a refusal says.

Rules of this module:
* Every request carries the bearer token and a hello, and goes to the member itself: no proxy, no redirect.
* An answer is bounded in time (the caller's time-out) and in size before it is believed.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import httpx
import msgspec

from oarlock.peers.handshake import (
    HEADER_NAME,
    BadHandshake,
    Handshake,
    HandshakeResult,
    decode_handshake,
    encode_handshake,
    in_other_scope,
    split_url,
)
from oarlock.peers.stream_client import StreamBroken, StreamConnection, connect
from oarlock.peers.tokens import ClusterTokens
from oarlock.raft.types import NodeId
from oarlock.tls import trusting

_MAX_REFUSAL_BYTES = 8192
_CODES = frozenset(
    {
        *(verdict.value for verdict in HandshakeResult),
        *("unauthorized", "method_not_allowed", "bad_request", "not_found", "wrong_certificate"),
    }
)


class PeerUnreachable(Exception):
    """No connection, no answer in time, or an answer that is not ours."""


class PeerGone(PeerUnreachable):
    """Its machine answers that nobody listens there: the process has ended."""


class PeerDisconnected(PeerUnreachable):
    """The peer accepted the connection, and closed it without a response."""


class HandshakeRejected(Exception):
    """The peer answered and said no. `code` is the problem's (a HandshakeResult's value, or `unauthorized`, ...);
    `hello` is the answering member's own where it told it."""

    def __init__(self, status: int, code: str, why: str, handshake: Handshake | None) -> None:
        super().__init__(f"{status} {code}: {why}")
        self.status = status
        self.code = code
        self.handshake = handshake


@dataclass(frozen=True, slots=True)
class DialAddress:
    """Where to connect, and whom to ask for there: the name in `host` is also what TLS verifies."""

    base_url: str
    connect_to: str  # an IP or a name
    port: int
    host: str  # value of the Host header
    name: str  # for TLS
    path: str = ""  # below which the member is


def addresses(peer_url: str, ip: str) -> list[DialAddress]:
    """The IP of the peer's last hello first, then the name: DNS caches negative answers for 30 s in real clusters, and
    a restarted member says hello sooner than that. Raises BadHandshake for a URL that is none."""
    scheme, host, port, path = split_url(peer_url)
    quoted = f"[{host}]" if ":" in host else host
    authority = f"{quoted}:{port}"
    by_name = DialAddress(f"{scheme}://{authority}{path}", host, port, authority, host, path)
    if not ip or ip == host:
        return [by_name]
    quoted_ip = f"[{ip}]" if ":" in ip else ip
    return [DialAddress(f"{scheme}://{quoted_ip}:{port}{path}", ip, port, authority, host, path), by_name]


class _Problem(msgspec.Struct):
    code: str = ""
    detail: str = ""


class PeerClient:
    """What is common to all openings of this member."""

    def __init__(self, tokens: ClusterTokens, tls: ssl.SSLContext | None = None) -> None:
        self._tokens = tokens
        self._tls = tls if tls is not None else trusting(None)
        self._http = _http(self._tls)
        self._before: httpx.AsyncClient | None = None  # what is under way goes on there

    def show(self, tls: ssl.SSLContext) -> None:
        """From now on, for new connections."""
        self._tls = tls
        self._before, self._http = self._http, _http(tls)

    async def close(self) -> None:
        for client in (self._http, self._before):
            if client is not None:
                await client.aclose()

    @asynccontextmanager
    async def open_stream(
        self, address: DialAddress, path: str, handshake: Handshake
    ) -> AsyncIterator[tuple[StreamConnection, Handshake]]:
        """A response without an end, its headers read, and the answering member's hello.

        Raises HandshakeRejected, PeerGone and PeerUnreachable.
        """
        request = b"GET %s HTTP/1.1\r\nhost: %s\r\nauthorization: %s\r\n%s: %s\r\n\r\n" % (
            (address.path + path).encode(),
            address.host.encode(),
            self._tokens.authorization,
            HEADER_NAME.encode(),
            encode_handshake(handshake),
        )
        tls = self._tls if address.base_url.startswith("https:") else None
        try:
            connection = await connect(address.connect_to, address.port, request, tls, address.name)
        except ConnectionRefusedError as error:
            raise PeerGone(f"{address.base_url}: {error}") from error
        except OSError as error:
            raise PeerUnreachable(f"{address.base_url}: {error}") from error
        try:
            try:
                await connection.head()
            except StreamBroken as error:
                raise PeerUnreachable(f"{address.base_url}: {error}") from error
            answer = _decode_answer(connection.headers.get(HEADER_NAME.encode()))
            if connection.status != 200:
                raise await _stream_refusal(connection, answer)
            if answer is None:
                raise PeerUnreachable(f"{address.base_url}: no hello in the answer; not a member's peer port")
            yield connection, answer
        finally:
            connection.close()

    @asynccontextmanager
    async def open(
        self, address: DialAddress, path: str, handshake: Handshake, headers: Mapping[str, str] | None = None
    ) -> AsyncIterator[tuple[httpx.Response, Handshake]]:
        """A response with its headers read (200 or 206) and the answering member's hello.

        Raises HandshakeRejected and PeerUnreachable; the body is the caller's to read, and to bound.
        """
        request = self._http.build_request(
            "GET",
            address.base_url + path,
            headers=[
                (b"host", address.host.encode()),
                (b"authorization", self._tokens.authorization),
                (b"accept-encoding", b"identity"),
                (HEADER_NAME.encode(), encode_handshake(handshake)),
                *((name.encode(), value.encode()) for name, value in (headers or {}).items()),
            ],
            extensions={"sni_hostname": address.name},
        )
        try:
            response = await self._http.send(request, stream=True)
        except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
            closed = isinstance(error, (httpx.ReadError, httpx.WriteError, httpx.RemoteProtocolError, ssl.SSLError))
            kind = PeerDisconnected if closed else PeerUnreachable
            raise kind(f"{address.base_url}: {type(error).__name__} {error}".rstrip()) from error
        try:
            answer = _decode_answer(response.headers.get(HEADER_NAME, "").encode("utf-8", "replace"))
            if response.status_code not in (200, 206):
                raise await _refusal(response, answer)
            if answer is None:
                raise PeerUnreachable(f"{address.base_url}: no hello in the answer; not a member's peer port")
            yield response, answer
        finally:
            await response.aclose()


def _http(tls: ssl.SSLContext) -> httpx.AsyncClient:
    return httpx.AsyncClient(
        verify=tls,
        trust_env=False,
        follow_redirects=False,
        timeout=None,  # each caller has a time-out of its own around the whole opening
        limits=httpx.Limits(max_connections=None, max_keepalive_connections=16, keepalive_expiry=5.0),
    )


def check_response(asked: Handshake, answer: Handshake) -> None:
    """An accepting answer must come from the member that was meant, and not from its copy in another scope, which
    an older release would not reject by itself. Raises HandshakeRejected (wrong_scope, wrong_target)."""
    if in_other_scope(asked, answer):
        raise HandshakeRejected(409, HandshakeResult.WRONG_SCOPE, f"{answer.peer_url} is in a different scope", answer)
    if answer.node_id != asked.target_node_id:
        raise HandshakeRejected(409, "wrong_target", f"{answer.node_id} answered for {asked.target_node_id}", answer)


def removed_by(asked: Handshake, rejection: HandshakeRejected) -> NodeId | None:
    """The member that told us that we are removed; None unless it is one of our own cluster, whichever: those that we
    knew may all have been replaced. A 410 of anybody else proves nothing: `Removed` is for good."""
    handshake = rejection.handshake
    if rejection.status != 410 or rejection.code != "removed" or handshake is None:
        return None
    if not asked.cluster_id or handshake.cluster_id != asked.cluster_id or in_other_scope(asked, handshake):
        return None
    return handshake.node_id


def stale_by(asked: Handshake, rejection: HandshakeRejected) -> bool:
    """Did the very member that was meant say that it belongs to another cluster, and to which?"""
    handshake = rejection.handshake
    return (
        rejection.code == HandshakeResult.WRONG_CLUSTER
        and handshake is not None
        and handshake.node_id == asked.target_node_id
        and handshake.cluster_id not in ("", asked.cluster_id)
        and not in_other_scope(asked, handshake)
    )


def _decode_answer(value: bytes | None) -> Handshake | None:
    try:
        return decode_handshake(value) if value else None
    except BadHandshake:
        return None


async def _refusal(response: httpx.Response, handshake: Handshake | None) -> HandshakeRejected:
    body = bytearray()
    with suppress(httpx.HTTPError):  # a body that breaks off takes the explanation, not the refusal
        async for piece in response.aiter_raw():
            body += piece
            if len(body) > _MAX_REFUSAL_BYTES:
                break
    return _refused(response.status_code, bytes(body), handshake)


async def _stream_refusal(connection: StreamConnection, handshake: Handshake | None) -> HandshakeRejected:
    body = bytearray()

    def keep(piece: bytes) -> None:
        body.extend(piece)
        if len(body) > _MAX_REFUSAL_BYTES:
            raise StreamBroken("a refusal that long explains nothing")

    with suppress(StreamBroken):
        await connection.read(keep)
    return _refused(connection.status, bytes(body), handshake)


def _refused(status: int, body: bytes, handshake: Handshake | None) -> HandshakeRejected:
    try:
        problem = msgspec.json.decode(body, type=_Problem)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        problem = _Problem()
    # Codes become labels of a counter, and whoever listens at a peer's address may answer what it likes (rule 33).
    code = problem.code if problem.code in _CODES else f"http_{status}"
    return HandshakeRejected(status, code, problem.detail, handshake)
