"""Sends requests to a peer: chooses the addresses to try, opens streams and other requests, and decodes rejections.

Invariants:
* Every request carries the bearer token, and goes directly to the member, without proxies or redirects. Requests for
  `/raft/*` also carry a handshake.
* The caller's timeout limits the wait for every response, and the size of a response is checked before it is parsed.
"""

import errno
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import httpx
import msgspec

from oarlock.base.http_clients import AsyncHttpClient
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
from oarlock.peers.stream_client import DialStage, StreamBroken, StreamConnection, connect
from oarlock.peers.tokens import ClusterTokens
from oarlock.raft.types import NodeId
from oarlock.tls import client_context_from_file

_MAX_ERROR_BYTES = 8192
_CODES = frozenset(
    {
        *(verdict.value for verdict in HandshakeResult),
        *("unauthorized", "method_not_allowed", "bad_request", "not_found", "wrong_certificate"),
    }
)


class PeerUnreachable(Exception):
    """The connection failed, the response timed out, or the response did not come from a member."""


class PeerGone(PeerUnreachable):
    """The peer's host refused the connection, so the peer's process is not running there."""


class PeerDisconnected(PeerUnreachable):
    """The peer accepted the connection, and closed it without a response."""


class HandshakeRejected(Exception):
    """The peer responded with an error.

    `code` is the error code, such as a value of HandshakeResult or `unauthorized`. `handshake` is the responding
    member's own handshake, if it sent one.
    """

    def __init__(self, status: int, code: str, why: str, handshake: Handshake | None) -> None:
        super().__init__(f"{status} {code}: {why}")
        self.status = status
        self.code = code
        self.why = why
        self.handshake = handshake


@dataclass(frozen=True, slots=True)
class DialAddress:
    """One way to reach a peer: the address to connect to, and the host name for the Host header and for TLS."""

    base_url: str
    connect_to: str  # an IP address or a host name
    port: int
    host: str  # the value of the Host header
    name: str  # the TLS server name
    path: str = ""  # the path prefix at which an embedded member is mounted


def addresses(peer_url: str, ip: str) -> list[DialAddress]:
    """Returns the addresses of a peer: first the IP address from its last handshake, and then its host name.

    The IP address comes first because the host name of a restarted member may not resolve yet. Cluster DNS caches a
    failed lookup for 30 s. Raises BadHandshake for an invalid URL.
    """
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
    """The cluster's bearer tokens, the TLS context and the connection pool that all requests to peers share."""

    def __init__(self, tokens: ClusterTokens, tls: ssl.SSLContext | None = None) -> None:
        self._tokens = tokens
        self._tls = tls if tls is not None else client_context_from_file(None)
        self._http = _http(self._tls)
        # the previous client, which may still have requests in flight
        self._previous_http: httpx.AsyncClient | None = None

    @property
    def tls_context(self) -> ssl.SSLContext:
        return self._tls

    def set_tls_context(self, tls: ssl.SSLContext) -> None:
        """Makes all new connections use the TLS context `tls`."""
        self._tls = tls
        self._previous_http, self._http = self._http, _http(tls)

    async def close(self) -> None:
        for client in (self._http, self._previous_http):
            if client is not None:
                await client.aclose()

    @asynccontextmanager
    async def open_stream(
        self, address: DialAddress, path: str, handshake: Handshake, on_stage: Callable[[DialStage], None]
    ) -> AsyncIterator[tuple[StreamConnection, Handshake]]:
        """Opens a stream and reads the response headers. Yields the connection and the peer's handshake.

        Raises HandshakeRejected, PeerGone or PeerUnreachable.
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
            connection = await connect(address.connect_to, address.port, request, tls, address.name, on_stage)
        except ConnectionRefusedError as error:
            raise PeerGone(f"{address.base_url}: {error}") from error
        except OSError as error:
            raise PeerUnreachable(f"{address.base_url}: {error}") from error
        try:
            try:
                await connection.read_headers()
            except StreamBroken as error:
                raise PeerUnreachable(f"{address.base_url}: {error}") from error
            peer_handshake = _decode_peer_handshake(connection.headers.get(HEADER_NAME.encode()))
            if connection.status != 200:
                raise await _read_stream_rejection(connection, peer_handshake)
            if peer_handshake is None:
                raise PeerUnreachable(f"{address.base_url} is not a member's peer port: its response has no handshake")
            yield connection, peer_handshake
        finally:
            connection.close()

    @asynccontextmanager
    async def open(
        self, address: DialAddress, path: str, handshake: Handshake, headers: Mapping[str, str] | None = None
    ) -> AsyncIterator[tuple[httpx.Response, Handshake]]:
        """Sends a GET and reads the response headers. Yields the response (200 or 206) and the peer's handshake.

        Raises HandshakeRejected or PeerUnreachable. The caller reads the body, and must limit its size.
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
            peer_handshake = _decode_peer_handshake(response.headers.get(HEADER_NAME, "").encode("utf-8", "replace"))
            if response.status_code not in (200, 206):
                raise await _read_rejection(response, peer_handshake)
            if peer_handshake is None:
                raise PeerUnreachable(f"{address.base_url} is not a member's peer port: its response has no handshake")
            yield response, peer_handshake
        finally:
            await response.aclose()

    async def get(self, address: DialAddress, path: str, max_bytes: int) -> bytes:
        """Returns the body of a successful GET of the peer's admin API. Raises PeerUnreachable with a short reason."""
        if self._http.is_closed:
            raise PeerUnreachable("this member is stopping")
        headers = [
            (b"host", address.host.encode()),
            (b"authorization", self._tokens.authorization),
            (b"accept-encoding", b"identity"),
        ]
        url, body = address.base_url + path, bytearray()
        try:
            async with self._http.stream(
                "GET", url, headers=headers, extensions={"sni_hostname": address.name}
            ) as response:
                if response.status_code == 401:
                    raise PeerUnreachable("it rejects the cluster token")
                if response.status_code != 200:
                    raise PeerUnreachable(f"it responds with status {response.status_code}")
                async for chunk in response.aiter_raw():
                    body += chunk
                    if len(body) > max_bytes:
                        raise PeerUnreachable(f"its response exceeds {max_bytes} bytes")
        except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
            raise PeerUnreachable(_short_reason(error)) from error
        return bytes(body)


def _short_reason(error: BaseException) -> str:
    """Describes the operating system's error, which httpx wraps in several more general exceptions."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ConnectionRefusedError):
            return "the connection was refused, so its process is probably not running"
        if isinstance(cause, socket.gaierror):
            return "its host name does not resolve"
        if isinstance(cause, ssl.SSLCertVerificationError):
            return f"its certificate was rejected ({cause.verify_message})"
        if isinstance(cause, OSError) and cause.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH):
            return "there is no route to its host"
        cause = cause.exceptions[0] if isinstance(cause, ExceptionGroup) else cause.__cause__ or cause.__context__
    return f"the connection failed ({str(error).rstrip('.') or type(error).__name__})"


def _http(tls: ssl.SSLContext) -> httpx.AsyncClient:
    return AsyncHttpClient(
        verify=tls,
        trust_env=False,
        follow_redirects=False,
        timeout=None,  # Each caller applies its own timeout to the entire request.
        limits=httpx.Limits(max_connections=None, max_keepalive_connections=16, keepalive_expiry=5.0),
    )


def check_response(sent: Handshake, peer_handshake: Handshake) -> None:
    """Checks that a successful response comes from the intended member.

    If it does not, raises HandshakeRejected (wrong_scope or wrong_target).
    """
    if in_other_scope(sent, peer_handshake):
        raise HandshakeRejected(
            409, HandshakeResult.WRONG_SCOPE, f"{peer_handshake.peer_url} is in a different scope", peer_handshake
        )
    if peer_handshake.node_id != sent.target_node_id:
        why = f"the response came from {peer_handshake.node_id} instead of {sent.target_node_id}"
        raise HandshakeRejected(409, "wrong_target", why, peer_handshake)


def removed_by(sent: Handshake, rejection: HandshakeRejected) -> NodeId | None:
    """Returns the node ID of the member that reported this member's removal, or None if there is no valid report.

    Any member of the same cluster and scope may report the removal, even a member that is not in this member's
    configuration. This is necessary because this member's configuration may be so old that every member in it has since
    been replaced. A 410 response from a server outside this cluster and scope is ignored, because entering the state
    `Removed` cannot be undone.
    """
    handshake = rejection.handshake
    if rejection.status != 410 or rejection.code != "removed" or handshake is None:
        return None
    if not sent.cluster_id or handshake.cluster_id != sent.cluster_id or in_other_scope(sent, handshake):
        return None
    return handshake.node_id


def is_cluster_mismatch(sent: Handshake, rejection: HandshakeRejected) -> bool:
    """Returns True if the request's target member rejected the request because the two cluster IDs differ."""
    handshake = rejection.handshake
    return (
        rejection.code == HandshakeResult.WRONG_CLUSTER
        and handshake is not None
        and handshake.node_id == sent.target_node_id
        and handshake.cluster_id not in ("", sent.cluster_id)
        and not in_other_scope(sent, handshake)
    )


def _decode_peer_handshake(value: bytes | None) -> Handshake | None:
    try:
        return decode_handshake(value) if value else None
    except BadHandshake:
        return None


async def _read_rejection(response: httpx.Response, handshake: Handshake | None) -> HandshakeRejected:
    body = bytearray()
    with suppress(httpx.HTTPError):  # A response with a truncated body is still a rejection.
        async for chunk in response.aiter_raw():
            body += chunk
            if len(body) > _MAX_ERROR_BYTES:
                break
    return _decode_rejection(response.status_code, bytes(body), handshake)


async def _read_stream_rejection(connection: StreamConnection, handshake: Handshake | None) -> HandshakeRejected:
    body = bytearray()

    def append_chunk(chunk: bytes) -> None:
        body.extend(chunk)
        if len(body) > _MAX_ERROR_BYTES:
            raise StreamBroken("the body of the error response is too long")

    with suppress(StreamBroken):
        await connection.read(append_chunk)
    return _decode_rejection(connection.status, bytes(body), handshake)


def _decode_rejection(status: int, body: bytes, handshake: Handshake | None) -> HandshakeRejected:
    try:
        problem = msgspec.json.decode(body, type=_Problem)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        problem = _Problem()
    # Only known codes are accepted, as rule 33 (bounded resources) requires. The codes become metric labels, and any
    # server at the address could send arbitrary codes.
    code = problem.code if problem.code in _CODES else f"http_{status}"
    return HandshakeRejected(status, code, problem.detail, handshake)
