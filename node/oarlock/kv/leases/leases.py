"""Stores leases, the keys that are attached to them, and lock queues (cluster version 2).

    leases        lease                        ->  order  ttl  remaining  alone  [deadline]
    lease_order   order                        ->  lease        leases in the order in which they were granted
                  0xfe  order                  ->  lease        the same for TTL keys without a stored deadline
                  0xff  deadline  order        ->  lease        TTL keys with a stored deadline, the earliest first
    lease_keys    lease  escape(key)           ->  digest of the key's version  [token]
    queues        escape(name)  token  lease   ->  empty        the first entry holds the lock
    kv            "leases"                     ->  [TTL keys  clock]  count  last order  digest

A lease's `order` is a sequence number. The lease gets a new order each time it is granted, and when a lock command
restarts the lease with a new TTL.

A TTL key is a key that is written with a TTL instead of a lease. It gets a lease of its own, which counts toward a
separate limit from cluster version 6 on. Only such a lease has the field `deadline` (see ttl_key_deadlines.py).

Invariants:
* Each lease has exactly one record in `lease_order`.
* This module reads no clock. A lease ends only through a command (safety rule 29, lease timing).
* A key is in the queue of the lock `name` only if the key is called `name`/`lease` and is attached to that same lease.
  The key's fencing token is the revision at which the key was attached. The queue is sorted by token, so a key can
  never move ahead of a key that was attached earlier.
* The leases are part of the state hash. `lease_keys` and `queues` are not, because they are derived from the keys.
"""

import struct
from collections.abc import Iterator
from hashlib import blake2b
from itertools import islice, takewhile
from typing import Final, NamedTuple

from oarlock.kv.commands import queue_key
from oarlock.kv.encoding import DIGEST_BYTES, DIGEST_MODULUS, escape, unescape
from oarlock.kv.metadata import KV_RECORDS
from oarlock.machine import Trees
from oarlock.machine.permissions import Permissions
from oarlock.machine.records import RecordTree
from oarlock.machine.tree_check import running_sum

LEASES = "leases"
LEASE_ORDER = "lease_order"
LEASE_KEYS = "lease_keys"
QUEUES = "queues"
LEASE_TREES = (LEASES, LEASE_ORDER, LEASE_KEYS, QUEUES)

MAX_LEASE_ID: Final = (1 << 64) - 1
# `may_use_lease` checks at most this many keys of a lease against the caller's permissions.
MAX_CHECKED_KEYS: Final = 256
MAX_LEASES: Final = 100_000
"""The maximum number of leases. It is fixed by the cluster version, because all members must use the same limit."""
MAX_TTL_KEYS: Final = 1_000_000
"""The maximum number of TTL keys, whose leases do not count toward MAX_LEASES. The cluster version fixes it too."""

_METADATA = b"leases"
_METADATA_STRUCT = struct.Struct(f">QQ{DIGEST_BYTES}s")
_TTL_KEY_METADATA = struct.Struct(">QQ")
_LEASE = struct.Struct(">QQQ?")
_TTL_KEY_LEASE = struct.Struct(_LEASE.format + "Q")
_TTL_KEY_ORDER, _DEADLINES = b"\xfe", b"\xff"
_NUMBER_BYTES = 8
_PAGE_LEASES = 1000

LEASE_RECORDS: Final = RecordTree(LEASES, plain_sizes=(_LEASE.size,))
ORDERED_LEASES: Final = RecordTree(LEASE_ORDER, plain_sizes=(_NUMBER_BYTES,))
ATTACHED_KEYS: Final = RecordTree(LEASE_KEYS, plain_sizes=(DIGEST_BYTES, DIGEST_BYTES + _NUMBER_BYTES))
QUEUE_ENTRIES: Final = RecordTree(QUEUES, plain_sizes=(0,))


class LeaseRecord(NamedTuple):
    order: int
    ttl_ms: int
    remaining_ms: int = 0  # the checkpointed TTL that the next leader grants, or 0 for the full `ttl_ms`
    # True if the lease was created for a key. Such a lease is deleted when it loses its last key.
    single_key: bool = False
    # The stored deadline of a TTL key on the lease clock, or 0 if it has none. It is None for every other lease.
    deadline_ms: int | None = None

    @property
    def is_ttl_key(self) -> bool:
        return self.deadline_ms is not None

    @property
    def order_key(self) -> bytes:
        """The LMDB key of the lease's record in `lease_order`."""
        if self.deadline_ms is None:
            return pack(self.order)
        return (_DEADLINES + pack(self.deadline_ms) if self.deadline_ms else _TTL_KEY_ORDER) + pack(self.order)

    def encode(self) -> bytes:
        return _LEASE.pack(*self[:-1]) if self.deadline_ms is None else _TTL_KEY_LEASE.pack(*self)


def decode_lease(data: bytes) -> LeaseRecord:
    """Raises struct.error if the record is malformed."""
    return LeaseRecord(*(_LEASE if len(data) == _LEASE.size else _TTL_KEY_LEASE).unpack(data))


class LeaseMetadata(NamedTuple):
    leases: int  # including those of TTL keys
    order: int  # the most recently assigned order
    digest: bytes  # the sum of the digests of all leases
    ttl_keys: int = 0
    clock_ms: int = 0  # the latest time on the lease clock that a leader has recorded


class QueueEntry(NamedTuple):
    """An entry in the queue of a lock."""

    token: int
    lease: int


def read_lease_metadata(trees: Trees) -> LeaseMetadata | None:
    """Returns the lease metadata, or None if no lease has ever been granted."""
    data = KV_RECORDS.get(trees, _METADATA)
    if data is None:
        return None
    start, end = data[: -_METADATA_STRUCT.size], data[-_METADATA_STRUCT.size :]
    return LeaseMetadata(*_METADATA_STRUCT.unpack(end), *(_TTL_KEY_METADATA.unpack(start) if start else ()))


def lease_digest(trees: Trees) -> bytes:
    """Returns the leases' contribution to the state hash, which is empty until the first lease is granted."""
    data = KV_RECORDS.get(trees, _METADATA) or b""
    return data[-DIGEST_BYTES:]


def get_lease(trees: Trees, lease: int) -> LeaseRecord | None:
    data = LEASE_RECORDS.get(trees, pack(lease))
    return None if data is None else decode_lease(data)


def list_leases(trees: Trees, after: int, limit: int) -> list[tuple[int, LeaseRecord]]:
    """Returns up to `limit` leases with IDs greater than `after`, sorted by ID."""
    records = islice(LEASE_RECORDS.scan(trees, pack(after) + b"\0"), limit)
    return [(unpack(lease), decode_lease(data)) for lease, data in records]


def all_leases(trees: Trees) -> Iterator[tuple[int, LeaseRecord]]:
    """Yields every lease, sorted by ID. The caller may change or delete the lease that it has just received."""
    after = 0
    while page := list_leases(trees, after, _PAGE_LEASES):
        yield from page
        after = page[-1][0]


def leases_granted_after(trees: Trees, order: int, limit: int, *, of_ttl_keys: bool = False) -> list[tuple[int, int]]:
    """Returns up to `limit` leases whose sequence number is greater than `order`, as (sequence number, lease ID).

    A lease gets the next sequence number each time it is granted. The result has either no TTL keys, or only those
    without a stored deadline.
    """
    if of_ttl_keys:
        records = ORDERED_LEASES.scan(trees, pack(order + 1), prefix=_TTL_KEY_ORDER)
    else:
        records = takewhile(lambda record: record[0] < _TTL_KEY_ORDER, ORDERED_LEASES.scan(trees, pack(order + 1)))
    return [(unpack(number[-_NUMBER_BYTES:]), unpack(lease)) for number, lease in islice(records, limit)]


def stored_deadlines(trees: Trees) -> Iterator[tuple[int, int, int]]:
    """Yields the deadline, the sequence number and the ID of each lease with a stored deadline, the earliest first."""
    for key, lease in ORDERED_LEASES.scan(trees, prefix=_DEADLINES):
        yield unpack(key[len(_DEADLINES) : -_NUMBER_BYTES]), unpack(key[-_NUMBER_BYTES:]), unpack(lease)


def may_use_lease(trees: Trees, lease: int, permissions: Permissions | None) -> bool:
    """Returns True if a caller with the permissions `permissions` may use the lease.

    The caller needs permission to write or lock one of the lease's keys. If the lease has no keys, anyone who knows its
    ID may use it.
    """
    if permissions is None or permissions.admin:
        return True
    keys = keys_of(trees, lease, MAX_CHECKED_KEYS)
    return not keys or any(map(permissions.may_end, keys))


def keys_of(trees: Trees, lease: int, limit: int, after: bytes = b"") -> list[bytes]:
    """Returns up to `limit` keys that are attached to the lease and sort after `after`, in key order."""
    records = ATTACHED_KEYS.scan(trees, escape(after) + b"\0" if after else b"", prefix=pack(lease))
    return [unescape(entry[_NUMBER_BYTES:]) for entry, _ in islice(records, limit)]


def tokens_of(trees: Trees, lease: int, limit: int) -> dict[bytes, int]:
    """Returns the lease's first `limit` keys, each with the result of `token_of`, from a single scan."""
    records = islice(ATTACHED_KEYS.scan(trees, prefix=pack(lease)), limit)
    return {unescape(entry[_NUMBER_BYTES:]): unpack(content[DIGEST_BYTES:]) for entry, content in records}


def token_of(trees: Trees, lease: int, key: bytes) -> int:
    """Returns the fencing token of `key`, which is attached to `lease`, or 0 if the key is not in a lock's queue."""
    return unpack((ATTACHED_KEYS.get(trees, pack(lease) + escape(key)) or b"")[DIGEST_BYTES:])


def queue_of(trees: Trees, name: bytes, limit: int = 1, token: int = 0) -> list[QueueEntry]:
    """Returns up to `limit` entries of a lock's queue, starting at `token`. The holder precedes the waiters."""
    records = QUEUE_ENTRIES.scan(trees, pack(token), prefix=escape(name))
    return [_queue_entry(entry) for entry, _ in islice(records, limit)]


def entry_before(trees: Trees, name: bytes, entry: QueueEntry) -> QueueEntry | None:
    """Returns the entry that precedes `entry` in the queue, or None if `entry` is first or is not in the queue."""
    start = escape(name)
    position = start + pack(entry.token) + pack(entry.lease)
    with QUEUE_ENTRIES.cursor(trees) as cursor:
        if QUEUE_ENTRIES.find(trees, cursor, position)[0] != position:
            return None
        if not cursor.key().startswith(start):
            return None
        return _queue_entry(cursor.key())


def queue_position(lease: int, escaped: bytes, token: bytes) -> bytes:
    """Returns the LMDB key in `queues` for an escaped key and its packed token."""
    name = unescape(escaped)[: -len(queue_key(b"", lease))]
    return escape(name) + token + pack(lease)


def _queue_entry(position: bytes) -> QueueEntry:
    return QueueEntry(unpack(position[-2 * _NUMBER_BYTES : -_NUMBER_BYTES]), unpack(position[-_NUMBER_BYTES:]))


class LeaseTable:
    """Reads and changes the leases within one write transaction.

    The fields of `LeaseMetadata` are kept in memory until `finish` writes them.
    """

    def __init__(self, trees: Trees) -> None:
        self._trees = trees
        metadata = read_lease_metadata(trees) or LeaseMetadata(0, 0, bytes(DIGEST_BYTES))
        self.count, self._order = metadata.leases, metadata.order
        self.ttl_keys, self._clock_ms = metadata.ttl_keys, metadata.clock_ms
        self._digest = int.from_bytes(metadata.digest, "big")
        self._running_sum = running_sum(trees, LEASES, self._digest)
        self._attached_sum, self._queues_sum = running_sum(trees, LEASE_KEYS), running_sum(trees, QUEUES)
        self._changed = False
        self._maybe_empty: set[int] = set()  # leases that have lost a key, for `delete_emptied` to check

    def get(self, lease: int) -> LeaseRecord | None:
        return get_lease(self._trees, lease)

    def grant(self, lease: int, ttl_ms: int, *, single_key: bool = False, is_ttl_key: bool = False) -> None:
        """Creates a lease, or restarts an existing lease with a new TTL. In both cases it gets a new `order` number."""
        self.delete(lease)
        self._order += 1
        self._add(lease, LeaseRecord(self._order, ttl_ms, 0, single_key, 0 if is_ttl_key else None))

    def insert(self, packed_lease: bytes, data: bytes) -> None:
        """Adds a salvaged record, which keeps its `order`. Raises ValueError or struct.error if it is malformed."""
        record = decode_lease(data)
        if len(packed_lease) != _NUMBER_BYTES or ORDERED_LEASES.get(self._trees, record.order_key) is not None:
            raise ValueError("the lease has a malformed ID, or the sequence number of another lease")
        self.skip_orders(record.order)
        if record.deadline_ms:
            self.advance_clock(record.deadline_ms - record.remaining_ms)
        self._add(unpack(packed_lease), record)

    def skip_orders(self, last: int) -> None:
        """Makes the next granted lease get an `order` above `last`."""
        self._order, self._changed = max(self._order, last), True

    def advance_clock(self, clock_ms: int) -> None:
        self._clock_ms, self._changed = max(self._clock_ms, clock_ms), True

    def checkpoint(self, lease: int, order: int, remaining_ms: int) -> None:
        """Sets or clears the lease's checkpoint. In both cases, the lease loses a stored deadline."""
        record = self.get(lease)
        if record is not None and record.order == order:
            remaining_ms, deadline_ms = min(remaining_ms, record.ttl_ms), 0 if record.is_ttl_key else None
            self._replace(lease, record, record._replace(remaining_ms=remaining_ms, deadline_ms=deadline_ms))

    def store_deadline(self, lease: int, order: int, clock_ms: int, remaining_ms: int) -> None:
        """A stored deadline is also a checkpoint, so a keepalive must clear it."""
        record = self.get(lease)
        if record is not None and record.order == order and record.is_ttl_key and remaining_ms > 0:
            self._replace(
                lease, record, record._replace(remaining_ms=remaining_ms, deadline_ms=clock_ms + remaining_ms)
            )

    def is_lone_ttl_key(self, lease: int) -> bool:
        """Returns True if the lease belongs to a TTL key, and no other key is attached to it."""
        record = self.get(lease)
        return record is not None and record.is_ttl_key and len(keys_of(self._trees, lease, 2)) == 1

    def delete(self, lease: int) -> None:
        """Deletes the lease, but not its keys. The caller is responsible for deleting the keys."""
        record = self.get(lease)
        if record is not None:
            self._subtract_digest(lease, record)
            LEASE_RECORDS.delete(self._trees, pack(lease))
            ORDERED_LEASES.delete(self._trees, record.order_key)
            self.count -= 1
            self.ttl_keys -= record.is_ttl_key

    def attach(self, lease: int, escaped: bytes, key: bytes, digest: bytes, revision: int) -> None:
        """Attaches the key's current version to the lease. A key that was already attached keeps its queue position."""
        tree_key = pack(lease) + escaped
        token = b""
        if key.endswith(b"/%x" % lease):
            before = ATTACHED_KEYS.get(self._trees, tree_key) or b""
            token = before[DIGEST_BYTES:] or pack(revision)
            position = escape(key[: -len(queue_key(b"", lease))]) + token + pack(lease)
            QUEUE_ENTRIES.put(self._trees, position, b"")
            if self._queues_sum is not None:
                self._queues_sum.add(position, 0, True)
        ATTACHED_KEYS.put(self._trees, tree_key, digest + token)
        if self._attached_sum is not None:
            self._attached_sum.add(tree_key, 0, True)

    def detach(self, lease: int, escaped: bytes) -> None:
        """Detaches the key from the lease. The caller must call `delete_emptied` at the end of the command."""
        tree_key = pack(lease) + escaped
        record = ATTACHED_KEYS.require(self._trees, tree_key)
        ATTACHED_KEYS.delete(self._trees, tree_key)
        self.leave_queue(lease, escaped, record)
        self._maybe_empty.add(lease)

    def delete_emptied(self, limit: int = MAX_LEASES + MAX_TTL_KEYS) -> bool:
        """Deletes each single-key lease that has no key left.

        A single-key lease is one that was created for just one key, such as a lock's key. This method checks at most
        `limit` leases, and returns True if others remain to be checked.
        """
        for _ in range(min(limit, len(self._maybe_empty))):
            lease = self._maybe_empty.pop()
            record = self.get(lease)
            if record is not None and record.single_key and not keys_of(self._trees, lease, 1):
                self.delete(lease)
        return bool(self._maybe_empty)

    def leave_queue(self, lease: int, escaped: bytes, record: bytes) -> None:
        if token := record[DIGEST_BYTES:]:
            QUEUE_ENTRIES.delete(self._trees, queue_position(lease, escaped, token))

    def detach_keys(self, lease: int, limit: int) -> list[tuple[bytes, bytes]]:
        """Detaches up to `limit` keys from the lease, and returns them as (escaped key, digest) pairs."""
        start = pack(lease)
        keys: list[tuple[bytes, bytes]] = []
        with ATTACHED_KEYS.cursor(self._trees) as cursor:
            ATTACHED_KEYS.seek(self._trees, cursor, start)
            while len(keys) < limit:
                tree_key, data = cursor.item()
                record = ATTACHED_KEYS.read(self._trees, tree_key, data) if tree_key else b""
                if tree_key[:_NUMBER_BYTES] != start:
                    break
                escaped = tree_key[_NUMBER_BYTES:]
                if len(record) > DIGEST_BYTES:
                    self.leave_queue(lease, escaped, record)
                keys.append((escaped, record[:DIGEST_BYTES]))
                cursor.delete()  # This also moves the cursor to the next record.
        return keys

    def holder(self, name: bytes) -> QueueEntry | None:
        """Returns the entry that holds the lock, or None if the lock is free."""
        entries = queue_of(self._trees, name)
        return entries[0] if entries else None

    def queue_entry(self, name: bytes, token: int) -> QueueEntry | None:
        entries = queue_of(self._trees, name, 1, token)
        return entries[0] if entries and entries[0].token == token else None

    def finish(self) -> None:
        if self._changed:
            digest = self._digest.to_bytes(DIGEST_BYTES, "big")
            data = _METADATA_STRUCT.pack(self.count, self._order, digest)
            if self.ttl_keys or self._clock_ms:
                data = _TTL_KEY_METADATA.pack(self.ttl_keys, self._clock_ms) + data
            KV_RECORDS.put(self._trees, _METADATA, data)

    def _add(self, lease: int, record: LeaseRecord) -> None:
        self.count += 1
        self.ttl_keys += record.is_ttl_key
        ORDERED_LEASES.put(self._trees, record.order_key, pack(lease))
        self._write(lease, record)

    def _replace(self, lease: int, old: LeaseRecord, new: LeaseRecord) -> None:
        if old.deadline_ms != new.deadline_ms:
            ORDERED_LEASES.delete(self._trees, old.order_key)
            ORDERED_LEASES.put(self._trees, new.order_key, pack(lease))
        self._subtract_digest(lease, old)
        self._write(lease, new)

    def _write(self, lease: int, record: LeaseRecord) -> None:
        data = record.encode()
        LEASE_RECORDS.put(self._trees, pack(lease), data)
        self._add_digest(lease, record_digest(pack(lease), data))

    def _subtract_digest(self, lease: int, record: LeaseRecord) -> None:
        self._add_digest(lease, -record_digest(pack(lease), record.encode()))

    def _add_digest(self, lease: int, difference: int) -> None:
        self._digest = (self._digest + difference) % DIGEST_MODULUS
        self._changed = True
        if self._running_sum is not None:
            self._running_sum.add(pack(lease), difference, difference > 0)


def record_digest(packed_lease: bytes, data: bytes) -> int:
    return int.from_bytes(blake2b(packed_lease + data, digest_size=DIGEST_BYTES).digest(), "big")


def pack(number: int) -> bytes:
    return number.to_bytes(_NUMBER_BYTES, "big")


def unpack(packed: bytes) -> int:
    return int.from_bytes(packed, "big")
