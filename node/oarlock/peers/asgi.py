"""Serves streams, handshakes and snapshot files at /raft/*, as a raw ASGI application on the peer port.

Invariants:
* The cluster's bearer token is checked first, in constant time. Without a valid token, nothing is parsed, changed or
  reported to the runtime.
* The handshake is checked next, as safety rule 31 (peer handshake) requires: its format, the identities of both
  members, and the sender's release. Only then is the runtime asked whether to accept the sender.
* A valid request has no body. If a body is sent, it is ignored.
"""

import asyncio
import errno
import re
from collections.abc import Awaitable, Callable, MutableMapping
from http import HTTPStatus
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import parse_qs

import msgspec

from oarlock.peers.handshake import (
    HEADER_NAME,
    STATUS,
    BadHandshake,
    Handshake,
    HandshakeKind,
    HandshakeResult,
    LocalIdentity,
    check_identity,
    decode_handshake,
    encode_handshake,
)
from oarlock.peers.messages import StreamKind
from oarlock.peers.options import PeerCounters, PeerOptions
from oarlock.peers.outgoing import DIRECT_KEY, Outbox
from oarlock.peers.snapshot_serve import send_file
from oarlock.peers.tokens import ClusterTokens
from oarlock.raft.types import NodeId

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]

_SNAPSHOT = re.compile(r"/raft/snapshot/([0-9a-f]{64})\Z")

_REJECTION_MESSAGES = {
    HandshakeResult.WRONG_CLUSTER: "this member belongs to a different cluster, or the sender has no cluster",
    HandshakeResult.WRONG_TARGET: (
        "the request is addressed to a different node ID; the oarlock-hello response header has this member's node ID"
    ),
    HandshakeResult.WRONG_SENDER: (
        "the sender has this member's node ID; two processes must not run on copies of one data directory"
    ),
    HandshakeResult.WRONG_MACHINE: "this member runs a different state machine than the sender",
    HandshakeResult.WRONG_SCOPE: (
        "the sender is in a different scope (installation) than this member; check --scope on both members. If one of"
        " them runs on copied data, detach that copy from the original cluster"
    ),
    HandshakeResult.DUPLICATE: (
        "another connected process has the same node ID as the sender; stop the process that runs on a copied data"
        " directory"
    ),
    HandshakeResult.REMOVED: "the sender was removed from this cluster, and its node ID cannot be used again",
    HandshakeResult.TOO_MANY: "this member is connected to too many peers outside its configuration; try again later",
    HandshakeResult.NOT_READY: "this member is not ready yet; try again later",
}


class TransportEndpoint(Protocol):
    """The interface that the ASGI application needs from its transport."""

    options: PeerOptions
    counters: PeerCounters

    def local_identity(self) -> LocalIdentity: ...
    def handshake_for(self, peer: NodeId, kind: HandshakeKind) -> Handshake: ...
    async def check_handshake(self, handshake: Handshake) -> HandshakeResult: ...
    def note_rejected(self, handshake: Handshake, result: HandshakeResult) -> None: ...
    def is_removed(self, node_id: NodeId) -> bool: ...
    def open_outbox(self, handshake: Handshake, kind: StreamKind) -> Outbox: ...
    def close_outbox(self, outbox: Outbox) -> None: ...
    def register_pump(self, outbox: Outbox, timeout: asyncio.Timeout) -> None: ...
    def snapshot_path(self, digest: str) -> Path | None: ...
    def snapshot_progress(self, peer: NodeId, digest: str) -> None: ...


class RaftStreamApp:
    def __init__(self, transport: TransportEndpoint, tokens: ClusterTokens) -> None:
        self._transport = transport
        self._tokens = tokens
        self._snapshot_streams = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await send({"type": "websocket.close", "code": 1008})
            return
        headers: dict[bytes, bytes] = dict(scope["headers"])
        if not self._tokens.admits(headers.get(b"authorization", b"")):
            await self._send_error(
                send, 401, "unauthorized", "the cluster's bearer token is missing or wrong", handshake=None
            )
            return
        if scope["method"] != "GET":
            await self._send_error(send, 405, "method_not_allowed", "only GET is allowed", extra=[(b"allow", b"GET")])
            return
        path: str = scope["path"]
        if path == "/raft/stream":
            kind = _stream_kind(scope["query_string"])
            if kind is None:
                await self._send_error(send, 400, "bad_request", "kind must be control or data")
                return
            handshake = await self._admit(headers, HandshakeKind(kind.value), send)
            if handshake is not None:
                await self._stream(handshake, kind, scope.get(DIRECT_KEY), receive, send)
        elif path == "/raft/hello":
            handshake = await self._admit(headers, HandshakeKind.HELLO, send)
            if handshake is not None:
                await send(_start(200, [*self._handshake_headers(handshake.node_id), (b"content-length", b"0")]))
                await send({"type": "http.response.body", "body": b""})
        elif match := _SNAPSHOT.match(path):
            handshake = await self._admit(headers, HandshakeKind.SNAPSHOT, send)
            if handshake is not None:
                await self._snapshot(handshake, match[1], headers, receive, send)
        else:
            await self._send_error(send, 404, "not_found", "no such path")

    async def _admit(self, headers: dict[bytes, bytes], kind: HandshakeKind, send: Send) -> Handshake | None:
        """Returns the sender's handshake if it is accepted. Otherwise sends an error response, and returns None."""
        try:
            handshake = decode_handshake(headers.get(HEADER_NAME.encode(), b""))
            if handshake.kind is not kind:
                raise BadHandshake(
                    HandshakeResult.BAD_HELLO,
                    f"the handshake has the kind {handshake.kind}, but this path needs {kind}",
                )
            result = check_identity(self._transport.local_identity(), handshake)
            if result is HandshakeResult.OK:
                result = await self._transport.check_handshake(handshake)
        except BadHandshake as error:
            self._transport.counters.rejected[error.verdict.value] += 1
            await self._send_error(send, STATUS[error.verdict], error.verdict.value, str(error))
            return None
        if result is HandshakeResult.WRONG_TARGET and self._transport.is_removed(handshake.node_id):
            # A removed sender must learn of its removal, even if it addresses only members that have been replaced.
            result = HandshakeResult.REMOVED
        if result is HandshakeResult.OK:
            return handshake
        self._transport.counters.rejected[result.value] += 1
        self._transport.note_rejected(handshake, result)
        await self._send_error(send, STATUS[result], result.value, _REJECTION_MESSAGES[result], handshake=handshake)
        return None

    async def _stream(
        self,
        handshake: Handshake,
        kind: StreamKind,
        direct: Callable[[bytes], bool] | None,
        receive: Receive,
        send: Send,
    ) -> None:
        headers = [
            *self._handshake_headers(handshake.node_id),
            (b"content-type", b"application/octet-stream"),
            (b"cache-control", b"no-store, no-transform"),
            (b"connection", b"close"),
        ]
        await send(_start(200, headers))
        outbox = self._transport.open_outbox(handshake, kind)
        if direct is not None:
            outbox.direct = direct
        watcher = asyncio.create_task(_wait_for_disconnect(receive), name=f"watch-{kind}-{handshake.node_id}")
        watcher.add_done_callback(lambda _: outbox.abandon())
        try:
            async with asyncio.timeout(None) as timeout:
                self._transport.register_pump(outbox, timeout)
                await outbox.pump(send)
        except TimeoutError:
            # The peer is not reading. The server closes the connection if this function leaves the response incomplete.
            self._transport.counters.streams_stalled += 1
        finally:
            self._transport.close_outbox(outbox)
            watcher.cancel()

    async def _snapshot(
        self, handshake: Handshake, digest: str, headers: dict[bytes, bytes], receive: Receive, send: Send
    ) -> None:
        transport = self._transport
        path = transport.snapshot_path(digest)
        if path is None:
            why = "this member does not have the snapshot; a newer snapshot may have replaced it"
            await self._send_error(send, 404, "not_found", why, handshake=handshake)
            return
        if self._snapshot_streams >= transport.options.max_snapshot_streams:
            transport.counters.rejected[HandshakeResult.TOO_MANY.value] += 1
            await self._send_error(
                send, 503, HandshakeResult.TOO_MANY.value, "too many snapshots are being fetched", handshake=handshake
            )
            return

        def on_chunk(size: int) -> None:
            transport.counters.snapshot_bytes_sent += size
            transport.snapshot_progress(handshake.node_id, digest)

        self._snapshot_streams += 1
        watcher = asyncio.create_task(_wait_for_disconnect(receive), name=f"watch-snapshot-{handshake.node_id}")
        try:
            await send_file(
                path,
                digest,
                _text(headers.get(b"if-match")),
                _text(headers.get(b"range")),
                self._handshake_headers(handshake.node_id),
                send,
                watcher,
                transport.options.chunk_bytes,
                on_chunk,
            )
        except FileNotFoundError:
            await self._send_error(send, 404, "not_found", "the snapshot has just been deleted", handshake=handshake)
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):  # Only `open` raises these, before anything is sent.
                raise
            why = "this member has run out of file descriptors; try again later"
            await self._send_error(send, 503, HandshakeResult.NOT_READY.value, why, handshake=handshake)
        finally:
            self._snapshot_streams -= 1
            watcher.cancel()

    def _handshake_headers(self, peer: NodeId) -> list[tuple[bytes, bytes]]:
        handshake = self._transport.handshake_for(peer, HandshakeKind.HELLO)
        return [(HEADER_NAME.encode(), encode_handshake(handshake))]

    async def _send_error(
        self,
        send: Send,
        status: int,
        code: str,
        why: str,
        *,
        handshake: Handshake | None = None,
        extra: list[tuple[bytes, bytes]] | None = None,
    ) -> None:
        """Sends an RFC 9457 error response. If `handshake` is given, the response includes this member's handshake."""
        if status == 401:
            self._transport.counters.rejected["unauthorized"] += 1
        problem = {
            "type": "about:blank",
            "title": HTTPStatus(status).phrase,
            "status": status,
            "detail": why,
            "code": code,
            "retryable": status == 503,
            "outcome": "not_applied",
        }
        body = msgspec.json.encode(problem)
        headers = [
            (b"content-type", b"application/problem+json"),
            (b"content-length", b"%d" % len(body)),
            *(extra or []),
            *(self._handshake_headers(handshake.node_id) if handshake is not None else []),
        ]
        if status == 401:
            headers.append((b"www-authenticate", b"Bearer"))
        await send(_start(status, headers))
        await send({"type": "http.response.body", "body": body})


def _start(status: int, headers: list[tuple[bytes, bytes]]) -> MutableMapping[str, Any]:
    return {"type": "http.response.start", "status": status, "headers": headers}


def _stream_kind(query: bytes) -> StreamKind | None:
    try:
        return StreamKind(parse_qs(query.decode("ascii", "replace"), max_num_fields=4)["kind"][0])
    except KeyError, ValueError:
        return None


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode("latin-1")


async def _wait_for_disconnect(receive: Receive) -> None:
    """Returns when the peer has closed its connection. Any data that it sends is discarded."""
    while (await receive())["type"] != "http.disconnect":
        pass
