"""Decodes the records in etcd's buckets. It performs no I/O, and raises DamagedSnapshot for an invalid record."""

from typing import Final, NamedTuple

from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from oarlock.etcd_messages import mvccpb, snapshotpb
from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.errors import DamagedSnapshot
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.leases.lease_ids import unsigned

MAX_INT64: Final = (1 << 63) - 1

_VARINT, _LENGTH_DELIMITED = 0, 2
_QUOTED_BYTES: Final = 200


def decode_message[M: Message](message_type: type[M], record: bytes) -> M:
    """Decodes a protobuf message. An unknown field is ignored, unless its wire type indicates damage."""
    try:
        message = message_type.FromString(record)
    except DecodeError:
        raise DamagedSnapshot("a record is not a complete protobuf message") from None
    for field in UnknownFieldSet(message):  # type: ignore[attr-defined]  # It is iterable through __getitem__.
        if field.wire_type not in (_VARINT, _LENGTH_DELIMITED):
            raise DamagedSnapshot("a record has a field of a type that etcd does not use")
    return message


class Change(NamedTuple):
    """One version of a key, or its deletion. `sub` orders the changes within a revision."""

    revision: int
    sub: int
    deleted: bool
    key: bytes
    value: bytes = b""
    create_revision: int = 0
    version: int = 0
    lease: int = 0


def decode_change(revision_key: bytes, record: bytes) -> Change:
    """Decodes an entry of the key bucket.

    `etcdutl snapshot restore --bump-revision` raises the revision by writing a placeholder entry. For that entry, the
    returned change has an empty key.
    """
    deleted = revision_key[layout.REVISION_KEY.size :] == layout.TOMBSTONE_MARK
    revision, sub = decode_revision(revision_key[:-1] if deleted else revision_key)
    if not record:
        return Change(revision, sub, deleted, b"")
    message = decode_message(mvccpb.KeyValue, record)
    key, create_revision, version = message.key, message.create_revision, message.version
    if not key or not revision:
        raise DamagedSnapshot(f"revision {revision} has an invalid change")
    if deleted:
        return Change(revision, sub, True, key)
    if message.mod_revision != revision or not 0 < create_revision <= revision or version <= 0:
        raise DamagedSnapshot(f"the key that is stored at revision {revision} has inconsistent revisions")
    return Change(revision, sub, False, key, message.value, create_revision, version, unsigned(message.lease))


def decode_revision(revision_key: bytes) -> tuple[int, int]:
    """Splits a revision key into the revision and the change's position within that revision."""
    if len(revision_key) == layout.REVISION_KEY.size:
        revision, separator, sub = layout.REVISION_KEY.unpack(revision_key)
        if separator == layout.REVISION_SEPARATOR and revision <= MAX_INT64 and sub < LAST_SUB:
            return revision, sub
    raise DamagedSnapshot(f"{revision_key[:32].hex()} is not a valid revision")


def decode_lease(lease_key: bytes, record: bytes) -> tuple[int, int]:
    """Decodes an entry of the lease bucket. Returns the lease ID as an unsigned number, and the TTL in seconds."""
    message = decode_message(snapshotpb.Lease, record)
    lease, ttl_seconds = unsigned(message.ID), message.TTL
    if not lease or layout.LEASE_KEY.pack(lease) != lease_key or ttl_seconds < 0:
        raise DamagedSnapshot(f"the lease {lease_key[:32].hex()} is invalid")
    return lease, ttl_seconds


def quoted(name: bytes) -> str:
    """Formats a key or a name for use in a message. Long input is truncated, and unprintable bytes are escaped."""
    return repr(name[:_QUOTED_BYTES])[1:] + ("..." if len(name) > _QUOTED_BYTES else "")
