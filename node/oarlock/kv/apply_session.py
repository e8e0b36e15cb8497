"""Applies the key-value store's commands of cluster version 2: transactions, leases and lock queues.

See safety rules 29 (lease timing) and 34 (mixed versions).

Invariants:
* A command either makes all its changes at one revision or changes nothing. All checks run before the first write, so
  a rejected command has written nothing.
* If a command touches many keys, it yields between chunks of keys, so that it never blocks the event loop (safety rule
  24, non-blocking apply).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Final, TypeAlias

from oarlock.kv import query
from oarlock.kv.apply_session_v1 import BaseSession, Work
from oarlock.kv.commands import (
    CheckpointLeases,
    Compare,
    DeleteKeys,
    DeleteRange,
    Enter,
    Fenced,
    GrantLease,
    Hold,
    Leave,
    Operation,
    PutKey,
    RangeCompare,
    RevokeLease,
    SeeKey,
    Target,
    Txn,
    pack_number,
    pack_numbers,
    queue_key,
)
from oarlock.kv.comparisons import Column, column, grouped, holds_for_absent, holds_for_all
from oarlock.kv.encoding import (
    AFTER_KEY,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    TOMBSTONE_META,
    escape,
    lease_of,
    pack_meta,
    pack_record,
    pack_revision,
    pack_revisions,
    pack_tombstones,
    revision_of,
    unescape,
    version_digest,
)
from oarlock.kv.key_ranges import ONE_KEY, escaped_bounds
from oarlock.kv.leases import MAX_LEASES, may_use_lease, token_of
from oarlock.machine import ApplyContext, Result, Status

TxnWrite: TypeAlias = PutKey | DeleteKeys | SeeKey | bool
"""One item in the list of steps that a transaction will run. A bool item is not an operation: it records whether the
comparisons of the transaction, or of a nested transaction, succeeded."""

PART: Final = 256  # the number of keys that are processed between two yields
PART_BYTES: Final = 256 << 10  # the size of the values that are compared between two yields

NumberReaders: TypeAlias = dict[int, Callable[[bytes, bytes], int]]
NUMBERS: Final[NumberReaders] = {  # Each reads one field of a record in the `keys` tree.
    Target.VERSION: lambda found, meta: META.unpack_from(meta)[2],
    Target.CREATE_REVISION: lambda found, meta: META.unpack_from(meta)[1],
    Target.MOD_REVISION: lambda found, meta: revision_of(found),
    Target.LEASE: lambda found, meta: lease_of(meta) if meta[0] else 0,
}
_TARGETS: Final = frozenset({*NUMBERS, Target.VALUE})


class KvSession(BaseSession):
    __slots__ = ("_rights",)

    def coordinate(self, operation: Operation, context: ApplyContext) -> Result | Work:
        self._rights = context.permissions
        if isinstance(operation, Txn):
            return self._transact(operation, context.time_ms)
        if isinstance(operation, RevokeLease):
            found = self.leases.get(operation.lease)
            if operation.term not in (0, context.term) or found is None or operation.order not in (0, found.order):
                return self._says(Status.LEASE_NOT_FOUND)
            if not may_use_lease(self._trees, operation.lease, context.permissions):
                return self._says(Status.FORBIDDEN)
            return self._revoke(operation.lease, context.time_ms)
        if isinstance(operation, GrantLease):
            refused = self._refuses_lease(operation.lease, new=True)
            if refused is not None:
                return refused
            self.leases.grant(operation.lease, operation.ttl_ms)
            return self._says(Status.CREATED, pack_number(operation.lease))
        if isinstance(operation, CheckpointLeases):
            for lease, order, remaining_ms in operation.remaining if operation.term == context.term else ():
                self.leases.checkpoint(lease, order, remaining_ms)
            return self._says(Status.OK)
        if isinstance(operation, Enter):
            return self._enter(operation, context.time_ms)
        if isinstance(operation, Hold):
            return self._hold(operation, context.time_ms)
        if isinstance(operation, Leave):
            return self._leave(operation, context.time_ms)
        assert isinstance(operation, Fenced)
        holder = self.leases.holder(operation.name)
        if holder is None or holder.token != operation.token:
            return self._says(Status.STALE_FENCE)
        return self.apply(operation.payload, context)

    def _says(self, status: Status, body: bytes = b"") -> Result:
        return Result(int(status), self._revision, body)

    def _refuses_lease(self, lease: int, *, new: bool) -> Result | None:
        if (self.leases.get(lease) is not None) == new:
            return self._says(Status.LEASE_EXISTS if new else Status.LEASE_NOT_FOUND)
        if not new and not may_use_lease(self._trees, lease, self._rights):
            return self._says(Status.FORBIDDEN)
        if new and self.leases.count >= MAX_LEASES:
            return self._says(Status.TOO_MANY_LEASES)
        return None

    # -- transactions -----------------------------------------------------------------------------------------------

    def _transact(self, txn: Txn, time_ms: int) -> Work:
        steps: list[TxnWrite] = []
        yield from self._choose(txn, steps)
        puts = [step for step in steps if isinstance(step, PutKey)]
        for put in puts:
            if not 0 < len(put.key) <= MAX_KEY_BYTES or len(put.value) > MAX_VALUE_BYTES:
                return self._says(Status.INVALID)
            if put.lease and (refused := self._refuses_lease(put.lease, new=bool(put.ttl_ms))) is not None:
                return refused
        change = RevisionWriter(self, time_ms)
        numbers: list[int] = []
        for step in steps:
            if isinstance(step, PutKey):
                if step.ttl_ms:
                    self.leases.grant(step.lease, step.ttl_ms, single_key=True)
                numbers.append(change.put(step.key, step.value, step.lease))
                if step.ttl_ms:
                    numbers.append(step.lease)
            elif isinstance(step, DeleteKeys):
                numbers.append((yield from change.delete(step)))
            elif isinstance(step, SeeKey):
                numbers.append(self._current(escape(step.key))[0])
            else:
                numbers.append(int(step))
        # Delete the leases that have no keys left. Work in chunks, because each deleted key may have had its own lease.
        while self.leases.delete_emptied(PART):
            yield
        return self._says(Status.OK, pack_numbers(numbers))

    def _choose(self, txn: Txn, steps: list[TxnWrite]) -> Generator[None, None, None]:
        """Evaluates the comparisons, and appends their result to `steps`, followed by the chosen branch's operations.

        This method runs no operation, so all comparisons see the store as it was before the transaction.
        """
        holds = True
        for compares in grouped(txn.compares):
            holds = yield from self._compare(compares, NUMBERS)
            if not holds:
                break
        steps.append(holds)
        for operation in txn.then if holds else txn.otherwise:
            if isinstance(operation, Txn):
                yield from self._choose(operation, steps)
            else:
                steps.append(operation)

    def _compare(
        self, compares: Sequence[Compare | RangeCompare], numbers: NumberReaders
    ) -> Generator[None, None, bool]:
        """Returns True if all comparisons succeed. They must all refer to the same range of keys."""
        targets = {compare.target for compare in compares}
        if not targets <= _TARGETS:
            return False
        exists = False
        for part in self._newest(compares[0].key, compares[0].end):
            exists = exists or bool(part)
            for target in sorted(targets) if part else ():
                for found in self._columns(part, target, numbers):
                    if not all(holds_for_all(compare, found) for compare in compares if compare.target == target):
                        return False
                    yield
            yield
        return exists or all(map(holds_for_absent, compares))

    def _columns(self, part: list[tuple[bytes, bytes]], target: int, numbers: NumberReaders) -> Iterator[Column]:
        """Reads the field `target` of every key in `part`, and yields the field's distinct values as a `Column`.

        If `target` is VALUE and the stored values are large, the method splits them into several columns. The caller
        can then pause between columns.
        """
        if target != Target.VALUE:
            yield column([numbers[target](found, meta) for found, meta in part])
            return
        values: list[bytes] = []
        size = 0
        for found, _ in part:
            if size > PART_BYTES:
                yield column(values)
                values, size = [], 0
            values.append(query.value_at(self._trees, found, unescape(found[:-REVISION_BYTES])))
            size += len(values[-1])
        yield column(values)

    def living(self, keys: DeleteKeys | DeleteRange) -> Iterator[list[tuple[bytes, bytes, int]]]:
        """Yields the existing keys that a deletion covers, in chunks of (escaped key, digest, lease ID) tuples.

        The caller may delete the keys of one chunk before it requests the next.
        """
        for part in self._newest(keys.key, keys.end):
            yield [
                (found[:-REVISION_BYTES], META.unpack_from(meta)[3], lease_of(meta) if meta[0] else 0)
                for found, meta in part
            ]

    def _newest(self, key: bytes, range_end: bytes) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yields the current version of each key in the range, as chunks of raw records from the `keys` tree.

        Deleted keys are skipped, so a chunk can be empty.
        """
        (where, end), cursor = escaped_bounds(key, range_end), self._cursor
        if range_end == ONE_KEY:
            found, meta = cursor.item() if cursor.set_range(where) else (b"", b"")
            yield [(found, meta)] if found[:-REVISION_BYTES] == where and not meta[0] & TOMBSTONE else []
            return
        while True:
            part: list[tuple[bytes, bytes]] = []
            valid = cursor.set_range(where)
            for _ in range(PART):
                if not valid:
                    break
                found, meta = cursor.item()
                if end is not None and found >= end:
                    valid = False
                    break
                escaped = found[:-REVISION_BYTES]
                if not meta[0] & TOMBSTONE:
                    part.append((found, meta))
                where = escaped + AFTER_KEY
                valid = cursor.next()
                if valid and cursor.key().startswith(escaped):
                    valid = cursor.set_range(where)
            yield part
            if not valid:
                return

    # -- leases -----------------------------------------------------------------------------------------------------

    def _revoke(self, lease: int, time_ms: int) -> Work:
        change, count = RevisionWriter(self, time_ms), 0
        while part := self.leases.detach_keys(lease, PART):
            change.bury(part)
            count += len(part)
            yield
        self.leases.delete(lease)
        return self._says(Status.OK, pack_number(count))

    # -- locks ------------------------------------------------------------------------------------------------------

    def _enter(self, enter: Enter, time_ms: int) -> Result:
        key = queue_key(enter.name, enter.lease)
        if len(key) > MAX_KEY_BYTES or len(enter.value) > MAX_VALUE_BYTES:
            return self._says(Status.INVALID)
        if (refused := self._refuses_lease(enter.lease, new=bool(enter.ttl_ms))) is not None:
            return refused
        holder = self.leases.holder(enter.name)
        if holder is not None and holder.lease != enter.lease and not enter.waits:
            return self._says(Status.HELD, pack_numbers(holder))
        if enter.ttl_ms:
            self.leases.grant(enter.lease, enter.ttl_ms if holder is None else enter.place_ms, single_key=True)
        RevisionWriter(self, time_ms).put(key, enter.value, enter.lease)
        self.leases.delete_emptied()
        token = token_of(self._trees, enter.lease, key)
        first = self.leases.holder(enter.name)
        holds = first is not None and first.lease == enter.lease
        return self._says(Status.CREATED if holds else Status.OK, pack_numbers((token, enter.lease)))

    def _hold(self, hold: Hold, time_ms: int) -> Result:
        if len(hold.value or b"") > MAX_VALUE_BYTES:
            return self._says(Status.INVALID)
        holder = self.leases.holder(hold.name)
        if holder is None or holder.token != hold.token:
            return self._says(Status.STALE_FENCE)
        lease = self.leases.get(holder.lease)
        if hold.ttl_ms and lease is not None:
            self.leases.grant(holder.lease, hold.ttl_ms, single_key=lease.single_key)
        if hold.value is not None:
            RevisionWriter(self, time_ms).put(queue_key(hold.name, holder.lease), hold.value, holder.lease)
        return self._says(Status.OK, pack_number(holder.lease))

    def _leave(self, leave: Leave, time_ms: int) -> Work:
        place = self.leases.queue_entry(leave.name, leave.token)
        if place is None:
            return self._says(Status.STALE_FENCE)
        key = queue_key(leave.name, place.lease)
        if leave.revision and self._current(escape(key))[0] != leave.revision:
            return self._says(Status.STALE_FENCE)
        if leave.waits and self.leases.holder(leave.name) == place:
            return self._says(Status.HELD)
        yield from RevisionWriter(self, time_ms).delete(DeleteKeys(key))
        self.leases.delete_emptied()
        return self._says(Status.OK)


class RevisionWriter:
    """Writes the changes of one command at a single revision, which is allocated at the first write."""

    def __init__(self, session: KvSession, time_ms: int) -> None:
        self._session, self._time_ms = session, time_ms
        self._revision = self._sub = 0

    def put(self, key: bytes, value: bytes, lease: int) -> int:
        """Writes a key and returns its new version number."""
        session, escaped = self._session, escape(key)
        current, create_revision, version, digest, before = session._current(escaped)
        if before and before != lease:
            session.leases.detach(before, escaped)
        revision, sub = self._place()
        version += 1
        if not current:
            create_revision = revision
        new = version_digest(revision, create_revision, version, key, value, sub, lease)
        meta = pack_meta(create_revision, version, new, lease)
        session._write(escaped, pack_revision(revision, sub), meta, pack_record(0, key, value), new, digest)
        if lease:
            session.leases.attach(lease, escaped, key, new, revision)
        return version

    def delete(self, keys: DeleteKeys | DeleteRange) -> Generator[None, None, int]:
        """Deletes the matching keys and returns how many were deleted."""
        count = 0
        for part in self._session.living(keys):
            buried = []
            for escaped, digest, lease in part:
                if lease:
                    self._session.leases.detach(lease, escaped)
                buried.append((escaped, digest))
            self.bury(buried)
            count += len(part)
            yield
        return count

    def bury(self, keys: Sequence[tuple[bytes, bytes]]) -> None:
        """Writes a tombstone for each (escaped key, current digest) pair. The pairs must be in key order."""
        if not keys:
            return
        session = self._session
        places, inverted = pack_revisions(*self._place(len(keys)), len(keys))
        tombs = [(escaped + place, TOMBSTONE_META) for (escaped, _), place in zip(keys, inverted, strict=True)]
        records = pack_tombstones([unescape(escaped) for escaped, _ in keys])
        session._cursor.putmulti(tombs)
        session._appending.putmulti(list(zip(places, records, strict=True)), append=True)
        session._digest -= sum([int.from_bytes(digest, "big") for _, digest in keys])

    def _place(self, count: int = 1) -> tuple[int, int]:
        if not self._revision:
            self._revision = self._session._advance(self._time_ms)
        sub, self._sub = self._sub, self._sub + count
        return self._revision, sub
