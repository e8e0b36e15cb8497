"""Defines the identity file, which records the member and the cluster that a data directory belongs to.

The file is small, human-readable, protected by a CRC, and replaced atomically.

Invariants:
* A node ID is generated once for a data directory (safety rule 15, IDs are never reused).
* An identity file with a newer format is not read (safety rule 34, mixed versions). A member that is frozen for a
  quorum recovery (safety rule 37) writes the newer format FROZEN_FORMAT, so that an older release cannot run the
  member. A member also writes FROZEN_FORMAT while it restores a backup. If an older release could open the directory
  before the restore has finished, it would bootstrap an empty cluster.
* Until the first log entries of a cluster with authentication are durable, the member writes SECURING_FORMAT. An older
  release would finish that bootstrap without enabling authentication (safety rule 36, replicated permissions).

Details of safety rule 15 (IDs are never reused):

* A node ID has a random suffix, which is generated with the data directory.
* A reset moves the data into a quarantine directory, together with the reason. That directory is deleted automatically
  only if its ID was removed, a leader reported that all state hashes matched, and no leader ever reported a difference
  (see quarantine.py).
"""

import re

import msgspec
from google_crc32c import value as crc32c
from msgspec import Struct

from oarlock.raft.types import NodeId
from oarlock.storage.errors import Corrupt, NewerFormat

FORMAT_VERSION = 1
FROZEN_FORMAT = 2
"""The format version that is written while a member is frozen, or a quorum recovery or restore is unfinished."""
SECURING_FORMAT = 3
"""The format version that is written while the bootstrap of an empty cluster with authentication is unfinished."""
INCARNATION_DIGITS = 16
_NAME = re.compile(r"[a-z0-9]([-a-z0-9.]{0,109}[a-z0-9])?")


class ResetRecord(Struct, frozen=True):
    """A completed reset. It is recorded so that a retry of the request gets the same response."""

    request_id: str
    old_node_id: NodeId
    node_id: NodeId
    quarantine: str


class RestoreRecord(Struct, frozen=True, omit_defaults=True):
    """A summary of the data that was restored into a new cluster.

    `backup` holds three values from the restore request: the backup's digest, the key prefix and `keep_tokens`.
    """

    backup: tuple[str, str, bool]
    revision: int
    keys: int
    content_hash: str
    keep_revision: bool = False  # Earlier releases ignore this field.
    jump: tuple[int, int] = (0, 0)  # The requested revision bump and minimum. Earlier releases ignore this field.


class BootstrapRecord(Struct, frozen=True):
    """The bootstrap request for which this member generated the cluster ID.

    `done` is set once the log has been initialized, so that the log is never initialized twice.
    """

    request_id: str
    cluster_id: str  # The requested cluster ID. The effective cluster ID is this ID plus a random suffix.
    min_voters: int
    done: bool = False
    restored: RestoreRecord | None = None
    authentication: bool | None = None  # See `BootstrapRequest`. Releases up to 0.7 ignore this field and may drop it.

    def has_same_auth(self, authentication: bool | None) -> bool:
        """False and None count as equal, because a retry omits the field for a member of an earlier release."""
        return bool(self.authentication) == bool(authentication)


class SuccessionRecord(Struct, frozen=True):
    """The quorum recovery that created a new cluster on this member. It is recorded to recognize a retried request."""

    request_id: str
    old_node_id: NodeId
    old_cluster_id: str
    quarantine: str


class FreezeRecord(Struct, frozen=True):
    """The durable record that this member is frozen for a quorum recovery."""

    request_id: str  # The request that most recently froze the member.
    survivor: NodeId = ""  # The member whose data was chosen for the new cluster. That cluster may already exist.


class KnownCluster(Struct, frozen=True):
    """An Idle member's evidence that a cluster exists (safety rule 16, cluster ID binding)."""

    cluster_id: str
    peer_url: str  # The URL of a member of that cluster.
    lost_node_id: NodeId | None = None  # This member's earlier node ID, if that cluster has listed it.


class Identity(Struct, frozen=True, kw_only=True):
    """The content of the identity file.

    `format` is the format version of the whole data directory, and is computed when the file is written. If a later
    version adds a field, that field must have a default.
    """

    format: int = FORMAT_VERSION
    name: str
    node_id: NodeId
    cluster_id: str | None = None  # The effective cluster ID (rule 16, cluster ID binding), or None while Idle.
    bootstrap: BootstrapRecord | None = None
    pod_uid: str | None = None
    volume_uid: str | None = None
    reset_requests: tuple[ResetRecord, ...] = ()
    pending_quarantine: str | None = None  # The quarantine to which the previous node ID's data must still be moved.
    # The reason why this node ID may never participate again (safety rule 26, state hash comparison).
    diverged: str | None = None
    access_at: int = 0  # The log index of the latest known entry that enabled or disabled authentication.
    # Whether the leader found all state hashes equal (safety rule 26, state hash comparison). It is False if a mismatch
    # was ever reported, and None if no leader has reported a comparison.
    states_alike: bool | None = None
    succession: SuccessionRecord | None = None
    pending_successor: bool = False  # The data of this node ID must still be moved out of `successor/`.
    frozen: FreezeRecord | None = None  # While this is set, the member does not participate (rule 37, quorum recovery).
    # The scope in which the member joined its cluster (safety rule 38, copy isolation). Earlier releases ignore this
    # field and may drop it.
    scope: str | None = None
    known_cluster: KnownCluster | None = None  # Only an Idle member has it. Earlier releases ignore it and may drop it.
    # The release that created this directory or last served from it (safety rule 34, mixed versions). Releases up to
    # 0.7 ignore this field and may drop it.
    release: str = ""
    # The ports, "client" and "peer", on which `oarlock serve` last used TLS, or None if that is not known. Releases up
    # to 0.7 ignore this field and may drop it.
    tls_ports: tuple[str, ...] | None = None
    had_client_ca: bool = False  # Whether that process had a client CA. The same releases ignore this field.

    @property
    def incarnation(self) -> str:
        return self.node_id[-INCARNATION_DIGITS:]


class _Version(Struct):
    format: int


def check_name(name: str) -> None:
    """Raises ValueError unless `name` can be the first part of a node ID."""
    if not _NAME.fullmatch(name):
        raise ValueError(
            f"{name!r} is not a valid member name: use up to 111 lowercase letters, digits, dashes and dots, and start"
            " and end with a letter or digit"
        )


def add_checksum(line: bytes) -> bytes:
    """Returns one line of JSON followed by a second line with its CRC32C in hexadecimal."""
    return line + f"\n{crc32c(line):08x}\n".encode()


def verify_checksum(data: bytes, description: str) -> bytes:
    """Verifies the output of `add_checksum` and returns the JSON line. Raises Corrupt on a mismatch."""
    line, _, crc = data.partition(b"\n")
    if crc != f"{crc32c(line):08x}\n".encode():
        raise Corrupt(f"{description} is damaged")
    return line


def _format_of(identity: Identity) -> int:
    if (bootstrap := identity.bootstrap) is not None and not bootstrap.done:
        if bootstrap.restored is not None:
            return FROZEN_FORMAT
        if bootstrap.authentication:
            return SECURING_FORMAT
    return FORMAT_VERSION if identity.frozen is None and not identity.pending_successor else FROZEN_FORMAT


def encode_identity(identity: Identity) -> bytes:
    return add_checksum(msgspec.json.encode(msgspec.structs.replace(identity, format=_format_of(identity))))


def decode_identity(data: bytes) -> Identity:
    """Decodes an identity file. Raises Corrupt or NewerFormat."""
    line = verify_checksum(data, "the identity file")
    try:
        version = msgspec.json.decode(line, type=_Version).format
        if version > SECURING_FORMAT:
            raise NewerFormat(
                f"the data directory has format version {version}, but this version of Oarlock reads only formats up to"
                f" {SECURING_FORMAT}"
            )
        return msgspec.structs.replace(msgspec.json.decode(line, type=Identity), format=FORMAT_VERSION)
    except msgspec.MsgspecError as error:
        raise Corrupt(f"the identity file is damaged: {error}") from error
