"""Defines the format of an etcd snapshot, which is a bbolt database followed by the SHA-256 of that database.

A bbolt database is an array of pages. Pages 0 and 1 each hold a meta record. The valid record with the higher
transaction ID is the current one, and it points to the root page of a B+ tree. That tree maps bucket names to the trees
of the buckets.

bbolt uses the byte order of the host. This module assumes little-endian, as on x86-64 and ARM64.
"""

import struct
from typing import Final

SHA256_BYTES: Final = 32

MAGIC: Final = 0xED0CDAED
FORMAT_VERSION: Final = 2

PAGE_HEADER: Final = struct.Struct("<QHHI")
"""A page header: the page ID, the page type, the number of elements, and the number of overflow pages that follow."""
BRANCH_PAGE: Final = 0x01
LEAF_PAGE: Final = 0x02
META_PAGE: Final = 0x04
FREELIST_PAGE: Final = 0x10

META: Final = struct.Struct("<IIIIQQQQQ")
"""The fields of a meta record: the magic number, the format version, the page size, flags, the root page, the root's
sequence number, the freelist's page, the number of pages in use, and the transaction ID. The record follows the page
header."""
META_CHECKSUM: Final = struct.Struct("<Q")
"""The format of the checksum that follows a meta record. `meta_checksum` computes its value."""
NO_FREELIST: Final = (1 << 64) - 1

BRANCH_ELEMENT: Final = struct.Struct("<IIQ")
"""An element of a branch page: the key's offset from the start of the element, the key's length, and the child page."""
LEAF_ELEMENT: Final = struct.Struct("<IIII")
"""An element of a leaf page: flags, the offset of the key from the start of this element, the key's length, and the
length of the value that follows the key."""
BUCKET_FLAG: Final = 0x01
"""The flag of a leaf element whose value is a bucket."""
BUCKET_HEADER: Final = struct.Struct("<QQ")
"""The root page and the sequence number of a bucket. If the root page is 0, a leaf page follows inline."""

KEY_BUCKET: Final = b"key"
"""Maps revision keys to `mvccpb.KeyValue` messages."""
META_BUCKET: Final = b"meta"
LEASE_BUCKET: Final = b"lease"
"""Maps `LEASE_KEY` to `leasepb.Lease` messages, which have the fields ID (1), TTL (2) and RemainingTTL (3)."""
ALARM_BUCKET: Final = b"alarm"
"""The keys in this bucket are `etcdserverpb.AlarmMember` messages, which have the fields memberID (1) and alarm (2)."""
CLUSTER_BUCKET: Final = b"cluster"
MEMBERS_BUCKET: Final = b"members"
REMOVED_MEMBERS_BUCKET: Final = b"members_removed"
AUTH_BUCKET: Final = b"auth"
USERS_BUCKET: Final = b"authUsers"
ROLES_BUCKET: Final = b"authRoles"
ETCD_BUCKETS: Final = (
    ALARM_BUCKET,
    AUTH_BUCKET,
    ROLES_BUCKET,
    USERS_BUCKET,
    CLUSTER_BUCKET,
    KEY_BUCKET,
    LEASE_BUCKET,
    MEMBERS_BUCKET,
    REMOVED_MEMBERS_BUCKET,
    META_BUCKET,
)
"""All of etcd's buckets, in key order."""

# These keys are in the meta bucket. Their values are revision keys.
SCHEDULED_COMPACTION: Final = b"scheduledCompactRev"
FINISHED_COMPACTION: Final = b"finishedCompactRev"

CLUSTER_VERSION: Final = b"clusterVersion"
"""A key in the cluster bucket. Its value is etcd's version, such as 3.6.0."""
AUTH_ENABLED: Final = b"authEnabled"
"""A key in the auth bucket. Its value is the byte 1 if authentication is enabled."""

OARLOCK_BUCKET: Final = b"oarlock"
"""An extra bucket that Oarlock adds to exported files. etcd ignores this bucket.

If the exporting cluster enforced permissions, the bucket maps `PERMISSIONS` to `PERMISSIONS_ON`. A cluster that imports
the file then enforces permissions too.
"""
PERMISSIONS: Final = b"permissions"
PERMISSIONS_ON: Final = b"on"

LEASE_KEY: Final = struct.Struct(">Q")
"""The format of a key in the lease bucket: the lease ID as a big-endian 64-bit number."""
TTL_KEY_MARK: Final = b"\xc0\x3e\x01"
"""Field 1000 with the value 1, which etcd ignores. Oarlock appends it to the lease of a key with a TTL, because such
leases have their own limit. No `leasepb.Lease` message of etcd can end with these bytes."""

REVISION_KEY: Final = struct.Struct(">QcQ")
"""A key in the key bucket: the revision, `REVISION_SEPARATOR`, and the number of the change within the revision."""
REVISION_SEPARATOR: Final = b"_"
TOMBSTONE_MARK: Final = b"t"
"""The suffix of a deletion's revision key."""


def revision_key(revision: int, number: int = 0, *, tombstone: bool = False) -> bytes:
    """Returns the key under which etcd stores a change. `number` is the change's position within `revision`."""
    key = REVISION_KEY.pack(revision, REVISION_SEPARATOR, number)
    return key + TOMBSTONE_MARK if tombstone else key


def meta_checksum(record: bytes) -> int:
    """Returns the 64-bit FNV-1a hash of a packed meta record."""
    checksum = 0xCBF29CE484222325
    for byte in record:
        checksum = (checksum ^ byte) * 0x100000001B3 % (1 << 64)
    return checksum
