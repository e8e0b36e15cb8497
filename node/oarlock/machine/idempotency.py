"""Stores idempotency records, so that a command with an idempotency key is applied once even if it is retried.

Invariants (safety rule 30, idempotency records):
* A record is kept for LIFETIME_MS of cluster time after the entry that created it, and is never evicted early. If the
  table is full, commands with new idempotency keys are rejected instead, except for releases (see RESERVED_RECORDS).
* The content of the table does not depend on configuration, on a local clock, or on how many log entries share a
  transaction. `max_records` and LIFETIME_MS are fixed by the cluster version. Expired records are removed as each log
  entry is applied.
* An expired record is treated as absent, even if it has not been removed yet.
* From cluster version 6 on, a record belongs to the caller that created it, and other callers do not see it. A record
  that was created earlier, or while authentication was disabled, has no owner. Every caller sees it, because any of
  them may be retrying that write. For the same reason, a command sees all records while authentication is disabled.

The table uses two trees. The records tree maps each key, followed by its owner if it has one, to its record. The expiry
tree is an index of (big-endian expiry time, key and owner) with empty values, so that the oldest records sort first.

Details of safety rule 30 (idempotency records):

* From cluster version 6 on, the release of a lock or a lease is applied even if the table is full, because applying it
  twice changes nothing. It uses a reserve of 131,072 records, and gets no record beyond that.
* A record holds the request's fingerprint, the status (including 412), the revision, and a result of up to 256 KiB (1
  KiB below cluster version 5, and 64 KiB for a custom state machine).
* A different request with the same key is rejected, and so is an unknown UUIDv7 key that is over five minutes old.
"""

import re
from functools import lru_cache
from hashlib import blake2b

import msgspec
from msgspec import Struct

from oarlock.base.token_names import caller_of
from oarlock.cluster.versions import LARGE_REQUESTS_SINCE, MORE_RECORDS_SINCE, PRIVATE_IDEMPOTENCY_KEYS_SINCE
from oarlock.machine.applied_metadata import EXPIRY, RECORDS, STATE, read_position
from oarlock.machine.auth.tokens import AuthState
from oarlock.machine.checksums import damaged, decoded
from oarlock.machine.command import MEMBER, Command, Result, Status
from oarlock.machine.errors import RecordDamaged
from oarlock.machine.interface import Trees
from oarlock.machine.records import RecordTree
from oarlock.machine.tree_check import TreeCheck, check_equal_counts, running_sum

LIFETIME_MS = 300_000
RESERVED_RECORDS = 131_072
"""From cluster version 6 on, the release of a lock or a lease is applied even if the table is full.

If it succeeds, it gets one of these additional records, so that its retry reports the success too. Without a record, a
retry changes nothing, and reports that the lock or the lease is gone.
"""
MAX_KEY_BYTES = 255
MAX_BODY_BYTES = 1024
MAX_TXN_BODY_BYTES = 256 << 10
"""From cluster version 5 on, this limit replaces MAX_BODY_BYTES, so that the result of any `/v1` transaction fits.

Such a result has about one byte for each operation, so the rate of applying limits the total size of these results.
"""
MAX_KEPT_BYTES = 256 << 20
"""The limit on the total size of the command results that idempotency records store.

It applies only if the state machine keeps results larger than MAX_BODY_BYTES.
"""

SWEEP_AFTER_COMMAND = 2
"""The maximum number of expired records that are removed after each command with an idempotency key. With a value of
two, records can be removed faster than they are added, and the work per command stays small."""
SWEEP_AFTER_ENTRY = 64
_DIGEST_BYTES = 16
_MODULUS = 1 << (8 * _DIGEST_BYTES)

NO_OWNER = b""
ANY_OWNER = b"\xff"
"""The first byte of every owner, which never occurs in a key because it is not valid in UTF-8."""

_RECORDS = RecordTree(RECORDS)
_EXPIRY = RecordTree(EXPIRY, plain_sizes=(0,))

_UUID7 = re.compile(r"([0-9a-f]{8})-([0-9a-f]{4})-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}\Z", re.IGNORECASE)


class IdempotencyRecord(Struct, frozen=True, array_like=True, gc=False):
    """The stored result that is returned for a retry. If the body was too large to store, the retry gets no body."""

    expires_ms: int
    fingerprint: bytes
    status: int
    revision: int
    body: bytes


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(IdempotencyRecord)


def max_records(cluster_version: int) -> int:
    """Allows about 14,000 new keys per second, or 3,500 in earlier versions. A record takes about 250 bytes on disk."""
    return 4_194_304 if cluster_version >= MORE_RECORDS_SINCE else 1_048_576


def uuid7_ms(key: str) -> int | None:
    """Returns the timestamp of a UUIDv7 in Unix milliseconds (RFC 9562, section 5.7), or None for any other key."""
    match = _UUID7.match(key)
    return int(match[1] + match[2], 16) if match else None


def owner_of(by: int, access: AuthState, cluster_version: int) -> bytes:
    """Returns the owner of the records that the valid token number `by` sees and creates.

    ANY_OWNER sees all records, and creates records without an owner.
    """
    if cluster_version < PRIVATE_IDEMPOTENCY_KEYS_SINCE or not access.switched_at:
        return NO_OWNER
    if not access.on:
        return ANY_OWNER
    return _named_owner("" if by == MEMBER else access.numbers[by].name)


@lru_cache(maxsize=1024)
def _named_owner(token_name: str) -> bytes:
    return ANY_OWNER + blake2b(caller_of(token_name).encode(), digest_size=8).digest()


def _stored_key(key: bytes, owner: bytes) -> bytes:
    return key if owner == ANY_OWNER else key + owner


def _record_across_switch(trees: Trees, command: Command, owner: bytes, time_ms: int) -> IdempotencyRecord | None:
    """Returns the unexpired record that an earlier attempt may have created under a different form of ownership."""
    key = command.key.encode()
    if owner == ANY_OWNER:
        records = (decoded(_decoder, data) for _, data in _RECORDS.scan(trees, prefix=key + ANY_OWNER))
        unexpired = (record for record in records if record.expires_ms > time_ms)
        return next((record for record in unexpired if record.fingerprint == command.fingerprint), None)
    return _unexpired_record(trees, key, time_ms) if owner else None


def _unexpired_record(trees: Trees, stored_key: bytes, time_ms: int) -> IdempotencyRecord | None:
    data = _RECORDS.get(trees, stored_key)
    record = None if data is None else decoded(_decoder, data)
    return record if record is not None and record.expires_ms > time_ms else None


class IdempotencyTable:
    """The idempotency records within one write transaction.

    The table's totals outlive the transaction: the `Environment` passes `count` and `digest_bytes` to the table of the
    next transaction. It also passes on `kept_bytes` if the state machine keeps results larger than MAX_BODY_BYTES.
    """

    __slots__ = (
        "_body_bytes",
        "_counts_bytes",
        "_digest",
        "_oldest",
        "_running_sum",
        "_trees",
        "count",
        "kept_bytes",
    )

    def __init__(
        self,
        trees: Trees,
        count: int,
        digest: bytes,
        body_bytes: int = MAX_BODY_BYTES,
        kept_bytes: int = 0,
    ) -> None:
        self._body_bytes, self.kept_bytes = body_bytes, kept_bytes
        # With small results, `max_records` is enough to limit the total size.
        self._counts_bytes = body_bytes > MAX_BODY_BYTES
        self._trees = trees
        self._oldest = trees.txn.cursor(trees.named[EXPIRY])
        self.count = count
        self._digest = int.from_bytes(digest, "big")  # the sum of the records' digests, which is independent of order
        self._running_sum = running_sum(trees, RECORDS, self._digest)

    @property
    def digest_bytes(self) -> bytes:
        return self._digest.to_bytes(_DIGEST_BYTES, "big")

    def lookup(self, command: Command, owner: bytes, time_ms: int, wall_ms: int, cluster_version: int) -> Result | None:
        """Looks up the command's idempotency key. Returns the stored result or a rejection if the command must not run.

        Returns None if the caller should apply the command. The caller must then pass the command's result to `store`.
        """
        key = command.key.encode()
        if len(key) > MAX_KEY_BYTES:
            return Result(Status.INVALID, 0)
        key, record = _stored_key(key, owner), None
        data = _RECORDS.get(self._trees, key)
        if data is not None:
            record = decoded(_decoder, data)
            if record.expires_ms <= time_ms:
                self._remove(key, data, record.expires_ms)
                record = None
        if record is None and owner:
            record = _record_across_switch(self._trees, command, owner, time_ms)
        if record is not None:
            if record.fingerprint != command.fingerprint:
                return Result(Status.KEY_REUSED, 0)
            return Result(record.status, record.revision, record.body)
        # If a UUIDv7 key is older than LIFETIME_MS, it may have been used for a write whose record has expired.
        created_ms = uuid7_ms(command.key)
        if created_ms is not None and created_ms + LIFETIME_MS < wall_ms:
            return Result(Status.KEY_EXPIRED, 0, (wall_ms - created_ms).to_bytes(8, "big"))
        if self.count >= max_records(cluster_version) or (self._counts_bytes and self.kept_bytes >= MAX_KEPT_BYTES):
            return Result(Status.KEYS_FULL, 0)
        return None

    def has_space_for(self, result: Result, cluster_version: int) -> bool:
        """Returns False only for a release that was applied although the table is full."""
        return self.count < max_records(cluster_version) + (RESERVED_RECORDS if result.status == Status.OK else 0)

    def store(self, command: Command, owner: bytes, result: Result, time_ms: int, cluster_version: int) -> None:
        key = _stored_key(command.key.encode(), owner)
        expires_ms = time_ms + LIFETIME_MS
        is_raised = cluster_version >= LARGE_REQUESTS_SINCE and not self._counts_bytes
        body = result.body if len(result.body) <= (MAX_TXN_BODY_BYTES if is_raised else self._body_bytes) else b""
        self.kept_bytes += len(body)
        data = _encoder.encode(IdempotencyRecord(expires_ms, command.fingerprint, result.status, result.revision, body))
        _RECORDS.put(self._trees, key, data)
        _EXPIRY.put(self._trees, expires_ms.to_bytes(8, "big") + key, b"")
        self.count += 1
        self._add_digest(key, _digest(key, data))

    def sweep(self, time_ms: int, limit: int) -> None:
        """Removes up to `limit` expired records, the oldest first."""
        if not self.count:
            return
        for _ in range(limit):
            if not self._oldest.first():
                return
            item, data = self._oldest.item()
            _EXPIRY.read(self._trees, item, data)
            expires_ms, key = int.from_bytes(item[:8], "big"), item[8:]
            if expires_ms > time_ms:
                return
            data = _RECORDS.require(self._trees, key)
            self._remove(key, data, expires_ms)

    def _remove(self, key: bytes, data: bytes, expires_ms: int) -> None:
        if self._counts_bytes:
            self.kept_bytes -= len(decoded(_decoder, data).body)
        _RECORDS.delete(self._trees, key)
        _EXPIRY.delete(self._trees, expires_ms.to_bytes(8, "big") + key)
        self.count -= 1
        self._add_digest(key, -_digest(key, data))

    def _add_digest(self, key: bytes, difference: int) -> None:
        self._digest = (self._digest + difference) % _MODULUS
        if self._running_sum is not None:
            self._running_sum.add(key, difference, difference > 0)


def has_record(trees: Trees, command: Command, owner: bytes, time_ms: int) -> bool:
    """Returns True if `IdempotencyTable.lookup` would find a record for the command."""
    key = command.key.encode()
    if len(key) > MAX_KEY_BYTES:
        return False
    own = _unexpired_record(trees, _stored_key(key, owner), time_ms)
    return (own or _record_across_switch(trees, command, owner, time_ms)) is not None


def rejects_new_key(key: str, wall_ms: int, records: int, kept_bytes: int, cluster_version: int) -> bool:
    """Returns True if `IdempotencyTable.lookup` would reject a key that has no record."""
    created_ms = uuid7_ms(key)
    is_old = created_ms is not None and created_ms + LIFETIME_MS < wall_ms
    is_full = records >= max_records(cluster_version) or kept_bytes >= MAX_KEPT_BYTES
    return is_old or is_full or len(key.encode()) > MAX_KEY_BYTES


def delete_records(trees: Trees) -> None:
    """Deletes all records with their pages, offline. The caller must reset the count and the digest."""
    with _RECORDS.cursor(trees) as cursor:
        while cursor.first():
            _RECORDS.delete(trees, cursor.key())
    trees.txn.drop(trees.named[EXPIRY], delete=False)


def _visit_record(trees: Trees, key: bytes, data: bytes, previous: bytes) -> int:
    expires_ms = decoded(_decoder, data).expires_ms
    if expires_ms < 0:
        raise damaged(RECORDS, key, "is malformed")
    _EXPIRY.require(trees, expires_ms.to_bytes(8, "big") + key)
    return _digest(key, data)


def _stored_digest(trees: Trees) -> int:
    return int.from_bytes(read_position(trees.txn, trees.named[STATE]).records_digest, "big")


def _check_count(trees: Trees) -> None:
    check_equal_counts(trees, _RECORDS, _EXPIRY)
    if _RECORDS.count(trees) != read_position(trees.txn, trees.named[STATE]).records:
        raise RecordDamaged("the number of idempotency records differs from the stored count")


CHECKS = (TreeCheck(_RECORDS, _visit_record, _stored_digest, _check_count), TreeCheck(_EXPIRY))


def _digest(key: bytes, data: bytes) -> int:
    return int.from_bytes(blake2b(len(key).to_bytes(2, "big") + key + data, digest_size=_DIGEST_BYTES).digest(), "big")
