"""Generates random requests of etcd's API, both valid and invalid. This module performs no I/O.

The requests avoid the cases below, in which the two servers cannot agree or differ on purpose:

* etcd sorts more than twelve items with an unstable algorithm, so the order of ties is defined only for smaller ranges.
  The store therefore never has more than twelve keys.
* etcd overlooks two kinds of duplicate writes, which Oarlock rejects (see `has_overlooked_duplicate`).
* Oarlock rejects a comparison with an unknown target or result, which etcd evaluates to an arbitrary outcome.
* Oarlock limits the length of a key.
* Each server draws its own lease IDs and expires leases by its own clock, so leases have chosen IDs and long TTLs.
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from oarlock.etcd_messages import etcdserverpb as pb

KEYS = (b"\0", b"a", b"a\0", b"a/1", b"a/2", b"abcdefgh", b"abcdefgh\0", b"b", b"b\xff", b"k" * 1000, b"\xff\xff")
TICK_KEY = b"tick"  # The comparison writes this twelfth key in order to advance the revision.
BOUNDS = (*KEYS, b"a/", b"a0", b"c", b"k" * 3000, b"z", b"\xff", b"\xff\xff\xff")
VALUES = (b"", b"\0", b"1", b"2", b"10", b"\xff", b"v" * 5000)
LEASES = (1, 2, -1, (1 << 63) - 1, -(1 << 63))
EXTREMES = (-(1 << 63), -2, (1 << 63) - 1)


@dataclass
class RandomRequests:
    """The caller keeps `revision` and `compact_revision` up to date, so that requests aim at their boundaries."""

    rng: random.Random
    revision: int = 1
    compact_revision: int = 1

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def key(self) -> bytes:
        return b"" if self.chance(0.004) else self.rng.choice(KEYS)

    def bounds(self, probability_of_range: float) -> dict[str, bytes]:
        if not self.chance(probability_of_range):
            return {"key": self.key()}
        low, high = sorted(self.rng.choices(BOUNDS, k=2))
        key, end = self.rng.choices([(low, high), (low, b"\0"), (b"\0", b"\0"), (high, low)], [8, 2, 3, 1])[0]
        return {"key": key, "range_end": end}

    def readable_revision(self) -> int:
        return self.rng.randint(self.compact_revision, self.revision)

    def any_revision(self) -> int:
        floor, current = self.compact_revision, self.revision
        edges = (floor - 1, floor, floor + 1, current - 1, current, current + 1, -1, self.rng.choice(EXTREMES))
        return self.rng.choice(edges) if self.chance(0.4) else self.readable_revision()

    def lease(self) -> int:
        return self.rng.choice(LEASES)

    def range(self) -> pb.RangeRequest:
        request = pb.RangeRequest(**self.bounds(0.75), serializable=self.chance(0.4))
        request.keys_only, request.count_only = self.chance(0.15), self.chance(0.1)
        if self.chance(0.3):
            request.revision = self.any_revision()
        if self.chance(0.5):
            request.limit = self.rng.choice((1, 1, 2, 2, 3, 5, -1, *EXTREMES[1:]))
        if self.chance(0.5):
            request.sort_target = 5 if self.chance(0.02) else self.rng.randrange(5)
            request.sort_order = -1 if self.chance(0.02) else self.rng.randrange(3)
        for bound in ("min_mod", "max_mod", "min_create", "max_create"):
            if self.chance(0.1):
                setattr(request, f"{bound}_revision", self.any_revision())
        return request

    def put(self) -> pb.PutRequest:
        request = pb.PutRequest(key=self.key(), prev_kv=self.chance(0.4))
        request.ignore_value, request.ignore_lease = self.chance(0.08), self.chance(0.08)
        if not request.ignore_value or self.chance(0.1):
            request.value = self.rng.choice(VALUES)
        if self.chance(0.1 if request.ignore_lease else 0.3):
            request.lease = self.lease()
        return request

    def delete_range(self) -> pb.DeleteRangeRequest:
        return pb.DeleteRangeRequest(**self.bounds(0.25), prev_kv=self.chance(0.5))

    def compare(self) -> pb.Compare:
        operands: list[dict[str, Any]] = [
            {"version": self.rng.choice((-1, 0, 0, 1, 2, 3))},
            {"create_revision": 0 if self.chance(0.4) else self.any_revision()},
            {"mod_revision": 0 if self.chance(0.3) else self.any_revision()},
            {"value": self.rng.choice(VALUES)},
            {"lease": 0 if self.chance(0.4) else self.lease()},
        ]
        target = self.rng.randrange(len(operands))
        operand = self.rng.choice([{}, *operands]) if self.chance(0.1) else operands[target]
        return pb.Compare(**self.bounds(0.3), target=target, result=self.rng.randrange(4), **operand)

    def txn(self) -> pb.TxnRequest:
        read_only = self.chance(0.25)
        while has_overlooked_duplicate(request := self._txn(0, read_only)):
            pass
        return request

    def _txn(self, depth: int, read_only: bool) -> pb.TxnRequest:
        compares = [self.compare() for _ in range(self.rng.choice((0, 1, 1, 1, 2, 3)))]
        if compares and self.chance(0.04):  # The limit of 128 operations then applies here or at a deeper level.
            compares = [compares[0]] * self.rng.randint(122, 129)
        success, failure = (
            [self._operation(depth, read_only) for _ in range(self.rng.randint(0, 4 - depth))] for _ in range(2)
        )
        return pb.TxnRequest(compare=compares, success=success, failure=failure)

    def _operation(self, depth: int, read_only: bool) -> pb.RequestOp:
        if self.chance(0.004):
            return pb.RequestOp()
        if depth < 3 and self.chance(0.15):
            return pb.RequestOp(request_txn=self._txn(depth + 1, read_only))
        if read_only or self.chance(0.45):
            return pb.RequestOp(request_range=self.range())
        if self.chance(0.7):
            return pb.RequestOp(request_put=self.put())
        return pb.RequestOp(request_delete_range=self.delete_range())

    def compact(self) -> pb.CompactionRequest:
        return pb.CompactionRequest(revision=self.any_revision(), physical=self.chance(0.6))

    def lease_grant(self) -> pb.LeaseGrantRequest:
        return pb.LeaseGrantRequest(ID=self.lease(), TTL=self.rng.choice((3600, 7200, 9_000_000_000, 9_000_000_001)))

    def watch(self) -> pb.WatchCreateRequest:
        request = pb.WatchCreateRequest(**self.bounds(0.7), prev_kv=self.chance(0.5), fragment=self.chance(0.2))
        request.filters.extend(self.rng.choice(([], [], [], [0], [1], [0, 1], [2])))
        if self.chance(0.6):
            request.start_revision = min(self.any_revision(), self.revision + 3)
        if self.chance(0.3):
            request.watch_id = self.rng.randint(1, 12)
        return request


def has_overlooked_duplicate(request: pb.TxnRequest) -> bool:
    """Returns True if a put and a deletion of the same key can both run, in a way that etcd's check does not detect.

    etcd misses a deletion whose range has no end. It also misses a deletion in a nested transaction that follows
    another nested transaction with the put.
    """
    writes = list(_writes(request, ()))
    puts = [(path, operation.request_put.key) for path, operation in writes if operation.HasField("request_put")]
    for path, operation in writes:
        key, end = operation.request_delete_range.key, operation.request_delete_range.range_end
        for put_path, put_key in puts if operation.HasField("request_delete_range") else ():
            level = next(level for level, (one, other) in enumerate(zip(path, put_path, strict=False)) if one != other)
            both_run = path[level][0] == put_path[level][0]
            in_later_sibling = min(len(path), len(put_path)) > level + 1 and put_path < path
            covers = key <= put_key < (end or key + b"\0")
            if both_run and (key <= put_key if end == b"\0" else covers and in_later_sibling):
                return True
    return False


def _writes(request: pb.TxnRequest, path: tuple[Any, ...]) -> Iterator[tuple[tuple[Any, ...], pb.RequestOp]]:
    """Yields each write with its path, which has a branch and a position for each level."""
    for branch in ("success", "failure"):
        for position, operation in enumerate(getattr(request, branch)):
            if operation.HasField("request_txn"):
                yield from _writes(operation.request_txn, (*path, (branch, position)))
            elif not operation.HasField("request_range"):
                yield (*path, (branch, position)), operation
