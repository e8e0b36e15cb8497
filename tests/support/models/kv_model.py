"""What the store's commands mean, in plain dictionaries: for the property tests and for the simulation's ledger.

Rule of this module: it knows the commands and the words of the interface, and nothing of how the store keeps them.
"""

from typing import Any

from oarlock.kv import MAX_KEY_BYTES, KeyValue
from oarlock.kv.commands import (
    Begin,
    CheckpointLeases,
    Compact,
    Compare,
    Delete,
    DeleteKeys,
    DeleteRange,
    Enter,
    Fenced,
    GrantLease,
    Hold,
    Increment,
    Leave,
    Put,
    PutKey,
    RangeCompare,
    RangePut,
    RangeTxn,
    Readable,
    RejectedWrite,
    Revert,
    RevokeLease,
    SeeKey,
    StoreDeadlines,
    Target,
    Txn,
    WriteBatch,
    decode_operation,
    pack_number,
    pack_numbers,
)
from oarlock.kv.leases.leases import QueueEntry
from oarlock.machine import Status

TESTS = [lambda a, b: a == b, lambda a, b: a != b, lambda a, b: a > b, lambda a, b: a < b, lambda a, b: a in b]


def in_range(key: bytes, start: bytes, end: bytes) -> bool:
    """Returns True if `key` is in a range that is written in etcd's notation."""
    return key == start if not end else start <= key and (end == b"\0" or key < end)


class Model:
    def __init__(self, cluster_version: int = 4) -> None:
        self.revision = self.floor = 0
        self.cluster_version = cluster_version
        self.now: dict[bytes, KeyValue] = {}
        self.leases: dict[int, tuple[int, bool, int]] = {}  # time to live, made with a key, when its time began
        self.deleted_at: dict[bytes, int] = {}
        self.order = 0
        self.bound: dict[bytes, int] = {}  # places in queues: the revision at which they were bound
        self.changes: list[tuple[bytes, KeyValue | None]] = []  # of the last command, in order

    def apply(self, command: Any, term: int = 1) -> tuple[int, int, bytes]:
        """Status, revision, body."""
        self.changes = []
        status, body = self._result_of(command, term)
        used = {item.lease for item in self.now.values()}
        self.leases = {n: lease for n, lease in self.leases.items() if n in used or not lease[1]}
        self.revision += bool(self.changes)
        return status, self.revision, body

    @staticmethod
    def writes_of(command: Any) -> list[Any]:
        """A batch means the same as applying each of its writes. Any other command is one write."""
        if not isinstance(command, WriteBatch):
            return [command]
        return [decode_operation(write) if isinstance(write, bytes) else write for write in command.writes]

    def queue(self, name: bytes) -> list[QueueEntry]:
        return sorted(
            QueueEntry(token, int(key[len(name) + 1 :], 16))
            for key, token in self.bound.items()
            if key.startswith(name + b"/") and b"/" not in key[len(name) + 1 :]
        )

    def _result_of(self, command: Any, term: int) -> tuple[int, bytes]:
        now = self.now
        match command:
            case Begin() | RangeTxn() if self.cluster_version < 4:
                return Status.INVALID, b""
            case Begin():
                self.revision = max(self.revision, 1)
                return Status.OK, b""
            case RangeTxn():
                return self._range_txn(command)
            case Revert():
                return self._revert(command) if self.cluster_version >= 5 else (Status.INVALID, b"")
            case Put(key, value, if_match, if_none_match):
                old = now.get(key)
                if (if_none_match and old) or (if_match is not None and (old is None or old.mod_revision != if_match)):
                    return Status.PRECONDITION, pack_number(old.mod_revision if old else 0)
                return (Status.OK if old else Status.CREATED), pack_number(self._put(key, value, 0))
            case Delete(key, if_match):
                old = now.get(key)
                if if_match is not None and (old is None or old.mod_revision != if_match):
                    return Status.PRECONDITION, pack_number(old.mod_revision if old else 0)
                return (Status.OK if self._delete(key) else Status.NOT_FOUND), b""
            case Compact(revision):
                if revision > self.revision:
                    return Status.FUTURE, b""
                if revision <= self.floor:
                    return Status.COMPACTED, b""
                self.floor = revision
                return Status.OK, b""
            case Fenced(name, token, payload):
                if not self.queue(name) or self.queue(name)[0].token != token:
                    return Status.STALE_FENCE, b""
                return self._result_of(decode_operation(payload), term)
            case GrantLease(lease, ttl_ms):
                if lease in self.leases:
                    return Status.LEASE_EXISTS, b""
                self._grant(lease, ttl_ms, alone=False)
                return Status.CREATED, pack_number(lease)
            case RevokeLease(lease, wanted, order):
                if lease not in self.leases or wanted not in (0, term) or order not in (0, self.leases[lease][2]):
                    return Status.LEASE_NOT_FOUND, b""
                gone = sorted(key for key, item in now.items() if item.lease == lease)
                for key in gone:
                    self._delete(key)
                self.leases.pop(lease, None)
                return Status.OK, pack_number(len(gone))
            case StoreDeadlines() | Increment() if self.cluster_version < 6:
                return Status.INVALID, b""
            case Increment():
                return self._increment(command)
            case RejectedWrite(code):
                return Status.REJECTED, code.encode()
            case CheckpointLeases() | StoreDeadlines():
                return Status.OK, b""
            case Enter():
                return self._enter(command)
            case Hold(name, token, ttl_ms, value):
                if not self.queue(name) or self.queue(name)[0].token != token:
                    return Status.STALE_FENCE, b""
                lease = self.queue(name)[0].lease
                if ttl_ms:
                    self._grant(lease, ttl_ms, alone=self.leases[lease][1])
                if value is not None:
                    self._put(b"%s/%x" % (name, lease), value, lease)
                return Status.OK, pack_number(lease)
            case Leave(name, token, revision, waits):
                waiters = self.queue(name)
                keys = [b"%s/%x" % (name, waiter.lease) for waiter in waiters if waiter.token == token]
                if not keys or revision not in (0, now[keys[0]].mod_revision):
                    return Status.STALE_FENCE, b""
                if waits and waiters[0].token == token:
                    return Status.HELD, b""
                self._delete(keys[0])
                return Status.OK, b""
            case Txn():
                steps: list[Any] = []
                self._choose(command, steps)
                for put in [step for step in steps if isinstance(step, PutKey) and step.lease]:
                    if (put.lease in self.leases) == bool(put.ttl_ms):
                        return (Status.LEASE_EXISTS if put.ttl_ms else Status.LEASE_NOT_FOUND), b""
                return Status.OK, pack_numbers([number for step in steps for number in self._step(step)])
        raise AssertionError(command)

    def _range_txn(self, txn: RangeTxn) -> tuple[int, bytes]:
        steps: list[Any] = []
        self._choose(txn, steps)
        for step in steps:
            match step:
                case Readable(revision) if not self.floor <= revision <= self.revision:
                    return (Status.FUTURE if revision > self.revision else Status.COMPACTED), b""
                case RangePut() if len(step.key) > MAX_KEY_BYTES:
                    return Status.INVALID, b""
                case RangePut() if (step.keep_value or step.keep_lease) and step.key not in self.now:
                    return Status.NOT_FOUND, b""
                case RangePut() if step.lease and not step.keep_lease and step.lease not in self.leases:
                    return Status.LEASE_NOT_FOUND, b""
        before, numbers = dict(self.now), []
        for step in steps:
            match step:
                case RangePut(key, value, lease, keep_value, keep_lease):
                    value, lease = (
                        before[key].value if keep_value else value,
                        before[key].lease if keep_lease else lease,
                    )
                    numbers.append(self._put(key, value, lease))
                case DeleteRange(start, end):
                    numbers.append(sum(self._delete(key) for key in sorted(self.now) if in_range(key, start, end)))
                case bool():
                    numbers.append(int(step))
        return Status.OK, pack_numbers(numbers)

    def _revert(self, revert: Revert) -> tuple[int, bytes]:
        if revert.since > self.revision:
            return Status.FUTURE, b""
        if revert.since < self.floor and any(change.mod_revision == 0 for change in revert.changes):
            return Status.COMPACTED, b""

        def is_unchanged(key: bytes, expected: int) -> bool:
            if key in self.now:
                return (self.now[key].mod_revision, self.now[key].lease) == (expected, 0)
            return expected == 0 and self.deleted_at.get(key, 0) <= revert.since

        conflicts = [at for at, one in enumerate(revert.changes) if not is_unchanged(one.key, one.mod_revision)]
        for change in () if conflicts else revert.changes:
            if change.value is None:
                self._delete(change.key)
            else:
                self._put(change.key, change.value, 0)
        return Status.OK, pack_numbers(conflicts)

    def _increment(self, increment: Increment) -> tuple[int, bytes]:
        old, integers = self.now.get(increment.key), range(-(1 << 63), 1 << 63)
        try:
            number = int(old.value) if old else 0
        except ValueError:
            return Status.NOT_AN_INTEGER, b""
        if number not in integers:
            return Status.NOT_AN_INTEGER, b""
        if (number := number + increment.by) not in integers:
            return Status.INTEGER_OVERFLOW, b""
        lease = old.lease if old else 0
        if old is None and increment.ttl_ms:
            if (lease := increment.lease) in self.leases:
                return Status.LEASE_EXISTS, b""
            self._grant(lease, increment.ttl_ms, alone=True)
        return Status.OK, pack_numbers((number, self._put(increment.key, b"%d" % number, lease), lease))

    def _enter(self, enter: Enter) -> tuple[int, bytes]:
        lease = enter.lease
        if (lease in self.leases) == bool(enter.ttl_ms):
            return (Status.LEASE_EXISTS if enter.ttl_ms else Status.LEASE_NOT_FOUND), b""
        queue = self.queue(enter.name)
        if queue and queue[0].lease != lease and not enter.waits:
            return Status.HELD, pack_numbers(queue[0])
        if enter.ttl_ms:
            self._grant(lease, enter.place_ms if queue else enter.ttl_ms, alone=True)
        key = b"%s/%x" % (enter.name, lease)
        self._put(key, enter.value, lease)
        holds = self.queue(enter.name)[0].lease == lease
        return (Status.CREATED if holds else Status.OK), pack_numbers((self.bound[key], lease))

    def _step(self, step: Any) -> list[int]:
        match step:
            case PutKey(key, value, lease, ttl_ms):
                if ttl_ms:
                    self._grant(lease, ttl_ms, alone=True)
                return [self._put(key, value, lease), *([lease] if ttl_ms else [])]
            case DeleteKeys(key, prefix):
                gone = sorted(k for k in self.now if k == key or (prefix and k.startswith(key)))
                return [sum(self._delete(k) for k in gone)]
            case SeeKey(key):
                return [self.now[key].mod_revision if key in self.now else 0]
        return [int(step)]

    def _choose(self, txn: Txn | RangeTxn, steps: list[Any]) -> None:
        holds = all(self.holds(compare) for compare in txn.compares)
        steps.append(holds)
        for operation in txn.then if holds else txn.otherwise:
            if isinstance(operation, (Txn, RangeTxn)):
                self._choose(operation, steps)
            else:
                steps.append(operation)

    def holds(self, compare: Compare | RangeCompare) -> bool:
        if isinstance(compare, RangeCompare):
            found = [item for key, item in self.now.items() if in_range(key, compare.key, compare.end)]
        else:
            found = [
                i for k, i in self.now.items() if k == compare.key or (compare.prefix and k.startswith(compare.key))
            ]
        if compare.target == Target.VALUE:
            values: list[Any] = [item.value for item in found]
            if not values:
                return False
        else:
            name = Target(compare.target).name.lower()
            values = [getattr(item, name) for item in found] or [0]
            if isinstance(compare, RangeCompare):
                values = [int.from_bytes(number.to_bytes(8), signed=True) for number in values]
        return all(TESTS[compare.operator](one, compare.operand) for one in values)

    def _grant(self, lease: int, ttl_ms: int, *, alone: bool) -> None:
        self.order += 1
        self.leases[lease] = ttl_ms, alone, self.order

    def _put(self, key: bytes, value: bytes, lease: int) -> int:
        old, revision = self.now.get(key), self.revision + 1
        if old is not None and old.lease != lease:
            self.bound.pop(key, None)
        created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
        new = KeyValue(key, value, created, revision, version, lease)
        self.now[key] = new
        if lease and key.endswith(b"/%x" % lease):
            self.bound.setdefault(key, revision)
        self.changes.append((key, new))
        return version

    def _delete(self, key: bytes) -> bool:
        if self.now.pop(key, None) is None:
            return False
        self.bound.pop(key, None)
        self.deleted_at[key] = self.revision + 1
        self.changes.append((key, None))
        return True
