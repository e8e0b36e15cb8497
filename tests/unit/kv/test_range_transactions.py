"""The commands of cluster version 4: their activation, their encoding, their limits and the order of their checks."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.state_machine_driver import WALL_MS, Driver, TickingClock

from oarlock.api.http.errors import ApiError
from oarlock.api.kv.parameters import parse_lease
from oarlock.kv import MAX_KEY_BYTES, MAX_VALUE_BYTES, KvMachine, encode_put, get
from oarlock.kv.apply.store import CHUNK_KEYS
from oarlock.kv.commands import (
    MAX_TXN_DEPTH,
    Begin,
    Compact,
    DeleteRange,
    Enter,
    Fenced,
    GrantLease,
    Operation,
    Operator,
    RangeCompare,
    RangePut,
    RangeStep,
    RangeTxn,
    Readable,
    Target,
    encode,
    numbers_of,
)
from oarlock.kv.leases.leases import MAX_LEASE_ID, list_leases
from oarlock.kv.reads.history import changes
from oarlock.machine import ApplyContext, Result, Status
from oarlock.machine.permissions import Permissions

PUT = RangePut(b"new", b"v")
KEYS = 3 * CHUNK_KEYS + 1


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Driver]:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(2)
    yield driver
    driver.close()


@pytest.fixture
def active(driver: Driver) -> Driver:
    driver.version(4)
    return driver


def run(driver: Driver, *steps: RangeStep) -> Result:
    return driver.command(encode(RangeTxn((), steps)))


def slices(driver: Driver, txn: RangeTxn) -> int:
    """Applies the transaction, and returns how often the event loop could have run in between."""
    job, clock, count = driver.environment.begin([driver.batch(encode(txn))]), TickingClock(), 0
    while not job.run(0.5, clock):
        count += 1
    assert job.commit()[0][0].status == Status.OK
    return count


@pytest.mark.parametrize("command", [Begin(), RangeTxn((), (PUT,))], ids=["Begin", "RangeTxn"])
def test_new_commands_have_the_result_of_an_unknown_tag_until_version_4(driver: Driver, command: Operation) -> None:
    assert driver.command(encode(command)) == driver.command(b"\x91\x7f") == Result(Status.INVALID, 0)
    driver.version(3)
    assert driver.command(encode(command)) == Result(Status.INVALID, 0)
    driver.version(4)
    result = driver.command(encode(command))
    assert (result.status, result.revision) == (Status.OK, 1)


def test_a_fence_does_not_admit_a_range_transaction_before_version_4(driver: Driver) -> None:
    driver.command(encode(Enter(b"lock", b"", 1, ttl_ms=1000)))
    fenced = encode(Fenced(b"lock", 1, encode(RangeTxn((), (PUT,)))))
    assert driver.command(fenced) == Result(Status.INVALID, 1)
    driver.version(4)
    assert driver.command(fenced).revision == 2


def test_version_4_activates_nothing_that_belongs_to_custom_state_machines(driver: Driver) -> None:
    driver.version(4)
    driver.command(encode_put(b"a", b""))
    assert (driver.environment.legacy_calls_end, KvMachine.executes_since) == (0, 0)


def test_the_encoding_in_the_log_is_stable() -> None:
    compare = RangeCompare(b"a", b"b", Target.LEASE, Operator.LT, -1)
    txn = RangeTxn((compare,), (RangePut(b"a", b"v", 7, True, False), Readable(5)), (DeleteRange(b"a", b"\0"),))
    assert encode(txn).hex(" ") == (
        "94 0c 91 95 c4 01 61 c4 01 62 04 03 ff 92 96 01 c4 01 61 c4 01 76 07 c3 c2 92 03 05 91 93 02 c4 01 61 c4 01 00"
    )
    assert encode(Begin()) == b"\x91\x0d"


def test_begin_creates_revision_1_once_and_without_a_change(active: Driver) -> None:
    assert active.commands(encode(Begin()), encode(Begin())) == [Result(Status.OK, 1)] * 2
    active.reopen()
    assert run(active, PUT).revision == 2
    with active.environment.reader() as trees:
        assert [change.revision for change in changes(trees, 0, 0, 9, 9)[0]] == [2]


@pytest.mark.parametrize(
    ("steps", "status"),
    [
        ([RangePut(b"", b"")], Status.INVALID),
        ([RangePut(b"k" * (MAX_KEY_BYTES + 1), b"")], Status.INVALID),
        ([RangePut(b"a", bytes(MAX_VALUE_BYTES + 1))], Status.INVALID),
        ([RangePut(b"a", b"", -1)], Status.INVALID),
        ([RangePut(b"new", b"", keep_value=True)], Status.NOT_FOUND),
        ([RangePut(b"missing", b"", 9, keep_value=True)], Status.NOT_FOUND),
        ([RangePut(b"missing", b"", keep_lease=True)], Status.NOT_FOUND),
        ([RangePut(b"a", b"", 9), Readable(1)], Status.LEASE_NOT_FOUND),
        ([Readable(1), RangePut(b"a", b"", 9)], Status.COMPACTED),
        ([RangeTxn((), (Readable(3),))], Status.FUTURE),
    ],
)
def test_the_first_failing_step_rejects_the_transaction_before_any_write(
    active: Driver, steps: list[RangeStep], status: Status
) -> None:
    active.commands(encode_put(b"a", b"1"), encode_put(b"a", b"2"), encode(Compact(2)))
    assert run(active, PUT, Readable(2), *steps) == Result(status, 2)
    with active.environment.reader() as trees:
        assert get(trees, PUT.key) is None
    assert active.command(encode(RangeTxn((), (PUT,), tuple(steps)))).status == Status.OK, "the branch is not chosen"


@pytest.mark.parametrize("puts", [1, 2])
def test_a_put_cannot_attach_a_lease_that_the_caller_does_not_own(active: Driver, puts: int) -> None:
    active.commands(encode(GrantLease(7, 1000)), encode(RangeTxn((), (RangePut(b"theirs", b"", 7),))))
    context = ApplyContext(9, 1, 0, WALL_MS, 4, Permissions(write=(b"mine",)))
    with active.environment.reader() as trees:  # A rejected command needs no write transaction.
        result = KvMachine().begin(trees).apply(encode(RangeTxn((), (RangePut(b"mine", b"", 7),) * puts)), context)
        if not isinstance(result, Result):
            with pytest.raises(StopIteration) as finished:
                [next(result) for _ in range(100)]
            result = finished.value.value
    assert result == Result(Status.FORBIDDEN, 1)


@pytest.mark.parametrize("branch", ["then", "otherwise"])
def test_the_depth_limit_does_not_depend_on_the_decoder_or_on_the_chosen_branch(active: Driver, branch: str) -> None:
    txn = RangeTxn((), (PUT,))
    for _ in range(MAX_TXN_DEPTH - 1):
        txn = RangeTxn((), (txn,))
    assert numbers_of(active.command(encode(txn)).body) == (1,) * (MAX_TXN_DEPTH + 1)
    assert active.command(encode(RangeTxn(**{branch: (txn,)}))) == Result(Status.INVALID, 1)
    levels = 100_000
    payload = b"\x94\x0c\x90\x91" * levels + encode(RangeTxn()) + b"\x90" * levels
    assert active.command(payload) == Result(Status.INVALID, 1)


def test_every_phase_of_a_large_transaction_yields(active: Driver) -> None:
    puts = tuple(RangePut(b"p/%04d" % number, b"v") for number in range(KEYS))
    assert slices(active, RangeTxn((), puts)) >= KEYS + KEYS // 17, "each put is written in its own slice"
    active.command(encode(GrantLease(7, 1000)))
    leased = tuple(RangePut(b"l/%04d" % number, b"v", 7) for number in range(KEYS))
    assert slices(active, RangeTxn((), leased)) >= 2 * KEYS, "a check that may read the store has its own slice"
    assert slices(active, RangeTxn((), (RangeTxn(),) * KEYS)) >= KEYS
    idle = slices(active, RangeTxn((RangeCompare(b"q", b"r", Target.VERSION, Operator.EQ, 0),), (DeleteRange(b"q"),)))
    compare = RangeCompare(b"p", b"q", Target.VERSION, Operator.EQ, 1)
    assert slices(active, RangeTxn((compare,), (DeleteRange(b"q"),))) >= idle + KEYS // CHUNK_KEYS
    assert slices(active, RangeTxn((compare,), (DeleteRange(b"p", b"q"),))) >= idle + 2 * (KEYS // CHUNK_KEYS)
    with active.environment.reader() as trees:
        assert get(trees, puts[-1].key) is None


def test_all_64_bit_lease_ids_can_be_listed_and_parsed(active: Driver) -> None:
    ids = [1, 2**63, MAX_LEASE_ID]
    active.commands(*[encode(GrantLease(lease, 1000)) for lease in ids])
    with active.environment.reader() as trees:
        pages = [[lease for lease, _ in list_leases(trees, after, 9)] for after in (0, *ids)]
    assert pages == [ids, ids[1:], ids[2:], []]
    assert [parse_lease(f"{lease:x}") for lease in ids] == ids
    with pytest.raises(ApiError, match="invalid lease ID"):
        parse_lease(f"{MAX_LEASE_ID + 1:x}")
