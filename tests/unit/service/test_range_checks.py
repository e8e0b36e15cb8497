"""Tests the checks of range transactions that need no store, and waiting for a revision."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from oarlock.kv.commands import DeleteRange, RangeCompare, RangePut, RangeTxn
from oarlock.machine.permissions import Permissions
from oarlock.service.auth import Caller
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import ServiceError
from oarlock.service.long_operations import complete
from oarlock.service.reads.selections import RangeQuery
from oarlock.service.txn.duplicate_writes import check_single_writes
from oarlock.service.txn.formats import RANGE_FORMAT
from oarlock.service.txn.plans import TxnRequest, WithPrevious, plan_transaction

KEYS = [bytes([letter]) for letter in b"abcdefghijkl"]


def error_code(function, *arguments) -> str | None:
    try:
        if (steps := function(*arguments)) is not None:
            complete(steps)
    except ServiceError as error:
        return error.code
    return None


def random_branches(rng: random.Random, depth: int = 0) -> RangeTxn:
    def write():
        kind = rng.random()
        if kind < 0.3 and depth < 3:
            return random_branches(rng, depth + 1)
        key = rng.choice(KEYS)
        return RangePut(key, b"") if kind < 0.8 else DeleteRange(key, rng.choice([b"", b"\0", *KEYS]))

    return RangeTxn((), *(tuple(write() for _ in range(rng.randrange(4))) for _ in range(2)))


def paths(branch) -> list[list[RangePut | DeleteRange]]:
    """Returns every sequence of writes that can run."""
    found = [[]]
    for write in branch:
        options = paths(write.then) + paths(write.otherwise) if isinstance(write, RangeTxn) else [[write]]
        found = [path + option for path in found for option in options]
    return found


def writes_twice(path: list[RangePut | DeleteRange]) -> bool:
    puts = [write.key for write in path if isinstance(write, RangePut)]
    ends = {b"\0": b"\xff"}
    ranges = [(one.key, ends.get(one.end, one.end) or one.key + b"\0") for one in path if isinstance(one, DeleteRange)]
    return len(set(puts)) < len(puts) or any(start <= key < end for key in puts for start, end in ranges)


def test_a_transaction_is_rejected_exactly_if_one_of_its_paths_writes_a_key_twice() -> None:
    codes = []
    for seed in range(1000):
        transaction = random_branches(random.Random(seed))
        codes.append(error_code(check_single_writes, transaction))
        assert codes[-1] == ("duplicate_key" if any(map(writes_twice, paths([transaction]))) else None), seed
    assert 200 < codes.count(None) < 800


@pytest.mark.parametrize(
    ("key", "end", "allowed"),
    [
        (b"a/", b"a0", True),
        (b"a/5", b"a0", True),
        (b"a/5", b"", True),
        (b"a/5", b"a", True),  # The range is empty.
        (b"a/", b"a0\0", False),
        (b"a/", b"a1", False),  # The two prefixes cover the range only together.
        (b"a", b"a0", False),
        (b"a/", b"\0", False),
        (b"\0", b"\0", False),
        (b"\xff\x01", b"\0", True),
    ],
)
def test_a_range_must_lie_within_one_permitted_prefix(key: bytes, end: bytes, allowed: bool) -> None:
    prefixes, code = (b"a/", b"a0", b"\xff"), None if allowed else "forbidden"
    reader, writer = Caller(9, Permissions(read=prefixes)), Caller(9, Permissions(write=prefixes))
    assert error_code(reader.check_read_range, key, end) == error_code(writer.check_write_range, key, end) == code
    assert error_code(reader.check_write_range, key, end) == "forbidden"
    assert error_code(writer.check_read_range, key, end) == "forbidden"
    assert error_code(Caller(9, Permissions(admin=True)).check_write_range, key, end) is None


@pytest.mark.parametrize(
    ("step", "allowed"),
    [
        (RangePut(b"write/a", b""), True),
        (RangePut(b"read/a", b""), False),
        (WithPrevious(RangePut(b"both/a", b"")), True),
        (WithPrevious(RangePut(b"write/a", b"")), False),
        (WithPrevious(RangePut(b"read/a", b"")), False),
        (DeleteRange(b"write/", b"write0"), True),
        (DeleteRange(b"write/", b"x"), False),
        (WithPrevious(DeleteRange(b"write/", b"write0")), False),
        (RangeQuery(b"read/", b"read0"), True),
        (RangeQuery(b"read/", b"s", count_only=True), False),
        (TxnRequest((RangeCompare(b"read/", b"read0", 0, 0, 0),), ()), True),
        (TxnRequest((RangeCompare(b"read/", b"s", 0, 0, 0),), ()), False),
    ],
)
def test_permissions_are_checked_in_every_branch(step, allowed: bool) -> None:
    caller = Caller(9, Permissions(read=(b"read/", b"both/"), write=(b"write/", b"both/")))
    in_then, in_otherwise = TxnRequest((), (step,)), TxnRequest((), (), (step,))
    for request in (in_then, in_otherwise, TxnRequest((), (), (in_otherwise,))):
        code = error_code(plan_transaction, request, RequestContext(caller), RANGE_FORMAT)
        assert code == (None if allowed else "forbidden")


def lagging_node() -> SimpleNamespace:
    node = SimpleNamespace(revision=1, loop=asyncio.get_running_loop(), on_applied=[], apply_now=lambda: None)
    node.driver, node.clients = None, SimpleNamespace(on_change=[])
    node.subscribe, node.unsubscribe = node.on_applied.append, node.on_applied.remove
    return node


async def test_applying_a_revision_wakes_exactly_its_waiters() -> None:
    node = lagging_node()
    consensus = Consensus(node, 60)
    waiters = [asyncio.create_task(consensus.wait_for_revision(revision)) for revision in (3, 2)]
    for node.revision, done in ((2, [False, True]), (3, [True, True])):
        await asyncio.sleep(0)
        (on_applied,) = node.on_applied
        on_applied()
        await asyncio.sleep(0)
        assert [waiter.done() for waiter in waiters] == done
    assert node.on_applied == []


async def test_waiting_for_a_revision_times_out() -> None:
    node = lagging_node()
    with pytest.raises(ServiceError, match="timed out waiting for revision 2; this member is at revision 1"):
        await Consensus(node, 0).wait_for_revision(2)
    assert node.on_applied == []
