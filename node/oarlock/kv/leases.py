"""Leases, the keys that go with them, and the queues of locks, in one transaction (cluster version 2).

    leases        lease                        ->  order  ttl  remaining  alone
    lease_order   order                        ->  lease        in the order in which their time began
    lease_keys    lease  escape(key)           ->  digest of its version  [token]
    queues        escape(name)  token  lease   ->  nothing      the first one holds the lock
    kv            "leases"                     ->  count  last order  digest

Rules of this module:
* Nothing here knows a clock: a lease ends when a command says so (rule 29).
* A key takes part in the queue of `name` only as `name`/`lease`, bound to that very lease. Its token is the revision at
  which it was bound, so no key can get in front of one that was there before.
* `lease_keys` and `queues` follow from the keys, and are no part of the state hash; the leases themselves are.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import Final, NamedTuple

from oarlock.kv.commands import queue_key
from oarlock.kv.encoding import DIGEST_BYTES, DIGEST_MODULUS, escape, unescape
from oarlock.kv.metadata import KV
from oarlock.machine import Trees
from oarlock.machine.permissions import Permissions

LEASES = "leases"
LEASE_ORDER = "lease_order"
LEASE_KEYS = "lease_keys"
QUEUES = "queues"
LEASE_TREES = (LEASES, LEASE_ORDER, LEASE_KEYS, QUEUES)

MAX_LOOKED_AT: Final = 256  # keys of a lease, for one that is the caller's
MAX_LEASES: Final = 100_000
"""A constant of the cluster version: applying reads no settings."""

_HEAD = b"leases"
_HEAD_STRUCT = struct.Struct(f">QQ{DIGEST_BYTES}s")
_LEASE = struct.Struct(">QQQ?")
_NUMBER_BYTES = 8


class LeaseRecord(NamedTuple):
    order: int
    ttl_ms: int
    remaining_ms: int = 0  # that the next leader grants; 0: all of `ttl_ms`
    alone: bool = False  # it was made with a key, and ends with the last key that goes with it


class LeaseMetadata(NamedTuple):
    leases: int
    order: int  # the last that was given
    digest: bytes  # the sum over all leases


class QueueEntry(NamedTuple):
    """One in the queue of a lock."""

    token: int
    lease: int


def read_lease_metadata(trees: Trees) -> LeaseMetadata | None:
    """None: there has never been a lease."""
    data = trees.txn.get(_HEAD, db=trees.named[KV])
    return None if data is None else LeaseMetadata._make(_HEAD_STRUCT.unpack(data))


def lease_digest(trees: Trees) -> bytes:
    """What leases add to the state hash: nothing before the first one."""
    data = trees.txn.get(_HEAD, b"", trees.named[KV])
    return data[-DIGEST_BYTES:]


def get_lease(trees: Trees, lease: int) -> LeaseRecord | None:
    data = trees.txn.get(pack(lease), db=trees.named[LEASES])
    return None if data is None else LeaseRecord._make(_LEASE.unpack(data))


def list_leases(trees: Trees, after: int, limit: int) -> list[tuple[int, LeaseRecord]]:
    """In the order of their numbers."""
    found: list[tuple[int, LeaseRecord]] = []
    with trees.txn.cursor(trees.named[LEASES]) as cursor:
        valid = cursor.set_range(pack(after + 1))
        while valid and len(found) < limit:
            found.append((unpack(cursor.key()), LeaseRecord._make(_LEASE.unpack(cursor.value()))))
            valid = cursor.next()
    return found


def begun_after(trees: Trees, order: int, limit: int) -> list[tuple[int, int]]:
    """(order, lease) of those whose time began later."""
    found: list[tuple[int, int]] = []
    with trees.txn.cursor(trees.named[LEASE_ORDER]) as cursor:
        valid = cursor.set_range(pack(order + 1))
        while valid and len(found) < limit:
            found.append((unpack(cursor.key()), unpack(cursor.value())))
            valid = cursor.next()
    return found


def belongs_to(trees: Trees, lease: int, rights: Permissions | None) -> bool:
    """A lease is theirs who may lock or write one of its keys; without keys, whoever knows its number."""
    if rights is None or rights.admin:
        return True
    keys = keys_of(trees, lease, MAX_LOOKED_AT)
    return not keys or any(rights.may_lock(key) for key in keys)


def keys_of(trees: Trees, lease: int, limit: int, after: bytes = b"") -> list[bytes]:
    """Keys that go with the lease, in their order."""
    start = pack(lease)
    found: list[bytes] = []
    with trees.txn.cursor(trees.named[LEASE_KEYS]) as cursor:
        valid = cursor.set_range(start + (escape(after) + b"\0" if after else b""))
        while valid and len(found) < limit and cursor.key().startswith(start):
            found.append(unescape(cursor.key()[_NUMBER_BYTES:]))
            valid = cursor.next()
    return found


def token_of(trees: Trees, lease: int, key: bytes) -> int:
    """Returns the fencing token of a key of the lease, or 0 if the key is not in a queue."""
    return unpack(trees.txn.get(pack(lease) + escape(key), b"", db=trees.named[LEASE_KEYS])[DIGEST_BYTES:])


def queue_of(trees: Trees, name: bytes, limit: int = 1, token: int = 0) -> list[QueueEntry]:
    """Who holds the lock, and who waits for it. `token`: from that one on."""
    start = escape(name)
    found: list[QueueEntry] = []
    with trees.txn.cursor(trees.named[QUEUES]) as cursor:
        valid = cursor.set_range(start + pack(token))
        while valid and len(found) < limit and cursor.key().startswith(start):
            rest = cursor.key()[len(start) :]
            found.append(QueueEntry(unpack(rest[:_NUMBER_BYTES]), unpack(rest[_NUMBER_BYTES:])))
            valid = cursor.next()
    return found


def entry_before(trees: Trees, name: bytes, place: QueueEntry) -> QueueEntry | None:
    """For whose end `place` waits; None if it is the first, or in the queue no more."""
    start = escape(name)
    with trees.txn.cursor(trees.named[QUEUES]) as cursor:
        if not cursor.set_key(start + pack(place.token) + pack(place.lease)) or not cursor.prev():
            return None
        if not cursor.key().startswith(start):
            return None
        rest = cursor.key()[len(start) :]
        return QueueEntry(unpack(rest[:_NUMBER_BYTES]), unpack(rest[_NUMBER_BYTES:]))


class LeaseTable:
    """The leases in one write transaction. `finish` writes down what it has counted."""

    def __init__(self, trees: Trees) -> None:
        self._trees, self._txn, named = trees, trees.txn, trees.named
        self._leases, self._order_tree = named[LEASES], named[LEASE_ORDER]
        self._keys, self._queues = named[LEASE_KEYS], named[QUEUES]
        head = read_lease_metadata(trees) or LeaseMetadata(0, 0, bytes(DIGEST_BYTES))
        self.count, self._order = head.leases, head.order
        self._digest = int.from_bytes(head.digest, "big")
        self._changed = False
        self._left: set[int] = set()  # that keys have left

    def get(self, lease: int) -> LeaseRecord | None:
        return get_lease(self._trees, lease)

    def grant(self, lease: int, ttl_ms: int, *, alone: bool = False) -> None:
        """A new one, or an old one whose time begins again, with another length."""
        self.end(lease)
        self._order += 1
        self.count += 1
        self._txn.put(pack(self._order), pack(lease), db=self._order_tree)
        self._write(lease, LeaseRecord(self._order, ttl_ms, 0, alone))

    def remain(self, lease: int, order: int, remaining_ms: int) -> None:
        found = self.get(lease)
        if found is not None and found.order == order:
            self._forget(lease, found)
            self._write(lease, found._replace(remaining_ms=min(remaining_ms, found.ttl_ms)))

    def end(self, lease: int) -> None:
        """Its keys are the caller's."""
        found = self.get(lease)
        if found is not None:
            self._forget(lease, found)
            self._txn.delete(pack(lease), db=self._leases)
            self._txn.delete(pack(found.order), db=self._order_tree)
            self.count -= 1

    def attach(self, lease: int, escaped: bytes, key: bytes, digest: bytes, revision: int) -> None:
        """The key's present version goes with the lease. It keeps its place in a queue if it was bound to it before."""
        where = pack(lease) + escaped
        token = b""
        if key.endswith(b"/%x" % lease):
            before = self._txn.get(where, b"", db=self._keys)
            token = before[DIGEST_BYTES:] or pack(revision)
            name = key[: -len(queue_key(b"", lease))]
            self._txn.put(escape(name) + token + pack(lease), b"", db=self._queues)
        self._txn.put(where, digest + token, db=self._keys)

    def detach(self, lease: int, escaped: bytes) -> None:
        """The key's present version is over. `settle` follows at the end of the command."""
        where = pack(lease) + escaped
        record = self._txn.get(where, b"", db=self._keys)
        self._txn.delete(where, db=self._keys)
        self.leave_queue(lease, escaped, record)
        self._left.add(lease)

    def settle(self, most: int = MAX_LEASES) -> bool:
        """Ends the leases that were made with a key, and have none any more. It checks at most `most` leases, and
        returns True if others remain to be checked."""
        for _ in range(min(most, len(self._left))):
            lease = self._left.pop()
            found = self.get(lease)
            if found is not None and found.alone and not keys_of(self._trees, lease, 1):
                self.end(lease)
        return bool(self._left)

    def leave_queue(self, lease: int, escaped: bytes, record: bytes) -> None:
        if token := record[DIGEST_BYTES:]:
            name = unescape(escaped)[: -len(queue_key(b"", lease))]
            self._txn.delete(escape(name) + token + pack(lease), db=self._queues)

    def take_keys(self, lease: int, most: int) -> list[tuple[bytes, bytes]]:
        """(escaped key, digest) of keys that go with the lease; they do no more."""
        start = pack(lease)
        found: list[tuple[bytes, bytes]] = []
        with self._txn.cursor(self._keys) as cursor:
            cursor.set_range(start)
            while len(found) < most:
                where, record = cursor.item()
                if where[:_NUMBER_BYTES] != start:
                    break
                escaped = where[_NUMBER_BYTES:]
                if len(record) > DIGEST_BYTES:
                    self.leave_queue(lease, escaped, record)
                found.append((escaped, record[:DIGEST_BYTES]))
                cursor.delete()  # which moves to the next one
        return found

    def first(self, name: bytes) -> QueueEntry | None:
        """Who holds the lock."""
        places = queue_of(self._trees, name)
        return places[0] if places else None

    def place(self, name: bytes, token: int) -> QueueEntry | None:
        places = queue_of(self._trees, name, 1, token)
        return places[0] if places and places[0].token == token else None

    def finish(self) -> None:
        if self._changed:
            digest = self._digest.to_bytes(DIGEST_BYTES, "big")
            self._txn.put(_HEAD, _HEAD_STRUCT.pack(self.count, self._order, digest), db=self._trees.named[KV])

    def _write(self, lease: int, record: LeaseRecord) -> None:
        data = _LEASE.pack(*record)
        self._txn.put(pack(lease), data, db=self._leases)
        self._digest = (self._digest + _digest(lease, data)) % DIGEST_MODULUS
        self._changed = True

    def _forget(self, lease: int, record: LeaseRecord) -> None:
        self._digest = (self._digest - _digest(lease, _LEASE.pack(*record))) % DIGEST_MODULUS
        self._changed = True


def scan_lease_digest(trees: Trees) -> bytes:
    """The digest that the head ought to hold. For tests."""
    with trees.txn.cursor(trees.named[LEASES]) as cursor:
        total = sum(_digest(unpack(lease), data) for lease, data in cursor)
    return (total % DIGEST_MODULUS).to_bytes(DIGEST_BYTES, "big")


def _digest(lease: int, data: bytes) -> int:
    return int.from_bytes(blake2b(pack(lease) + data, digest_size=DIGEST_BYTES).digest(), "big")


def pack(number: int) -> bytes:
    return number.to_bytes(_NUMBER_BYTES, "big")


def unpack(packed: bytes) -> int:
    return int.from_bytes(packed, "big")
