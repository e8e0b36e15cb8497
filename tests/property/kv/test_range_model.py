"""Compares range transactions and reads by bounds with a model, including reads in the middle of a revision."""

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.support.models.kv_model import Model, in_range
from tests.support.models.range_commands import RangeCommands
from tests.support.state_machine_driver import Driver, TickingClock, apply

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.kv import MAX_KEY_BYTES, KeyValue, KvMachine, range_page
from oarlock.kv.commands import (
    Begin,
    Compact,
    Enter,
    GrantLease,
    Operation,
    Put,
    RangeCompare,
    RangeTxn,
    RevokeLease,
    encode,
    queue_key,
)
from oarlock.kv.comparisons import holds_for_absent, holds_for_items
from oarlock.kv.leases.leases import keys_of, list_leases, queue_of
from oarlock.kv.machine import scan_digest
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads import query
from oarlock.machine import Environment, Result, Status, Trees

LEASES = (1, 2**63, 2**64 - 1)  # The last two are negative for etcd's clients.
LONGEST = b"c" * MAX_KEY_BYTES
KEYS = (b"\0", b"a", b"a\0", b"abcdefgh", b"abcdefghi", LONGEST, b"\xff", *[queue_key(b"b", one) for one in LEASES])
BOUNDS = (*KEYS, b"\0", b"b0", LONGEST + b"\0", LONGEST * 2, b"\xff\xff")
COMMANDS = 250


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("store", "leases", "txn"):
        monkeypatch.setattr(f"oarlock.kv.apply.{module}.CHUNK_KEYS", 2)
    monkeypatch.setattr(query, "PAGE_STEPS", 3)


def random_command(draw: RangeCommands, revision: int) -> Operation:
    rng, lease = draw.rng, draw.rng.choice(LEASES)
    if rng.random() < 0.7:
        return draw.txn(revision)
    grant = GrantLease(lease, 9_000_000_000_000)
    enter = Enter(b"b", b"", lease, waits=True, ttl_ms=1000, place_ms=1000)
    return rng.choice((grant, grant, enter, RevokeLease(lease), Put(b"a", b"z"), Compact(revision - 3), Begin()))


def apply_in_slices(driver: Driver, command: Operation) -> Result:
    driver.entries.append(driver.batch(encode(command)))
    job, clock = driver.environment.begin(driver.entries[-1:]), TickingClock()
    while not job.run(0.5, clock):
        pass
    return job.commit()[0][0]


def pages(trees: Trees, key: bytes, end: bytes, **options: object) -> Iterator[query.Page]:
    yield (page := range_page(trees, key, end, limit=2, **options))
    while page.more:
        yield (page := range_page(trees, key, end, page.after, limit=2, **options))


def check_range(trees: Trees, state: dict[bytes, KeyValue], key: bytes, end: bytes, **at: int) -> None:
    wanted = [item for _, item in sorted(state.items()) if in_range(item.key, key, end)]
    assert [item for page in pages(trees, key, end, **at) for item in page.items] == wanted
    assert sum(page.count for page in pages(trees, key, end, count_only=True, **at)) == len(wanted)
    assert [item for page in pages(trees, key, end, keys_only=True, **at) for item in page.items] == [
        KeyValue(one.key, b"", one.create_revision, one.mod_revision, one.version, one.lease) for one in wanted
    ]


def holds_outside_the_log(trees: Trees, compare: RangeCompare) -> bool:
    found = [page.items for page in pages(trees, compare.key, compare.end)]
    return all(holds_for_items(compare, items) for items in found) if any(found) else holds_for_absent(compare)


def check_store(trees: Trees, model: Model) -> None:
    check_range(trees, model.now, b"\0", b"\0")
    assert scan_digest(trees) == read_metadata(trees).digest
    assert {lease: (one.ttl_ms, one.single_key, one.order) for lease, one in list_leases(trees, 0, 9)} == model.leases
    for lease in LEASES:
        assert keys_of(trees, lease, 99) == sorted(key for key, item in model.now.items() if item.lease == lease)
    assert queue_of(trees, b"b", 99) == model.queue(b"b")


@pytest.mark.parametrize("seed", range(4))
def test_range_transactions_and_reads_match_the_model(tmp_path: Path, seed: int) -> None:
    draw, model = RangeCommands(random.Random(seed), KEYS, BOUNDS, LEASES), Model()
    statuses: Counter[int] = Counter()
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as driver:
        driver.version(4)
        for number in range(COMMANDS):
            if number == seed * COMMANDS // 3:
                driver.version(PAGED_RECORDS_SINCE)
            command = Begin() if number == 0 and seed % 2 else random_command(draw, model.revision)
            state = dict(model.now)
            result = apply_in_slices(driver, command)
            assert (result.status, result.revision, result.body) == model.apply(command), command
            with driver.environment.reader() as trees:
                check_store(trees, model)
                for changes, (key, item) in enumerate(model.changes):
                    check_range(trees, state, *draw.range(), revision=model.revision, changes=changes)
                    state = {name: one for name, one in {**state, key: item}.items() if one is not None}
                for compare in draw.txn(model.revision).compares:
                    assert holds_outside_the_log(trees, compare) == model.holds(compare), compare
            statuses[result.status] += isinstance(command, RangeTxn)
            if number % 10 == 0:
                driver.maintain()
        with closing(Environment.open(tmp_path / "other.mdb", KvMachine())) as other:
            apply(other, driver.entries)
            assert other.state_hash == driver.environment.state_hash
    rejections = {Status.INVALID, Status.NOT_FOUND, Status.LEASE_NOT_FOUND, Status.COMPACTED, Status.FUTURE}
    assert set(+statuses) == {Status.OK, *rejections}
    assert statuses[Status.OK] > COMMANDS // 4


@pytest.mark.parametrize("seed", range(2))
def test_conditional_puts_match_the_model(tmp_path: Path, seed: int) -> None:
    draw, model = RangeCommands(random.Random(seed), KEYS[1::3], BOUNDS, LEASES), Model()
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as driver:
        driver.version(4)
        for number in range(4 * COMMANDS):
            if number == seed * 2 * COMMANDS:
                driver.version(PAGED_RECORDS_SINCE)
            command = draw.conditional_put(model.revision) if number % 5 else random_command(draw, model.revision)
            result = apply_in_slices(driver, command)
            assert (result.status, result.revision, result.body) == model.apply(command), command
            with driver.environment.reader() as trees:
                check_store(trees, model)
