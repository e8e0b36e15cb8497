"""Generates random commands of cluster version 4, for the model test and for the simulation."""

import random
from collections.abc import Sequence

import msgspec

from oarlock.kv import MAX_KEY_BYTES
from oarlock.kv.commands import DeleteRange, Operator, RangeCompare, RangePut, RangeStep, RangeTxn, Readable, Target

OPERATORS = (Operator.EQ, Operator.NE, Operator.GT, Operator.LT)
VALUES = (b"", b"x", b"y")


class RangeCommands:
    """Draws transactions on `keys` and `leases`. `bounds` holds the possible ends of a range."""

    def __init__(
        self, rng: random.Random, keys: Sequence[bytes], bounds: Sequence[bytes], leases: Sequence[int]
    ) -> None:
        self.rng, self.keys, self.bounds, self.leases = rng, keys, bounds, leases

    def range(self) -> tuple[bytes, bytes]:
        return self.rng.choice(self.keys), self.rng.choice((b"", self.rng.choice(self.bounds)))

    def txn(self, revision: int, depth: int = 2) -> RangeTxn:
        """Returns a transaction whose operands are near `revision`. It may write a key more than once."""
        rng = self.rng
        compares = tuple(self._compare(revision) for _ in range(rng.choice((0, 0, 1, 1, 2))))
        then, otherwise = (tuple(self._step(revision, depth) for _ in range(rng.randrange(5))) for _ in range(2))
        return RangeTxn(compares, then, otherwise)

    def conditional_put(self, revision: int) -> RangeTxn:
        """Returns a transaction with one step and one comparison of one key, for which the store has a fast path."""
        compare = msgspec.structs.replace(self._compare(revision), end=b"")
        return RangeTxn((compare,), (self._step(revision, 0),))

    def _compare(self, revision: int) -> RangeCompare:
        rng = self.rng
        target = rng.choice(list(Target))
        operands: dict[Target, Sequence[int | bytes]] = {
            Target.VALUE: VALUES,
            Target.VERSION: (-1, 0, 1, 2),
            Target.LEASE: (0, *[int.from_bytes(lease.to_bytes(8), signed=True) for lease in self.leases]),
        }
        operand = rng.choice(operands.get(target, (-1, 0, revision, revision - 2)))
        return RangeCompare(*self.range(), int(target), int(rng.choice(OPERATORS)), operand)

    def _step(self, revision: int, depth: int) -> RangeStep:
        rng = self.rng
        draw = rng.random()
        if draw < 0.15 and depth:
            return self.txn(revision, depth - 1)
        if draw < 0.3:
            return DeleteRange(*self.range())
        if draw < 0.38:
            return Readable(revision + rng.randint(-6, 1))
        key = rng.choice(self.keys)
        if draw < 0.39:
            key = key.ljust(MAX_KEY_BYTES + 1, b"k")
        lease = rng.choice(self.leases) if rng.random() < 0.3 else 0
        return RangePut(key, rng.choice(VALUES), lease, rng.random() < 0.1, rng.random() < 0.1)
