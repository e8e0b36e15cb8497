"""Compares the store's shortcuts for single keys with general transactions, on two stores that must stay identical.

Many of the commands are near misses: they differ in one property from a command that may take a shortcut.
"""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.golden.kv.replay import digest_of_trees
from tests.support.models.range_commands import VALUES, RangeCommands
from tests.support.state_machine_driver import Driver

from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES
from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.kv import MAX_KEY_BYTES, KvMachine, get
from oarlock.kv import commands as kv
from oarlock.kv.commands import Operator, Target
from oarlock.machine import Result, Status

LEASES = (1, 2, (1 << 64) - 1)
LONGEST = b"k" * MAX_KEY_BYTES
KEYS = (b"a", b"a\0", b"abcdefgh", kv.queue_key(b"b", 1), LONGEST)
BOUNDS = (*KEYS, b"\0", b"z")
INVALID_KEYS = (b"", LONGEST + b"k", LONGEST * 2)
COMMANDS = 1500


class Stores:
    def __init__(self, fast: Driver, general: Driver) -> None:
        self.fast, self.general = fast, general

    def apply(self, command: kv.Operation, equivalent: kv.Operation) -> tuple[Result, Result]:
        results = self.fast.command(kv.encode(command)), self.general.command(kv.encode(equivalent))
        assert self.fast.environment.state_hash == self.general.environment.state_hash, command
        return results

    def change_randomly(self, rng: random.Random) -> None:
        key, lease = rng.choice(KEYS), rng.choice(LEASES)
        leased_put = kv.Txn((), (kv.PutKey(key, b"x", lease, rng.choice((0, 1000))),))
        command = rng.choice((leased_put, leased_put, kv.GrantLease(lease, 1000), kv.RevokeLease(lease)))
        self.apply(command, command)


@pytest.fixture
def stores(tmp_path: Path) -> Iterator[Stores]:
    with closing(Driver(tmp_path / "a", KvMachine())) as fast, closing(Driver(tmp_path / "b", KvMachine())) as general:
        fast.version(PAGED_RECORDS_SINCE)
        general.version(PAGED_RECORDS_SINCE)
        yield Stores(fast, general)
        assert digest_of_trees(fast.environment) == digest_of_trees(general.environment)


def near_conditional_put(draw: RangeCommands, revision: int) -> kv.RangeTxn:
    rng, txn, other = draw.rng, draw.conditional_put(revision), draw.conditional_put(revision)
    compare_changes = (
        *[{"end": rng.choice(BOUNDS)}] * 3,
        {"key": rng.choice(INVALID_KEYS)},
        {"target": rng.choice((-1, 5))},
        {"operator": rng.choice((-1, Operator.IN))},
        {"operand": other.compares[0].operand},
    )
    changes = (
        *[{}] * 4,
        *[{"compares": (replace(txn.compares[0], **change),)} for change in compare_changes],
        {"compares": ()},
        {"compares": txn.compares + other.compares},
        {"then": rng.choice(((), (other,), txn.then + other.then, (kv.RangePut(b"a", b"", -1),)))},
        {"otherwise": other.then},
    )
    return replace(txn, **rng.choice(changes))


def test_a_conditional_put_equals_the_same_transaction_when_nested(stores: Stores) -> None:
    """A nested transaction never takes the shortcut. Its result has one more number, for the outer transaction."""
    draw, branches = RangeCommands(random.Random(0), KEYS, BOUNDS, LEASES), set()
    for _ in range(COMMANDS):
        stores.change_randomly(draw.rng)
        txn = near_conditional_put(draw, stores.fast.environment.revision)
        result, expected = stores.apply(txn, kv.RangeTxn((), (txn,)))
        if expected.status == Status.OK:
            _, *numbers = kv.numbers_of(expected.body)
            expected = replace(expected, body=kv.pack_numbers(numbers))
            branches.add(numbers[0])
        assert result == expected, txn
    assert branches == {0, 1}


def as_transaction(command: kv.Put | kv.Delete) -> kv.Txn:
    key, compares = command.key, []
    if command.if_match is not None:
        compares.append(kv.Compare(key, Target.VERSION, Operator.GT, 0))
        compares.append(kv.Compare(key, Target.MOD_REVISION, Operator.EQ, command.if_match))
    if isinstance(command, kv.Put) and command.if_none_match:
        compares.append(kv.Compare(key, Target.VERSION, Operator.EQ, 0))
    step = kv.PutKey(key, command.value) if isinstance(command, kv.Put) else kv.DeleteKeys(key)
    return kv.Txn(tuple(compares), (step,), (kv.SeeKey(key),))


def test_a_put_or_delete_equals_its_transaction(stores: Stores) -> None:
    rng, statuses = random.Random(0), set()
    for _ in range(COMMANDS):
        stores.change_randomly(rng)
        key = rng.choice(KEYS)
        with stores.fast.environment.reader() as trees:
            item = get(trees, key)
        revisions = (item.mod_revision, item.mod_revision + 1, item.create_revision) if item else (1,)
        if_match = rng.choice((None, None, 0, *revisions))
        put = kv.Put(key, rng.choice(VALUES), if_match, rng.random() < 0.2)
        command = rng.choice((put, put, kv.Delete(key, if_match)))
        result, general = stores.apply(command, as_transaction(command))
        succeeded, number = kv.numbers_of(general.body)
        if not succeeded:
            status, body = Status.PRECONDITION, kv.pack_number(number)
        elif command is put:
            status, body = Status.CREATED if number == 1 else Status.OK, kv.pack_number(number)
        else:
            status, body = Status.OK if number else Status.NOT_FOUND, b""
        assert result == Result(status, general.revision, body), command
        statuses.add(status)
    assert len(statuses) == 4


def test_all_kinds_of_put_have_the_same_size_limits(stores: Stores) -> None:
    for key in (LONGEST, *INVALID_KEYS):
        for value in (bytes(CEILING_REQUEST_BYTES), bytes(CEILING_REQUEST_BYTES + 1)) if key == LONGEST else (b"",):
            put, txn = kv.Put(key, value), kv.RangeTxn((), (kv.RangePut(key, value),))
            results = *stores.apply(put, as_transaction(put)), *stores.apply(txn, kv.RangeTxn((), (txn,)))
            is_valid = key == LONGEST and len(value) == CEILING_REQUEST_BYTES
            assert {result.status != Status.INVALID for result in results} == {is_valid}
