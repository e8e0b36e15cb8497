"""The store's commands of cluster version 2: transactions, leases, the queues of locks (docs/rules.md, 29 and 34).

Rules of this module:
* A command changes everything at one revision, or nothing. What may refuse it is looked at before anything is written.
* What touches many keys yields between parts of them, so that applying never holds up the loop (rule 24).
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from typing import Final, TypeAlias

from oarlock.kv import query
from oarlock.kv.commands import (
    Compare,
    DeleteKeys,
    Enter,
    Fenced,
    Grant,
    Hold,
    Leave,
    Operation,
    Operator,
    PutKey,
    Remain,
    Revoke,
    SeeKey,
    Target,
    Txn,
    pack_number,
    pack_numbers,
    queue_key,
)
from oarlock.kv.layout import (
    AFTER_KEY,
    BURIED,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    escape,
    lease_of,
    pack_meta,
    pack_record,
    pack_revision,
    pack_revisions,
    pack_tombs,
    prefix_end,
    unescape,
    version_digest,
)
from oarlock.kv.leases import MOST_LEASES, belongs_to
from oarlock.kv.query import KeyValue
from oarlock.kv.session import PlainSession, Work
from oarlock.machine import ApplyContext, Result, Status

Step: TypeAlias = PutKey | DeleteKeys | SeeKey | bool
"""Of a transaction; a bool: whether the comparisons of one within it held."""

PART: Final = 256  # keys between two places where a slice may end
ABSENT = KeyValue(b"", b"", 0, 0, 0)

_TARGETS = {
    Target.VERSION: lambda item: item.version,
    Target.CREATE_REVISION: lambda item: item.create_revision,
    Target.MOD_REVISION: lambda item: item.mod_revision,
    Target.LEASE: lambda item: item.lease,
}


class KvSession(PlainSession):
    __slots__ = ("_rights",)

    def coordinate(self, operation: Operation, context: ApplyContext) -> Result | Work:
        self._rights = context.rights
        if isinstance(operation, Txn):
            return self._transact(operation, context.time_ms)
        if isinstance(operation, Revoke):
            found = self.leases.get(operation.lease)
            if operation.term not in (0, context.term) or found is None or operation.order not in (0, found.order):
                return self._says(Status.LEASE_NOT_FOUND)
            if not belongs_to(self._trees, operation.lease, context.rights):
                return self._says(Status.FORBIDDEN)
            return self._revoke(operation.lease, context.time_ms)
        if isinstance(operation, Grant):
            refused = self._refuses_lease(operation.lease, new=True)
            if refused is not None:
                return refused
            self.leases.grant(operation.lease, operation.ttl_ms)
            return self._says(Status.CREATED, pack_number(operation.lease))
        if isinstance(operation, Remain):
            for lease, order, remaining_ms in operation.remaining if operation.term == context.term else ():
                self.leases.remain(lease, order, remaining_ms)
            return self._says(Status.OK)
        if isinstance(operation, Enter):
            return self._enter(operation, context.time_ms)
        if isinstance(operation, Hold):
            return self._hold(operation, context.time_ms)
        if isinstance(operation, Leave):
            return self._leave(operation, context.time_ms)
        assert isinstance(operation, Fenced)
        holder = self.leases.first(operation.name)
        if holder is None or holder.token != operation.token:
            return self._says(Status.STALE_FENCE)
        return self.apply(operation.payload, context)

    def _says(self, status: Status, body: bytes = b"") -> Result:
        return Result(int(status), self._revision, body)

    def _refuses_lease(self, lease: int, *, new: bool) -> Result | None:
        if (self.leases.get(lease) is not None) == new:
            return self._says(Status.LEASE_EXISTS if new else Status.LEASE_NOT_FOUND)
        if not new and not belongs_to(self._trees, lease, self._rights):
            return self._says(Status.FORBIDDEN)
        if new and self.leases.count >= MOST_LEASES:
            return self._says(Status.TOO_MANY_LEASES)
        return None

    # -- transactions -----------------------------------------------------------------------------------------------

    def _transact(self, txn: Txn, time_ms: int) -> Work:
        steps: list[Step] = []
        yield from self._choose(txn, steps)
        puts = [step for step in steps if isinstance(step, PutKey)]
        for put in puts:
            if not 0 < len(put.key) <= MAX_KEY_BYTES or len(put.value) > MAX_VALUE_BYTES:
                return self._says(Status.INVALID)
            if put.lease and (refused := self._refuses_lease(put.lease, new=bool(put.ttl_ms))) is not None:
                return refused
        change = Change(self, time_ms)
        numbers: list[int] = []
        for step in steps:
            if isinstance(step, PutKey):
                if step.ttl_ms:
                    self.leases.grant(step.lease, step.ttl_ms, alone=True)
                numbers.append(change.put(step.key, step.value, step.lease))
                if step.ttl_ms:
                    numbers.append(step.lease)
            elif isinstance(step, DeleteKeys):
                numbers.append((yield from change.delete(step)))
            elif isinstance(step, SeeKey):
                numbers.append(self._current(escape(step.key))[0])
            else:
                numbers.append(int(step))
        self.leases.settle()
        return self._says(Status.OK, pack_numbers(numbers))

    def _choose(self, txn: Txn, steps: list[Step]) -> Generator[None, None, None]:
        """What will be done, in order: comparisons see the store as it is before any of it."""
        holds = True
        for compare in txn.compares:
            holds = yield from self._compare(compare)
            if not holds:
                break
        steps.append(holds)
        for operation in txn.then if holds else txn.otherwise:
            if isinstance(operation, Txn):
                yield from self._choose(operation, steps)
            else:
                steps.append(operation)

    def _compare(self, compare: Compare) -> Generator[None, None, bool]:
        if not compare.prefix:
            yield
            return self._holds(compare, escape(compare.key))
        found = False
        for part in self.living(DeleteKeys(compare.key, prefix=True)):
            for escaped, _, _ in part:
                found = True
                if not self._holds(compare, escaped):
                    return False
                if compare.target == Target.VALUE:
                    yield
            yield
        return found or _holds(compare, None)

    def _holds(self, compare: Compare, escaped: bytes) -> bool:
        """Of one key; its value is read only if that is compared."""
        if compare.target == Target.VALUE:
            return _holds(compare, query.get(self._trees, unescape(escaped)))
        mod_revision, create_revision, version, _, lease = self._current(escaped)
        return _holds(compare, KeyValue(b"", b"", create_revision, mod_revision, version, lease))

    def living(self, keys: DeleteKeys) -> Iterator[list[tuple[bytes, bytes, int]]]:
        """(escaped key, digest, lease) of those that exist, in parts. Each may be deleted before the next one comes."""
        if not keys.prefix:
            escaped = escape(keys.key)
            current, _, _, digest, lease = self._current(escaped)
            if current:
                yield [(escaped, digest, lease)]
            return
        end_key = prefix_end(keys.key)
        end = None if end_key is None else escape(end_key)
        where, cursor = escape(keys.key), self._cursor
        while True:
            part: list[tuple[bytes, bytes, int]] = []
            valid = cursor.set_range(where)
            for _ in range(PART):
                if not valid:
                    break
                found, meta = cursor.item()
                if end is not None and found >= end:
                    valid = False
                    break
                escaped = found[:-REVISION_BYTES]
                flags, _, _, digest = META.unpack_from(meta)
                if not flags & TOMBSTONE:
                    part.append((escaped, digest, lease_of(meta) if flags else 0))
                where = escaped + AFTER_KEY
                valid = cursor.next()
                if valid and cursor.key().startswith(escaped):
                    valid = cursor.set_range(where)
            yield part
            if not valid:
                return

    # -- leases -----------------------------------------------------------------------------------------------------

    def _revoke(self, lease: int, time_ms: int) -> Work:
        change, count = Change(self, time_ms), 0
        while part := self.leases.take_keys(lease, PART):
            change.bury(part)
            count += len(part)
            yield
        self.leases.end(lease)
        return self._says(Status.OK, pack_number(count))

    # -- locks ------------------------------------------------------------------------------------------------------

    def _enter(self, enter: Enter, time_ms: int) -> Result:
        key = queue_key(enter.name, enter.lease)
        if len(key) > MAX_KEY_BYTES or len(enter.value) > MAX_VALUE_BYTES:
            return self._says(Status.INVALID)
        if (refused := self._refuses_lease(enter.lease, new=bool(enter.ttl_ms))) is not None:
            return refused
        holder = self.leases.first(enter.name)
        if holder is not None and holder.lease != enter.lease and not enter.waits:
            return self._says(Status.HELD, pack_numbers(holder))
        if enter.ttl_ms:
            self.leases.grant(enter.lease, enter.ttl_ms if holder is None else enter.place_ms, alone=True)
        Change(self, time_ms).put(key, enter.value, enter.lease)
        self.leases.settle()
        token = self.leases.token_of(enter.lease, escape(key))
        first = self.leases.first(enter.name)
        holds = first is not None and first.lease == enter.lease
        return self._says(Status.CREATED if holds else Status.OK, pack_numbers((token, enter.lease)))

    def _hold(self, hold: Hold, time_ms: int) -> Result:
        if len(hold.value or b"") > MAX_VALUE_BYTES:
            return self._says(Status.INVALID)
        holder = self.leases.first(hold.name)
        if holder is None or holder.token != hold.token:
            return self._says(Status.STALE_FENCE)
        lease = self.leases.get(holder.lease)
        if hold.ttl_ms and lease is not None:
            self.leases.grant(holder.lease, hold.ttl_ms, alone=lease.alone)
        if hold.value is not None:
            Change(self, time_ms).put(queue_key(hold.name, holder.lease), hold.value, holder.lease)
        return self._says(Status.OK, pack_number(holder.lease))

    def _leave(self, leave: Leave, time_ms: int) -> Work:
        place = self.leases.place(leave.name, leave.token)
        if place is None:
            return self._says(Status.STALE_FENCE)
        key = queue_key(leave.name, place.lease)
        if leave.revision and self._current(escape(key))[0] != leave.revision:
            return self._says(Status.STALE_FENCE)
        if leave.waits and self.leases.first(leave.name) == place:
            return self._says(Status.HELD)
        yield from Change(self, time_ms).delete(DeleteKeys(key))
        self.leases.settle()
        return self._says(Status.OK)


class Change:
    """What one command writes: all of it at one revision, which is taken with the first of it."""

    def __init__(self, session: KvSession, time_ms: int) -> None:
        self._session, self._time_ms = session, time_ms
        self._revision = self._sub = 0

    def put(self, key: bytes, value: bytes, lease: int) -> int:
        """The key's new version."""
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

    def delete(self, keys: DeleteKeys) -> Generator[None, None, int]:
        """How many there were."""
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
        """(escaped key, digest of its version), in the order of the keys."""
        if not keys:
            return
        session = self._session
        places, inverted = pack_revisions(*self._place(len(keys)), len(keys))
        tombs = [(escaped + place, BURIED) for (escaped, _), place in zip(keys, inverted, strict=True)]
        records = pack_tombs([unescape(escaped) for escaped, _ in keys])
        session._cursor.putmulti(tombs)
        session._appending.putmulti(list(zip(places, records, strict=True)), append=True)
        session._digest -= sum([int.from_bytes(digest, "big") for _, digest in keys])

    def _place(self, count: int = 1) -> tuple[int, int]:
        if not self._revision:
            self._revision = self._session._advance(self._time_ms)
        sub, self._sub = self._sub, self._sub + count
        return self._revision, sub


def _holds(compare: Compare, item: KeyValue | None) -> bool:
    """`item`: None if there is no such key."""
    operand = compare.operand
    if compare.target == Target.VALUE:
        if item is None:
            return False
        found: int | bytes = item.value
    elif compare.target in _TARGETS:
        found = _TARGETS[Target(compare.target)](item or ABSENT)
    else:
        return False
    if compare.operator == Operator.IN:
        return isinstance(operand, tuple) and found in operand
    if type(found) is not type(operand):
        return False
    assert not isinstance(operand, tuple)
    match compare.operator:
        case Operator.EQ:
            return found == operand
        case Operator.NE:
            return found != operand
        case Operator.GT:
            return found > operand  # type: ignore[operator]  # they are of one type
        case Operator.LT:
            return found < operand  # type: ignore[operator]
    return False
