"""Who speaks to whom: the hello that every opening request carries, and what the opened member makes of it (rule 31).

Rules of this module:
* Pure: no clock, no network; the bytes of a header in, a verdict out.
* `format_version` is read before anything else, so that a hello of an unknown format is refused for that reason.
* Unknown fields are ignored: a newer member may say more.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from enum import StrEnum
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct

from oarlock.cluster_scope import scopes_differ
from oarlock.raft.types import NodeId

FORMAT_VERSION = 1
"""Of frames, messages and this hello together (rule 34)."""

HEADER_NAME = "oarlock-hello"
MAX_HELLO_BYTES = 4096
_MAX_ID = 256
_PATH = re.compile(r"(/[A-Za-z0-9._~-]+)*")


STORE = "kv"  # the machine of every member that does not name one


class HandshakeKind(StrEnum):
    """What the request opens. The first two are StreamKind's."""

    CONTROL = "control"
    DATA = "data"
    HELLO = "hello"  # nothing: only the answer's hello is wanted
    SNAPSHOT = "snapshot"


Process = tuple[str, str, str]
"""The peer URL, IP and process id of a hello. Older releases send no process id, so only their addresses differ."""


class Handshake(Struct, frozen=True):
    """`cluster_id` is the effective one (rule 16), "" when Idle. `version`: the highest cluster version this member can
    speak (rule 34). `ip` is tried before the name in `peer_url`; "" when unknown.

    `known` and `moved` tell of those that hear the sender now: their IPs, and the peer URLs of those that are not where
    the configuration has them. So two members that have both moved find each other by a third.

    `machine`: the name of the state machine; `class_version`: of a user's one, else 0. `access_at`: the entry that
    turned access rights on or off last, as far as the sender knows; 0 for none.

    `scope` is the sender's scope (rule 38), and `process_id` is random for each start (rule 39). Older releases send
    neither.
    """

    format_version: int
    cluster_id: str
    node_id: NodeId
    peer_url: str
    ip: str
    target_node_id: NodeId
    version: int
    kind: HandshakeKind
    known: Mapping[NodeId, str] = {}
    moved: Mapping[NodeId, str] = {}
    machine: str = STORE
    class_version: int = 0
    access_at: int = 0
    scope: str = ""
    process_id: str = ""

    @property
    def process(self) -> Process:
        return self.peer_url, self.ip, self.process_id


class LocalIdentity(Struct, frozen=True):
    """What this member says of itself; asked anew for each hello, because an Idle member's changes."""

    node_id: NodeId
    cluster_id: str
    peer_url: str
    ip: str
    version: int
    machine: str = STORE
    class_version: int = 0
    access_at: int = 0
    scope: str = ""
    process_id: str = ""


class HandshakeResult(StrEnum):
    """The opened member's answer; the values are the `code` of the problem that a refused opener reads."""

    OK = "ok"
    BAD_HELLO = "bad_hello"
    WRONG_CLUSTER = "wrong_cluster"
    WRONG_TARGET = "wrong_target"
    WRONG_SENDER = "wrong_sender"
    WRONG_MACHINE = "wrong_machine"
    WRONG_SCOPE = "wrong_scope"
    DUPLICATE = "duplicate"
    REMOVED = "removed"
    UNKNOWN_FORMAT = "unknown_format"
    TOO_MANY = "too_many"
    NOT_READY = "not_ready"


STATUS = {
    HandshakeResult.OK: 200,
    HandshakeResult.BAD_HELLO: 400,
    HandshakeResult.WRONG_CLUSTER: 409,
    HandshakeResult.WRONG_TARGET: 409,
    HandshakeResult.WRONG_SENDER: 409,
    HandshakeResult.WRONG_MACHINE: 409,
    HandshakeResult.WRONG_SCOPE: 409,
    HandshakeResult.DUPLICATE: 409,
    HandshakeResult.REMOVED: 410,
    HandshakeResult.UNKNOWN_FORMAT: 426,
    HandshakeResult.TOO_MANY: 503,
    HandshakeResult.NOT_READY: 503,
}


class BadHandshake(Exception):
    """`verdict` is BAD_HELLO or UNKNOWN_FORMAT."""

    def __init__(self, verdict: HandshakeResult, why: str) -> None:
        super().__init__(why)
        self.verdict = verdict


class _Format(Struct):
    format_version: int


_encoder = msgspec.json.Encoder()
_format = msgspec.json.Decoder(_Format)
_hello = msgspec.json.Decoder(Handshake)


def make_handshake(
    local: LocalIdentity,
    target: NodeId,
    kind: HandshakeKind,
    known: Mapping[NodeId, str] | None = None,
    moved: Mapping[NodeId, str] | None = None,
) -> Handshake:
    return Handshake(
        FORMAT_VERSION,
        local.cluster_id,
        local.node_id,
        local.peer_url,
        local.ip,
        target,
        local.version,
        kind,
        known or {},
        moved or {},
        local.machine,
        local.class_version,
        local.access_at,
        local.scope,
        local.process_id,
    )


def encode_handshake(handshake: Handshake) -> bytes:
    """A header's value: one line of JSON, so that a person can read it in a dump.

    If it is too long, it leaves out what it tells of other members.
    """
    value = _encoder.encode(handshake)
    if len(value) <= MAX_HELLO_BYTES:
        return value
    return _encoder.encode(msgspec.structs.replace(handshake, known={}, moved={}))


def decode_handshake(value: bytes) -> Handshake:
    """Raises BadHandshake, and nothing else, whatever the bytes are."""
    if len(value) > MAX_HELLO_BYTES:
        raise BadHandshake(HandshakeResult.BAD_HELLO, f"a hello has at most {MAX_HELLO_BYTES} bytes, not {len(value)}")
    try:
        version = _format.decode(value).format_version
        if version != FORMAT_VERSION:
            raise BadHandshake(
                HandshakeResult.UNKNOWN_FORMAT, f"format version {version}; this member speaks {FORMAT_VERSION}"
            )
        handshake = _hello.decode(value)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadHandshake(HandshakeResult.BAD_HELLO, f"not a hello: {error}") from error
    named = [("node_id", handshake.node_id), ("target_node_id", handshake.target_node_id)]
    for name, node_id in [*named, *(("known or moved", node_id) for node_id in (*handshake.known, *handshake.moved))]:
        if not 0 < len(node_id) <= _MAX_ID or not node_id.isascii() or not node_id.isprintable() or " " in node_id:
            raise BadHandshake(
                HandshakeResult.BAD_HELLO, f"{name} must be 1 to {_MAX_ID} printable ASCII characters, no spaces"
            )
    for url in (handshake.peer_url, *handshake.moved.values()):
        split_url(url)
    for ip in [*([handshake.ip] if handshake.ip else []), *handshake.known.values()]:
        try:
            ipaddress.ip_address(ip)
        except ValueError as error:
            raise BadHandshake(HandshakeResult.BAD_HELLO, str(error)) from error
    return handshake


def split_url(url: str) -> tuple[str, str, int, str]:
    """Scheme, host, port and path of a peer URL: a member that is part of another program is found below a path. Raises
    BadHandshake for anything else than `http[s]://host:port[/path]`."""
    try:
        parts = urlsplit(url)
        host, port, path = parts.hostname, parts.port, parts.path.rstrip("/")
    except ValueError as error:
        raise BadHandshake(HandshakeResult.BAD_HELLO, f"peer_url {url!r}: {error}") from error
    if parts.scheme not in ("http", "https") or not host or port is None or not url.isascii() or not url.isprintable():
        raise BadHandshake(HandshakeResult.BAD_HELLO, f"peer_url {url!r} must be http://host:port or https://host:port")
    if not _PATH.fullmatch(path) or parts.query or parts.fragment or "@" in parts.netloc:
        raise BadHandshake(HandshakeResult.BAD_HELLO, f"peer_url {url!r} has more than an address and a path")
    return parts.scheme, host, port, path


def in_other_scope(own: LocalIdentity | Handshake, other: Handshake) -> bool:
    return scopes_differ(own.scope, own.peer_url, other.scope, other.peer_url)


def is_duplicate(own: LocalIdentity | Handshake, other: Handshake) -> bool:
    """Returns True if `other` comes from a different process with the same node id and cluster id."""
    same_member = (own.node_id, own.cluster_id) == (other.node_id, other.cluster_id)
    return same_member and other.process != (own.peer_url, own.ip, own.process_id)


def check_identity(local: LocalIdentity, handshake: Handshake) -> HandshakeResult:
    """What follows from the two identities alone; the runtime's own judgement (tombstones, readiness) comes after OK.

    The scope is compared first, so that a member of another scope is not even told that its id was removed.

    The target is compared next: an Idle member, whose cluster id is "", takes any cluster's word, but only when it is
    the very member that was meant (rule 16). An opener without a cluster has nothing to say to anybody.
    """
    if in_other_scope(local, handshake):
        return HandshakeResult.WRONG_SCOPE
    if handshake.target_node_id != local.node_id:
        return HandshakeResult.WRONG_TARGET
    if handshake.node_id == local.node_id:
        return HandshakeResult.WRONG_SENDER
    if not handshake.cluster_id or (local.cluster_id and handshake.cluster_id != local.cluster_id):
        return HandshakeResult.WRONG_CLUSTER
    if handshake.machine != local.machine:
        return HandshakeResult.WRONG_MACHINE
    return HandshakeResult.OK
