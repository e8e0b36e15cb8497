"""Encodes and checks the handshake that identifies both members in every peer request.

See safety rule 31 (peer handshake).

Invariants:
* This module uses neither the clock nor the network.
* `format_version` is read first, so that a handshake in an unknown format is not reported as malformed.
* Unknown fields are ignored, because a newer member may send more fields.

Details of safety rules 31 (peer handshake) and 38 (copy isolation):

* The optional fields `known` and `moved` list the addresses of the sender's peers, so that two moved members can find
  each other. Such an address is tried only while the configured one does not respond.
* A member also tries the address of a disconnected peer whose handshake names the wrong target, because that peer has
  missed a replacement. A leader at a URL that the peer does not know at all still depends on DNS.
* Both sides of a handshake check the scope first. A rejection from a different scope makes a member neither `Removed`
  nor `Stale`.
"""

import ipaddress
import re
from collections.abc import Mapping
from enum import StrEnum
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct

from oarlock.cluster.scope import scopes_differ
from oarlock.raft.types import NodeId
from oarlock.version import __version__

FORMAT_VERSION = 1
"""The version of the format of frames, messages and the handshake. See safety rule 34 (mixed versions)."""

HEADER_NAME = "oarlock-hello"
MAX_HANDSHAKE_BYTES = 4096
_MAX_ID = 256
_PATH = re.compile(r"(/[A-Za-z0-9._~-]+)*")


STORE = "kv"  # the state machine of a member whose handshake does not name one


class HandshakeKind(StrEnum):
    """The purpose of a request to a peer. CONTROL and DATA request the control stream and the data stream."""

    CONTROL = "control"
    DATA = "data"
    HELLO = "hello"  # only requests the peer's handshake
    SNAPSHOT = "snapshot"


Process = tuple[str, str, str]
"""Identifies a process by the peer URL, IP address and process ID in its handshake."""


class Handshake(Struct, frozen=True):
    """The identity that a member sends in the `oarlock-hello` header of a request or a response.

    * `cluster_id` is the full cluster ID, including its random suffix, or "" while the sender is Idle. See safety rule
      16 (cluster ID binding).
    * `ip` is the sender's IP address, or "" if unknown. Peers try this address before the host name in `peer_url`.
    * `version` is the highest cluster version that the sender supports. See safety rule 34 (mixed versions).
    * `known` has the IP addresses of the peers that are connected to the sender. If one of these peers advertises a URL
      that differs from its configured URL, `moved` has the advertised URL. The receiver tries the listed addresses of
      the peers that it is not connected to. Two members can thus find each other through a third member, even if both
      have moved.
    * `machine` is the name of the state machine. `class_version` is the version of a custom state machine, or else 0.
    * `access_at` is the index of the latest entry that enabled or disabled authentication, or 0 if the sender knows of
      no such entry.
    * `scope` is the sender's scope, for safety rule 38 (copy isolation). `process_id` is generated randomly at each
      start, for safety rule 39 (duplicate processes).
    * `holds_version` asks the leader not to raise the cluster version.
    * `holds_class_version` asks the leader not to activate a newer version of a custom state machine.
    * `release` is the sender's release of Oarlock. It is empty up to release 0.7 (see `releases.py`).
    * `keep_revisions` and `keep_history_seconds` are the sender's history settings. They are 0 up to release 0.7.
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
    holds_version: bool = False
    holds_class_version: bool = False
    release: str = ""
    keep_revisions: int | None = 0
    keep_history_seconds: int = 0

    @property
    def process(self) -> Process:
        return self.peer_url, self.ip, self.process_id


class LocalIdentity(Struct, frozen=True):
    """This member's identity.

    The transport reads it again for each handshake, because it changes when an Idle member joins a cluster.
    """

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
    holds_version: bool = False
    holds_class_version: bool = False
    keep_revisions: int | None = 0
    keep_history_seconds: int = 0


class HandshakeResult(StrEnum):
    """The decision on a handshake. Each value except OK is the `code` of the error response."""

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
    """A handshake or a peer URL is malformed, or comes from a release with which this member cannot work.

    `verdict` is BAD_HELLO or UNKNOWN_FORMAT, or NOT_READY while the sender's release is not known.
    """

    def __init__(self, verdict: HandshakeResult, why: str) -> None:
        super().__init__(why)
        self.verdict = verdict


class _Format(Struct):
    format_version: int


_encoder = msgspec.json.Encoder()
_format_decoder = msgspec.json.Decoder(_Format)
_handshake_decoder = msgspec.json.Decoder(Handshake)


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
        local.holds_version,
        local.holds_class_version,
        __version__,
        local.keep_revisions,
        local.keep_history_seconds,
    )


def encode_handshake(handshake: Handshake) -> bytes:
    """Returns the header value, which is one line of JSON so that it is readable in a packet capture.

    If the value would be too long, the addresses of other members are omitted.
    """
    value = _encoder.encode(handshake)
    if len(value) <= MAX_HANDSHAKE_BYTES:
        return value
    return _encoder.encode(msgspec.structs.replace(handshake, known={}, moved={}))


def decode_handshake(value: bytes) -> Handshake:
    """Decodes and validates a header value. Raises only BadHandshake, whatever the input is."""
    if len(value) > MAX_HANDSHAKE_BYTES:
        why = f"the handshake has {len(value)} bytes, but at most {MAX_HANDSHAKE_BYTES} are allowed"
        raise BadHandshake(HandshakeResult.BAD_HELLO, why)
    try:
        version = _format_decoder.decode(value).format_version
        if version != FORMAT_VERSION:
            raise BadHandshake(
                HandshakeResult.UNKNOWN_FORMAT,
                f"the handshake has format version {version}, but this member supports only version {FORMAT_VERSION}",
            )
        handshake = _handshake_decoder.decode(value)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadHandshake(HandshakeResult.BAD_HELLO, f"the handshake is missing or malformed: {error}") from error
    id_fields = [("node_id", handshake.node_id), ("target_node_id", handshake.target_node_id)]
    for name, node_id in [
        *id_fields,
        *(("known or moved", node_id) for node_id in (*handshake.known, *handshake.moved)),
    ]:
        if not 0 < len(node_id) <= _MAX_ID or not node_id.isascii() or not node_id.isprintable() or " " in node_id:
            raise BadHandshake(
                HandshakeResult.BAD_HELLO, f"{name} must be 1 to {_MAX_ID} printable ASCII characters without spaces"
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
    """Returns the scheme, host, port and path of a peer URL. Only the URL of an embedded member has a path.

    Raises BadHandshake unless the URL has the form `http[s]://host:port[/path]`.
    """
    try:
        parts = urlsplit(url)
        host, port, path = parts.hostname, parts.port, parts.path.rstrip("/")
    except ValueError as error:
        raise BadHandshake(HandshakeResult.BAD_HELLO, f"peer_url {url!r}: {error}") from error
    if parts.scheme not in ("http", "https") or not host or port is None or not url.isascii() or not url.isprintable():
        raise BadHandshake(HandshakeResult.BAD_HELLO, f"peer_url {url!r} must be http://host:port or https://host:port")
    if not _PATH.fullmatch(path) or parts.query or parts.fragment or "@" in parts.netloc:
        why = (
            f"peer_url {url!r} must not contain a query, a fragment or credentials, and its path may contain only"
            " letters, digits and the characters ._~-/"
        )
        raise BadHandshake(HandshakeResult.BAD_HELLO, why)
    return parts.scheme, host, port, path


def in_other_scope(own: LocalIdentity | Handshake, other: Handshake) -> bool:
    return scopes_differ(own.scope, own.peer_url, other.scope, other.peer_url)


def is_duplicate(own: LocalIdentity | Handshake, other: Handshake) -> bool:
    """Returns True if `other` comes from a different process with the same node ID and cluster ID."""
    same_member = (own.node_id, own.cluster_id) == (other.node_id, other.cluster_id)
    return same_member and other.process != (own.peer_url, own.ip, own.process_id)


def check_identity(local: LocalIdentity, handshake: Handshake) -> HandshakeResult:
    """Checks a handshake against this member's identity.

    If the result is OK, the runtime then checks whether the sender was removed, and whether this member is ready.

    The scope, which names the installation, is compared first. A sender from a different installation is thus rejected
    before the check for removal, and is never told that it was removed.

    The target node ID is compared next. An Idle member has no cluster ID, so it accepts a sender from any cluster. The
    request must still be addressed to the Idle member's node ID (safety rule 16, cluster ID binding). A sender without
    a cluster is always rejected.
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
