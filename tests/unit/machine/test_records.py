"""Rule 50 (record checks): the format of checked records, their pages, and the checks of older records."""

import gc
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from tests.support.record_damage import flipped, overwrite, raw_records, scrub
from tests.support.state_machine_driver import Driver, never

from oarlock.cluster.versions import PAGED_RECORDS_SINCE, RANGES_SINCE
from oarlock.kv import KvMachine, compaction, encode_compact, encode_delete, encode_put, get, list_page
from oarlock.kv.commands import Enter, GrantLease, encode
from oarlock.kv.encoding import pack_revision
from oarlock.kv.reads import history
from oarlock.machine import Command, Environment, RecordDamaged, state_records
from oarlock.machine.checksums import add_checksum, is_plain
from oarlock.machine.integrity.verify import inspect
from oarlock.machine.records import PAGE_CONTENT_BYTES, PAGES, RecordTree

KEYED = Command(encode_put(b"once", b"1"), "request", bytes(16))


@pytest.fixture
def old(tmp_path: Path) -> Iterator[Driver]:
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(RANGES_SINCE)
        yield driver


@pytest.fixture
def new(old: Driver) -> Driver:
    old.version(PAGED_RECORDS_SINCE)
    return old


@pytest.mark.parametrize("size", [0, 1, PAGE_CONTENT_BYTES])
def test_no_flipped_bit_makes_a_checked_record_plain(size: int) -> None:
    data = add_checksum(b"key", bytes(size))
    assert not any(is_plain(flipped(data, bit)) for bit in range(8 * len(data)))


@pytest.mark.parametrize("value", [None, True, -0x3F00, -31, 65, {0xC1: 1}, bytes(0xC100)], ids=type)
def test_plain_rows_that_resemble_a_flipped_header_stay_readable(value: object) -> None:
    assert is_plain(msgspec.msgpack.encode(value))


def test_values_around_the_page_boundaries_fit_into_pages_and_are_swept(new: Driver) -> None:
    rng, key = random.Random(0), b"k" * 30
    sizes = [pages * PAGE_CONTENT_BYTES + offset for pages in (1, 2) for offset in range(-55, 5)]
    for size in (*sizes, 1_400_000):
        value = rng.randbytes(size)
        new.command(encode_put(key, value))
        with new.environment.reader() as trees:
            assert list_page(trees).items[0].value == value
    assert max(len(data) for tree in ("revisions", PAGES) for _, data in raw_records(new.environment, tree)) == 4064
    new.commands(encode_delete(key), encode_compact(new.environment.revision + 1))
    new.maintain()
    assert [key for key, _ in raw_records(new.environment, PAGES)] == [bytes(16)]


def test_sweep_frees_a_bounded_number_of_pages_in_one_transaction(new: Driver) -> None:
    new.commands(*[encode_put(b"a", bytes(compaction.STEP_BYTES // 2))] * 5, encode_compact(5))
    assert new.environment.maintain(1.0, never)
    assert len(raw_records(new.environment, "revisions")) == 3


@pytest.mark.parametrize(("original", "damaged"), [(b"a", b"e"), (b"e", b"a")])
def test_insertion_next_to_a_damaged_key_fails(new: Driver, original: bytes, damaged: bytes) -> None:
    overwrite(new.environment, "leases", damaged, add_checksum(original, b""))
    with new.environment.write_offline() as (_, trees), pytest.raises(RecordDamaged):
        RecordTree("leases").put(trees, b"c", b"")


def test_every_flip_in_a_plain_version_fails_reads_and_writes(old: Driver) -> None:
    old.command(encode_put(b"a", b"value"))
    old.version(PAGED_RECORDS_SINCE)
    for tree in ("keys", "revisions"):
        ((key, data),) = raw_records(old.environment, tree)
        for bit in range(8 * len(data)):
            overwrite(old.environment, tree, key, flipped(data, bit))
            with old.environment.reader() as trees:
                with pytest.raises(RecordDamaged):
                    get(trees, b"a")
                with pytest.raises(RecordDamaged):
                    history.item_of(trees, history.changes(trees, 0, 0, 9, 9)[0][0])
            with pytest.raises(RecordDamaged):
                old.command(encode_put(b"a", b"new"))
            with pytest.raises(RecordDamaged):
                scrub(old.environment)
        overwrite(old.environment, tree, key, data)


def test_sweep_does_not_delete_the_key_that_a_damaged_plain_change_names(old: Driver) -> None:
    old.commands(encode_put(b"b", b"1"), encode_put(b"c", b"2"), encode_put(b"d", b"3"), encode_compact(3))
    key, data = raw_records(old.environment, "revisions")[1]
    overwrite(old.environment, "revisions", key, data.replace(b"c", b"b"))
    with pytest.raises(RecordDamaged):
        old.maintain()
    with old.environment.reader() as trees:
        assert get(trees, b"b") is not None


def test_put_is_not_acknowledged_if_a_damaged_revision_prevents_its_append(new: Driver) -> None:
    overwrite(new.environment, "revisions", pack_revision(64), b"damage")
    with pytest.raises(RecordDamaged):
        new.command(encode_put(b"a", b"1"))


def test_undecodable_idempotency_record_is_not_blamed_on_the_entry(old: Driver) -> None:
    old.command(KEYED)
    overwrite(old.environment, "_records", b"request", b"\x95")
    with pytest.raises(RecordDamaged):
        old.command(KEYED)


@pytest.mark.parametrize(("key", "data"), [(b"format", b"3"), (b"format", None), (b"machine", b"kw")])
def test_damaged_identity_is_not_taken_for_another_program(new: Driver, key: bytes, data: bytes | None) -> None:
    overwrite(new.environment, "_state", key, data)
    with pytest.raises(RecordDamaged):
        new.reopen()


@pytest.mark.parametrize("damaged", [b"phaced", b"pmaced"])
def test_metadata_with_a_damaged_key_is_not_taken_for_absent(new: Driver, damaged: bytes) -> None:
    tree = new.environment.handles.with_own["_state"]
    with new.environment.write_offline() as (_, (txn, _)):
        txn.put(damaged, txn.pop(b"placed", tree), db=tree)
        with pytest.raises(RecordDamaged):
            state_records.read(txn, tree, b"placed")
        with pytest.raises(RecordDamaged):
            state_records.write(txn, tree, b"placed", b"")
        txn.put(b"placed", txn.pop(damaged, tree), db=tree)


def test_tree_with_a_damaged_name_is_not_taken_for_an_empty_tree(new: Driver, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    new.environment.copy_to(copy)
    copy.write_bytes(copy.read_bytes().replace(b"queues\0", b"queuer\0"))
    for check in (inspect, Environment.open):
        with pytest.raises(RecordDamaged, match="'queues' is missing"):
            check(copy, KvMachine())


@pytest.mark.parametrize("version", [RANGES_SINCE, PAGED_RECORDS_SINCE])
def test_scrub_finds_every_missing_and_extra_record(old: Driver, version: int) -> None:
    old.version(version)
    old.commands(KEYED, encode_put(b"a", bytes(9000)), encode_delete(b"a"), encode(GrantLease(1, 9000)))
    old.command(encode(Enter(b"lock", b"", 1, waits=True)))
    environment = old.environment
    for tree in sorted(environment.handles.with_own.keys() - {"_state", "trail"}):
        for key, data in raw_records(environment, tree):
            changes: list[tuple[bytes, bytes | None, bytes | None]] = [(key, None, data)]
            if tree not in ("kv", PAGES):  # Nothing ever reads an extra record in these trees.
                other = flipped(key, 8 * len(key) - 2)
                changes.append((other, data if version == RANGES_SINCE else add_checksum(other, data[3:-4]), None))
            for changed, damage, original in changes:
                overwrite(environment, tree, changed, damage)
                with pytest.raises(RecordDamaged):
                    scrub(environment)
                overwrite(environment, tree, changed, original)
    scrub(environment)


def test_failed_reads_do_not_exhaust_the_reader_slots(new: Driver) -> None:
    gc.disable()
    try:
        for _ in range(new.environment._env.max_readers() + 1):
            with new.environment.reader() as trees:
                assert get(trees, b"a") is None
                cycle: list[object] = [trees]  # An exception and its traceback form such a cycle.
                cycle.append(cycle)
    finally:
        gc.enable()


def test_new_version_can_add_a_tree_and_be_rolled_back(new: Driver) -> None:
    class Newer(KvMachine):
        trees = (*KvMachine.trees, "added")  # type: ignore[assignment]

    state_hash = new.environment.state_hash
    for machine in (Newer(), KvMachine()):
        new.machine = machine
        new.reopen()
        assert new.environment.state_hash == state_hash
