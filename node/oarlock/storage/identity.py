"""Who a data directory is: a small file that a person can read, replaced atomically and checked by a CRC.

Rules of this module: a node id is minted once per directory and never returns (rule 15); an identity of a newer format
is not read (rule 34), which also keeps an older version from waking a frozen member (rule 37), and from beginning a
cluster empty that is to begin with a backup.
"""

from __future__ import annotations

import re

import msgspec
from google_crc32c import value as crc32c
from msgspec import Struct

from oarlock.raft.types import NodeId
from oarlock.storage.errors import Corrupt, NewerFormat

FORMAT_VERSION = 1
FROZEN_FORMAT = 2
"""Written only as long as a member is frozen, or a recovery or a restore has not put all data in its place."""
INCARNATION_DIGITS = 16
_NAME = re.compile(r"[a-z0-9]([-a-z0-9.]{0,109}[a-z0-9])?")


class ResetRecord(Struct, frozen=True):
    """A reset that was done, so that its repetition gets the same answer."""

    request_id: str
    old_node_id: NodeId
    node_id: NodeId
    quarantine: str


class RestoreRecord(Struct, frozen=True):
    """What a new cluster began with. `backup`: as it was asked for, by digest, prefix, and whether tokens are kept."""

    backup: tuple[str, str, bool]
    revision: int
    keys: int
    content_hash: str


class BootstrapRecord(Struct, frozen=True):
    """The request that minted the cluster id here; `done` once the log begins, so that it is never begun twice."""

    request_id: str
    cluster_id: str  # as it was asked for, without the nonce
    min_voters: int
    done: bool = False
    restored: RestoreRecord | None = None


class SuccessionRecord(Struct, frozen=True):
    """The recovery of a lost quorum that made this member the first of a new cluster, for its repetition."""

    request_id: str
    old_node_id: NodeId
    old_cluster_id: str
    quarantine: str


class FreezeRecord(Struct, frozen=True):
    """The latch of a frozen member."""

    request_id: str  # who froze it last
    survivor: NodeId = ""  # whose data was chosen to go on: another cluster may have come of it


class Identity(Struct, frozen=True, kw_only=True):
    """`format` versions the whole directory; it is found out when the file is written. Fields that a later version adds
    have defaults."""

    format: int = FORMAT_VERSION
    name: str
    node_id: NodeId
    cluster_id: str | None = None  # effective (rule 16); None: Idle
    bootstrap: BootstrapRecord | None = None
    pod_uid: str | None = None
    volume_uid: str | None = None
    reset_requests: tuple[ResetRecord, ...] = ()
    pending_quarantine: str | None = None  # data of an older node id is still to be moved there
    diverged: str | None = None  # why this member may never take part again under its id (rule 26)
    access_at: int = 0  # the entry that turned access rights on or off last, as far as this member has heard
    states_alike: bool | None = None  # False: there was an alarm once; None: no leader has compared them (rule 26)
    succession: SuccessionRecord | None = None
    pending_successor: bool = False  # the data of this node id is still to be moved into its place
    frozen: FreezeRecord | None = None  # it takes part in nothing (rule 37)
    scope: str | None = None  # in which it joined its cluster (rule 38); releases ignore this field, and may drop it

    @property
    def incarnation(self) -> str:
        return self.node_id[-INCARNATION_DIGITS:]


class _Version(Struct):
    format: int


def check_name(name: str) -> None:
    """Raises ValueError unless `name` can be the first part of a node id."""
    if not _NAME.fullmatch(name):
        raise ValueError(
            f"{name!r} is no member name: up to 111 of a-z, 0-9, dash and dot, a letter or digit first and last"
        )


def seal(line: bytes) -> bytes:
    """One line of JSON, and its CRC32C in hexadecimal on a second one."""
    return line + f"\n{crc32c(line):08x}\n".encode()


def unseal(data: bytes, what: str) -> bytes:
    """The line. Raises Corrupt."""
    line, _, crc = data.partition(b"\n")
    if crc != f"{crc32c(line):08x}\n".encode():
        raise Corrupt(f"{what} is damaged")
    return line


def encode_identity(identity: Identity) -> bytes:
    begun = identity.bootstrap
    restores = begun is not None and begun.restored is not None and not begun.done
    plain = identity.frozen is None and not identity.pending_successor and not restores
    written = FORMAT_VERSION if plain else FROZEN_FORMAT
    return seal(msgspec.json.encode(msgspec.structs.replace(identity, format=written)))


def decode_identity(data: bytes) -> Identity:
    """Raises Corrupt, NewerFormat."""
    line = unseal(data, "the identity file")
    try:
        version = msgspec.json.decode(line, type=_Version).format
        if version > FROZEN_FORMAT:
            raise NewerFormat(
                f"the data directory has format version {version}; this version reads up to {FROZEN_FORMAT}"
            )
        return msgspec.structs.replace(msgspec.json.decode(line, type=Identity), format=FORMAT_VERSION)
    except msgspec.MsgspecError as error:
        raise Corrupt(f"the identity file is damaged: {error}") from error
