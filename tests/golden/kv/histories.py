"""Generates and applies seeded logs that contain every store command of release 0.3.0.

As a program, it prints the content of 0.3.0.txt. That file must be recorded with the release's own sources:

    mkdir -p build/0.3.0 && git archive 1fb3915a node | tar -x -C build/0.3.0
    PYTHONPATH=build/0.3.0/node .venv/bin/python -m tests.golden.kv.histories > tests/golden/kv/0.3.0.txt

The generator is separate from those of the model tests, so that they can change without a new recording.
"""

import random
from typing import Any, NamedTuple

import msgspec
from tests.golden.kv.replay import Outcome, apply_entry, digest_of, digest_of_trees, new_store

from oarlock.kv import commands as kv
from oarlock.machine import Batch, Command, Environment, encode_batch
from oarlock.machine.command import MEMBER
from oarlock.machine.permissions import Permissions
from oarlock.raft.types import Entry, EntryKind

try:
    from oarlock.kv.leases.leases import get_lease, queue_of
    from oarlock.machine.auth import tokens as auth
except ImportError:  # This program also runs on the sources of release 0.3.0.
    from oarlock.kv.leases import get_lease, queue_of
    from oarlock.machine import auth

SCHEDULES = ((0, 1, 1, 1), (1, 2, 2, 2), (2,) * 6, (2,) * 6, (0, 1, 2, 3, 4, 4), (4,) * 6, (4,) * 6, (4,) * 6)
"""For each seed, the cluster version of each stage. The recording has one line for each stage."""
STAGE_ENTRIES = 100

LEASES = (1, 2, 3, (1 << 64) - 1)
LOCKS = (b"a", b"b")
KEYS = (b"a", b"a\0", b"a/1", b"a/2", b"abcdefgh", b"abcdefghi", b"b", b"b/3", b"\xff")
EDGE_KEYS = (b"", b"k" * 1536, b"k" * 1537)
VALUES = (b"", b"x", b"y")


class History(NamedTuple):
    log: list[Entry]
    outcomes: list[Outcome]
    lines: list[str]


class Commands:
    """Generates commands. It reads the store, so that revisions and fencing tokens are often correct."""

    def __init__(self, seed: int, store: Environment) -> None:
        self._rng, self._store = random.Random(seed), store
        self.term = 1

    def pick(self, *options: Any) -> Any:
        return options[int(self._rng.random() * len(options))]  # Only `random` is stable across Python versions.

    def chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def command(self) -> Command:
        payload = kv.encode(self._operation())
        if self.chance(0.01):
            payload = payload[:-1]
        key, fingerprint = (self.pick(*"pqrs"), self.pick(b"1", b"2") * 16) if self.chance(0.03) else ("", b"")
        return Command(payload, key, fingerprint, self.pick(MEMBER, 1) if self._store.access.on else 0)

    def _operation(self) -> kv.Operation:
        pick, chance = self.pick, self.chance
        lease, name, term = pick(*LEASES), pick(*LOCKS), pick(self.term, self.term, self.term + 1)
        with self._store.reader() as trees:
            token = pick(0, *[entry.token for entry in queue_of(trees, name, 3)] * 3)
            record = get_lease(trees, lease)
        order = (record.order if record else 0) + chance(0.2)
        operation: kv.Operation = pick(
            lambda: kv.Put(self._key(), pick(*VALUES), pick(None, None, self._revision()), chance(0.2)),
            lambda: kv.Delete(self._key(), pick(None, self._revision())),
            lambda: kv.Compact(self._revision()),
            lambda: kv.GrantLease(lease, pick(1000, 90_000)),
            lambda: kv.RevokeLease(lease, pick(0, term), pick(0, order)),
            lambda: kv.CheckpointLeases(term, ((lease, order, pick(0, 500, 70_000)),)),
            *[lambda: kv.Enter(name, pick(*VALUES), lease, chance(0.7), pick(0, 2000), 3000)] * 2,
            lambda: kv.Hold(name, token, pick(0, 4000), pick(None, *VALUES)),
            lambda: kv.Fenced(name, token, kv.encode(self._operation())),
            lambda: kv.Leave(name, token, pick(0, 0, self._revision()), chance(0.3)),
            *[lambda: self._txn(2), lambda: self._range_txn(2)] * 2,
            lambda: kv.RangeTxn(pick((), (self._range_compare(),)), (self._range_put(),)),
            lambda: self._large_txn() if chance(0.1) else kv.Begin(),
        )()
        return operation

    def _key(self) -> bytes:
        return bytes(self.pick(*EDGE_KEYS) if self.chance(0.04) else self.pick(*KEYS))

    def _revision(self) -> int:
        return max(0, self._store.revision - int(self.pick(-2, 0, 0, 1, 2, 9)))

    def _condition(self) -> tuple[int, int, Any]:
        """Returns a target, an operator and an operand. The target or the operator may be unknown."""
        target = self.pick(0, 1, 2, 3, 4, 4, 5)
        operands = {0: (0, 1, 2), 3: VALUES, 4: (0, 0, -1, *LEASES)}.get(target, (0, self._revision(), b"x"))
        return target, self.pick(0, 1, 1, 2, 2, 3, 3, 4, 5), self.pick(*operands)

    def _compare(self) -> kv.Compare:
        target, operator, operand = self._condition()
        return kv.Compare(self._key(), target, operator, (0, 1) if operator == 4 else operand, self.chance(0.3))

    def _range(self) -> tuple[bytes, bytes]:
        return self._key(), self.pick(b"", b"", b"", b"\0", self._key())

    def _range_compare(self) -> kv.RangeCompare:
        return kv.RangeCompare(*self._range(), *self._condition())

    def _range_put(self) -> kv.RangePut:
        lease = self.pick(0, self.pick(-1, *LEASES * 3))
        return kv.RangePut(self._key(), self.pick(*VALUES), lease, self.chance(0.1), self.chance(0.1))

    def _several(self, *generators: Any) -> tuple[Any, ...]:
        return tuple(self.pick(*generators)() for _ in range(self.pick(0, 1, 1, 2, 3)))

    def _txn(self, depth: int) -> kv.Txn:
        steps = (
            lambda: kv.PutKey(self._key(), self.pick(*VALUES)),
            lambda: kv.PutKey(self._key(), self.pick(*VALUES), self.pick(*LEASES), self.pick(0, 5000)),
            lambda: kv.DeleteKeys(self._key(), self.chance(0.3)),
            lambda: self._txn(depth - 1) if depth and self.chance(0.6) else kv.SeeKey(self._key()),
        )
        return kv.Txn(self._several(self._compare), self._several(*steps), self._several(*steps))

    def _range_txn(self, depth: int) -> kv.RangeTxn:
        steps = (
            *[self._range_put] * 2,
            lambda: kv.DeleteRange(*self._range()),
            lambda: self._range_txn(depth - 1) if depth and self.chance(0.6) else kv.Readable(self._revision()),
        )
        return kv.RangeTxn(self._several(self._range_compare), self._several(*steps), self._several(*steps))

    def _large_txn(self) -> Any:
        """Returns a transaction that has more keys than one chunk, or a depth near the limit of RangeTxn."""
        txn_type, put_type = self.pick((kv.Txn, kv.PutKey), (kv.RangeTxn, kv.RangePut))
        if self.chance(0.4):
            lease = self.pick(0, *LEASES)
            return txn_type((), tuple(put_type(b"b%d" % number, b"x", lease) for number in range(300)))
        txn = put_type(b"a", b"deep")
        for _ in range(self.pick(129, 130)):
            txn = txn_type((), (txn,))
        return txn


def run_history(seed: int) -> History:
    """From its fifth stage on, a history has authentication, and a token that may write only some of the keys."""
    log: list[Entry] = []
    outcomes: list[Outcome] = []
    lines = []
    with new_store() as store:
        commands = Commands(seed, store)

        def append(kind: int, data: bytes) -> None:
            log.append(Entry(len(log) + 1, commands.term, kind, len(log) * 3000, data))
            outcomes.append(apply_entry(store, log[-1]))

        def append_batch(*batch: Command) -> None:
            append(EntryKind.COMMANDS, encode_batch(Batch(1_800_000_000_000, batch)))

        for stage, version in enumerate(SCHEDULES[seed]):
            start, commands.term = len(log), stage + 1
            if version != store.cluster_version:
                append(EntryKind.VERSION, msgspec.msgpack.encode(version))
            if stage == 0 and seed % 2:
                append_batch(Command(kv.encode(kv.Begin())))
            if stage == 4:
                enable = auth.SwitchAuth(True, auth.IssueToken("b", bytes(32), Permissions(write=(b"b",))))
                append_batch(Command(auth.encode_change(enable), by=MEMBER, of_access=True))
            for _ in range(STAGE_ENTRIES):
                append_batch(*[commands.command() for _ in range(commands.pick(1, 1, 4))])
            lines.append(
                f"seed={seed} stage={stage} version={version} revision={store.revision} log={digest_of(log[start:])}"
                f" outcomes={digest_of(outcomes[start:])} trees={digest_of_trees(store)} state={store.state_hash}"
            )
    return History(log, outcomes, lines)


if __name__ == "__main__":
    print("\n".join(line for seed in range(len(SCHEDULES)) for line in run_history(seed).lines))
